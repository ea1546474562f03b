//! The config watcher: reads the runtime files again and again, and hands on what changed.
//!
//! Polling by content, not by inode or modification time, survives the symlink swap of a Kubernetes ConfigMap. A file
//! that cannot be used changes nothing: the last good configuration stays.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Recipient, ResponseActFuture, Supervised, WrapFuture,
};
use annulus_core::kv::StoreKind;
use annulus_core::migration::RuntimeMulti;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::events::{EventHub, NodeEvent};
use super::problems::Severity;
use super::protocol::{ReadNow, Runtime, drillable};
use crate::config::runtime::{
    CACHE_FILE, CacheError, MultiKvConfig, Poll, RuntimeConfig, RuntimeLoader, last_named_primary, load_last_good,
    save_last_good,
};
use crate::env::Env;

/// The runtime configuration as it stands.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct RuntimeView {
    /// The last good one.
    pub config: RuntimeConfig,
    /// SHA-256 of its sources; empty before the first was read.
    pub hash: String,
    /// Whether the last reading succeeded.
    pub healthy: bool,
    /// Why it did not.
    pub last_error: Option<String>,
    /// Successful readings that changed something.
    pub reloads: u64,
    /// What is wrong with it although it could be read: this node started without the section that named its primary
    /// before. Gone with the next change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// What outlives the actor.
pub(crate) struct ConfigShared {
    pub(crate) env: Env,
    pub(crate) period: Duration,
    pub(crate) loader: Mutex<RuntimeLoader>,
    pub(crate) view: ArcSwap<RuntimeView>,
    pub(crate) events: EventHub,
    /// Goes by it, where there are two stores.
    pub(crate) mirror: Option<Recipient<Runtime>>,
    /// The primary of the static configuration, where there are two stores.
    pub(crate) static_primary: Option<StoreKind>,
    /// Where the last good configuration is kept for the next start.
    pub(crate) cache: Option<PathBuf>,
    /// The last good configuration is not there yet; every reading tries to save it.
    pub(crate) unsaved: AtomicBool,
    /// Counts the readings, under the lock of the loader.
    pub(crate) readings: AtomicU64,
}

pub(crate) struct ConfigWatcher {
    shared: Arc<ConfigShared>,
    /// The newest reading that was taken over: one that was asked for meanwhile may come in after a later one.
    applied: u64,
}

impl ConfigWatcher {
    pub(crate) fn new(shared: Arc<ConfigShared>) -> Self {
        Self { shared, applied: 0 }
    }

    fn read(&mut self, ctx: &mut Context<Self>) {
        ctx.spawn(look(self.shared.clone()).into_actor(self).map(|reading, this, ctx| {
            this.apply(reading);
            ctx.run_later(this.shared.period, Self::read);
        }));
    }

    fn apply(&mut self, reading: Option<ConfigReading>) {
        let Some(ConfigReading { number, poll, good, hash, kept, named, misnamed }) =
            reading.filter(|reading| reading.number > self.applied)
        else {
            return;
        };
        self.applied = number;
        if !matches!(poll, Poll::Failed(_)) {
            self.shared.events.clear("runtime_config_refused", "");
            self.shared.events.clear("runtime_config_cached", "");
            self.report_misnamed(&misnamed);
        }
        let before = self.shared.view.load_full();
        let mut view = RuntimeView::clone(&before);
        match (poll, good) {
            (Poll::Failed(error), _) => {
                let reason = error.to_string();
                self.shared.events.raise(
                    "runtime_config_refused",
                    "",
                    Severity::Warning,
                    format!(
                        "the runtime config was rejected and its changes are not applied: {reason}. Fix the file; it \
                         is reloaded automatically"
                    ),
                );
                if view.last_error.as_ref() != Some(&reason) {
                    self.shared.events.publish(NodeEvent::RuntimeConfigRefused { reason: reason.clone() });
                    if let Some(mirror) = &self.shared.mirror {
                        mirror.do_send(Runtime(Err(reason.clone())));
                    }
                }
                view.healthy = false;
                view.last_error = Some(reason);
                if view.hash.is_empty()
                    && let Some(config) = kept.and_then(|kept| self.cached(kept))
                {
                    view.config = config;
                    view.hash = "cached".to_owned();
                }
            }
            // By hash, not by what this reading found changed: an actor that died over a reading, or a second reading
            // at the same time, took that news away.
            (_, Some(config)) if view.hash != hash => {
                self.shared.events.clear("runtime_primary_gone", "");
                self.shared.events.publish(NodeEvent::RuntimeConfigChanged { hash: hash.clone() });
                view = RuntimeView {
                    config,
                    hash,
                    healthy: true,
                    last_error: None,
                    reloads: before.reloads + 1,
                    warning: None,
                };
            }
            _ => {
                view.healthy = true;
                view.last_error = None;
            }
        }
        if before.hash.is_empty() && !view.hash.is_empty() && view.config.multi_kv_config.primary.is_none() {
            view.warning = self.primary_gone(named);
        }
        self.shared.view.store(Arc::new(view));
        self.update_mirror();
    }

    /// The first configuration of this run names no primary. Reports what is wrong with that when an earlier one named
    /// another than the static configuration does.
    fn primary_gone(&self, named: Option<StoreKind>) -> Option<String> {
        let (last, primary) = (named?, self.shared.static_primary?);
        if last == primary {
            return None;
        }
        let warning = format!(
            "the runtime config names no primary, but it named {last} before this node restarted. This node uses \
             {primary} from its static configuration, while other nodes may still use {last}. Restore multi_kv_config \
             until every node has its new static configuration"
        );
        self.shared.events.raise("runtime_primary_gone", "", Severity::Warning, warning.clone());
        self.shared
            .events
            .publish(NodeEvent::RuntimePrimaryGone { last: last.to_string(), primary: primary.to_string() });
        Some(warning)
    }

    /// A flip under a mistyped name is one that does not happen, and the file may have whatever names others give it.
    fn report_misnamed(&self, places: &[String]) {
        if places.is_empty() {
            return self.shared.events.clear("runtime_section_misnamed", "");
        }
        let text = format!(
            "{}: ignored, because unknown sections of the runtime file may belong to other programs. If this section \
             is meant for this node, name it `multi_kv_config` and put it at the top level",
            places.join(", ")
        );
        self.shared.events.raise("runtime_section_misnamed", "", Severity::Warning, text);
    }

    /// The last good configuration of an earlier run: a node that starts during a migration with an unreadable file
    /// goes on with what it last knew, and says so.
    fn cached(&self, kept: Result<Kept, CacheError>) -> Option<RuntimeConfig> {
        let (config, text) = match kept {
            Ok(Kept { config, written }) => {
                let age = written.and_then(|at| self.shared.env.now().unix.checked_sub(at));
                let age = age.map(|age| Duration::from_secs(age.as_secs()));
                let age = age.map_or(String::new(), |age| format!(", {} old", humantime::format_duration(age)));
                let primary = config.multi_kv_config.primary.map_or("no primary", StoreKind::as_str);
                let text = format!(
                    "this node started without a usable runtime config and is using its cached copy{age}, which names \
                     {primary}. Changes made since then are not applied. Fix the runtime file"
                );
                (Some(config), text)
            }
            Err(error) => (
                None,
                format!(
                    "this node started without a usable runtime config, and its cached copy cannot be used either: \
                     {error}. Fix the runtime file"
                ),
            ),
        };
        self.shared.events.raise("runtime_config_cached", "", Severity::Warning, text);
        config
    }

    /// The mirror is given the current state after each reading, changed or not, so nothing is ever missed.
    fn update_mirror(&self) {
        let Some(mirror) = &self.shared.mirror else { return };
        let view = self.shared.view.load();
        // The last good one stays in force whatever happened to the file since.
        if !view.hash.is_empty() {
            mirror.do_send(Runtime(Ok(runtime_multi(&view.config))));
        }
    }
}

/// What one look at the files gave.
struct ConfigReading {
    number: u64,
    poll: Poll,
    /// The last good configuration, this one or an earlier one, and the hash of its sources.
    good: Option<RuntimeConfig>,
    hash: String,
    /// The copy of an earlier run, where there is one and the files cannot be used before any was in force.
    kept: Option<Result<Kept, CacheError>>,
    /// The primary that was named last, as it was cached before this reading.
    named: Option<StoreKind>,
    /// What seems to be meant for us and is not read.
    misnamed: Vec<String>,
}

/// The last good configuration of an earlier run.
struct Kept {
    config: RuntimeConfig,
    /// Since the Unix epoch.
    written: Option<Duration>,
}

impl Kept {
    fn load(directory: &Path) -> Option<Result<Self, CacheError>> {
        let config = load_last_good(directory).transpose()?;
        Some(config.map(|config| {
            let written = std::fs::metadata(directory.join(CACHE_FILE)).and_then(|file| file.modified());
            Self { config, written: written.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()) }
        }))
    }
}

/// Reads the files on a thread of its own: a network file system may hang, and that must not stop heartbeats. `None`
/// when the node is ending.
async fn look(shared: Arc<ConfigShared>) -> Option<ConfigReading> {
    let env = shared.env.clone();
    let reading = env.spawn_blocking(move || {
        let mut loader = shared.loader.lock();
        let poll = loader.poll();
        let cache = shared.cache.as_deref().filter(|_| shared.view.load().hash.is_empty());
        let kept = cache.filter(|_| matches!(poll, Poll::Failed(_))).and_then(Kept::load);
        // After the copy, or it could miss what the copy says. One that cannot be believed says nothing here; whoever
        // needs it reports why.
        let named = cache.and_then(|directory| last_named_primary(directory).ok().flatten());
        // Before it is in force: a copy that cannot be replaced is put aside first.
        if matches!(poll, Poll::Changed(_)) || shared.unsaved.load(Ordering::Relaxed) {
            save(&shared, loader.last_good());
        }
        let number = shared.readings.fetch_add(1, Ordering::Relaxed) + 1;
        let (good, misnamed) = (loader.last_good().cloned(), loader.misnamed().to_vec());
        ConfigReading { number, poll, good, hash: loader.hash(), kept, named, misnamed }
    });
    reading.await.ok()
}

/// Keeps the last good configuration for the next start. What cannot be saved is tried again with every reading.
fn save(shared: &ConfigShared, good: Option<&RuntimeConfig>) {
    let (Some(directory), Some(config)) = (&shared.cache, good) else { return };
    let file = directory.join(CACHE_FILE).display().to_string();
    let saved = save_last_good(directory, config);
    shared.unsaved.store(saved.is_err(), Ordering::Relaxed);
    match saved {
        Ok(()) => shared.events.clear("not_saved", &file),
        Err(error) => shared.events.raise(
            "not_saved",
            &file,
            Severity::Warning,
            format!(
                "cannot save the current runtime config: {error}. If this node restarts while the runtime file is \
                 unreadable, it will wait for the file. Check node.data_dir; saving is retried automatically"
            ),
        ),
    }
}

/// What the runtime configuration says to the multi store.
pub(crate) fn runtime_multi(config: &RuntimeConfig) -> RuntimeMulti {
    let MultiKvConfig { primary, mirror_enabled } = config.multi_kv_config;
    RuntimeMulti { primary, mirror_enabled }
}

impl Actor for ConfigWatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.read(ctx);
    }
}

impl Supervised for ConfigWatcher {
    // The loader with its last good configuration outlives it; `started` reads again at once.
    fn restarting(&mut self, _: &mut Self::Context) {}
}

drillable!(ConfigWatcher);

impl Handler<ReadNow> for ConfigWatcher {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: ReadNow, _: &mut Self::Context) -> Self::Result {
        Box::pin(look(self.shared.clone()).into_actor(self).map(|reading, this, _| this.apply(reading)))
    }
}

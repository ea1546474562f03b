//! The config watcher actor: polls the runtime config files and swaps in each new configuration.
//!
//! Changes are detected by content rather than by inode or modification time, which handles the symlink swap of a
//! Kubernetes ConfigMap. If a file is unusable, the last good configuration stays in effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Recipient, ResponseActFuture, Supervised, WrapFuture,
};
use annulus_core::kv::StoreName;
use annulus_core::migration::RuntimeMulti;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::diagnostics::events::{EventHub, NodeEvent};
use super::diagnostics::problem_code::ProblemCode;
use super::diagnostics::problems::Severity;
use super::protocol::{ReloadConfig, RuntimeRejected, RuntimeReloaded, drillable};
use crate::config::runtime::{
    CACHE_FILE, CacheError, MultiKvConfig, Poll, RuntimeConfig, RuntimeLoader, load_last_good, save_last_good,
};
use crate::env::Env;

/// How long a new configuration waits to be saved. A flip or rollback must not wait for a disk that hangs.
const SAVE_TIMEOUT: Duration = Duration::from_millis(250);

/// The current state of the runtime configuration.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct RuntimeView {
    /// The last configuration that loaded successfully.
    pub config: RuntimeConfig,
    /// SHA-256 of the source files. Empty before the first successful load, and `cached` while the node uses the copy
    /// saved by an earlier run.
    pub hash: String,
    /// Whether the last load succeeded.
    pub healthy: bool,
    /// The error of the last load, if it failed.
    pub last_error: Option<String>,
    /// Number of successful loads that changed the configuration.
    pub reloads: u64,
}

impl RuntimeView {
    /// Returns the multi store's settings, or `None` before the first configuration. The last good one stays in effect
    /// even if the file has since become unusable.
    pub(crate) fn multi_settings(&self) -> Option<RuntimeMulti> {
        let MultiKvConfig { primary, mirror_enabled } = self.config.multi_kv_config;
        (!self.hash.is_empty()).then_some(RuntimeMulti { primary, mirror_enabled })
    }
}

/// The actors that follow the runtime configuration.
pub(crate) struct Followers {
    /// The guide if the node has one, and otherwise the mirror.
    pub(crate) reloaded: Recipient<RuntimeReloaded>,
    /// The mirror.
    pub(crate) rejected: Recipient<RuntimeRejected>,
}

/// State that survives restarts of the actor.
pub(crate) struct ConfigShared {
    pub(crate) env: Env,
    pub(crate) period: Duration,
    pub(crate) loader: Mutex<RuntimeLoader>,
    pub(crate) view: Arc<ArcSwap<RuntimeView>>,
    /// See `RuntimeLoader::content_hash`. Readers must not wait for the loader, which is locked during file I/O.
    pub(crate) content_hash: Mutex<Option<String>>,
    pub(crate) events: EventHub,
    /// Set if the node has two stores.
    pub(crate) followers: Option<Followers>,
    /// The node's custom stores, which the cached configuration may name.
    pub(crate) custom: Vec<StoreName>,
    /// Directory in which the last good configuration is saved for the next start.
    pub(crate) cache: Option<PathBuf>,
    /// The hash of the saved configuration, or empty. It is locked during a save.
    pub(crate) saved: Mutex<String>,
    /// Sequence number of polls. Incremented under the loader's lock.
    pub(crate) readings: AtomicU64,
}

pub(crate) struct ConfigWatcher {
    shared: Arc<ConfigShared>,
    /// Sequence number of the newest applied poll. Periodic and requested polls may complete out of order.
    applied: u64,
}

impl ConfigWatcher {
    pub(crate) fn new(shared: Arc<ConfigShared>) -> Self {
        Self { shared, applied: 0 }
    }

    fn read(&mut self, ctx: &mut Context<Self>) {
        ctx.spawn(poll_files(self.shared.clone()).into_actor(self).map(|reading, this, ctx| {
            this.apply(reading);
            ctx.run_later(this.shared.period, Self::read);
        }));
    }

    fn apply(&mut self, reading: Option<PollResult>) {
        let Some(PollResult { number, poll, good, hash, cached_config, misnamed }) =
            reading.filter(|reading| reading.number > self.applied)
        else {
            return;
        };
        self.applied = number;
        if !matches!(poll, Poll::Failed(_)) {
            self.shared.events.clear(ProblemCode::RuntimeConfigRefused, "");
            self.shared.events.clear(ProblemCode::RuntimeConfigCached, "");
            self.report_misnamed(misnamed);
        }
        let before = self.shared.view.load_full();
        let mut view = RuntimeView::clone(&before);
        match (poll, good) {
            (Poll::Failed(error), _) => {
                let reason = error.to_string();
                self.shared.events.raise(
                    ProblemCode::RuntimeConfigRefused,
                    "",
                    Severity::Warning,
                    format!(
                        "the runtime config was rejected and its changes are not applied: {reason}. Fix the file; it \
                         is reloaded automatically"
                    ),
                );
                if view.last_error.as_ref() != Some(&reason) {
                    self.shared.events.publish(NodeEvent::RuntimeConfigRefused { reason: reason.clone() });
                    if let Some(followers) = &self.shared.followers {
                        followers.rejected.do_send(RuntimeRejected { reason: reason.clone() });
                    }
                }
                view.healthy = false;
                view.last_error = Some(reason);
                if view.hash.is_empty()
                    && let Some(config) = cached_config.and_then(|cached_config| self.cached(cached_config))
                {
                    view.config = config;
                    view.hash = "cached".to_owned();
                }
            }
            // Compare hashes, because `poll` can miss a change. The loader reports each change only once, and may have
            // reported it to a concurrent poll or to a poll during which the actor crashed.
            (_, Some(config)) if view.hash != hash => {
                self.shared.events.publish(NodeEvent::RuntimeConfigChanged { hash: hash.clone() });
                view = RuntimeView { config, hash, healthy: true, last_error: None, reloads: before.reloads + 1 };
            }
            _ => {
                view.healthy = true;
                view.last_error = None;
            }
        }
        self.shared.view.store(Arc::new(view));
        // Wake the mirror after every poll, even if nothing changed, so that a crash cannot make it miss a change.
        if let Some(followers) = &self.shared.followers {
            followers.reloaded.do_send(RuntimeReloaded);
        }
    }

    /// Reports sections that look like a misspelled `multi_kv_config`. Unknown sections are allowed because other
    /// programs share the file, so a typo would otherwise prevent a flip silently.
    fn report_misnamed(&self, warning: Option<String>) {
        match warning {
            Some(text) => self.shared.events.raise(ProblemCode::RuntimeSectionMisnamed, "", Severity::Warning, text),
            None => self.shared.events.clear(ProblemCode::RuntimeSectionMisnamed, ""),
        }
    }

    /// Returns the configuration cached by an earlier run, and raises a problem. This lets a node that starts with an
    /// unreadable file during a migration continue with its last known settings.
    fn cached(&self, cached_config: Result<CachedConfig, CacheError>) -> Option<RuntimeConfig> {
        let (config, text) = match cached_config {
            Ok(CachedConfig { config, written }) => {
                let age = written.and_then(|at| self.shared.env.now().unix.checked_sub(at));
                let age = age.map(|age| Duration::from_secs(age.as_secs()));
                let age = age.map_or(String::new(), |age| format!(", {} old", humantime::format_duration(age)));
                let primary = config.multi_kv_config.primary;
                let primary = primary.as_ref().map_or("no primary", StoreName::as_str);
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
        self.shared.events.raise(ProblemCode::RuntimeConfigCached, "", Severity::Warning, text);
        config
    }
}

/// The result of one poll of the files.
struct PollResult {
    number: u64,
    poll: Poll,
    /// The last good configuration, from this poll or an earlier one. `hash` is the hash of its sources.
    good: Option<RuntimeConfig>,
    hash: String,
    /// The copy cached by an earlier run. Loaded only if the files are unusable and no configuration is in effect yet.
    cached_config: Option<Result<CachedConfig, CacheError>>,
    /// A warning about ignored keys in the file that look like misspelled settings for this node.
    misnamed: Option<String>,
}

/// The last good configuration of an earlier run.
struct CachedConfig {
    config: RuntimeConfig,
    /// Modification time, since the Unix epoch.
    written: Option<Duration>,
}

impl CachedConfig {
    fn load(directory: &Path, custom: &[StoreName]) -> Option<Result<Self, CacheError>> {
        let config = load_last_good(directory, custom).transpose()?;
        Some(config.map(|config| {
            let written = std::fs::metadata(directory.join(CACHE_FILE)).and_then(|file| file.modified());
            Self { config, written: written.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()) }
        }))
    }
}

/// Reads the files on a blocking thread, so that a hanging network file system cannot stop heartbeats. Returns `None`
/// if the node is shutting down.
async fn poll_files(shared: Arc<ConfigShared>) -> Option<PollResult> {
    let env = shared.env.clone();
    let saver = shared.cache.is_some().then(|| shared.clone());
    let reading = env.spawn_blocking(move || {
        let mut loader = shared.loader.lock();
        let poll = loader.poll();
        *shared.content_hash.lock() = loader.content_hash();
        let cache = shared.cache.as_deref().filter(|_| shared.view.load().hash.is_empty());
        let cached_config = cache
            .filter(|_| matches!(poll, Poll::Failed(_)))
            .and_then(|directory| CachedConfig::load(directory, &shared.custom));
        let number = shared.readings.fetch_add(1, Ordering::Relaxed) + 1;
        let good = loader.last_good().cloned();
        let misnamed = loader.misnamed_warning();
        PollResult { number, poll, good, hash: loader.hash(), cached_config, misnamed }
    });
    let reading = reading.await.ok()?;
    // Save before the new configuration takes effect. If the save fails, the stale cache file is moved aside.
    if let Some(shared) = saver {
        let _ = tokio::time::timeout(SAVE_TIMEOUT, env.spawn_blocking(move || save(&shared))).await;
    }
    Some(reading)
}

/// Saves the last good configuration for the next start. A later poll makes up for a save that failed, or that found
/// another one still running.
fn save(shared: &ConfigShared) {
    let Some(mut saved_hash) = shared.saved.try_lock_for(SAVE_TIMEOUT) else { return };
    let loader = shared.loader.lock();
    let hash = loader.hash();
    let unsaved = loader.last_good().filter(|_| hash != *saved_hash).cloned();
    drop(loader);

    let (Some(directory), Some(config)) = (&shared.cache, unsaved) else { return };
    let file = directory.join(CACHE_FILE).display().to_string();
    let saved = save_last_good(directory, &config, &shared.custom);
    *saved_hash = if saved.is_ok() { hash } else { String::new() };
    match saved {
        Ok(()) => shared.events.clear(ProblemCode::NotSaved, &file),
        Err(error) => shared.events.raise(
            ProblemCode::NotSaved,
            &file,
            Severity::Warning,
            format!(
                "cannot save the current runtime config: {error}. If this node restarts while the runtime file is \
                 unreadable, it will wait for the file. Check node.data_dir; saving is retried automatically"
            ),
        ),
    }
}

impl Actor for ConfigWatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.read(ctx);
    }
}

impl Supervised for ConfigWatcher {
    // The loader and its last good configuration survive the restart; `started` polls again immediately.
    fn restarting(&mut self, _: &mut Self::Context) {}
}

drillable!(ConfigWatcher);

impl Handler<ReloadConfig> for ConfigWatcher {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: ReloadConfig, _: &mut Self::Context) -> Self::Result {
        Box::pin(poll_files(self.shared.clone()).into_actor(self).map(|reading, this, _| this.apply(reading)))
    }
}

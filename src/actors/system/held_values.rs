//! Saves in `node.data_dir` which prefixes have values in gossip, and reports `values_lost` if a restart finds none.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::gossip::durability::inventory::{Inventory, Record};
use arc_swap::ArcSwap;
use tokio::sync::Mutex;

use super::gossip_stack::GossipStack;
use super::spawner::Spawner;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::config::{Config, StoreKind, state_file};
use crate::text_file;

const FILE: &str = "held-prefixes.json";
const MAX_FILE_SIZE: u64 = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Drives an [`Inventory`].
pub(crate) struct HeldValues {
    path: PathBuf,
    is_durable: bool,
    gossip: Arc<GossipShared>,
    members: Arc<ArcSwap<Members>>,
    mirror: Option<Arc<MirrorShared>>,
    /// Stays locked while the file is written.
    state: Mutex<State>,
}

struct State {
    inventory: Inventory,
    /// The file's content, unless it is unreadable or the last write failed.
    saved: Option<Record>,
    reported: BTreeSet<String>,
}

impl HeldValues {
    /// Starts the periodic check, if the node has a data directory and keeps values in gossip.
    pub(super) fn start(
        spawner: &Spawner,
        config: &Config,
        gossip: &GossipStack,
        mirror: Option<&Arc<MirrorShared>>,
    ) -> Option<Arc<Self>> {
        let uses_gossip = config.kv.names().into_iter().any(|name| name == StoreKind::Memberlist);
        if config.node.data_dir.is_empty() || config.node.observer || !uses_gossip {
            return None;
        }

        let path = Path::new(&config.node.data_dir).join(FILE);
        let saved = load(&path);
        let window = config.memberlist.removal_window;
        let inventory = Inventory::new(gossip.store.now(), window, saved.clone().unwrap_or_default());
        let held = Arc::new(Self {
            path,
            is_durable: config.memberlist.durable,
            gossip: gossip.store.clone(),
            members: gossip.shared.members.clone(),
            mirror: mirror.cloned(),
            state: Mutex::new(State { inventory, saved, reported: BTreeSet::new() }),
        });

        let checked = held.clone();
        spawner.spawn_task(async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                checked.check().await;
            }
        });
        Some(held)
    }

    /// Clears the problem. The next check saves that.
    pub(crate) async fn accept_loss(&self) {
        let mut state = self.state.lock().await;
        state.inventory.accept_loss();
        self.report(&mut state);
    }

    /// Updates the problem and the file.
    pub(super) async fn check(&self) {
        let mut state = self.state.lock().await;
        match self.is_only_store() {
            Some(true) => {
                let has_peers = self.members.load().list.iter().filter(|member| member.is_live()).count() > 1;
                let caught_up = self.gossip.catch_up.caught_up();
                state.inventory.check(self.gossip.now(), &self.gossip.contents, &caught_up, has_peers);
            }
            Some(false) => state.inventory.clear(),
            None => return,
        }
        self.report(&mut state);

        let record = state.inventory.record();
        if state.saved.as_ref() != Some(record) {
            state.saved = self.save(record.clone()).await.then(|| record.clone());
        }
    }

    /// Returns whether values are written only to gossip, or `None` until the node knows its stage.
    fn is_only_store(&self) -> Option<bool> {
        let Some(mirror) = &self.mirror else { return Some(true) };
        let view = mirror.views.borrow();
        let reads_gossip = mirror.config.name(view.primary) == StoreKind::Memberlist;
        (!view.waiting_for_runtime).then_some(reads_gossip && !view.mirror_enabled)
    }

    fn report(&self, state: &mut State) {
        let events = &self.gossip.events;
        let lost: BTreeSet<_> = state.inventory.lost().cloned().collect();
        for prefix in state.reported.difference(&lost) {
            events.clear(ProblemCode::ValuesLost, prefix);
        }

        let remedy = match self.is_durable {
            true => "Start the nodes whose disks have them, or look for files values-*.redb that were set aside",
            false => "Set memberlist.durable: true to keep values through a stop of all nodes",
        };
        for prefix in lost.difference(&state.reported) {
            let text = format!(
                "this node held values under {prefix:?} before it stopped, and found none of them after its restart. \
                 {remedy}. Restore lost values with `annulus kv import`, then clear this problem with \
                 `annulus kv catch-up --skip`"
            );
            events.raise(ProblemCode::ValuesLost, prefix, Severity::Warning, text);
        }
        state.reported = lost;
    }

    /// Returns whether the record was saved.
    async fn save(&self, record: Record) -> bool {
        let events = &self.gossip.events;
        let path = self.path.clone();
        let write = events.env().spawn_blocking(move || state_file::replace(&path, &serde_json::to_vec(&record)?));
        let result = write.await.unwrap_or_else(|error| Err(io::Error::other(error)));

        let file = self.path.display().to_string();
        match &result {
            Ok(()) => events.clear(ProblemCode::NotSaved, &file),
            Err(error) => {
                let text = format!(
                    "cannot save {file}: {error}. A loss of values may go unnoticed after a stop of all nodes. Check \
                     the directory's permissions and free space"
                );
                events.raise(ProblemCode::NotSaved, &file, Severity::Warning, text);
            }
        }
        result.is_ok()
    }
}

/// Returns the saved record, or `None` if the file is unreadable.
fn load(path: &Path) -> Option<Record> {
    if !path.exists() {
        return Some(Record::default());
    }
    let text = text_file::read(path, MAX_FILE_SIZE).map_err(|error| error.to_string());
    let record = text.and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()));
    if let Err(error) = &record {
        tracing::warn!(path = %path.display(), %error,
            "cannot read the prefixes that had values, so only other nodes can report a loss");
    }
    record.ok()
}

//! Saves in `node.data_dir` the record of doubt, and which prefixes have values in gossip.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use annulus_core::kv::gossip::durability::DoubtRecord;
use annulus_core::kv::gossip::durability::inventory::{Inventory, Record};
use arc_swap::ArcSwap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::gossip_stack::GossipStack;
use super::spawner::Spawner;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::protocol::RearmTimer;
use crate::config::{Config, StoreKind, state_file};
use crate::text_file;

const PREFIXES_FILE: &str = "held-prefixes.json";
const DOUBTS_FILE: &str = "doubts.json";
const MAX_FILE_SIZE: u64 = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Drives an [`Inventory`].
pub(crate) struct HeldValues {
    actor: Recipient<RearmTimer>,
    gossip: Arc<GossipShared>,
    members: Arc<ArcSwap<Members>>,
    mirror: Option<Arc<MirrorShared>>,
    inventory: parking_lot::Mutex<Inventory>,
    /// Stays locked while a file is written.
    files: Mutex<Files>,
}

struct Files {
    prefixes: SavedFile<Record>,
    doubts: SavedFile<DoubtRecord>,
}

/// A JSON file that is rewritten when its content changes.
struct SavedFile<T> {
    path: PathBuf,
    /// The content, or the reason why the file could not be read or written.
    saved: Result<T, String>,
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

        let directory = Path::new(&config.node.data_dir);
        let contents = gossip.store.contents.clone();
        let node = config.node.id.clone();
        let now = gossip.store.now();

        let doubts = SavedFile::<DoubtRecord>::load(directory.join(DOUBTS_FILE));
        match &doubts.saved {
            Ok(record) => contents.merge_doubts(record),
            Err(error) => contents.doubts_unreadable(now, &node, doubts.path.display().to_string(), error),
        }
        let prefixes = SavedFile::<Record>::load(directory.join(PREFIXES_FILE));
        if let Err(error) = &prefixes.saved {
            tracing::warn!(path = %prefixes.path.display(), %error,
                "cannot read the prefixes that had values, so only other nodes can report a loss");
        }

        let record = prefixes.saved.clone().unwrap_or_default();
        let inventory = Inventory::new(contents, node, now, config.memberlist.removal_window, record);
        let held = Arc::new(Self {
            actor: gossip.actor.clone().recipient(),
            gossip: gossip.store.clone(),
            members: gossip.shared.members.clone(),
            mirror: mirror.cloned(),
            inventory: inventory.into(),
            files: Mutex::new(Files { prefixes, doubts }),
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

    /// Looks for the keys of the previous process, and updates the files.
    pub(crate) async fn check(&self) {
        self.look_for_keys();
        let mut files = self.files.lock().await;
        let events = &self.gossip.events;
        let prefixes = self.inventory.lock().record().clone();
        if files.doubts.update(events, self.gossip.contents.doubt_record()).await {
            files.prefixes.update(events, prefixes).await;
        }
    }

    /// Returns a prefix whose earlier keys are neither found nor reported as lost yet.
    pub(crate) fn look_for_keys(&self) -> Option<String> {
        let caught_up = self.gossip.catch_up.caught_up();
        let mut inventory = self.inventory.lock();
        match self.is_only_store()? {
            true => inventory.check(self.gossip.now(), &caught_up, self.members.load().has_live_peers()),
            false => inventory.clear(),
        }
        if self.gossip.contents.has_new_doubts() {
            self.actor.do_send(RearmTimer);
        }
        caught_up.into_iter().find(|scope| inventory.is_looking_for(scope)).map(|scope| scope.name)
    }

    /// Returns whether values are written only to gossip, or `None` until the node knows its stage.
    fn is_only_store(&self) -> Option<bool> {
        let Some(mirror) = &self.mirror else { return Some(true) };
        let view = mirror.view.load();
        let reads_gossip = mirror.config.name(view.primary) == StoreKind::Memberlist;
        (!view.waiting_for_runtime).then_some(reads_gossip && !view.mirror_enabled)
    }
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> SavedFile<T> {
    fn load(path: PathBuf) -> Self {
        if !path.exists() {
            return Self { path, saved: Ok(T::default()) };
        }
        let text = text_file::read(&path, MAX_FILE_SIZE).map_err(|error| error.to_string());
        let saved = text.and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()));
        Self { path, saved }
    }

    /// Returns whether the file has this content now.
    async fn update(&mut self, events: &EventHub, content: T) -> bool {
        if self.saved.as_ref() == Ok(&content) {
            return true;
        }
        let path = self.path.clone();
        let bytes = serde_json::to_vec(&content);
        let write = events.env().spawn_blocking(move || state_file::replace(&path, &bytes?));
        let result = write.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        self.saved = result.map(|()| content).map_err(|error| error.to_string());

        let file = self.path.display().to_string();
        match &self.saved {
            Ok(_) => events.clear(ProblemCode::NotSaved, &file),
            Err(error) => {
                let text = format!(
                    "cannot save {file}: {error}. A loss of values may go unnoticed after a stop of all nodes. Check \
                     the directory's permissions and free space"
                );
                events.raise(ProblemCode::NotSaved, &file, Severity::Warning, text);
            }
        }
        self.saved.is_ok()
    }
}

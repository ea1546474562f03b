//! The operator's decision about a value that differs between the two stores of a migration.

use std::time::Duration;

use annulus_core::escape::quoted;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{StoreError, StoreKind, StoreName, Value};
use annulus_core::migration::Side;
use annulus_core::migration::procedures::overwrite;
use annulus_core::migration::values::{Difference, Overwrite, is_membership};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Node;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::protocol::Resolved;
use crate::task;

/// How long a difference must last, so that a write that is being mirrored is not taken for one.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The requests to each store for reading a key twice, and those for changing it.
const READ_REQUESTS: u32 = 2;
const WRITE_REQUESTS: u32 = 2;

/// The version of a value to keep in both stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Keep {
    /// The version in this store. If this store lacks the key, the key is deleted.
    Store(StoreName),
    /// Neither version: the key is deleted, even if a store holds bytes that this node cannot decode.
    Nothing,
}

/// The changes that make a key equal in both stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Resolution {
    /// The key.
    pub key: String,
    /// The change to each store that needs one. Empty if the stores already agree.
    pub changes: Vec<StoreChange>,
    /// A digest of `changes`, with which an HTTP client can apply exactly the plan that it has shown.
    pub digest: String,
}

/// The change to a key in one store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreChange {
    /// The store.
    pub store: StoreName,
    /// The names of the entries that are added or changed.
    pub written: Vec<String>,
    /// The names of the entries that are removed.
    pub removed: Vec<String>,
    /// Whether the key is deleted.
    pub deletes_key: bool,
}

/// The error returned by [`Node::resolve`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ResolveError {
    /// The request does not apply to this node or key. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// A store failed, or the key changed meanwhile. The call can be repeated.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Node {
    /// Makes an application value equal in both stores of a migration, and returns the changes.
    ///
    /// `key` is the full key, as [`Node::parity`] names it. A key on which the stores agree is left alone. Entries that
    /// are written during the call are kept, except that in gossip the deletion of a key, or a change that the value's
    /// type cannot merge, also discards the writes that have not reached this node yet. Discarding a folder or an
    /// undecodable value deletes the key unconditionally.
    ///
    /// A call takes at least half a second, so resolve many keys concurrently. `kv.multi.request_rate` limits the load.
    ///
    /// # Errors
    /// Returns [`ResolveError`] if the node has one store or is an observer, `keep` names another store, the key does
    /// not hold an application value, a restore is incomplete, or a store fails.
    pub async fn resolve(&self, key: &str, keep: Keep) -> Result<Resolution, ResolveError> {
        self.resolve_as_planned(key, keep, None).await
    }

    /// Like [`Node::resolve`], but refuses changes whose digest differs from `planned`.
    pub(crate) async fn resolve_as_planned(
        &self,
        key: &str,
        keep: Keep,
        planned: Option<String>,
    ) -> Result<Resolution, ResolveError> {
        if self.is_observer() {
            return Err(ResolveError::Refused("this node is an observer (node.observer); use another node".to_owned()));
        }
        let resolution = self.run_resolution(key, keep, Mode::Write { planned }).await?;
        if let Some(mirror) = &self.system.mirror_actor {
            mirror.do_send(Resolved);
        }
        Ok(resolution)
    }

    /// Returns the changes that [`Node::resolve`] would make, without making them.
    ///
    /// # Errors
    /// Fails like [`Node::resolve`], but works on an observer.
    pub async fn plan_resolution(&self, key: &str, keep: Keep) -> Result<Resolution, ResolveError> {
        self.run_resolution(key, keep, Mode::Plan).await
    }

    async fn run_resolution(&self, key: &str, keep: Keep, mode: Mode) -> Result<Resolution, ResolveError> {
        let Some(shared) = self.system.mirror.clone() else {
            return Err(ResolveError::Refused("this node has only one store (kv.store is not multi)".to_owned()));
        };
        let key = key.to_owned();
        let work = async move {
            let changes = resolve(&shared, &key, keep, &mode).await?;
            Ok(Resolution { key, digest: digest(&changes), changes })
        };
        task::spawn_on(&self.system.handle, work).await.unwrap_or(Err(StoreError::Closed(StoreName::MULTI).into()))
    }
}

/// Whether a resolution changes the stores.
enum Mode {
    Plan,
    /// Makes the changes, unless `planned` is the digest of other changes.
    Write {
        planned: Option<String>,
    },
}

impl Mode {
    /// Returns whether to make these changes.
    fn applies(&self, key: &str, changes: &[StoreChange]) -> Result<bool, ResolveError> {
        match self {
            Self::Plan => Ok(false),
            Self::Write { planned: Some(planned) } if !changes.is_empty() && *planned != digest(changes) => {
                let reason = format!("{} has changed since its plan was shown, and was left alone", quoted(key));
                Err(ResolveError::Refused(reason))
            }
            Self::Write { .. } => Ok(true),
        }
    }
}

fn digest(changes: &[StoreChange]) -> String {
    // Cannot fail: the changes have no maps, and the output is in memory.
    let text = serde_json::to_vec(changes).unwrap_or_default();
    hex::encode(&Sha256::digest(text)[..16])
}

async fn resolve(shared: &MirrorShared, key: &str, keep: Keep, mode: &Mode) -> Result<Vec<StoreChange>, ResolveError> {
    let refuse = |reason| Err(ResolveError::Refused(reason));
    let primary = shared.view.load().primary;
    let name = |side| shared.config.name(side);
    // The version to keep is read last, so that it has every write that was mirrored into the other.
    let first = match keep {
        Keep::Store(store) if store == name(primary) => primary.other(),
        Keep::Store(store) if store != name(primary.other()) => {
            return refuse(format!(
                "cannot keep the version in {store}: the stores are {} and {}",
                name(Side::A),
                name(Side::B)
            ));
        }
        _ => primary,
    };
    if !shared.codecs.is_mirrored(key) {
        return refuse(format!(
            "this node does not migrate {}; give the key with its prefix and without kv.root",
            quoted(key)
        ));
    }
    if !shared.is_restored(Keys::Prefix("")) {
        return refuse("a restore is still copying keys; `annulus migrate status` shows its progress".to_owned());
    }

    // Wait for the whole budget first, so that the values do not age between the reads and the write.
    for side in [Side::A, Side::B] {
        shared.pace(side, READ_REQUESTS + if matches!(mode, Mode::Write { .. }) { WRITE_REQUESTS } else { 0 }).await;
    }

    let one = shared.read(first, key).await;
    let other = shared.read(first.other(), key).await;
    if keep == Keep::Nothing && Scope::of_key(&shared.codecs, key).is_some() {
        let is_undecodable = [&one, &other].iter().any(|read| matches!(read, Err(StoreError::Decode { .. })));
        if is_undecodable || shared.has_folder(Side::A, key).await? || shared.has_folder(Side::B, key).await? {
            return discard_foreign(shared, key, mode).await;
        }
    }

    let one = one?;
    let other = other?;
    if one.is_none() && other.is_none() {
        return refuse(format!("neither store has the key {}", quoted(key)));
    }
    if one.iter().chain(&other).any(is_membership) {
        return refuse(format!(
            "{} is a ring or a shard table; use `annulus migrate restore` or `annulus ring forget`",
            quoted(key)
        ));
    }
    let difference = Difference::between(one.as_ref(), other.as_ref(), shared.env.now());
    tokio::time::sleep(SETTLE_TIME).await;
    let latest = shared.read(first, key).await?;
    let other = shared.read(first.other(), key).await?;
    let mut changes = Vec::new();
    let now = shared.env.now();
    if difference.lasting(latest.as_ref(), other.as_ref(), now).is_empty() {
        return Ok(changes);
    }
    let kept = other.clone().filter(|_| keep != Keep::Nothing);
    let mut writes = Vec::new();
    for (side, seen) in [(first, one), (first.other(), other)] {
        let difference = Difference::between(kept.as_ref(), seen.as_ref(), now);
        if difference.is_empty() {
            continue;
        }
        let (written, removed) = difference.edits(kept.as_ref(), now);
        changes.push(StoreChange { store: name(side), written, removed, deletes_key: kept.is_none() });
        writes.push((side, seen));
    }
    if mode.applies(key, &changes)? {
        for (side, seen) in writes {
            write(shared, side, key, seen, kept.clone()).await?;
        }
    }
    Ok(changes)
}

/// Deletes a key that holds something other than a value: undecodable bytes, or the empty marker of a folder.
async fn discard_foreign(shared: &MirrorShared, key: &str, mode: &Mode) -> Result<Vec<StoreChange>, ResolveError> {
    let primary = shared.view.load().primary;
    let now = shared.env.now();
    let mut changes = Vec::new();
    let mut stores = Vec::new();
    for side in [primary, primary.other()] {
        let store = shared.side(side);
        let removed = match shared.read(side, key).await {
            Ok(Some(value)) => Difference::between(None, Some(&value), now).edits(None, now).1,
            Ok(None) if !shared.has_folder(side, key).await? => continue,
            Ok(None) | Err(StoreError::Decode { .. }) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        changes.push(StoreChange { store: store.name(), written: Vec::new(), removed, deletes_key: true });
        stores.push(store);
    }
    if mode.applies(key, &changes)? {
        for store in stores {
            store.delete(key).await?;
        }
    }
    Ok(changes)
}

/// Replaces the entries that were `seen` in one store, and keeps those written since.
pub(super) async fn write(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    seen: Option<Value>,
    with: Option<Value>,
) -> Result<(), StoreError> {
    let store = shared.side(side);
    let mut overwrite = match (seen, with) {
        (Some(seen), with) => Overwrite { seen, with },
        (None, Some(with)) => return store.join(key, with).await.map(drop),
        (None, None) => return Ok(()),
    };
    // Gossip cannot replace a value without displacing concurrent writes, which its writers were told had succeeded.
    if store.name() == StoreKind::Memberlist && side == shared.view.load().primary {
        overwrite = overwrite.by_tombstones(shared.env.now());
    }
    overwrite::run(shared, side, key, &overwrite).await
}

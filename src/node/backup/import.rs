//! Writes the keys of a backup to a node's stores.
//!
//! A backup's entries keep their old timestamps, so a merge would lose to later writes and tombstones. The import
//! therefore creates or [replaces](Store::replace) the whole key. In gossip, both discard the key's earlier content on
//! every member. Only the mode [`OnDifference::Merge`] joins values. Raw values have no timestamps to keep, so
//! overwriting one is a [plain write](plain).

pub(crate) mod capacity;
mod merge;
mod own_data;
mod plain;
mod read_ahead;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::escape::quoted;
use annulus_core::kv::backup::Record;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{CasAction, CasOutcome, LwwMap, Store, StoreError, Value, ValueSize, undecodable};
use annulus_core::migration::Side;
use annulus_core::migration::procedures::overwrite::ATTEMPTS;
use annulus_core::migration::values::Difference;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use self::capacity::Growth;
use self::read_ahead::ReadAhead;
use super::requests::Throttle;
use super::{BackupFailure, Stores};
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::protocol::{Resolved, TransferOrder};
use crate::node::{Node, resolve};

/// Maximum number of keys that one request imports at once.
const CONCURRENT_IMPORTS: usize = 16;

/// Maximum number of keys whose stored copies are held in memory.
const KEYS_READ_AHEAD: usize = 64;

/// How long an import may go without finishing a key. It has no other deadline, because a store may be slow.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// How long an import waits for this node's earlier writes of a key to be mirrored, and how often it checks. The wait
/// must outlast several pauses of an outbox at a rate limit, which take up to 30 seconds each.
const OUTBOX_TIMEOUT: Duration = Duration::from_secs(100);
const OUTBOX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long an import waits for this node's disk.
const SYNC_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy)]
pub(crate) struct ImportOptions {
    pub(crate) on_difference: OnDifference,
    /// Whether the records are raw values from another program, whose timestamps have no meaning.
    pub(crate) raw: bool,
    pub(crate) dry_run: bool,
}

/// The treatment of a stored key that differs from the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDifference {
    Skip,
    Overwrite,
    Merge,
}

/// The effect of an import on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ImportOutcome {
    /// The key was missing or deleted.
    Added,
    /// The key differed from the backup, and was overwritten.
    Replaced,
    /// The key already equals the backup, or a merge adds nothing to it.
    Unchanged,
    /// The key differs from the backup, and was left alone.
    Skipped,
    /// The key could not be imported.
    Failed,
    /// The key was joined with the backup, and changed.
    Merged,
    /// The raw value is Annulus's own data, such as a ring, and was not imported.
    Refused,
}

/// The result of importing one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportedKey {
    /// The key.
    pub key: String,
    /// The effect, or in a dry run the expected effect.
    pub outcome: ImportOutcome,
    /// The cause of a failure or refusal, or else a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// An [`ImportedKey`], and in a dry run the capacity that it needs.
pub(crate) struct KeyResult {
    pub(crate) imported: ImportedKey,
    pub(crate) growth: Growth,
}

impl KeyResult {
    fn not_imported(record: &Record, outcome: ImportOutcome, cause: String) -> Self {
        let imported = ImportedKey { key: record.key.clone(), outcome, message: Some(cause) };
        Self { imported, growth: Growth::default() }
    }
}

/// A store's copy of a key, compared with the backup. The greater of two copies decides the outcome.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Equal,
    Missing,
    Different { version: u64 },
    Undecodable,
}

impl Found {
    const fn outcome(self, overwrite: bool) -> ImportOutcome {
        match self {
            Self::Equal => ImportOutcome::Unchanged,
            Self::Missing => ImportOutcome::Added,
            _ if overwrite => ImportOutcome::Replaced,
            _ => ImportOutcome::Skipped,
        }
    }
}

impl Node {
    /// Imports keys, and returns their results in order. Returns an error only for an outage that lasts.
    pub(crate) async fn import(
        &self,
        records: &[Record],
        options: ImportOptions,
    ) -> Result<Vec<KeyResult>, BackupFailure> {
        let throttle = Throttle::default();
        let mut results = Vec::with_capacity(records.len());
        for records in records.chunks(KEYS_READ_AHEAD) {
            let copies = Arc::new(ReadAhead::of(self, records).await?);
            let imports: Vec<_> =
                records.iter().map(|record| self.import_key(record, options, &copies, &throttle).boxed()).collect();
            let mut imports = stream::iter(imports).buffered(CONCURRENT_IMPORTS);
            let stalled =
                |_| BackupFailure::Unavailable(format!("no key was imported for {} s", STALL_LIMIT.as_secs()));
            while let Some(result) = timeout(STALL_LIMIT, imports.next()).await.map_err(stalled)? {
                results.push(result?);
            }
        }
        Ok(results)
    }

    async fn import_key(
        &self,
        record: &Record,
        options: ImportOptions,
        copies: &Arc<ReadAhead>,
        throttle: &Throttle,
    ) -> Result<KeyResult, BackupFailure> {
        let intended = Arc::new(OnceLock::new());
        match throttle.run(|| self.try_import(record, options, copies.clone(), intended.clone())).await {
            Err(error) if !error.is_outage() => {
                Ok(KeyResult::not_imported(record, ImportOutcome::Failed, error.to_string()))
            }
            result => result,
        }
    }

    /// Waits until the imported keys are on this node's disk, if it has one.
    pub(crate) async fn sync_imports(&self) -> Result<(), BackupFailure> {
        let sync = |stores: Stores| async move {
            let Some(gossip) = stores.node.system.gossip_store().filter(|_| stores.is_gossip()) else { return Ok(()) };
            stores.node.system.order_transfer(TransferOrder::Imported).await;
            let synced = gossip.sync_disk(SYNC_TIMEOUT).await;
            synced.map_err(|reason| {
                BackupFailure::Unavailable(format!("this node's disk did not save the keys: {reason}"))
            })
        };
        Stores::of(self)?.run(sync).await
    }

    async fn try_import(
        &self,
        record: &Record,
        options: ImportOptions,
        copies: Arc<ReadAhead>,
        intended: Arc<OnceLock<ImportOutcome>>,
    ) -> Result<KeyResult, BackupFailure> {
        let mut value = self.decode_record(record)?;
        if options.raw {
            let raw = RawValue::of(&value).ok_or_else(|| BackupFailure::Refused("the value is not raw".to_owned()))?;
            if let Some(kind) = own_data::kind_of(&record.key, &raw.bytes) {
                let cause = format!("it is {kind}, which only a migration can move");
                return Ok(KeyResult::not_imported(record, ImportOutcome::Refused, cause));
            }
            value = raw.written_to(LwwMap::new(), self.now());
        }
        // This fails at once while the primary is unknown, whereas the check would wait.
        let stores = Stores::of(self)?;
        self.check_writable(&record.key).await?;
        stores.run(|stores| Import { stores, key: record.key.clone(), value, options, copies, intended }.run()).await
    }

    fn decode_record(&self, Record { key, codec: id, value }: &Record) -> Result<Value, BackupFailure> {
        let codecs = &self.system.codecs;
        let Some(codec) = Scope::of_key(codecs, key).and_then(|_| codecs.for_key(key)) else {
            let reason = "this node has registered no type of value for the key; import through a node that has";
            return Err(BackupFailure::Refused(reason.to_owned()));
        };
        if codec.id() != id {
            let reason = format!("the backup has the codec {id:?}, but this node uses {:?}", codec.id());
            return Err(BackupFailure::Refused(reason));
        }
        let value = codec.decode_partly(value, None);
        let value = value.map_err(|error| BackupFailure::Refused(format!("the backup's value is invalid: {error}")))?;
        Ok(value.without_tombstones(None).0)
    }
}

impl BackupFailure {
    const fn is_outage(&self) -> bool {
        matches!(
            self,
            Self::Unavailable(_)
                | Self::Store(StoreError::Unavailable { .. } | StoreError::Timeout { .. } | StoreError::Closed(_))
        )
    }
}

/// The import of one key.
struct Import {
    stores: Stores,
    key: String,
    value: Value,
    options: ImportOptions,
    copies: Arc<ReadAhead>,
    /// The outcome of the first attempt that began to write. A later attempt may find that write in the store.
    intended: Arc<OnceLock<ImportOutcome>>,
}

impl Import {
    async fn run(self) -> Result<KeyResult, BackupFailure> {
        self.wait_for_outbox().await?;
        let earlier = self.intended.get().copied();
        let outcome = match self.write().await? {
            found @ (ImportOutcome::Unchanged | ImportOutcome::Added) => earlier.unwrap_or(found),
            outcome => outcome,
        };
        let growth = if self.options.dry_run { self.growth(outcome)? } else { Growth::default() };
        // A plain write follows the migration like any other.
        if !self.is_plain() {
            self.stores.check_unchanged()?;
        }

        let message = undecodable::entries_of(&self.value).map(|entries| format!("this node cannot decode {entries}"));
        Ok(KeyResult { imported: ImportedKey { key: self.key, outcome, message }, growth })
    }

    async fn write(&self) -> Result<ImportOutcome, BackupFailure> {
        let outcome = match self.stores.node.system.mirror.as_ref().zip(self.stores.mirrored_side()) {
            Some((mirror, secondary)) => self.write_both(mirror, secondary).await?,
            None => self.write_primary(Found::Equal).await?,
        };
        match outcome {
            ImportOutcome::Skipped if self.options.on_difference == OnDifference::Merge => self.merge().await,
            _ => Ok(outcome),
        }
    }

    /// Waits until this node has mirrored its earlier changes of the key. A queued delete would undo the import.
    async fn wait_for_outbox(&self) -> Result<(), BackupFailure> {
        let delivered = async {
            while self.stores.is_queued(&self.key) {
                sleep(OUTBOX_POLL_INTERVAL).await;
            }
        };
        timeout(OUTBOX_TIMEOUT, delivered).await.map_err(|_| {
            let key = &self.key;
            BackupFailure::Unavailable(format!(
                "a change of {} is not mirrored yet; see `annulus migrate status`",
                quoted(key)
            ))
        })
    }

    /// Imports into the primary. `copy` is the state of the key in the secondary.
    async fn write_primary(&self, copy: Found) -> Result<ImportOutcome, BackupFailure> {
        let store = &*self.stores.primary;
        for _ in 0..ATTEMPTS {
            let found = self.compare(store).await?;
            let outcome = found.max(copy).outcome(self.options.on_difference == OnDifference::Overwrite);
            if matches!(outcome, ImportOutcome::Added | ImportOutcome::Replaced) {
                self.intended.get_or_init(|| outcome);
            }
            let is_done = match found {
                _ if !self.writes(outcome) => true,
                _ if self.is_plain() => self.write_plain(found, copy).await.map(|()| true)?,
                Found::Undecodable => {
                    store.delete(&self.key).await?;
                    self.create(store).await?
                }
                Found::Equal => true,
                Found::Missing => self.create(store).await?,
                Found::Different { version } => store.replace(&self.key, version, Some(self.value.clone())).await?,
            };
            if is_done {
                return Ok(outcome);
            }
        }
        Err(StoreError::Conflict { key: self.key.clone(), attempts: ATTEMPTS }.into())
    }

    async fn write_both(&self, mirror: &MirrorShared, secondary: Side) -> Result<ImportOutcome, BackupFailure> {
        let copy = self.compare(&*mirror.side(secondary)).await?;
        let outcome = self.write_primary(copy).await?;
        if !self.writes(outcome) {
            return Ok(outcome);
        }

        // The mirror orders a plain write among the other nodes' changes. A direct copy would race with them.
        if self.is_plain() && copy != Found::Undecodable {
            self.wait_for_outbox().await?;
            return Ok(outcome);
        }
        self.copy_to(mirror, secondary, copy).await.inspect_err(|_| self.distrust_parity())?;
        Ok(outcome)
    }

    /// After a failed write the stores may differ, so the last comparison must not keep the gate `parity` open.
    fn distrust_parity(&self) {
        if let Some(actor) = &self.stores.node.system.mirror_actor {
            actor.do_send(Resolved);
        }
    }

    /// Makes the secondary equal to the primary, which may have newer writes than the backup by now.
    async fn copy_to(&self, mirror: &MirrorShared, secondary: Side, copy: Found) -> Result<(), BackupFailure> {
        let key = &self.key;
        if copy == Found::Undecodable {
            mirror.side(secondary).delete(key).await?;
        }
        let seen = mirror.read(secondary, key).await?;
        let kept = mirror.read(secondary.other(), key).await?;
        resolve::write(mirror, secondary, key, seen, kept.clone()).await?;

        // The primary is read last, so that writes that were mirrored meanwhile do not count as a difference.
        let written = mirror.read(secondary, key).await?;
        let now = mirror.env.now();
        let difference = Difference::between(kept.as_ref(), written.as_ref(), now);
        if difference.is_empty() {
            return Ok(());
        }
        let latest = mirror.read(secondary.other(), key).await?;
        match difference.lasting(latest.as_ref(), written.as_ref(), now).is_empty() {
            true => Ok(()),
            false => Err(merged_instead(&*mirror.side(secondary))),
        }
    }

    /// Compares the store's copy with the backup. Fails if the store could not hold the backup's value.
    async fn compare(&self, store: &dyn Store) -> Result<Found, StoreError> {
        let key = &self.key;
        if let Some(reason) = store.refuses_key(key) {
            return Err(StoreError::refused(store.name(), "the import", key, reason));
        }
        self.check_size(store, &self.value)?;
        match self.copies.get(store, key).await {
            Ok(Some(entry)) if self.equals(Some(&entry.value)) => Ok(Found::Equal),
            Ok(Some(entry)) => Ok(Found::Different { version: entry.version }),
            Ok(None) => Ok(Found::Missing),
            Err(StoreError::Decode { .. }) => Ok(Found::Undecodable),
            Err(error) => Err(error),
        }
    }

    fn check_size(&self, store: &dyn Store, value: &Value) -> Result<(), StoreError> {
        match store.size_of(&self.key, value).filter(ValueSize::is_over) {
            Some(ValueSize { size, limit }) => Err(StoreError::too_large(store.name(), &self.key, size, limit)),
            None => Ok(()),
        }
    }

    /// Creates the key. Returns `false` if another writer was first.
    async fn create(&self, store: &dyn Store) -> Result<bool, BackupFailure> {
        let value = self.value.clone();
        if self.equals(None) {
            store.create_empty(&self.key, value).await?;
            return Ok(true);
        }
        let if_missing = move |current: Option<&Value>| match current {
            None => CasAction::Join(value.clone()),
            Some(_) => CasAction::Keep,
        };
        match store.cas(&self.key, Box::new(if_missing)).await? {
            CasOutcome::Written { delta, .. } if self.equals(Some(&delta)) => Ok(true),
            CasOutcome::Written { .. } => Err(merged_instead(store)),
            CasOutcome::Unchanged => Ok(false),
        }
    }

    fn equals(&self, other: Option<&Value>) -> bool {
        if self.options.raw {
            return other.and_then(RawValue::of) == RawValue::of(&self.value);
        }
        Difference::between(Some(&self.value), other, self.stores.node.now()).is_empty()
    }

    fn writes(&self, outcome: ImportOutcome) -> bool {
        let is_change = matches!(outcome, ImportOutcome::Added | ImportOutcome::Replaced);
        !self.options.dry_run && (is_change || self.is_plain())
    }
}

fn merged_instead(store: &dyn Store) -> BackupFailure {
    BackupFailure::Refused(format!(
        "{} merged the value with other content, as gossip does beside members that do not announce Annulus's \
         capabilities. Turn memberlist.own_types_to_all off on all nodes, and import again with --overwrite",
        store.name()
    ))
}

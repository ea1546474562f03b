//! Executes the migration core's tasks on one store.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{CasAction, Store, StoreError, StoreKind, Value};
use annulus_core::migration::values::is_membership;
use annulus_core::migration::{Record, RecordUpdate, Side, Task, TaskResult};
use parking_lot::Mutex;

use super::shared::MirrorShared;
use super::{listing, merge, overwrite, removal};

/// Runs `task` on the store `side`, within `limit`. A batch of copies limits each of its steps instead.
pub(super) async fn run(
    task: Task,
    shared: &MirrorShared,
    side: Side,
    limit: Duration,
) -> Result<TaskResult, StoreError> {
    if matches!(task, Task::CopyMany { .. }) {
        return execute(task, shared, side).await;
    }
    shared.within(side, limit, execute(task, shared, side)).await
}

async fn execute(task: Task, shared: &MirrorShared, side: Side) -> Result<TaskResult, StoreError> {
    let store = &*shared.side(side);
    let gossip = shared.gossip.as_ref().filter(|_| store.name() == StoreKind::Memberlist);
    if let Task::Merge { key, .. }
    | Task::Resend { key, .. }
    | Task::Delete { key }
    | Task::Remove { key, .. }
    | Task::Retract { key, .. } = &task
    {
        shared.check_caught_up(side, key)?;
    }
    Ok(match task {
        Task::Merge { key, delta, written_at } => merge::send(shared, side, &key, delta, written_at).await?,
        Task::Resend { key, delta, written_at, is_old, must_check } => {
            merge::resend(shared, side, &key, delta, written_at, is_old, must_check).await?
        }
        Task::CopyMany { copies } => TaskResult::Each(merge::copy_many(shared, side, &copies).await),
        Task::Overwrite { key, overwrite } => {
            overwrite::run(store, &key, &overwrite, &shared.env).await?;
            TaskResult::Done
        }
        Task::Remove { key, removal } => removal::remove(shared, side, &key, &removal).await?,
        Task::Retract { key, retraction } => removal::retract(shared, side, &key, &retraction).await?,
        Task::Record { key, update } => TaskResult::Value(update_record(store, &key, update).await?),
        Task::Restore { key, value } => {
            if gossip.is_some() {
                // The read waits for the catch-up, which may bring the key's tombstone.
                store.get(&key).await?;
            }
            let value = match gossip {
                _ if store.remembers_deletion(&key) => None,
                Some(gossip) if !is_membership(&value) => gossip.contents.after_last_delete(&key, value),
                _ => Some(value),
            };
            let value = value.ok_or_else(|| StoreError::Absent { key: key.to_string() })?;
            store.join(&key, value).await?;
            TaskResult::Done
        }
        Task::Delete { key } => {
            store.delete(&key).await?;
            TaskResult::Done
        }
        Task::Get { key } => TaskResult::Value(shared.read(side, &key).await?),
        Task::GetMany { keys } => {
            let values = shared.read_many(side, &keys).await?;
            TaskResult::Each(values.into_iter().map(|value| value.map(TaskResult::Value)).collect())
        }
        Task::Exists { key } => TaskResult::Exists(shared.read(side, &key).await?.is_some()),
        Task::List { prefix } => listing::run(shared, side, prefix).await?,
    })
}

/// Applies `update` to the migration record, and returns the record that it was applied to.
async fn update_record(store: &dyn Store, key: &str, update: Arc<RecordUpdate>) -> Result<Option<Value>, StoreError> {
    let read = Arc::new(Mutex::new(None));
    let seen = read.clone();
    let apply = move |stored: Option<&Value>| {
        *seen.lock() = stored.cloned();
        CasAction::Join(Value::new(update.apply(stored.and_then(Value::downcast_ref).unwrap_or(&Record::default()))))
    };
    store.cas(key, Box::new(apply)).await?;
    Ok(read.lock().take())
}

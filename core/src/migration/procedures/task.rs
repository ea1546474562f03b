//! Executes the migration core's tasks on one store.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::host::Host;
use super::requests::{check_caught_up, read, read_many};
use super::{listing, merge, overwrite, removal};
use crate::kv::{CasAction, Store, StoreError, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::record::{Record, RecordUpdate};
use crate::migration::model::values::{emptied, is_membership};

/// Runs `task` on the store `side`, within `limit`. A batch of copies limits each of its steps instead.
///
/// # Errors
/// Returns the store's error, or one that the [`Task`] documents.
pub async fn run(task: Task, host: &impl Host, side: Side, limit: Duration) -> Result<TaskResult, StoreError> {
    if matches!(task, Task::CopyMany { .. }) {
        return execute(task, host, side).await;
    }
    host.within(side, limit, execute(task, host, side)).await
}

async fn execute(task: Task, host: &impl Host, side: Side) -> Result<TaskResult, StoreError> {
    let store = host.store(side);
    if let Task::Merge { key, .. }
    | Task::Resend { key, .. }
    | Task::Delete { key }
    | Task::Remove { key, .. }
    | Task::Retract { key, .. } = &task
    {
        check_caught_up(host, side, key)?;
    }
    Ok(match task {
        Task::Merge { key, delta, written_at } => merge::send(host, side, &key, delta, written_at).await?,
        Task::Resend { key, delta, written_at, is_old, must_check } => {
            merge::resend(host, side, &key, delta, written_at, is_old, must_check).await?
        }
        Task::CopyMany { copies } => TaskResult::Each(merge::copy_many(host, side, &copies).await),
        Task::Overwrite { key, overwrite } => {
            overwrite::run(host, side, &key, &overwrite).await?;
            TaskResult::Done
        }
        Task::Remove { key, removal } => removal::remove(host, side, &key, &removal).await?,
        Task::Retract { key, retraction } => removal::retract(host, side, &key, &retraction).await?,
        Task::Record { key, update } => TaskResult::Value(update_record(store, &key, update).await?),
        Task::Restore { key, value } => {
            let gossip = host.gossip_contents().filter(|_| host.config().is_gossip(side));
            if gossip.is_some() {
                // The read waits for the catch-up, which may bring the key's tombstone.
                store.get(&key).await?;
            }
            let value = match gossip {
                _ if store.remembers_deletion(&key) => None,
                Some(gossip) if !is_membership(&value) => gossip.after_last_delete(&key, value),
                _ => Some(value),
            };
            let value = value.ok_or_else(|| StoreError::Absent { key: key.to_string() })?;
            let empty = emptied(&value, host.now());
            store.join(&key, value).await?;
            if let Some(empty) = empty {
                store.create_empty(&key, empty).await?;
            }
            TaskResult::Done
        }
        Task::Delete { key } => {
            store.delete(&key).await?;
            TaskResult::Done
        }
        Task::Get { key } => TaskResult::Value(read(store, &key).await?),
        Task::GetMany { keys } => {
            let values = read_many(host, side, &keys).await?;
            TaskResult::Each(values.into_iter().map(|value| value.map(TaskResult::Value)).collect())
        }
        Task::Exists { key } => TaskResult::Exists(read(store, &key).await?.is_some()),
        Task::List { prefix } => listing::run(host, side, prefix).await?,
    })
}

/// Applies `update` to the migration record, and returns the record that it was applied to.
async fn update_record(store: &dyn Store, key: &str, update: Arc<RecordUpdate>) -> Result<Option<Value>, StoreError> {
    let before = Arc::new(Mutex::new(None));
    let seen = before.clone();
    let apply = move |stored: Option<&Value>| {
        *seen.lock() = stored.cloned();
        CasAction::Join(Value::new(update.apply(stored.and_then(Value::downcast_ref).unwrap_or(&Record::default()))))
    };
    store.cas(key, Box::new(apply)).await?;
    Ok(before.lock().take())
}

//! Executes the migration core's tasks on one store.

use std::time::Duration;

use annulus_core::kv::{Codecs, Store, StoreError};
use annulus_core::migration::{Task, TaskResult};

use super::join;

/// Runs `task` on `store` with the timeout `patience`. `source` is the other store.
pub(super) async fn run(
    task: Task,
    store: &dyn Store,
    source: &dyn Store,
    codecs: &Codecs,
    patience: Duration,
) -> Result<TaskResult, StoreError> {
    let late = StoreError::timeout(store.name(), patience);
    // A `join` checks twice whether the key exists. Give each check a third of the timeout, to leave time for the
    // write.
    let work = execute(task, store, source, codecs, patience / 3);
    tokio::time::timeout(patience, work).await.unwrap_or(Err(late))
}

async fn execute(
    task: Task,
    store: &dyn Store,
    source: &dyn Store,
    codecs: &Codecs,
    patience: Duration,
) -> Result<TaskResult, StoreError> {
    Ok(match task {
        Task::Join { key, delta } => match join::join(store, source, &key, delta, patience).await? {
            Some(found) => TaskResult::Value(Some(found)),
            None => TaskResult::Done,
        },
        Task::Restore { key, .. } if store.remembers_deletion(&key) => {
            return Err(StoreError::Absent { key: key.to_string() });
        }
        Task::Restore { key, value } => {
            store.join(&key, value).await?;
            TaskResult::Done
        }
        Task::Delete { key } => {
            store.delete(&key).await?;
            TaskResult::Done
        }
        Task::Get { key } if store.refuses_key(&key).is_some() => TaskResult::Value(None),
        Task::Get { key } => TaskResult::Value(store.get_latest(&key).await?.map(|entry| entry.value)),
        Task::Exists { key } => TaskResult::Exists(join::key_exists(store, &key).await?),
        Task::List { prefix } => {
            let mut keys = store.list_latest(&prefix).await?;
            // Keep only keys that have a codec, because only those are mirrored. For example, listing the ring key
            // `ring` as a prefix also returns an unrelated `ring.bak`.
            keys.retain(|key| codecs.for_key(key).is_some());
            TaskResult::Keys(keys)
        }
    })
}

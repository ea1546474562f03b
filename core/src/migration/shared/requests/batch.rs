//! Combines tasks for single keys into one task, and splits its result again.
//!
//! The state machines see only the single tasks, so a batch gives the same evidence as separate requests.

use std::collections::BTreeMap;

use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{KeyCopy, Output, Task, TaskId, TaskResult};

/// Tasks for one store that are sent together: a single task of any kind, several reads, or several copies.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) side: Side,
    pub(crate) tasks: BTreeMap<TaskId, Task>,
}

/// The result of a single task.
pub(crate) struct Finished {
    pub(crate) id: TaskId,
    pub(crate) result: Result<TaskResult, StoreError>,
}

/// The members of the batches in flight. A batch runs under the ID of its first member.
#[derive(Debug, Default)]
pub(crate) struct Batches(BTreeMap<TaskId, Vec<TaskId>>);

impl Batches {
    /// Returns the action that runs the batch, or `None` if it is empty.
    pub(crate) fn start(&mut self, Batch { side, mut tasks }: Batch) -> Option<Output> {
        if tasks.len() <= 1 {
            return tasks.pop_first().map(|(id, task)| Output::Task { id, side, task });
        }

        let id = *tasks.keys().next()?;
        self.0.insert(id, tasks.keys().copied().collect());
        let mut keys = Vec::new();
        let mut copies = Vec::new();
        for task in tasks.into_values() {
            match task {
                Task::Get { key } => keys.push(key),
                Task::Resend { key, delta, .. } => copies.push(KeyCopy { key, delta }),
                _ => {}
            }
        }
        let task = if copies.is_empty() { Task::GetMany { keys } } else { Task::CopyMany { copies } };
        Some(Output::Task { id, side, task })
    }

    /// Returns the results of the single tasks that ran under `id`.
    pub(crate) fn finish(&mut self, id: TaskId, result: Result<TaskResult, StoreError>) -> Vec<Finished> {
        let Some(members) = self.0.remove(&id) else { return vec![Finished { id, result }] };
        let mismatch = || StoreError::Aborted("a store's response did not match the request".to_owned());
        let results = match result {
            Ok(TaskResult::Each(results)) if results.len() == members.len() => results,
            other => vec![Err(other.err().unwrap_or_else(mismatch)); members.len()],
        };
        members.into_iter().zip(results).map(|(id, result)| Finished { id, result }).collect()
    }
}

//! Keeps the tells of stopping shards until their receivers run again. Two shards that tell each other as they stop
//! would otherwise wait for each other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::{Exchange, Fault, Kind, call};
use crate::actors::sharding::table::Table;
use crate::task::watch;

const LOSS: &str = "tells from a stopping shard may not have arrived";

pub(super) struct Tell {
    pub(super) name: &'static str,
    pub(super) payload: Vec<u8>,
    pub(super) context: Vec<u8>,
    pub(super) deadline: Instant,
}

/// The tells by receiving shard. An entry exists as long as the task that sends its tells.
#[derive(Default)]
pub(super) struct Deferred(watch::Sender<BTreeMap<u32, Queue>>);

#[derive(Default)]
struct Queue {
    tells: VecDeque<Tell>,
    bytes: usize,
}

impl Deferred {
    pub(super) fn has(&self, shard: u32) -> bool {
        self.0.borrow().contains_key(&shard)
    }

    /// Waits for the tells of a node that has left the table. Reports those that remain when its time is up.
    pub(super) async fn flush(&self, table: &Table) {
        let deadline = table.machine.lock().leave_deadline().unwrap_or_default();
        let time = deadline.saturating_sub(table.clock.now());
        let _ = timeout(time, self.0.subscribe().wait_for(BTreeMap::is_empty)).await;
        for &shard in self.0.borrow().keys() {
            table.report_loss(shard, format!("{LOSS}: the leave reached handoff_timeout"));
        }
    }

    /// Returns a shard's oldest tell, or removes the shard's entry if there is none.
    fn pop(&self, shard: u32) -> Option<Tell> {
        let mut tell = None;
        self.0.send_modify(|queues| {
            let queue = queues.entry(shard).or_default();
            tell = queue.tells.pop_front();
            match &tell {
                Some(tell) => queue.bytes -= tell.payload.len(),
                None => drop(queues.remove(&shard)),
            }
        });
        tell
    }
}

impl Exchange {
    pub(super) fn defer(self: &Arc<Self>, table: &Arc<Table>, shard: u32, tell: Tell) -> Result<(), Fault> {
        let is_queued = self.deferred.0.send_if_modified(|queues| {
            let queue = queues.entry(shard).or_insert_with(|| {
                self.tasks.spawn(self.clone().send_deferred(table.clone(), shard));
                Queue::default()
            });
            let has_room = queue.tells.len() < self.settings.max_count && queue.bytes < self.settings.max_bytes;
            if has_room {
                queue.bytes += tell.payload.len();
                queue.tells.push_back(tell);
            }
            has_room
        });
        let full = Fault::fixed(Kind::Full, "too many tells are waiting for the shard; send less, or raise max_queued");
        is_queued.then_some(()).ok_or(full)
    }

    async fn send_deferred(self: Arc<Self>, table: Arc<Table>, shard: u32) {
        while let Some(tell) = self.deferred.pop(shard) {
            if let Err(fault) = call::forward(&table, shard, &tell).await {
                table.count_error(fault.kind);
                table.report_loss(shard, format!("{LOSS}: {}", fault.text));
            }
        }
    }
}

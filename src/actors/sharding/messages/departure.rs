//! The requests that accompany a drain or a leave: pings to missing peers, and reports of losses to surviving ones.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::payload::to_payload;
use annulus_core::sharding::SharedLoss;
use annulus_core::sharding::frame::Verb;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep_until};

use super::Exchange;
use crate::actors::messages::link::Outgoing;
use crate::actors::sharding::table::Table;

/// The interval between rounds of requests, and the time limit of each. The last round must fit into the second by
/// which a leave may exceed the handoff timeout.
const INTERVAL: Duration = Duration::from_millis(500);

/// Returns when the node has left the table, and its last tells and losses are delivered.
pub(super) async fn run(table: &Arc<Table>, exchange: &Arc<Exchange>) {
    let left = async {
        table.wait(|| table.summary.borrow().left).await;
        exchange.deferred.flush(table).await;
    };
    let rounds = async {
        loop {
            let deadline = Instant::now() + INTERVAL;
            join(ping_awaited_peers(table, exchange, deadline), share_losses(table, exchange, deadline)).await;
            sleep_until(deadline).await;
        }
    };
    tokio::select! {
        biased;
        () = left => {}
        () = rounds => {}
    }
    share_losses(table, exchange, Instant::now() + INTERVAL).await;
}

/// Makes the links to the missing peers connect, so that they notice a closed port.
async fn ping_awaited_peers(table: &Arc<Table>, exchange: &Arc<Exchange>, deadline: Instant) {
    let ping = || Outgoing::internal(Verb::PING, 0, deadline, Vec::new());
    let peers = table.machine.lock().awaited_peers();
    let pings: Vec<_> = peers.iter().map(|peer| exchange.request(table, &peer.id, ping())).collect();
    join_all(pings).await;
}

async fn share_losses(table: &Arc<Table>, exchange: &Arc<Exchange>, deadline: Instant) {
    let share = |loss: SharedLoss| async move {
        let Ok(payload) = to_payload(&Some(&loss.cause)) else { return };
        let request = Outgoing::internal(Verb::REPORT_STATE, loss.shard, deadline, payload);
        if exchange.request(table, &loss.to.id, request).await.is_ok() {
            table.machine.lock().mark_shared(&loss);
        }
    };
    let losses = table.machine.lock().unshared_losses();
    join_all(losses.into_iter().map(share)).await;
}

//! Checks that a peer's message port accepts this node.
//!
//! Each probe opens a new connection, because a firewall may spare established ones, and a busy link responds late.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::sharding::{Endpoint, Input};
use tokio::time::{Instant, timeout_at};

use crate::actors::sharding::table::Table;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes a port, and passes the result to the table's state machine.
pub(crate) async fn run(table: Arc<Table>, endpoint: Endpoint) {
    let Some(exchange) = table.messages.get() else { return };
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let greeting = timeout_at(deadline, exchange.access.connect(&endpoint, deadline)).await;
    let result = match greeting.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(rejection)) => Err(rejection.text.into_owned()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = &result {
        tracing::debug!(table = %table.name, peer = %endpoint.peer.id, port = endpoint.port, %error,
            "a message port is unreachable");
    }
    table.send(Input::Probed { incarnation: endpoint.incarnation, result });
}

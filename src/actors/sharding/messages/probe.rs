//! Checks that a peer's message port accepts this node.
//!
//! Each probe opens a new connection, because a firewall may spare established ones, and a busy link responds late.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::sharding::frame::Frame;
use annulus_core::sharding::{Endpoint, Input};
use tokio::time::{Instant, timeout_at};

use crate::actors::messages::connection::{Connection, unexpected_frame};
use crate::actors::messages::sockets::Sockets;
use crate::actors::sharding::table::Table;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes a port, and passes the result to the table's state machine.
pub(crate) async fn run(sockets: Arc<Sockets>, table: Arc<Table>, endpoint: Endpoint) {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let greeting = async { Connection::open(&sockets, &endpoint, deadline).await?.receive(0, check_response).await? };
    let result = timeout_at(deadline, greeting).await;
    let result = result.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| error.to_string());
    if let Err(error) = &result {
        tracing::debug!(table = %table.name, peer = %endpoint.peer.id, port = endpoint.port, %error,
            "a message port is unreachable");
    }
    table.send(Input::Probed { incarnation: endpoint.incarnation, result });
}

fn check_response(frame: Frame<'_>) -> io::Result<()> {
    match frame {
        Frame::Reply(..) => Ok(()),
        Frame::Failure(_, _, text) => Err(io::Error::other(String::from_utf8_lossy(text).into_owned())),
        _ => Err(unexpected_frame()),
    }
}

//! Detects peers whose `memberlist.transport` (`udp` or `tcp`) differs from this node's.
//!
//! Such a peer closes the connection or returns an error, but so does a peer with another label or key. To distinguish
//! the cases, the dialer sends a ping in the other transport's framing. Only an ack counts as evidence, so a peer whose
//! label or keys also differ is not detected.

use std::net::SocketAddr;
use std::time::Duration;

use annulus_core::swim::{ContactError, ContactErrorKind};
use annulus_core::wire::grafana::Connection;
use annulus_core::wire::message::Ping;
use annulus_core::wire::{StreamMessage, StreamSide, encode_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::{TransportShared, streams};
use crate::config::TransportKind;
use crate::transport::Stream;
use crate::transport::io::ReadLimits;

/// Maximum duration of the whole check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the peer to close a connection. Twice the time that connecting took is added to this.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum size of the response to the ping, in bytes.
const MAX_RESPONSE: usize = 4096;

/// The first byte of a label header. After receiving only this byte, a peer with the transport `udp` waits for the
/// rest, while a peer with `tcp` closes the connection.
const LABEL_HEADER: u8 = 244;

/// Checks whether `result`, the outcome of an exchange with `peer`, was caused by the peer using the other transport.
/// If so, returns an error that says so.
pub(super) async fn check(
    shared: &TransportShared,
    peer: SocketAddr,
    result: &Result<Option<StreamMessage>, ContactError>,
    deadline: Instant,
) -> Option<ContactError> {
    use ContactErrorKind::{Closed, Keys, Rejected, Unreadable};
    let kind = match result {
        Ok(Some(StreamMessage::Error(_))) => Rejected,
        Ok(_) => return None,
        Err(error) => error.kind,
    };
    // A member has this node's transport. A proxy in front of it also closes connections, and the ping would make that
    // member report this node.
    if shared.members.load().list.iter().any(|member| member.socket_addr() == Some(peer)) {
        return None;
    }
    let deadline = deadline.min(Instant::now() + CHECK_TIMEOUT);
    let check = async {
        match (shared.plaintext?, kind) {
            (TransportKind::Udp, Closed) => uses_tcp(shared, peer, deadline).await.map(|()| ("tcp", "udp")),
            (TransportKind::Tcp, Closed | Keys | Rejected | Unreadable) => {
                uses_udp(shared, peer, deadline).await.map(|()| ("udp", "tcp"))
            }
            _ => None,
        }
    };
    let (remote, local) = timeout_at(deadline, check).await.ok()??;
    let text = format!(
        "the peer uses the transport {remote}, and this node uses {local}; set the same memberlist.transport on all \
         members (Mimir, Loki and Tempo use tcp; HashiCorp's memberlist uses udp)"
    );
    Some(ContactError::new(ContactErrorKind::Transport, text))
}

/// Returns `Some` if the peer acknowledges a ping in dskit's framing.
async fn uses_tcp(shared: &TransportShared, peer: SocketAddr, deadline: Instant) -> Option<()> {
    // First rule out that the peer uses `udp`, because such a peer would report this node as misconfigured if it
    // received dskit's framing. Send only `LABEL_HEADER`, and continue only if the peer then closes the connection.
    let start = Instant::now();
    let mut stream = shared.transport.connect(peer, deadline).await.ok()?;
    let wait = CLOSE_TIMEOUT + 2 * start.elapsed();
    stream.write_all(&[LABEL_HEADER]).await.ok()?;
    timeout(wait, stream.read_u8()).await.ok()?.err()?;

    let mut stream = shared.transport.connect(peer, deadline).await.ok()?;
    stream.write_all(&[Connection::Stream.byte()]).await.ok()?;
    ping(shared, stream, deadline).await
}

/// Returns `Some` if the peer acknowledges a ping without dskit's framing.
async fn uses_udp(shared: &TransportShared, peer: SocketAddr, deadline: Instant) -> Option<()> {
    // Open a raw socket, because the transport would add dskit's framing to the connection. Do so only with the
    // built-in TCP transport: an application's transport may not use the host's network at all.
    shared.transport.tcp_counters()?;
    let stream = TcpStream::connect(peer).await.ok()?;
    ping(shared, stream, deadline).await
}

async fn ping(shared: &TransportShared, mut stream: impl Stream, deadline: Instant) -> Option<()> {
    let options = shared.wire.options();
    let ping = StreamMessage::Ping(Ping { seq_no: 0, node: "".into(), source: None });
    let request = encode_request(&ping, &options, &mut shared.env.rng());
    streams::write(&mut stream, &request).await.ok()?;
    let limits = ReadLimits::new(deadline, MAX_RESPONSE);
    let mut permit = shared.budget.permit();
    let response = streams::read(&mut stream, &options, StreamSide::Dialed, &limits, &mut permit).await.ok()?;
    matches!(response.message, StreamMessage::Ack(_)).then_some(())
}

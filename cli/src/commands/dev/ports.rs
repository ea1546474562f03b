//! Reserves the ports of a killed node, so that it can restart at the same addresses.
//!
//! The ports come from the ephemeral range. Without a reservation, the system could give one of them to an outgoing
//! connection or to another program while the node is down.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

/// How long to wait for a stopped node's thread to close its sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Sockets that are bound but never listen or read. Connections are refused and packets go unanswered, as after a
/// crash. Dropping the reservation frees the ports.
pub(super) struct Reservation {
    _tcp: [TcpSocket; 2],
    _udp: UdpSocket,
}

impl Reservation {
    /// Binds the ports as soon as they are free. Returns `None` if they stay in use, which a restart then reports.
    pub(super) async fn take(http: SocketAddr, gossip: SocketAddr) -> Option<Self> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            match Self::bind(http, gossip) {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
                result => return result.ok(),
            }
        }
    }

    fn bind(http: SocketAddr, gossip: SocketAddr) -> io::Result<Self> {
        Ok(Self { _udp: UdpSocket::bind(gossip)?, _tcp: [bind_tcp(http)?, bind_tcp(gossip)?] })
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    // The node's old connections may be in TIME_WAIT. Windows does not need the option and gives it another meaning.
    socket.set_reuseaddr(cfg!(not(windows)))?;
    socket.bind(address)?;
    Ok(socket)
}

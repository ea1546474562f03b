//! A replacement for TCP ports, with which a test cluster carries messages.

use std::io;
use std::net::SocketAddr;

use futures_util::stream::BoxStream;

use super::{BoxFuture, Stream};

/// A connection and the address of its peer.
pub(crate) type Connected = (Box<dyn Stream>, SocketAddr);

pub(crate) trait Ports: Send + Sync {
    /// Opens this port or any free one, and returns its number and its connections.
    fn listen(&self, port: Option<u16>) -> io::Result<(u16, BoxStream<'static, Connected>)>;

    /// Connects to a port of the node whose `node.address` is `address`.
    fn connect<'a>(&'a self, address: &'a str, port: u16) -> BoxFuture<'a, io::Result<Connected>>;
}

/// Returns the port of `host:port`.
pub(crate) fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

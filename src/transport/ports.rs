//! A replacement for TCP ports, with which a test cluster carries the messages of shard tables.

use std::io;
use std::net::SocketAddr;

use futures_util::stream::BoxStream;

use super::{BoxFuture, Stream};

/// A connection and the address of its peer.
pub(crate) type Connected = (Box<dyn Stream>, SocketAddr);

pub(crate) trait Ports: Send + Sync {
    /// Opens a free port, and returns its number and its connections.
    fn listen(&self) -> (u16, BoxStream<'static, Connected>);

    /// Connects to a port of the node whose `node.address` is `address`.
    fn connect<'a>(&'a self, address: &'a str, port: u16) -> BoxFuture<'a, io::Result<Connected>>;
}

//! Connections between the services of a test cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use crate::task::gate::{Gate, RunState};
use crate::transport::{MemoryNetwork, MemoryStream, OpenedLink};

pub(super) type Directory = Arc<Mutex<Hosts>>;

/// The hosts of a cluster.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    by_address: HashMap<String, Weak<HostState>>,
    /// The numbers of the nodes whose message ports are blocked.
    pub(super) firewalled: BTreeSet<usize>,
}

type Backlog = mpsc::UnboundedSender<(Connection, SocketAddr)>;

/// A service's access to the simulated network, returned by [`Cluster::host`](super::Cluster::host).
///
/// Connections are subject to the partitions and delays between their nodes. They stall while either node is paused,
/// and close when either is killed. A restarted node has a new `Host`.
#[derive(Clone)]
pub struct Host(Arc<HostState>);

pub(super) struct HostState {
    number: usize,
    address: String,
    /// The address by which the network identifies the node in partitions and delays.
    link: SocketAddr,
    network: MemoryNetwork,
    directory: Directory,
    gate: Gate,
    /// The listeners by port. The one at `address` itself is under `None`.
    listeners: Mutex<BTreeMap<Option<u16>, Backlog>>,
    sockets: Mutex<Vec<Weak<Mutex<Socket>>>>,
}

impl Host {
    pub(super) fn new(
        number: usize,
        address: String,
        link: SocketAddr,
        network: MemoryNetwork,
        directory: Directory,
        gate: Gate,
    ) -> Self {
        let (listeners, sockets) = Default::default();
        let state = Arc::new(HostState { number, address, link, network, directory, gate, listeners, sockets });
        state.directory.lock().by_address.insert(state.address.clone(), Arc::downgrade(&state));
        Self(state)
    }

    /// Returns the node's number in the cluster.
    #[must_use]
    pub fn number(&self) -> usize {
        self.0.number
    }

    /// Returns the node's `node.address`, which lookups return and other hosts connect to.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Listens at the node's [address](Self::address).
    ///
    /// # Panics
    /// Panics if an earlier listener of this host still exists.
    #[must_use]
    pub fn listen(&self) -> Listener {
        self.listen_at(None)
    }

    fn is_free(&self, port: Option<u16>) -> bool {
        self.0.listeners.lock().get(&port).is_none_or(mpsc::UnboundedSender::is_closed)
    }

    /// Returns the key of a port's listener.
    fn key_of(&self, port: u16) -> Option<u16> {
        (!self.0.address.ends_with(&format!(":{port}"))).then_some(port)
    }

    fn listen_at(&self, port: Option<u16>) -> Listener {
        let (sender, incoming) = mpsc::unbounded_channel();
        assert!(self.is_free(port), "node {} is already listening", self.0.number);
        if self.0.gate.state() != RunState::Killed {
            self.0.listeners.lock().insert(port, sender);
        }
        let address = self.0.address.parse().unwrap_or(self.0.link);
        Listener { incoming, address }
    }

    /// Connects to the host whose `node.address` is `address`. During a partition, this waits until the network heals.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::ConnectionRefused`] if no service is listening there.
    pub async fn connect(&self, address: &str) -> io::Result<Connection> {
        Ok(self.connect_to(address, None).await?.0)
    }

    /// Returns a connection, and the address by which the network identifies its peer.
    async fn connect_to(&self, address: &str, port: Option<u16>) -> io::Result<(Connection, SocketAddr)> {
        let refused =
            || io::Error::new(io::ErrorKind::ConnectionRefused, format!("no service is listening at {address}"));
        let find =
            || self.0.directory.lock().by_address.get(address).and_then(Weak::upgrade).map(Self).ok_or_else(refused);
        let link = find()?.0.link;
        let OpenedLink { local, remote, source } = self.0.network.open_link(self.0.link, link).await;
        if self.0.gate.state() == RunState::Killed {
            return Err(killed());
        }
        // The node may have restarted in the meantime.
        let peer = find()?;
        if port.is_some() && self.0.directory.lock().firewalled.contains(&peer.0.number) {
            return pending().await;
        }
        let key = port.and_then(|port| peer.key_of(port));
        let listener = peer.0.listeners.lock().get(&key).cloned().ok_or_else(refused)?;
        listener.send((peer.adopt(remote), source)).map_err(|_| refused())?;
        Ok((self.adopt(local), link))
    }

    fn adopt(&self, stream: MemoryStream) -> Connection {
        let socket = Arc::new(Mutex::new(Socket { stream: Some(stream), wakers: [None, None] }));
        let mut sockets = self.0.sockets.lock();
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(&socket));
        Connection { socket, gate: self.0.gate.clone() }
    }

    /// Pauses, resumes or kills the service together with its connections.
    pub(super) fn set_state(&self, state: RunState) {
        self.0.gate.set(state);
        if state == RunState::Killed {
            self.0.listeners.lock().clear();
        }
        let sockets: Vec<_> = self.0.sockets.lock().iter().filter_map(Weak::upgrade).collect();
        for socket in sockets {
            let mut socket = socket.lock();
            if state == RunState::Killed {
                socket.stream = None;
            }
            socket.wakers.iter_mut().filter_map(Option::take).for_each(Waker::wake);
        }
    }
}

#[cfg(feature = "messages")]
mod ports {
    use futures_util::stream::{self, BoxStream};
    use futures_util::{StreamExt as _, TryFutureExt as _};

    use super::{Connection, Host, SocketAddr, io};
    use crate::transport::BoxFuture;
    use crate::transport::ports::{Connected, Ports};

    impl Ports for Host {
        fn listen(&self, port: Option<u16>) -> io::Result<(u16, BoxStream<'static, Connected>)> {
            let is_unused =
                |port: &u16| self.key_of(*port).is_some() && !self.0.listeners.lock().contains_key(&Some(*port));
            let port = port.or_else(|| (1..=u16::MAX).find(is_unused));
            let port = port.filter(|port| self.is_free(self.key_of(*port))).ok_or(io::ErrorKind::AddrInUse)?;
            let mut incoming = self.listen_at(self.key_of(port)).incoming;
            Ok((port, stream::poll_fn(move |cx| incoming.poll_recv(cx)).map(boxed).boxed()))
        }

        fn connect<'a>(&'a self, address: &'a str, port: u16) -> BoxFuture<'a, io::Result<Connected>> {
            Box::pin(self.connect_to(address, Some(port)).map_ok(boxed))
        }
    }

    fn boxed((connection, peer): (Connection, SocketAddr)) -> Connected {
        (Box::new(connection), peer)
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("number", &self.0.number).field("address", &self.0.address).finish()
    }
}

fn killed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the local node has been stopped")
}

/// A listener on the simulated network, created by [`Host::listen`].
///
/// With the feature `axum`, it can be passed to `axum::serve`.
#[derive(Debug)]
pub struct Listener {
    incoming: mpsc::UnboundedReceiver<(Connection, SocketAddr)>,
    address: SocketAddr,
}

impl Listener {
    /// Waits for a connection, and returns it with the peer's address.
    pub async fn accept(&mut self) -> (Connection, SocketAddr) {
        match self.incoming.recv().await {
            Some(accepted) => accepted,
            None => pending().await,
        }
    }

    /// Returns the node's `node.address`, or its gossip address if `node.address` is not an IP address and a port.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(feature = "axum")]
impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        Self::accept(self).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// A byte stream on the simulated network. Use it in place of a `TcpStream`.
#[derive(Debug)]
pub struct Connection {
    socket: Arc<Mutex<Socket>>,
    gate: Gate,
}

#[derive(Debug)]
struct Socket {
    /// `None` after the node has been killed.
    stream: Option<MemoryStream>,
    /// The wakers of the last pending read and write. They are woken when the node is resumed or killed.
    wakers: [Option<Waker>; 2],
}

const READER: usize = 0;
const WRITER: usize = 1;

impl Connection {
    fn poll_stream<T>(
        &self,
        side: usize,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut MemoryStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = self.socket.lock();
        socket.wakers[side] = Some(context.waker().clone());
        match &mut socket.stream {
            None => Poll::Ready(Err(killed())),
            Some(_) if self.gate.state() == RunState::Paused => Poll::Pending,
            Some(stream) => poll(Pin::new(stream), context),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(READER, context, |stream, context| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_stream(WRITER, context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(WRITER, context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(WRITER, context, |stream, context| stream.poll_shutdown(context))
    }
}

//! Opens message ports and connections, and applies the node's label, allowed networks and TLS to them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::kv::{StoreKind, StoreName};
use annulus_core::sharding::Endpoint;
use annulus_core::swim::{Networks, SwimConfig};
use annulus_core::wire::Label;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::actors::membership::keys::WireOptions;
use crate::config::{Config, TlsMode};
use crate::transport::Stream;
use crate::transport::ports::{Connected, Ports};
use crate::transport::secure::Secure;

/// The delay after a failed accept, which usually means that the process has no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Returns the name of the store that the node reads now.
pub(crate) type Primary = Box<dyn Fn() -> StoreName + Send + Sync>;

/// A node's access to the network for messages.
pub(crate) struct Sockets {
    pub(crate) config: Arc<Config>,
    /// The labels and the current keys. A node that gossips shares them with its gossip.
    pub(crate) wire: Arc<WireOptions>,
    label: Label,
    primary: Primary,
    allowed: Networks,
    tls: Option<Arc<dyn Secure>>,
    /// Replaces TCP in a test cluster.
    pub(crate) simulated: OnceLock<Box<dyn Ports>>,
}

/// An open message port.
pub(crate) struct Listener {
    pub(crate) port: u16,
    /// Whether only this host, or a test cluster, can connect.
    pub(crate) is_loopback: bool,
    pub(crate) incoming: BoxStream<'static, Connected>,
}

impl Sockets {
    pub(crate) fn new(
        config: Arc<Config>,
        swim: &SwimConfig,
        gossip: Option<Arc<WireOptions>>,
        tls: Option<Arc<dyn Secure>>,
        primary: Primary,
    ) -> Arc<Self> {
        let wire = gossip.unwrap_or_else(|| WireOptions::new(swim.packet.clone()));
        let allowed = swim.allowed_networks.clone();
        Arc::new(Self {
            config,
            wire,
            label: swim.packet.label.clone(),
            primary,
            allowed,
            tls,
            simulated: OnceLock::new(),
        })
    }

    /// Returns `true` if TLS admits only peers with a valid certificate.
    pub(super) fn verifies_certificates(&self) -> bool {
        let gossip = &self.config.memberlist;
        self.uses_tls() && gossip.tls_mode == TlsMode::Require && !gossip.tls_insecure_skip_verify
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn label(&self) -> &[u8] {
        self.label.as_bytes()
    }

    /// Returns `true` if a peer with this label may go on to name the process that it wants.
    ///
    /// A fleet outside gossip gets its label in one rolling restart, so either side may lack it. A peer that names this
    /// process has read the same store, which proves that it belongs to the fleet.
    pub(super) fn accepts(&self, label: &[u8]) -> bool {
        let is_missing = label.is_empty() || self.label().is_empty();
        Label::new(label).is_ok_and(|label| self.wire.options().accepts(&label))
            || (is_missing && (self.primary)() != StoreKind::Memberlist)
    }

    /// Listens at `address`, or else on the host of `node.address`, at `port` or at any port. An error names the place.
    pub(crate) async fn listen(&self, address: Option<SocketAddr>, port: Option<u16>) -> Result<Listener, String> {
        self.bind(address, port).await.map_err(|error| {
            let own = &self.config.node.address;
            match (address, port) {
                (Some(address), _) => format!("failed at {address}: {error}"),
                (None, Some(port)) => format!("failed at port {port} on the host of {own}: {error}"),
                (None, None) => format!("failed at the host of {own}: {error}"),
            }
        })
    }

    async fn bind(&self, address: Option<SocketAddr>, port: Option<u16>) -> io::Result<Listener> {
        if let Some(ports) = self.simulated.get() {
            let (port, incoming) = ports.listen(port)?;
            return Ok(Listener { port, is_loopback: self.config.is_development(), incoming });
        }
        let listener = match address {
            Some(address) => TcpListener::bind(address).await?,
            None => TcpListener::bind((host(&self.config.node.address), port.unwrap_or(0))).await?,
        };
        let bound = listener.local_addr()?;
        let incoming = stream::unfold(listener, |listener| async move {
            loop {
                match listener.accept().await.and_then(|(stream, from)| connected(stream, from)) {
                    Ok(connected) => return Some((connected, listener)),
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                }
            }
        });
        Ok(Listener {
            port: bound.port(),
            is_loopback: bound.ip().to_canonical().is_loopback(),
            incoming: incoming.boxed(),
        })
    }

    pub(super) async fn connect(&self, to: &Endpoint, deadline: Instant) -> io::Result<Box<dyn Stream>> {
        let (stream, address) = match self.simulated.get() {
            Some(ports) => ports.connect(&to.peer.addr, to.port).await?,
            None => {
                let stream = TcpStream::connect((host(&to.peer.addr), to.port)).await?;
                let address = stream.peer_addr()?;
                connected(stream, address)?
            }
        };
        let Some(tls) = &self.tls else { return Ok(stream) };
        Ok(tls.dialed(address, stream, deadline).await?.stream)
    }

    pub(super) async fn accept(
        &self,
        stream: Box<dyn Stream>,
        from: SocketAddr,
        deadline: Instant,
    ) -> io::Result<Box<dyn Stream>> {
        if !self.allowed.allows(from.ip().to_canonical()) {
            return Err(io::Error::other("the peer is outside memberlist.cidrs_allowed"));
        }
        let Some(tls) = &self.tls else { return Ok(stream) };
        let mut stream = BufReader::new(stream);
        let first = *stream.fill_buf().await?.first().ok_or(io::ErrorKind::UnexpectedEof)?;
        tls.accepted(from, first, Box::new(stream), deadline).await
    }
}

fn connected(stream: TcpStream, peer: SocketAddr) -> io::Result<Connected> {
    stream.set_nodelay(true)?;
    Ok((Box::new(stream), peer))
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

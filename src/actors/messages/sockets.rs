//! Opens message ports and connections, and applies the node's label, allowed networks and TLS to them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::kv::{StoreKind, StoreName};
use annulus_core::sharding::Endpoint;
use annulus_core::swim::{Networks, SwimConfig};
use annulus_core::wire::{Label, PacketOptions};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::{InvalidSetting, Settings};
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
    labels: PacketOptions,
    primary: Primary,
    allowed: Networks,
    tls: Option<Arc<dyn Secure>>,
    /// Replaces TCP in a test cluster.
    pub(crate) simulated: OnceLock<Box<dyn Ports>>,
}

/// An open message port.
pub(crate) struct Listener {
    pub(crate) port: u16,
    pub(crate) incoming: BoxStream<'static, Connected>,
}

impl Sockets {
    pub(crate) fn new(
        config: Arc<Config>,
        swim: &SwimConfig,
        tls: Option<Arc<dyn Secure>>,
        primary: Primary,
    ) -> Arc<Self> {
        let labels = PacketOptions { keyring: Default::default(), ..swim.packet.clone() };
        let allowed = swim.allowed_networks.clone();
        Arc::new(Self { config, labels, primary, allowed, tls, simulated: OnceLock::new() })
    }

    /// Fails if gossip has keys or TLS, a message port would accept peers without a valid certificate, and the settings
    /// do not allow that.
    pub(crate) fn check_protection(&self, settings: &Settings) -> Result<(), InvalidSetting> {
        let gossip = &self.config.memberlist;
        let is_gossip_protected = gossip.tls_enabled || !gossip.encryption_keys.is_empty();
        let authenticates =
            self.tls.is_some() && gossip.tls_mode == TlsMode::Require && !gossip.tls_insecure_skip_verify;
        if is_gossip_protected && !authenticates && !settings.allow_unauthenticated {
            let reason = "is not set, but gossip is protected and the message port would not be. Set \
                          memberlist.tls_enabled with verified certificates and tls_mode require, or call it";
            return Err(("allow_unauthenticated", reason.to_owned()));
        }
        Ok(())
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn label(&self) -> &[u8] {
        self.labels.label.as_bytes()
    }

    /// Returns `true` if a peer with this label may go on to name the process that it wants.
    ///
    /// A fleet outside gossip gets its label in one rolling restart, so either side may lack it. A peer that names this
    /// process has read the same store, which proves that it belongs to the fleet.
    pub(super) fn accepts(&self, label: &[u8]) -> bool {
        let is_missing = label.is_empty() || self.label().is_empty();
        Label::new(label).is_ok_and(|label| self.labels.accepts(&label))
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
            return Ok(Listener { port, incoming });
        }
        let listener = match address {
            Some(address) => TcpListener::bind(address).await?,
            None => TcpListener::bind((host(&self.config.node.address), port.unwrap_or(0))).await?,
        };
        let port = listener.local_addr()?.port();
        let incoming = stream::unfold(listener, |listener| async move {
            loop {
                match listener.accept().await.and_then(|(stream, from)| connected(stream, from)) {
                    Ok(connected) => return Some((connected, listener)),
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                }
            }
        });
        Ok(Listener { port, incoming: incoming.boxed() })
    }

    pub(crate) async fn connect(&self, to: &Endpoint, deadline: Instant) -> io::Result<Box<dyn Stream>> {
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

    pub(crate) async fn accept(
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

//! Opens message ports and connections, and applies the node's label, allowed networks and TLS to them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::sharding::Endpoint;
use annulus_core::swim::{Networks, SwimConfig};
use annulus_core::wire::{Label, PacketOptions};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::config::{MemberlistConfig, TlsMode};
use crate::transport::Stream;
use crate::transport::ports::{Connected, Ports};
use crate::transport::secure::Secure;

/// The delay after a failed accept, which usually means that the process has no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A node's access to the network for messages.
pub(crate) struct Sockets {
    labels: PacketOptions,
    allowed: Networks,
    tls: Option<Arc<dyn Secure>>,
    /// Replaces TCP in a test cluster.
    pub(crate) simulated: OnceLock<Box<dyn Ports>>,
}

/// An open message port.
pub(crate) struct Listener {
    pub(crate) port: u16,
    pub(super) incoming: BoxStream<'static, Connected>,
}

impl Sockets {
    pub(crate) fn new(swim: &SwimConfig, tls: Option<Arc<dyn Secure>>) -> Arc<Self> {
        let labels = PacketOptions { keyring: Default::default(), ..swim.packet.clone() };
        Arc::new(Self { labels, allowed: swim.allowed_networks.clone(), tls, simulated: OnceLock::new() })
    }

    /// Returns `true` if gossip has keys or TLS, but a message port would accept peers without a valid certificate.
    pub(crate) fn is_weaker_than(&self, gossip: &MemberlistConfig) -> bool {
        let authenticates =
            self.tls.is_some() && gossip.tls_mode == TlsMode::Require && !gossip.tls_insecure_skip_verify;
        (gossip.tls_enabled || !gossip.encryption_keys.is_empty()) && !authenticates
    }

    pub(super) fn label(&self) -> &[u8] {
        self.labels.label.as_bytes()
    }

    pub(super) fn accepts(&self, label: &[u8]) -> bool {
        Label::new(label).is_ok_and(|label| self.labels.accepts(&label))
    }

    /// Listens at `address`, or else at any port on the host of the instance's address `own`.
    pub(crate) async fn listen(&self, address: Option<SocketAddr>, own: &str) -> io::Result<Listener> {
        if let Some(ports) = self.simulated.get() {
            let (port, incoming) = ports.listen();
            return Ok(Listener { port, incoming });
        }
        let listener = match address {
            Some(address) => TcpListener::bind(address).await?,
            None => TcpListener::bind((host(own), 0)).await?,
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

//! Reads a member's gossip state without joining its cluster.
//!
//! The reader sends a push/pull that lists no member and carries no state. The member responds with its full state, and
//! has nothing to merge. The reader opens no port, so it cannot be probed or gossiped to.

use std::net::SocketAddr;
use std::path::PathBuf;

use annulus_core::kv::pair::{KeyValuePair, read_state};
use annulus_core::wire::grafana::Connection;
use annulus_core::wire::{
    Keyring, Label, PacketOptions, PushNode, PushPull, StreamDecoder, StreamMessage, StreamSide, encode_request,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use annulus::config::TransportKind;
use annulus::internal::{Authorities, Connector, Env, OwnCertificate, Seeds, Tls, causes, server_name};

/// Maximum number of keys in a member's state.
const MAX_KEYS: usize = 1_000_000;

/// TLS settings for connections to members.
#[derive(Clone, Debug, Default)]
pub struct GossipTls {
    /// The CA certificates. `None` uses the system's trust store.
    pub ca_path: Option<PathBuf>,
    /// The client certificate.
    pub cert_path: Option<PathBuf>,
    /// The client certificate's private key.
    pub key_path: Option<PathBuf>,
    /// The name expected in the members' certificates. `None` expects each member's IP address.
    pub server_name: Option<String>,
}

/// One member's view of its cluster.
#[derive(Debug)]
pub struct GossipState {
    /// All members that it knows, including itself and dead members.
    pub members: Vec<PushNode>,
    /// The keys that are not deleted, with their encoded values.
    pub pairs: Vec<KeyValuePair>,
}

/// The reason why a member's state could not be read.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// No connection was established, or no response arrived in time.
    #[error("{0}")]
    Unreachable(String),
    /// The peer accepted the connection, but did not send a valid state.
    #[error("{0}")]
    Rejected(String),
}

/// A client that can only read the state of gossip members.
pub struct GossipReader {
    connector: Connector,
    keyring: Keyring,
}

impl GossipReader {
    /// Creates a reader. An empty keyring disables encryption.
    ///
    /// # Errors
    /// Returns the reason if the TLS settings are invalid.
    pub fn new(keyring: Keyring, tls: Option<GossipTls>) -> Result<Self, String> {
        let Some(tls) = tls else { return Ok(Self { connector: Connector::new(), keyring }) };
        let name = tls.server_name.as_deref().map(server_name).transpose()?;
        let own = OwnCertificate::from_paths(tls.cert_path, tls.key_path)?;
        let authorities = tls.ca_path.map_or(Authorities::System { setting: "--gossip-ca-cert" }, Authorities::File);
        let tls = Tls::new("members", &[], authorities, own)?.with_server_name(name);
        Ok(Self { connector: Connector::new().with_tls(tls), keyring })
    }

    /// Returns the state of the member at `address`. The caller must apply a timeout.
    ///
    /// # Errors
    /// Returns the reason if the member is unreachable, rejects the request or sends an invalid response.
    pub async fn read(
        &self,
        address: SocketAddr,
        transport: TransportKind,
        label: &Label,
    ) -> Result<GossipState, GossipError> {
        let uri = format!("http://{address}").parse();
        let uri = uri.map_err(|_| GossipError::Unreachable("the address is not supported".to_owned()))?;
        let stream = self.connector.connect(uri).await.map_err(|error| {
            GossipError::Unreachable(causes(&*error).last().map(ToString::to_string).unwrap_or_default())
        })?;
        self.push_pull(stream, transport, label).await.map_err(GossipError::Rejected)
    }

    async fn push_pull(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        transport: TransportKind,
        label: &Label,
    ) -> Result<GossipState, String> {
        let options = PacketOptions { label: label.clone(), keyring: self.keyring.clone(), ..PacketOptions::default() };
        let mut request = if transport == TransportKind::Tcp { vec![Connection::Stream.byte()] } else { Vec::new() };
        let empty = StreamMessage::PushPull(PushPull::default());
        request.extend_from_slice(&encode_request(&empty, &options, &mut Env::default().rng()));

        stream.write_all(&request).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;

        let invalid =
            |error: &dyn std::fmt::Display| format!("invalid response: {error}; check that this is a gossip port");
        let mut decoder = StreamDecoder::new(&options, StreamSide::Dialed);
        let mut buffer = vec![0; 64 << 10];
        let response = loop {
            // A member that rejects the label or the transport closes or resets the connection.
            let Ok(length @ 1..) = stream.read(&mut buffer).await else {
                return Err("the member closed the connection; check the label, the transport and TLS".to_owned());
            };
            decoder.feed(&buffer[..length]).map_err(|error| invalid(&error))?;
            match decoder.poll().map_err(|error| invalid(&error))? {
                None => {}
                Some(StreamMessage::PushPull(response)) => break response,
                Some(StreamMessage::Error(reason)) => return Err(format!("the member refused: {reason:.200}")),
                Some(_) => return Err(invalid(&"it is not a push/pull")),
            }
        };
        let pairs = read_state(response.user_state, MAX_KEYS).filter(|pair| !pair.as_ref().is_ok_and(|p| p.deleted));
        let pairs = pairs.collect::<Result<_, _>>().map_err(|error| invalid(&error))?;
        Ok(GossipState { members: response.nodes, pairs })
    }
}

/// Resolves an item of `memberlist.join_members`, such as `host:7946` or `dnssrv+name`.
///
/// # Errors
/// Returns the reason if the name has no address.
pub async fn resolve_seed(name: &str) -> Result<Vec<SocketAddr>, String> {
    let mut seeds = Seeds::new(vec![name.to_owned()], None);
    seeds.resolve().await;
    let addresses = seeds.addresses();
    if addresses.is_empty() { Err(seeds.errors().join("; ")) } else { Ok(addresses) }
}

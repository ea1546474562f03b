//! The messages of the protocol, as plain data.
//!
//! The names follow memberlist (v0.6.0, net.go), so they match its source code and packet captures.

use std::any::Any;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use super::layers::label::Label;

/// Returns the checksum of a node's id, as a durable member announces it.
pub(crate) fn node_checksum(id: &str) -> u32 {
    crc32fast::hash(id.as_bytes())
}

/// The name of a member, unique in its cluster.
///
/// Cheap to clone. Unlike Go peers, Annulus rejects messages with names that are not UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns `true` if the name is empty. A ping with an empty name addresses any receiver.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for NodeName {
    fn from(name: &str) -> Self {
        Self(Arc::from(name))
    }
}

impl From<String> for NodeName {
    fn from(name: String) -> Self {
        Self(Arc::from(name))
    }
}

/// Writes the name with control characters escaped. The decoder and the configuration reject names that contain them,
/// so a member's name is written unchanged and `to_string` can serve as a key.
impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains(char::is_control) { f.pad(&crate::escape::printable(&self.0)) } else { f.pad(&self.0) }
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// An IP address in its original wire form: 4 bytes, 16 bytes, or absent.
///
/// Go announces an IPv4 address as either 4 or 16 bytes (`::ffff:a.b.c.d`), and peers compare the raw bytes. Annulus
/// therefore stores and forwards the original form, and canonicalizes it only to connect ([`WireIp::to_ip`]).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct WireIp {
    bytes: [u8; 16],
    len: u8,
}

impl WireIp {
    /// No address.
    pub const NONE: Self = Self { bytes: [0; 16], len: 0 };

    /// Creates an address from 0, 4 or 16 bytes. Returns `None` for any other length.
    #[must_use]
    pub fn from_slice(raw: &[u8]) -> Option<Self> {
        if !matches!(raw.len(), 0 | 4 | 16) {
            return None;
        }
        let mut bytes = [0; 16];
        bytes[..raw.len()].copy_from_slice(raw);
        Some(Self { bytes, len: raw.len() as u8 })
    }

    /// Returns the original bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Returns the address to connect to, or `None` if it is absent. An IPv4-mapped address is converted to IPv4.
    #[must_use]
    pub fn to_ip(&self) -> Option<IpAddr> {
        match self.len {
            4 => Some(IpAddr::from([self.bytes[0], self.bytes[1], self.bytes[2], self.bytes[3]])),
            16 => Some(IpAddr::from(self.bytes).to_canonical()),
            _ => None,
        }
    }

    /// Returns `true` if the address is absent.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.len == 0
    }
}

impl From<IpAddr> for WireIp {
    /// Uses the form in which Annulus announces itself: 4 bytes for IPv4, 16 for IPv6.
    fn from(ip: IpAddr) -> Self {
        let mut bytes = [0; 16];
        match ip {
            IpAddr::V4(v4) => {
                bytes[..4].copy_from_slice(&v4.octets());
                Self { bytes, len: 4 }
            }
            IpAddr::V6(v6) => Self { bytes: v6.octets(), len: 16 },
        }
    }
}

impl fmt::Debug for WireIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_ip() {
            Some(ip) => write!(f, "{ip}"),
            None => write!(f, "-"),
        }
    }
}

/// The six version bytes of a member: the minimum, maximum and current version of the memberlist protocol, followed by
/// the same three for the application's protocol, which memberlist calls the delegate.
pub type Vsn = [u8; 6];

/// The default versions of Annulus: it supports protocols 1 to 5, uses protocol 2, and has delegate version 0.
///
/// Source: memberlist v0.6.0, memberlist.go, `BuildVsnArray`; net.go, `ProtocolVersionMin` and `ProtocolVersionMax`.
pub const VSN: Vsn = [1, 5, 2, 0, 0, 0];

/// The reply address of a ping. Old peers omit it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The requester's IP address.
    pub addr: WireIp,
    /// The requester's port.
    pub port: u16,
    /// The requester's name.
    pub node: NodeName,
}

impl Source {
    /// Returns the socket address to reply to, if both the address and the port are present.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        (self.port != 0).then(|| self.addr.to_ip().map(|ip| SocketAddr::new(ip, self.port))).flatten()
    }
}

/// A liveness probe (type 0).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ping {
    /// A sequence number chosen by the requester and repeated in the ack.
    pub seq_no: u32,
    /// The intended receiver. If empty, any receiver responds.
    pub node: NodeName,
    /// The reply address. If `None`, the reply goes to the sender's socket address.
    pub source: Option<Source>,
}

/// A request to ping another member on the sender's behalf (type 1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndirectPing {
    /// The requester's sequence number.
    pub seq_no: u32,
    /// Address of the node to ping.
    pub target: WireIp,
    /// The target's port. 0 means the same port as the relaying node.
    pub port: u16,
    /// The target's name.
    pub node: NodeName,
    /// Whether the requester wants a nack if the target does not respond.
    pub nack: bool,
    /// Where the relayed ack should go.
    pub source: Option<Source>,
}

/// The response to a ping (type 2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The sequence number of the ping.
    pub seq_no: u32,
    /// Application data from the responder. Annulus sends none.
    pub payload: Bytes,
}

/// A report that the target of an indirect ping did not respond (type 11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nack {
    /// The sequence number of the indirect ping.
    pub seq_no: u32,
}

/// A report that a member may have failed (type 3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspect {
    /// The incarnation of the member that is suspected.
    pub incarnation: u32,
    /// The suspected member.
    pub node: NodeName,
    /// The member that raised the suspicion.
    pub from: NodeName,
}

/// An announcement that a member is alive (type 4). It originates at the member and spreads by gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alive {
    /// The member's incarnation number, which only the member itself increases.
    pub incarnation: u32,
    /// The member's name.
    pub node: NodeName,
    /// The member's address, in its original wire form.
    pub addr: WireIp,
    /// The member's port.
    pub port: u16,
    /// The member's metadata, at most 512 bytes.
    pub meta: Bytes,
    /// The member's protocol versions. If `None`, the message must not be trusted.
    pub vsn: Option<Vsn>,
}

/// A report that a member is dead, or a leave message if `node == from` (type 5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dead {
    /// The incarnation that is declared dead.
    pub incarnation: u32,
    /// The member that is dead or leaving.
    pub node: NodeName,
    /// The member that made the report.
    pub from: NodeName,
}

/// One message of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Type 0.
    Ping(Ping),
    /// Type 1.
    IndirectPing(IndirectPing),
    /// Type 2.
    Ack(Ack),
    /// Type 3.
    Suspect(Suspect),
    /// Type 4.
    Alive(Alive),
    /// Type 5.
    Dead(Dead),
    /// Type 8: an application message. In Annulus the application is the key-value store.
    User(Bytes),
    /// Type 11.
    Nack(Nack),
}

/// An application message for all members, with the information needed to drop the broadcasts that it supersedes.
///
/// A queued broadcast is dropped once every name in its `content` also appears in a newer broadcast. Only newer
/// broadcasts with the same `key` and an equal or higher `version` count.
#[derive(Clone, Debug)]
pub struct UserBroadcast {
    /// The key that changed.
    pub key: Arc<str>,
    /// The names of the entries that the message carries, out of all entries in the key's value.
    pub content: Vec<String>,
    /// The local version of the value, which increases with each change.
    pub version: u64,
    /// Whether the change originated on this node. Local changes are sent before relayed ones, and a leaving node waits
    /// until they have been sent.
    pub local: bool,
    /// Whether only Annulus can decode the value's type. If so, the message is not sent to members that run other
    /// software.
    pub annulus_only: bool,
    /// The encoded message. Empty if only `beats` needs to be sent.
    pub payload: Bytes,
    /// The same change in the [`compact`](super::compact) encoding, if it consists only of heartbeats.
    pub beats: Vec<Beat>,
    /// The digests that the changed entries had before this change. Queued heartbeats with these digests are
    /// obsolete.
    pub retires: Vec<u64>,
    /// The data that the change removes. The broadcasts that were queued earlier must no longer carry it, because they
    /// can outlast its tombstones.
    pub removes: Option<Removed>,
}

/// The data that a [`UserBroadcast`] removes.
#[derive(Clone, Debug)]
pub enum Removed {
    /// Some of the entries that the broadcast names, or parts of them.
    Entries(Arc<dyn Removal>),
    /// All earlier content of the key.
    Key,
}

/// A change that removes entries. Only the store can read a payload, so the broadcast queue calls back into it.
pub trait Removal: Any + fmt::Debug + Send + Sync {
    /// Returns an earlier `payload` of the same key without the data that this change and the `others` have removed or
    /// replaced. Returns `None` if nothing remains.
    fn take_from(&self, payload: Bytes, others: &[Arc<dyn Removal>]) -> Option<Bytes>;
}

/// The state of a gossip member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The member responds to probes. Encoded as 0.
    Alive,
    /// The member failed a probe, and still has time to refute the suspicion. Encoded as 1.
    Suspect,
    /// The member has failed. Encoded as 2.
    Dead,
    /// The member left the cluster gracefully. Encoded as 3.
    Left,
}

impl MemberState {
    /// All states, in the order of their wire encoding.
    pub const ALL: [Self; 4] = [Self::Alive, Self::Suspect, Self::Dead, Self::Left];

    /// Returns the name used in status pages and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        }
    }
}

/// One member in a push/pull exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushNode {
    /// The member's name.
    pub name: NodeName,
    /// The member's address, in its original wire form.
    pub addr: WireIp,
    /// The member's port.
    pub port: u16,
    /// The member's metadata.
    pub meta: Bytes,
    /// The member's incarnation, as known to the sender.
    pub incarnation: u32,
    /// The member's state, as known to the sender. `None` for an unknown state, which a merge ignores.
    pub state: Option<MemberState>,
    /// The member's protocol versions.
    pub vsn: Option<Vsn>,
}

/// The full state that one side of a push/pull exchange sends (type 6).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PushPull {
    /// Whether the initiator is joining.
    pub join: bool,
    /// In a response, the responder's label if it differs from the dialer's. Responses have no label header, so the
    /// dialer needs this field to detect that it reached a different cluster, one that accepts any label. Go ignores
    /// this field and never sends it, so it is `None` from Go peers.
    pub label: Option<Label>,
    /// Every member the sender knows, itself and the dead included.
    pub nodes: Vec<PushNode>,
    /// The application's state, which in Annulus is the key-value store. May be empty.
    pub user_state: Bytes,
}

/// One message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamMessage {
    /// Type 0, the TCP fallback of a probe.
    Ping(Ping),
    /// Type 2, the response to a ping.
    Ack(Ack),
    /// Type 6, used for both the request and the response.
    PushPull(PushPull),
    /// Type 8: bytes for the application.
    User(Bytes),
    /// Type 13: the reason why the peer rejected the request.
    Error(String),
}

/// A heartbeat: a new timestamp for an otherwise unchanged entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The entry's digest, which identifies both the entry and its content.
    pub digest: u64,
    /// The entry's timestamp, in seconds since the Unix epoch.
    pub timestamp: i64,
}

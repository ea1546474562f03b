//! Inputs and outputs of the membership core.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::lifecycle::leave_check::{LeaveTerms, UnconfirmedLeave};
use super::members::member::Member;
use super::push_pull::contact::{Contact, ContactError};
use crate::wire::compact::Outbound;
use crate::wire::message::{Alive, NodeName, Ping, StreamMessage, UserBroadcast};
use crate::wire::{Keyring, Label, WireError};

/// The identity of this node.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The node's name, unique in the cluster.
    pub name: NodeName,
    /// The address at which peers reach the node with packets and streams. It is fixed for the node's lifetime.
    pub addr: SocketAddr,
    /// The announced metadata, at most [`MAX_META`](super::MAX_META) bytes: the application's metadata and an optional
    /// [`Trailer`](super::Trailer). Including a [`Place`](super::Place) enables zone-aware routing.
    pub meta: Bytes,
}

/// The state needed to continue as the same member after the core's actor restarts. See
/// [`Swim::resume`](super::Swim::resume).
#[derive(Clone, Debug)]
pub struct ResumeState {
    /// [`Swim::members`](super::Swim::members).
    pub members: Vec<Arc<Member>>,
    /// [`Swim::has_left`](super::Swim::has_left).
    pub left: bool,
    /// The seeds from the last [`Input::SetSeeds`].
    pub seeds: Vec<SocketAddr>,
}

/// Identifies one exchange over a stream.
///
/// The core assigns the IDs of outgoing streams. The caller assigns those of accepted streams, with the top bit set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId(pub u64);

/// How the stream of an [`Output::Watch`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// The peer closed the stream in order, and had sent nothing on it.
    Closed,
    /// Any other end, such as a refusal, a reset, a timeout or a response.
    Other,
}

/// An event or command for the core.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by [`Swim::next_deadline`](super::Swim::next_deadline) has been reached.
    Tick,
    /// A packet arrived.
    Packet {
        /// The sender's socket address.
        from: SocketAddr,
        /// The packet as received.
        bytes: Bytes,
    },
    /// A peer opened a stream and sent a message. The core responds with exactly one [`Output::RespondStream`].
    ///
    /// The caller must first check the stream's [tag](crate::wire::StreamDecoder::tag). If it is another process's, a
    /// ping becomes [`Input::PingForAnother`], and any other message is dropped. The caller also keeps the stream of a
    /// [watch](crate::wire::compact::is_watch) open itself.
    StreamRequest {
        /// The ID of the exchange. The caller chooses it, with the top bit set.
        exchange: ExchangeId,
        /// The peer's socket address. The port is not its listening port.
        from: SocketAddr,
        /// The peer's label ([`StreamDecoder::label`](crate::wire::StreamDecoder::label)), which an encrypted response
        /// must authenticate.
        label: Label,
        /// The request.
        message: StreamMessage,
    },
    /// Like [`Input::StreamRequest`], for a ping with the tag of another process.
    PingForAnother {
        /// The ID of the exchange.
        exchange: ExchangeId,
        /// The peer's label.
        label: Label,
        /// The request.
        ping: Ping,
    },
    /// The result of an [`Output::OpenStream`]. Optional if no reply was expected.
    StreamReply {
        /// The exchange that was opened.
        exchange: ExchangeId,
        /// The reply, `None` if the peer closed the stream without one, or the error.
        result: Result<Option<StreamMessage>, ContactError>,
    },
    /// The stream of an [`Output::Watch`] has ended.
    WatchEnded {
        /// The exchange that was opened.
        exchange: ExchangeId,
        /// How it ended.
        end: WatchEnd,
    },
    /// The response to [`Output::NeedUserState`]: the application's encoded state, or as much of it as fits.
    UserState {
        /// The exchange that needs it.
        exchange: ExchangeId,
        /// The encoded application state. May be empty.
        bytes: Bytes,
    },
    /// Joins the cluster through the given seeds. Completes with [`Output::JoinDone`].
    Join {
        /// Chosen by the caller.
        id: u64,
        /// Addresses of existing members. The local address is skipped.
        seeds: Vec<SocketAddr>,
    },
    /// Like [`Input::FirstJoin`], through the seeds and the failed members, of which one is enough.
    Reconnect {
        /// Identifies the join.
        id: u64,
    },
    /// Like [`Input::Join`], but completes at most [`JOIN_GRACE`](super::JOIN_GRACE) after `enough` seeds have
    /// responded. The other seeds are still contacted.
    FirstJoin {
        /// Chosen by the caller.
        id: u64,
        /// Addresses of existing members. The local address is skipped.
        seeds: Vec<SocketAddr>,
        /// The number of responses that the caller needs.
        enough: usize,
    },
    /// Replaces the seeds that this node should stay connected to. Seeds that are not live members are contacted
    /// periodically.
    SetSeeds(Vec<SocketAddr>),
    /// Turns fast rejoining on or off. While it is on, this node checks every second for restarted seeds. It is off in
    /// a new or resumed core.
    SetFastRejoin(bool),
    /// Leaves the cluster. Completes with [`Output::LeaveDone`]. A core that has left cannot join again.
    Leave,
    /// Checks that the members that stay have this node's leave and its state. Use it after [`Input::Leave`]. Completes
    /// with [`Output::LeaveChecked`].
    CheckLeave(Box<LeaveTerms>),
    /// Queues a broadcast to all members.
    Broadcast(UserBroadcast),
    /// Runs a gossip round immediately, to empty the queues before a leave. From now on, updates are sent whole.
    GossipBeforeLeave,
    /// Immediately gossips the broadcasts of this many local writes, so that they survive a crash of this node.
    GossipWrites(usize),
    /// Sends messages to single peers, or starts push/pulls. Messages for the same member share packets.
    Send(Vec<Outbound>),
    /// Replaces this node's metadata. Metadata over [`MAX_META`](super::MAX_META) bytes is rejected and counted. Does
    /// nothing if the metadata is unchanged or this node has left.
    UpdateMeta(Bytes),
    /// Replaces the encryption keys.
    SetKeyring(Keyring),
    /// Checks which members accept a label. Completes with [`Output::LabelChecked`].
    CheckLabel {
        /// Chosen by the caller.
        id: u64,
        /// The label.
        label: Label,
    },
}

/// An action for the caller to perform, or a notification from the core.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send one datagram.
    SendPacket {
        /// The destination.
        to: SocketAddr,
        /// The complete datagram, including the label.
        bytes: Bytes,
    },
    /// Open a stream, send a request and, if a reply is expected, read one message. Report the result as
    /// [`Input::StreamReply`].
    OpenStream {
        /// The ID of the exchange. The core chooses it, with the top bit clear.
        exchange: ExchangeId,
        /// The address to dial.
        to: SocketAddr,
        /// The complete request, including the label.
        bytes: Bytes,
        /// Whether the peer sends a reply.
        expect_reply: bool,
        /// The timeout for the whole exchange, including dialing.
        timeout: Duration,
    },
    /// Open a stream, send a request and keep the stream open. Report its end as [`Input::WatchEnded`].
    Watch {
        /// The ID of the exchange.
        exchange: ExchangeId,
        /// The address to dial.
        to: SocketAddr,
        /// The complete request, including the label.
        bytes: Bytes,
    },
    /// Close the stream of an [`Output::Watch`].
    Unwatch {
        /// The exchange that was opened.
        exchange: ExchangeId,
    },
    /// Respond on an accepted stream and close it.
    RespondStream {
        /// The exchange of the request.
        exchange: ExchangeId,
        /// The response, or `None` to close the stream without one.
        bytes: Option<Bytes>,
    },
    /// An exchange needs the application's state. Respond with [`Input::UserState`].
    NeedUserState {
        /// The exchange.
        exchange: ExchangeId,
        /// The maximum size of the state, in bytes. A state that is too long for the peer is omitted entirely.
        room: usize,
        /// Whether the exchange is part of a join.
        join: bool,
        /// Whether the peer is known to support Annulus-only value types.
        own_types: bool,
        /// Whether both nodes are known to transfer values in pages.
        pages: bool,
    },
    /// A peer's application state arrived.
    RemoteState {
        /// The state, never empty.
        bytes: Bytes,
        /// Whether the state arrived as part of a join.
        join: bool,
    },
    /// A message for the application arrived.
    UserMessage {
        /// The message, never empty.
        bytes: Bytes,
    },
    /// The membership changed.
    Event(MemberEvent),
    /// An attempt to contact a peer that may not know this node has ended. The peer is a seed or a failed member.
    Contacted {
        /// The address.
        to: SocketAddr,
        /// The outcome.
        contact: Contact,
    },
    /// A packet was rejected because of its label or encryption. This is emitted for every such packet, so the caller
    /// must rate-limit its reports.
    PacketRejected {
        /// The sender's socket address, which is easy to forge.
        from: SocketAddr,
        /// Why it was refused.
        error: WireError,
    },
    /// An address outside the allowed networks sent a valid packet, or was announced as a member's.
    Outsider {
        /// The address.
        ip: IpAddr,
        /// The member's name, if the address was announced.
        name: Option<NodeName>,
    },
    /// An announcement with an undialable address was rejected. Reported at most once a minute per name, for up to 64
    /// names.
    Undialable {
        /// The rejected announcement.
        alive: Alive,
        /// Why the address is undialable, as a counter label.
        reason: &'static str,
    },
    /// Another process uses this node's name. Emitted at a join that lists it, each time that it responds to a ping,
    /// and once more when it has stopped responding.
    Twin {
        /// The other process's gossip address.
        addr: SocketAddr,
        /// Whether the other process may still be running.
        running: bool,
    },
    /// A join ended.
    JoinDone {
        /// The join's id.
        id: u64,
        /// The number of seeds that responded and were merged.
        joined: usize,
        /// One error message for each seed that failed.
        errors: Vec<String>,
    },
    /// A label check ended. Every live member was pinged with the label up to four times.
    LabelChecked {
        /// The check's id.
        id: u64,
        /// The members that responded, and therefore accept the label.
        accept: Vec<NodeName>,
        /// The members that did not respond. They reject the label, respond with a label that this node rejects, or are
        /// unreachable.
        silent: Vec<NodeName>,
    },
    /// This node has left: its leave message was sent often enough, it has no peers, or the leave timed out.
    LeaveDone,
    /// The check of the leave ended.
    LeaveChecked(Result<(), UnconfirmedLeave>),
    /// Push/pulls keep timing out with members that answer pings. Repeated for as long as that continues.
    LargeMessagesLost {
        /// The time after which this is outdated, unless it has been repeated.
        lasts: Duration,
    },
    /// A push/pull has succeeded after a timeout.
    LargeMessagesArrive,
}

/// A change in the membership. Each carries the member as it is after the change.
///
/// This node is a member too: it joins at creation, is updated by [`Input::UpdateMeta`], and leaves on
/// [`Input::Leave`]. Changes to a member's incarnation, address or versions alone produce no event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// A member is new, or is back after it was dead or had left.
    Joined(Arc<Member>),
    /// A live member changed its metadata.
    Updated(Arc<Member>),
    /// A member failed a probe. It has a limited time to refute the suspicion.
    Suspected(Arc<Member>),
    /// A suspect proved to be alive.
    Recovered(Arc<Member>),
    /// A member is dead.
    Failed(Arc<Member>),
    /// A member left gracefully.
    Left(Arc<Member>),
    /// An announcement used a live member's name with a different address, and was rejected. Reported at most once a
    /// minute per name, for up to 64 names.
    Conflict {
        /// The member that holds the name.
        existing: Arc<Member>,
        /// The announcement that was refused.
        other: Alive,
    },
}

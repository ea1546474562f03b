//! Full exchanges of state over streams.
//!
//! The dialer sends its full state, the peer responds with its own, and both [`merge`](self::merge). The exchange
//! includes the application's state, which the core requests at the start with [`Output::NeedUserState`].
//!
//! Sources: memberlist v0.6.0, state.go, `pushPull` and `pushPullNode`; net.go, `handleConn`, `sendLocalState` and
//! `sendAndReceiveState`.

pub(super) mod contact;
pub(super) mod merge;
pub(super) mod path_check;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::api::{ExchangeId, Output};
use super::lifecycle::rejoin::FailedMember;
use super::lifecycle::restart::successor_tag;
use super::members::destination::Destination;
use super::members::trailer::Trailer;
use super::shared::Shared;
use super::timers::Timer;
use super::zones::Traffic;
use crate::wire::message::{Ack, MemberState, Ping, PushNode, PushPull, StreamMessage};
use crate::wire::stream::{MAX_ENCRYPTED, MAX_STREAM, MAX_USER_STATE};
use crate::wire::{Label, PacketOptions, encode_reply, encode_request, tagged_request};

/// Maximum number of inbound push/pulls waiting for the local state. Further ones are closed immediately, and joining
/// Annulus nodes are asked to retry.
pub const MAX_INBOUND_PUSH_PULLS: usize = 128;

/// Above this many members push/pulls become less frequent.
const SCALE_ABOVE: usize = 32;

/// Maximum encoded size of a member in a push/pull, excluding its name and metadata, in bytes.
const NODE_BYTES: usize = 128;

/// Bytes reserved for members that join while the application prepares its state.
const HEADROOM_BYTES: usize = 64 << 10;

/// Minimum interval between exchanges triggered by the loss of the zone's bridge. Forged suspicions could otherwise
/// trigger them at any rate.
const BRIDGE_LOSS_INTERVAL: Duration = Duration::from_secs(10);

/// A placeholder for the application's state, used between nodes that compare it separately in the [compact
/// encoding](crate::wire::compact). Their push/pulls exchange only members.
pub(super) const COMPACT_PLACEHOLDER: Bytes = Bytes::from_static(&[crate::wire::compact::MAGIC]);

/// Returns the push/pull interval: `base` for up to 32 members, twice that up to 64, three times up to 128, and so on.
///
/// Source: memberlist v0.6.0, util.go, `pushPullScale`.
#[must_use]
pub fn push_pull_interval(base: Duration, members: usize) -> Duration {
    if members <= SCALE_ABOVE {
        return base;
    }
    let doublings = ((members as f64).log2() - (SCALE_ABOVE as f64).log2()).ceil() as u32;
    base.saturating_mul(doublings + 1)
}

/// Why this node started a push/pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The regular periodic exchange.
    Periodic,
    /// To repair state that gossip or comparisons did not reconcile.
    Repair,
    /// For the join with this ID.
    Join(u64),
    /// To reconnect to a missing seed or a failed member.
    Rejoin,
    /// To discover the nodes that joined at the same time as this one.
    CatchUp,
    /// To find out whether exchanges with all members stall, in the round of attempts with this number.
    PathCheck(u64),
    /// To deliver this node's leave and its last changes.
    Leave,
    /// To deliver the leaves that packets may have missed.
    LeaveNotice,
}

impl Purpose {
    /// Returns whether the peer may not know this node yet, which sets the protocol's join flag.
    pub(super) fn is_join(self) -> bool {
        matches!(self, Self::Join(_) | Self::Rejoin)
    }
}

/// The application state that a peer can receive. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Support {
    /// The value types that other programs know too.
    Common,
    /// Annulus's own types too. Only a node that announces no trailer has these without pages.
    OwnTypes,
    Pages,
}

impl Support {
    fn of(meta: &[u8]) -> Self {
        match Trailer::of(meta) {
            Some(Trailer { own_types: true, .. }) => Self::Pages,
            _ => Self::Common,
        }
    }

    /// Returns what the live member at `addr` supports. A seed's capabilities are unknown until it has responded.
    fn at(addr: SocketAddr, shared: &Shared) -> Self {
        let known = shared.members.iter().find(|member| member.is_live() && member.socket_addr() == Some(addr));
        known.map_or(Self::Common, |member| Self::of(&member.announced))
    }
}

/// A push/pull in progress.
#[derive(Debug)]
enum OpenExchange {
    /// The ping that precedes the exchange with a failed member.
    Pinging(DialedPushPull),
    Outbound {
        dialed: DialedPushPull,
        sent: bool,
    },
    Inbound(AcceptedPushPull),
}

/// The peer and purpose of a push/pull that this node started.
#[derive(Clone, Copy, Debug)]
pub(super) struct DialedPushPull {
    pub(super) to: Destination,
    pub(super) purpose: Purpose,
}

/// A push/pull that a peer started. Its state is merged after the local state has been sent.
#[derive(Debug)]
pub(super) struct AcceptedPushPull {
    pub(super) from: SocketAddr,
    label: Label,
    pub(super) remote: PushPull,
}

/// All push/pulls in progress.
#[derive(Debug, Default)]
pub(super) struct PushPulls {
    open: BTreeMap<ExchangeId, OpenExchange>,
    /// When the loss of the zone's bridge last triggered an exchange.
    bridge_lost_at: Option<Instant>,
}

impl PushPulls {
    /// Handles [`Timer::PushPull`] by starting the periodic exchange. `has_name` is false while messages to this node's
    /// name may go to another address.
    pub(super) fn interval_due(&mut self, now: Instant, due: Instant, has_name: bool, shared: &mut Shared) {
        let interval = push_pull_interval(shared.config.push_pull_interval, shared.members.len());
        shared.effects.timers.schedule_next(now, due, interval, Timer::PushPull);
        // Compact comparisons are answered by name, so a node without its name needs the full state.
        let purpose = if has_name { Purpose::Periodic } else { Purpose::Repair };
        // A bridge exchanges state with two members each time: one in another zone and one in its own.
        self.begin_with_random(now, 1 + usize::from(shared.is_bridge()), purpose, shared);
    }

    /// Starts full state exchanges after the zone has lost its last bridge. The bridge may not have relayed its final
    /// updates into or out of the zone, and a full exchange recovers both.
    pub(super) fn bridge_lost(&mut self, now: Instant, shared: &mut Shared) {
        if self.bridge_lost_at.is_none_or(|at| now.saturating_duration_since(at) >= BRIDGE_LOSS_INTERVAL) {
            self.bridge_lost_at = Some(now);
            self.begin_with_random(now, 2, Purpose::Repair, shared);
        }
    }

    /// Begins to exchange state with up to `count` random members.
    pub(super) fn begin_with_random(&mut self, now: Instant, count: usize, purpose: Purpose, shared: &mut Shared) {
        let targets = shared.choose(Traffic::State, count, |m| m.state == MemberState::Alive);
        let is_compact = Trailer::of(&shared.local.meta).is_some_and(|own| own.compact);
        let use_compact = purpose == Purpose::Periodic && is_compact;
        for member in targets {
            let Some(to) = member.destination() else { continue };
            let exchange = self.open(now, to, purpose, shared);
            if use_compact && member.reads_compact() {
                self.user_state(exchange, COMPACT_PLACEHOLDER, shared);
            } else {
                request_user_state(exchange, purpose.is_join(), Support::of(&member.announced), shared);
            }
        }
    }

    /// Starts a push/pull with a peer, which need not be a known member.
    pub(super) fn begin(&mut self, now: Instant, to: Destination, purpose: Purpose, shared: &mut Shared) {
        let exchange = self.open(now, to, purpose, shared);
        request_user_state(exchange, purpose.is_join(), Support::at(to.addr, shared), shared);
    }

    /// Starts a push/pull without the application's state. The peer must run Annulus.
    pub(super) fn begin_members_only(&mut self, now: Instant, to: Destination, purpose: Purpose, shared: &mut Shared) {
        let exchange = self.open(now, to, purpose, shared);
        self.user_state(exchange, COMPACT_PLACEHOLDER, shared);
    }

    /// Starts a push/pull with a failed member by pinging it. A process with another name or tag closes that stream.
    pub(super) fn begin_with_failed(
        &mut self,
        now: Instant,
        failed: FailedMember,
        purpose: Purpose,
        shared: &mut Shared,
    ) {
        let FailedMember { name, to } = failed;
        let ping = Ping { seq_no: shared.effects.next_seq_no(), node: name, source: shared.source() };
        let exchange = shared.stream_request(to, &StreamMessage::Ping(ping), shared.config.stream_timeout);
        shared.effects.stats.push_pulls_started += 1;
        self.open.insert(exchange, OpenExchange::Pinging(DialedPushPull { to, purpose }));
        schedule_timeout(now, exchange, shared);
    }

    /// Continues the push/pull with a failed member that has responded. Returns `false` if `ping` was no such stream.
    pub(super) fn ping_answered(&mut self, now: Instant, ping: ExchangeId, ack: &Ack, shared: &mut Shared) -> bool {
        let Some(&OpenExchange::Pinging(DialedPushPull { to, purpose })) = self.open.get(&ping) else { return false };
        self.close(ping);
        let to = Destination { tag: successor_tag(ack).or(to.tag), ..to };
        let exchange = self.insert(now, DialedPushPull { to, purpose }, shared);
        request_user_state(exchange, purpose.is_join(), Support::at(to.addr, shared), shared);
        true
    }

    /// Starts a push/pull with a peer whose ack said that it does not know this node. Only Annulus sends such acks, so
    /// the state includes Annulus-only values, such as shard claims. A peer that was forgotten during a partition is
    /// taken to transfer pages, because it would otherwise be sent all values, which it mostly has.
    pub(super) fn begin_with_restarted(&mut self, now: Instant, to: Destination, shared: &mut Shared) {
        let exchange = self.open(now, to, Purpose::Rejoin, shared);
        let known = shared.members.iter().find(|member| member.socket_addr() == Some(to.addr));
        let support = known.map_or(Support::Pages, |member| Support::of(&member.announced));
        request_user_state(exchange, true, support.max(Support::OwnTypes), shared);
    }

    fn open(&mut self, now: Instant, to: Destination, purpose: Purpose, shared: &mut Shared) -> ExchangeId {
        shared.effects.stats.push_pulls_started += 1;
        self.insert(now, DialedPushPull { to, purpose }, shared)
    }

    fn insert(&mut self, now: Instant, dialed: DialedPushPull, shared: &mut Shared) -> ExchangeId {
        let exchange = shared.effects.next_exchange();
        self.open.insert(exchange, OpenExchange::Outbound { dialed, sent: false });
        schedule_timeout(now, exchange, shared);
        exchange
    }

    /// Accepts a peer's push/pull. Returns `false` if it was rejected because too many are pending.
    pub(super) fn accept(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        from: SocketAddr,
        label: Label,
        remote: PushPull,
        shared: &mut Shared,
    ) -> bool {
        let theirs = self.open.values().filter(|exchange| matches!(exchange, OpenExchange::Inbound(_)));
        if theirs.count() >= MAX_INBOUND_PUSH_PULLS {
            shared.effects.stats.push_pulls_rejected += 1;
            let bytes = is_annulus_newcomer(&remote).then(|| busy_response(&label, shared));
            shared.effects.push(Output::RespondStream { exchange, bytes });
            return false;
        }
        shared.effects.stats.push_pulls_accepted += 1;
        let is_join = remote.join;
        let is_compact = remote.user_state == COMPACT_PLACEHOLDER;
        let support = dialer_support(&remote, from);
        self.open.insert(exchange, OpenExchange::Inbound(AcceptedPushPull { from, label, remote }));
        schedule_timeout(now, exchange, shared);
        if !is_compact {
            request_user_state(exchange, is_join, support, shared);
        }
        true
    }

    /// Sends the local state, now that the application has provided its part. For an inbound exchange, returns the
    /// peer's state for merging.
    pub(super) fn user_state(
        &mut self,
        exchange: ExchangeId,
        user_state: Bytes,
        shared: &mut Shared,
    ) -> Option<AcceptedPushPull> {
        if let OpenExchange::Outbound { dialed: DialedPushPull { to, purpose }, sent } = self.open.get_mut(&exchange)? {
            if !std::mem::replace(sent, true) {
                let bytes = tagged_request(own_state(purpose.is_join(), user_state, None, shared), to.tag);
                let to = to.addr;
                let timeout = shared.config.stream_timeout;
                shared.effects.push(Output::OpenStream { exchange, to, bytes, expect_reply: true, timeout });
            }
            return None;
        }
        let Some(OpenExchange::Inbound(accepted)) = self.close(exchange) else { return None };
        // Respond before merging, as all implementations do, so that the peer gets the member list even if its own
        // state is rejected.
        let bytes = Some(own_state(accepted.remote.join, user_state, Some(&accepted.label), shared));
        shared.effects.push(Output::RespondStream { exchange, bytes });
        Some(accepted)
    }

    /// Closes an outgoing exchange. Returns `None` if it is not an open push/pull.
    pub(super) fn ended(&mut self, exchange: ExchangeId) -> Option<DialedPushPull> {
        let (OpenExchange::Pinging(dialed) | OpenExchange::Outbound { dialed, .. }) = self.open.get(&exchange)? else {
            return None;
        };
        let dialed = *dialed;
        self.close(exchange);
        Some(dialed)
    }

    /// Handles [`Timer::Exchange`]: the caller never reported on this exchange, perhaps because it restarted. Returns
    /// the exchange if it was outgoing.
    pub(super) fn timeout_due(&mut self, exchange: ExchangeId, shared: &mut Shared) -> Option<DialedPushPull> {
        match self.close(exchange)? {
            OpenExchange::Pinging(dialed) | OpenExchange::Outbound { dialed, .. } => Some(dialed),
            OpenExchange::Inbound(_) => {
                shared.effects.push(Output::RespondStream { exchange, bytes: None });
                None
            }
        }
    }

    /// Returns whether any join or rejoin request has been sent and is awaiting its response.
    pub(super) fn has_contacts(&self) -> bool {
        let is_contact = |open: &OpenExchange| matches!(open, OpenExchange::Outbound { dialed, sent: true } if dialed.purpose.is_join());
        self.open.values().any(is_contact)
    }

    /// Cancels and returns the outgoing exchanges that have not been sent yet.
    pub(super) fn cancel_unsent(&mut self) -> Vec<DialedPushPull> {
        let is_unsent =
            |open: &OpenExchange| matches!(open, OpenExchange::Pinging(_) | OpenExchange::Outbound { sent: false, .. });
        let unsent: Vec<_> = self.open.iter().filter(|(_, open)| is_unsent(open)).map(|(id, _)| *id).collect();
        unsent.into_iter().filter_map(|exchange| self.ended(exchange)).collect()
    }

    fn close(&mut self, exchange: ExchangeId) -> Option<OpenExchange> {
        let closed = self.open.remove(&exchange);
        if self.open.is_empty() {
            // An emptied `BTreeMap` keeps a large leaf node. Exchanges are rare, so free it.
            self.open = BTreeMap::new();
        }
        closed
    }
}

/// Returns whether the peer is a joining Annulus node that knows no other members.
fn is_annulus_newcomer(remote: &PushPull) -> bool {
    let is_ours = |meta: &[u8]| Trailer::of(meta).is_some_and(|trailer| trailer.compact);
    remote.join && matches!(&remote.nodes[..], [only] if is_ours(&only.meta))
}

/// Returns what the dialer is known to support. If several members share its IP address, all of them must.
fn dialer_support(remote: &PushPull, from: SocketAddr) -> Support {
    if let (true, [only]) = (remote.join, &remote.nodes[..]) {
        // A newcomer lists only itself, so there is no need to identify its entry by the source address.
        return Support::of(&only.meta);
    }
    let is_live = |node: &&PushNode| matches!(node.state, Some(MemberState::Alive | MemberState::Suspect));
    let there = remote.nodes.iter().filter(is_live).filter(|node| node.addr.to_ip() == Some(from.ip()));
    there.map(|node| Support::of(&node.meta)).min().unwrap_or(Support::Common)
}

/// Builds the "busy, retry" response for a newcomer. It lists only this node.
fn busy_response(to: &Label, shared: &mut Shared) -> Bytes {
    let options = &shared.config.packet;
    let own = shared.members.get(&shared.local.name).map(|own| own.to_push_node());
    let label = Some(&options.label).filter(|label| *label != to).cloned();
    let nodes = own.into_iter().collect();
    let state = StreamMessage::PushPull(PushPull { join: true, label, nodes, user_state: COMPACT_PLACEHOLDER });
    encode_reply(&state, options, to, &mut shared.effects.nonces)
}

/// Schedules the timeout for an exchange whose application state or response never arrives.
fn schedule_timeout(now: Instant, exchange: ExchangeId, shared: &mut Shared) {
    let patience = shared.config.stream_timeout.saturating_mul(2).max(Duration::from_secs(1));
    shared.effects.timers.schedule(now + patience, Timer::Exchange(exchange));
}

/// Requests the application's state.
fn request_user_state(exchange: ExchangeId, join: bool, support: Support, shared: &mut Shared) {
    let own_types = support >= Support::OwnTypes;
    let pages = support.min(Support::of(&shared.local.meta)) == Support::Pages;
    let room = max_user_state_len(shared);
    shared.effects.push(Output::NeedUserState { exchange, room, join, own_types, pages });
}

/// Returns the maximum size of the application's state that a peer accepts together with the member list.
fn max_user_state_len(shared: &Shared) -> usize {
    let members = shared.members.iter();
    let nodes: usize = members.map(|member| NODE_BYTES + member.name.as_str().len() + member.announced.len()).sum();
    max_stream_len(&shared.config.packet).saturating_sub(nodes + HEADROOM_BYTES).min(MAX_USER_STATE)
}

/// Encodes the local state as a request, or as a response if `reply_label` holds the dialer's label.
///
/// A peer would reject an oversized message entirely. In that case the application's state is omitted, so that the
/// members are still exchanged. The omission is counted, which also puts it in the logs and metrics.
fn own_state(join: bool, user_state: Bytes, reply_label: Option<&Label>, shared: &mut Shared) -> Bytes {
    let options = &shared.config.packet;
    let nodes: Vec<_> = shared.members.iter().map(|member| member.to_push_node()).collect();
    let label = reply_label.filter(|label| **label != options.label).map(|_| options.label.clone());
    let mut encode = |nodes, user_state| {
        let state = StreamMessage::PushPull(PushPull { join, label: label.clone(), nodes, user_state });
        match reply_label {
            Some(label) => encode_reply(&state, options, label, &mut shared.effects.nonces),
            None => encode_request(&state, options, &mut shared.effects.nonces),
        }
    };
    if user_state.len() <= MAX_USER_STATE {
        let bytes = encode(nodes.clone(), user_state);
        if bytes.len() <= max_stream_len(options) {
            return bytes;
        }
    }
    let bytes = encode(nodes, Bytes::new());
    shared.effects.stats.refuse_message("own_user_state_too_long");
    bytes
}

/// Returns the maximum stream length that a peer accepts, which is lower with encryption. The few bytes of the label
/// header are ignored.
fn max_stream_len(options: &PacketOptions) -> usize {
    let encrypted = !options.keyring.is_empty() && options.verify_outgoing;
    if encrypted { MAX_ENCRYPTED } else { MAX_STREAM }
}

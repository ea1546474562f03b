//! The membership actor, which drives the `swim` core.

mod address_reports;
pub(super) mod joining;
pub(crate) mod keys;
pub(crate) mod members;
mod name_reports;
mod probe_fallbacks;
mod publisher;
pub(crate) mod rejected_peers;
mod requests;
pub(crate) mod seed_tracker;
pub(crate) mod seeds;
mod sending;
pub(crate) mod shared;
#[cfg(feature = "dns-srv")]
pub(crate) mod srv;
mod watches;
mod zone_reports;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, StreamHandler, Supervised, WrapFuture};
use annulus_core::swim::{
    ContactError, ExchangeId, Input, Member, MemberEvent, Output, Place, Reachability, ResumeState, Swim, SwimConfig,
    UnconfirmedLeave,
};
use annulus_core::wire::PacketOptions;
use annulus_core::wire::message::NodeName;
use bytes::Bytes;
use futures_util::stream;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use self::address_reports::AddressReports;
use self::joining::Joiner;
use self::name_reports::NameReports;
use self::probe_fallbacks::ProbeFallbackReports;
use self::publisher::Publisher;
use self::shared::MembershipShared;
use self::zone_reports::ZoneReports;
use super::diagnostics::events::NodeEvent;
use super::diagnostics::problem_code::ProblemCode;
use super::protocol::keys::LabelCheck;
use super::protocol::{EncodeState, JoinOutcome, OpenStream, RebroadcastOwn, RemoteState, UserMessages, drillable};
use super::supervision::ask::PendingReplies;
use super::supervision::timer::CoreTimer;
use crate::transport::InboundPacket;

/// Maximum packets handled before timers can run.
const MAX_BATCH: usize = 64;

/// The bit that marks the id of an inbound exchange, so that it never collides with the id of an outbound one.
const INBOUND: u64 = 1 << 63;

pub(crate) struct Membership {
    shared: Arc<MembershipShared>,
    swim: Swim,
    publisher: Publisher,
    timer: CoreTimer,
    /// Inbound streams waiting for a response.
    inbound: PendingReplies<Option<Bytes>>,
    /// The tasks of the open watches.
    watches: BTreeMap<ExchangeId, AbortOnDropHandle<()>>,
    joins: PendingReplies<JoinOutcome>,
    checks: PendingReplies<Result<LabelCheck, String>>,
    leaving: Vec<oneshot::Sender<bool>>,
    leave_check: Option<oneshot::Sender<Result<(), UnconfirmedLeave>>>,
    /// Number of packets that the transport accepted, plus streams opened that expect no reply. A broadcast of local
    /// updates counts as sent if it increases this number.
    accepted_sends: u64,
    /// The last error from sending a packet.
    last_send_error: Option<String>,
    /// Problems about members that answer probes only by a fallback: over TCP, or through other members.
    detours: ProbeFallbackReports,
    /// Problems about unreachable advertised addresses.
    addresses: AddressReports,
    /// Problems about this node's name.
    names: NameReports,
    /// The core's reachability at the last report.
    reachability: Reachability,
    /// Problems about zones without a bridge.
    zones: ZoneReports,
    /// Whether fast rejoining is on in the core.
    fast_rejoin: bool,
}

impl Membership {
    pub(crate) fn new(shared: Arc<MembershipShared>) -> Self {
        let packet = PacketOptions::clone(&shared.wire.options());
        let config = SwimConfig { packet, ..shared.config.clone() };
        let local = shared.local.clone();
        // Each core gets its own nonce generator: after a crash, the new core must not repeat the old one's nonces.
        let rng = SmallRng::from_rng(&mut shared.env.rng());
        let nonces = shared.env.rng();
        let had_left = *shared.had_left.lock();
        let seeds = shared.seeds.lock().clone();
        let now = shared.env.now();
        let mut swim = match had_left {
            Some(left) => {
                let state = ResumeState { members: shared.members.load().list.to_vec(), left, seeds: seeds.clone() };
                Swim::resume(config, local, rng, nonces, now, state)
            }
            None => Swim::new(config, local, rng, nonces, now),
        };
        swim.set_packets_use_connections(shared.packets_use_connections);
        if !seeds.is_empty() {
            swim.handle(now, Input::SetSeeds(seeds));
        }
        Self {
            publisher: Publisher::new(shared.clone()),
            shared,
            swim,
            timer: CoreTimer::default(),
            inbound: PendingReplies::default(),
            watches: BTreeMap::new(),
            joins: PendingReplies::default(),
            checks: PendingReplies::default(),
            leaving: Vec::new(),
            leave_check: None,
            accepted_sends: 0,
            last_send_error: None,
            detours: ProbeFallbackReports::default(),
            addresses: AddressReports::default(),
            names: NameReports::default(),
            reachability: Reachability::Unknown,
            zones: ZoneReports::default(),
            fast_rejoin: false,
        }
    }

    fn input(&mut self, input: Input, ctx: &mut Context<Self>) {
        self.swim.set_has_no_seed(self.shared.has_no_seed.load(Ordering::Relaxed));
        self.swim.handle(self.shared.env.now(), input);
        self.pump(ctx);
    }

    /// Publishes changes, executes the core's outputs and arms the timer.
    ///
    /// Publishing must come first, for two reasons. A subscriber that receives an event must find the change in the
    /// snapshot. And a core that is restored from the snapshot after a crash must not have a lower incarnation than
    /// this node has already sent.
    fn pump(&mut self, ctx: &mut Context<Self>) {
        let fast_rejoin =
            self.shared.fast_rejoin.load(Ordering::Relaxed) || self.shared.has_values.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.fast_rejoin, fast_rejoin) != fast_rejoin {
            self.swim.handle(self.shared.env.now(), Input::SetFastRejoin(fast_rejoin));
        }
        self.shared.may_have_twin.store(self.swim.may_have_twin(), Ordering::Release);
        self.shared.awaits_name.store(self.swim.awaits_name(), Ordering::Release);
        self.publish_changes();
        self.names.update(&self.shared);
        self.report_reachability();
        self.report_probe_fallbacks();
        self.zones.report(self.shared.env.instant(), &self.shared.events);
        let mut updates = Vec::new();
        while let Some(output) = self.swim.poll_output() {
            match output {
                // A packet that the socket cannot accept now is dropped and counted, like any other packet loss.
                Output::SendPacket { to, bytes } => match self.shared.network.try_send_packet(to, &bytes) {
                    Ok(()) => self.accepted_sends += 1,
                    Err(error) => {
                        tracing::debug!(%to, %error, "packet not sent");
                        self.last_send_error = Some(format!("{to}: {error}"));
                    }
                },
                Output::UserMessage { bytes } => updates.push(bytes),
                Output::Event(event) => {
                    if let MemberEvent::Conflict { existing, other } = &event
                        && existing.name == self.shared.local.name
                    {
                        name_reports::announced(&self.shared, other);
                    }
                    self.shared.events.publish(node_event(event));
                }
                output => self.execute(output, ctx),
            }
        }
        if !updates.is_empty() {
            let count = updates.len() as u64;
            let mut permit = self.shared.states.permit();
            let room = permit.try_grow(updates.iter().map(Bytes::len).sum());
            if !room || self.shared.store.updates.try_send(UserMessages { messages: updates, permit }).is_err() {
                // The store is overloaded. The next push/pull delivers these updates again.
                self.shared.updates_dropped.fetch_add(count, Ordering::Relaxed);
            }
        }
        self.set_timer(ctx);
    }

    fn execute(&mut self, output: Output, ctx: &mut Context<Self>) {
        match output {
            Output::OpenStream { exchange, to, bytes, expect_reply, timeout } => {
                // Count only one-way streams. The others are probes and push/pulls, whose outcome is not known yet.
                self.accepted_sends += u64::from(!expect_reply);
                let request = self.shared.streams.send(OpenStream { to, bytes, expect_reply, timeout });
                ctx.spawn(request.into_actor(self).map(move |answer, this, ctx| {
                    let result = answer.unwrap_or_else(|error| Err(ContactError::from(error.to_string())));
                    this.input(Input::StreamReply { exchange, result }, ctx);
                }));
            }
            Output::Watch { exchange, to, bytes } => self.watch(exchange, to, bytes, ctx),
            Output::Unwatch { exchange } => drop(self.watches.remove(&exchange)),
            Output::RespondStream { exchange, bytes } => self.inbound.complete(exchange.0 & !INBOUND, bytes),
            Output::NeedUserState { exchange, room, own_types: ours, pages, .. } => {
                ctx.spawn(self.shared.store.local_state.send(EncodeState { room, ours, pages }).into_actor(self).map(
                    move |state, this, ctx| {
                        // If the store's state is unavailable, exchange only the member list.
                        let bytes = state.unwrap_or_default();
                        this.input(Input::UserState { exchange, bytes }, ctx);
                    },
                ));
            }
            Output::RemoteState { bytes, join } => {
                let mut permit = self.shared.states.permit();
                if permit.try_grow(bytes.len()) {
                    self.shared.store.remote_states.do_send(RemoteState { bytes, join, permit });
                } else {
                    // Drop the peer's state. The memory budget for the store's queue is exhausted, and the stream that
                    // received these bytes no longer accounts for them. The next push/pull delivers the state again.
                    self.publisher.states_dropped += 1;
                }
            }
            Output::Contacted { to, contact } => {
                self.shared.seed_tracker.contacted(self.shared.env.instant(), to, contact);
                self.shared.report_seeds();
            }
            Output::PacketRejected { from, error } => self.shared.rejected_peers.refused(from, &error),
            Output::Outsider { ip, name } => self.shared.rejected_peers.outside_networks(ip, name),
            Output::Undialable { alive, reason } => {
                let MembershipShared { env, events, heartbeat_timeout, .. } = &*self.shared;
                self.addresses.undialable(env.instant(), *heartbeat_timeout, events, &alive, reason);
            }
            Output::Twin { addr, running } => name_reports::checked(&self.shared, addr, running),
            Output::LargeMessagesLost { lasts } => {
                address_reports::report_large_messages_lost(&self.shared.events, &self.shared.local, lasts);
            }
            Output::LargeMessagesArrive => {
                self.shared.events.clear(ProblemCode::BroadcastsLost, &self.shared.local.addr.to_string());
            }
            Output::JoinDone { id, joined, errors } => self.joins.complete(id, JoinOutcome { joined, errors }),
            Output::LabelChecked { id, accept, silent } => {
                // Publish first: the caller next reads the members' labels, which these responses have just updated.
                self.publisher.publish(&self.swim);
                let names = |members: Vec<NodeName>| members.iter().map(NodeName::to_string).collect();
                self.checks.complete(id, Ok(LabelCheck { accept: names(accept), silent: names(silent) }));
            }
            Output::LeaveDone => {
                let heard = self.swim.stats().leaves_timed_out == 0;
                for waiting in self.leaving.drain(..) {
                    let _ = waiting.send(heard);
                }
            }
            Output::LeaveChecked(result) => {
                if let Some(waiting) = self.leave_check.take() {
                    let _ = waiting.send(result);
                }
            }
            Output::SendPacket { .. } | Output::UserMessage { .. } | Output::Event(_) => {}
        }
    }

    fn publish_changes(&mut self) {
        if self.publisher.publish_changes(&mut self.swim) {
            self.report_members();
        }
    }

    /// Raises or clears `advertised_address_unreachable` when the core's reachability changes.
    fn report_reachability(&mut self) {
        let reachability = self.swim.reachability();
        if std::mem::replace(&mut self.reachability, reachability) == reachability {
            return;
        }
        let MembershipShared { events, local, members, .. } = &*self.shared;
        match reachability {
            Reachability::Reached => events.clear(ProblemCode::AdvertisedAddressUnreachable, local.name.as_str()),
            // `address_lost` names the cause more exactly.
            Reachability::Unreachable if !events.is_raised(ProblemCode::AddressLost) => {
                address_reports::report_unreachable(events, local, &members.load());
            }
            Reachability::Unreachable | Reachability::Unknown => {}
        }
    }

    /// Reports members that answer probes only by a fallback (over TCP, or through other members). The problem is
    /// raised again on every such probe, because only raising it repeats its log line.
    fn report_probe_fallbacks(&mut self) {
        let stats = self.swim.stats();
        let probes = stats.probes_saved_by_stream + stats.probes_saved_by_helpers;
        let detours = self.swim.detours();
        // Until a member has reached this node, a wrong advertised address may be the reason for the fallbacks.
        if self.reachability == Reachability::Unknown || self.detours.is_up_to_date(probes, detours) {
            return;
        }
        let own = &self.shared.local.name;
        let probe_interval = self.shared.config.probe_interval;
        self.detours.update(&self.shared.events, own, self.publisher.others(), probe_interval, detours);
    }

    /// Updates the problems that depend on the member list.
    fn report_members(&mut self) {
        self.shared.report_seeds();
        let seeds = self.shared.seeds.lock().clone();
        let own = (self.shared.local.name.as_str(), self.shared.local.addr);
        let members = self.shared.members.load();
        self.addresses.loopback(&self.shared.events, own, &members, &seeds);
        let local_meta = self.shared.local_meta.lock();
        if let Some(place) = Place::of(&local_meta.trailer.front) {
            self.zones.update(self.shared.env.instant(), &self.shared.events, (own.0, place), &members);
        }
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        self.timer.arm(self.swim.next_deadline(), ctx, |this, ctx| {
            this.timer.fired();
            this.input(Input::Tick, ctx);
        });
    }
}

fn node_event(event: MemberEvent) -> NodeEvent {
    let name = |member: Arc<Member>| member.name.to_string();
    match event {
        MemberEvent::Joined(member) => NodeEvent::MemberJoined { name: name(member) },
        MemberEvent::Updated(member) => NodeEvent::MemberUpdated { name: name(member) },
        MemberEvent::Suspected(member) => NodeEvent::MemberSuspected { name: name(member) },
        MemberEvent::Recovered(member) => NodeEvent::MemberRecovered { name: name(member) },
        MemberEvent::Failed(member) => NodeEvent::MemberFailed { name: name(member) },
        MemberEvent::Left(member) => NodeEvent::MemberLeft { name: name(member) },
        MemberEvent::Conflict { existing, other } => {
            NodeEvent::MemberConflict { name: name(existing), other: format!("{:?}:{}", other.addr, other.port) }
        }
    }
}

impl Actor for Membership {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.publisher.publish(&self.swim);
        self.pump(ctx);
        // Take the next batch of packets only after the previous one has been handled, so that timers can run.
        ctx.add_stream(stream::unfold(self.shared.queue.clone(), |queue| async move {
            tokio::task::yield_now().await;
            let batch = queue.pop_batch(MAX_BATCH).await;
            Some((batch, queue))
        }));
        let join = ctx.address().recipient();
        let set_seeds = ctx.address().recipient();
        ctx.spawn(Joiner::new(self.shared.clone(), join, set_seeds).follow_seeds().into_actor(self));
    }
}

impl Supervised for Membership {
    fn restarting(&mut self, _: &mut Self::Context) {
        // Keep the lists of raised problems, so that the new actor can clear them.
        *self = Self {
            detours: std::mem::take(&mut self.detours),
            addresses: std::mem::take(&mut self.addresses),
            names: std::mem::take(&mut self.names),
            zones: std::mem::take(&mut self.zones),
            ..Self::new(self.shared.clone())
        };
        // The crash lost the core's broadcast queue, so have the store queue its recent local changes again.
        self.shared.store.rebroadcast.do_send(RebroadcastOwn);
    }
}

drillable!(Membership);

/// Handles packets from the network.
impl StreamHandler<Vec<InboundPacket>> for Membership {
    fn handle(&mut self, packets: Vec<InboundPacket>, ctx: &mut Self::Context) {
        let now = self.shared.env.now();
        self.swim.set_has_no_seed(self.shared.has_no_seed.load(Ordering::Relaxed));
        for InboundPacket { from, bytes } in packets {
            self.swim.handle(now, Input::Packet { from, bytes });
        }
        self.pump(ctx);
    }

    fn finished(&mut self, _: &mut Self::Context) {}
}

#[cfg(test)]
mod tests;

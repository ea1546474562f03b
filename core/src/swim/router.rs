//! Dispatches inputs and timers to the state machines.
//!
//! The state machines do not reference each other. Each returns its results, and this module passes them to the others.
//! [`Swim::handle`] defines the order of the steps, and the functions below it select the state machines.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Swim;
use super::announce::respond;
use super::api::{ExchangeId, Input, Output};
use super::gossip::direct::{send_compact, send_user};
use super::gossip::writes::gossip_writes;
use super::gossip::{gossip, gossip_now};
use super::labels::checks::is_check;
use super::lifecycle::fast_rejoin::announce_to_all;
use super::lifecycle::rejoin::FailedMember;
use super::lifecycle::restart::{lists_predecessor, successor_tag};
use super::members::destination::Destination;
use super::probing::responder::reply_address;
use super::push_pull::contact::{Contact, ContactError, ContactErrorKind};
use super::push_pull::merge;
use super::push_pull::{AcceptedPushPull, COMPACT_PLACEHOLDER, DialedPushPull, Purpose};
use super::rules::admission::Origin;
use super::rules::{MemberChange, MemberMessage};
use super::timers::Timer;
use crate::clock::Now;
use crate::wire::compact::{
    Compact, CompactMessage, CrashMessage, Outbound, Process, is_about_announcements, is_about_crashes,
};
use crate::wire::message::{Ack, Message, Ping, PushPull, StreamMessage};
use crate::wire::{Label, ProcessTag, WireError, decode_packet, encode_reply};

/// A timer that is later than this suggests that the process was stalled, and that an ack or a refutation may still be
/// unread. Such a probe is abandoned, and such a suspicion is extended by this time.
const STALL: Duration = Duration::from_millis(500);

impl Swim {
    /// Processes `input`, then all work that is due at `now`, in this order:
    ///
    /// 1. The input. It comes first so that an ack that was queued while the process was suspended still counts.
    /// 2. The due timers, oldest first.
    /// 3. State exchanges with other zones, if the local zone has lost its last bridge.
    /// 4. Scheduling of the next gossip round if any broadcast is queued, and of the watches if the members changed.
    /// 5. Completion of a pending leave, if the leave message has been sent often enough.
    /// 6. The next step in the check of the leave.
    pub fn handle(&mut self, now: Now, input: Input) {
        let now = now.mono;
        self.on_input(now, input);
        while let Some((due, timer)) = self.shared.effects.timers.pop_due(now) {
            self.on_timer(now, due, timer);
        }
        if std::mem::take(&mut self.shared.zones.needs_push_pull) {
            self.push_pulls.bridge_lost(now, &mut self.shared);
        }
        self.gossip_rounds.wake(now, &mut self.shared);
        self.watches.follow_members(now, &mut self.shared);
        self.leave.check(self.push_pulls.has_contacts(), &mut self.shared);
        if self.shared.is_leaving {
            let recipient = self.leave_check.advance(now, &mut self.shared);
            self.contact(now, recipient, Purpose::Leave);
            for to in self.leave_check.finish(now, &mut self.shared) {
                self.push_pulls.begin_members_only(now, to, Purpose::LeaveNotice, &mut self.shared);
            }
        }
    }

    fn on_input(&mut self, now: Instant, input: Input) {
        let shared = &mut self.shared;
        match input {
            Input::Tick => {}
            Input::Packet { from, bytes } => self.on_packet(now, from, &bytes),
            Input::StreamRequest { exchange, from, label, message } => {
                self.on_stream_request(now, exchange, from, label, message);
            }
            Input::PingForAnother { exchange, label, ping } => {
                let ack = self.on_ping_for_another(now, &ping).map(StreamMessage::Ack);
                let shared = &mut self.shared;
                let bytes =
                    ack.map(|ack| encode_reply(&ack, &shared.config.packet, &label, &mut shared.effects.nonces));
                shared.effects.push(Output::RespondStream { exchange, bytes });
            }
            Input::StreamReply { exchange, result } => self.on_stream_reply(now, exchange, result),
            Input::WatchEnded { exchange, end } => {
                if let Some(process) = self.watches.ended(now, exchange, end, shared) {
                    self.crashes.begin(process, shared);
                }
            }
            Input::UserState { exchange, bytes } => self.on_user_state(now, exchange, bytes),
            Input::Join { id, seeds } => {
                self.joins.begin(now, id, seeds, None, shared);
                self.continue_join(now, id);
            }
            Input::FirstJoin { id, seeds, enough } => {
                self.joins.begin(now, id, seeds, Some(enough), shared);
                self.continue_join(now, id);
            }
            Input::Reconnect { id } => {
                let addresses = self.rejoin.addresses();
                let failed = addresses.iter().filter_map(|addr| self.rejoin.failed_at(*addr)).collect();
                self.joins.begin(now, id, addresses, Some(1), shared);
                self.joins.set_failed(id, failed);
                self.continue_join(now, id);
            }
            Input::SetSeeds(seeds) => self.rejoin.set_seeds(now, seeds, shared),
            Input::SetFastRejoin(enabled) => self.fast_rejoin.set_enabled(now, enabled, shared),
            Input::Leave => self.on_leave(now),
            Input::CheckLeave(terms) => self.leave_check.begin(now, *terms, shared),
            Input::Broadcast(broadcast) => {
                // Heartbeats need no early round: they are frequent, and a member that misses one gets the next.
                let rebroadcast = broadcast.beats.is_empty() && !broadcast.local;
                let is_announced = shared.broadcast_user(now, broadcast);
                if rebroadcast {
                    self.early_rounds.request(now, is_announced, shared);
                }
            }
            Input::GossipBeforeLeave => {
                shared.begin_shutdown();
                gossip_now(now, shared);
            }
            Input::GossipWrites(writes) => gossip_writes(now, writes, shared),
            Input::Send(messages) => self.on_send(now, messages),
            Input::UpdateMeta(meta) => shared.update_meta(meta),
            Input::SetKeyring(keyring) => shared.config.packet.keyring = keyring,
            Input::CheckLabel { id, label } => self.label_checks.begin(now, id, label, shared),
        }
    }

    fn on_timer(&mut self, now: Instant, due: Instant, timer: Timer) {
        let shared = &mut self.shared;
        let is_late = now > due + STALL;
        match timer {
            Timer::Probe => self.probing.interval_due(now, due, shared),
            Timer::ProbeTimeout(seq_no) | Timer::ProbeEnd(seq_no) if is_late => {
                self.probing.abandon(now, seq_no, shared);
            }
            Timer::ProbeTimeout(seq_no) => self.probing.timeout_due(now, seq_no, shared),
            Timer::ProbeEnd(seq_no) => self.on_probe_end(now, seq_no),
            Timer::RelayNack(seq_no) => self.responder.nack_due(seq_no, shared),
            Timer::RelayEnd(seq_no) => self.responder.end_due(seq_no),
            Timer::Watches => self.watches.due(now, shared),
            Timer::CrashCheck(seq_no) => {
                if let Some(process) = self.crashes.due(now, seq_no, is_late, shared) {
                    self.on_crash(now, process);
                }
            }
            Timer::Gossip => self.gossip_rounds.due(now, due, shared),
            Timer::EarlyGossip => self.early_rounds.due(now, shared),
            Timer::Fetch => self.fetches.batch_due(now, shared),
            Timer::RetryFetch(ids) => self.fetches.retry_due(now, ids, shared),
            Timer::ExpireUpdates => {
                self.responses.expire(now);
                shared.seen.expiry_due(now, shared.broadcasts.expire_kept(), &mut shared.effects);
            }
            Timer::PushPull => {
                let has_name = !self.twin.is_checking() && !self.fast_rejoin.awaits_name(shared);
                self.push_pulls.interval_due(now, due, has_name, shared);
            }
            Timer::Rejoin => {
                for addr in self.rejoin.due(now, due, shared) {
                    self.contact_address(now, addr, self.rejoin.failed_at(addr), Purpose::Rejoin);
                }
            }
            Timer::FastRejoin => {
                let target = self.fast_rejoin.due(now, self.rejoin.seeds(), shared);
                self.contact(now, target, Purpose::Repair);
            }
            Timer::CatchUp => {
                let target = self.catch_up.due(due, shared);
                self.contact(now, target, Purpose::CatchUp);
            }
            Timer::JoinRetry(id, addr) if shared.is_leaving => {
                let to = self.joins.failed_at(id, addr).map_or(Destination::any_at(addr), |failed| failed.to);
                let error = ContactError::from("this node is leaving the cluster".to_owned());
                self.on_push_pull_end(now, DialedPushPull { to, purpose: Purpose::Join(id) }, Contact::Failed(error));
            }
            Timer::JoinRetry(id, addr) => {
                self.contact_address(now, addr, self.joins.failed_at(id, addr), Purpose::Join(id));
            }
            Timer::JoinWiden(id) => {
                self.joins.widen(now, id, shared);
                self.continue_join(now, id);
            }
            Timer::JoinGrace(id) => self.joins.grace_due(id, shared),
            Timer::Suspicion(name) if is_late => self.rules.extend_suspicion(now + STALL, name, shared),
            Timer::Suspicion(name) => {
                let change = self.rules.suspicion_due(now, name, shared);
                self.on_change(now, change);
            }
            Timer::Exchange(exchange) => {
                if let Some(dialed) = self.push_pulls.timeout_due(exchange, shared) {
                    let error =
                        ContactError::new(ContactErrorKind::Timeout, "timed out waiting for the peer's response");
                    self.on_push_pull_end(now, dialed, Contact::Failed(error));
                }
            }
            Timer::LabelCheck(id) => self.label_checks.due(now, id, shared),
            Timer::Twin => self.twin.due(now, shared),
            Timer::Leave => self.leave.timeout_due(shared),
            Timer::LeaveCheck => self.leave_check.due(now, shared),
            Timer::PathCheck => self.push_pulls.begin_with_random(now, 1, self.path_check.purpose(), shared),
        }
    }

    // Packets

    fn on_send(&mut self, now: Instant, messages: Vec<Outbound>) {
        let shared = &mut self.shared;
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        for message in messages {
            match message {
                Outbound::ToMember { to, bytes } => by_member.entry(to).or_default().push(bytes),
                Outbound::ToRandomPeer(bytes) => send_compact(bytes, shared),
                Outbound::PushPull => self.push_pulls.begin_with_random(now, 1, Purpose::Repair, shared),
            }
        }
        for (to, messages) in by_member {
            send_user(&to, messages, shared);
        }
    }

    fn on_packet(&mut self, now: Instant, from: SocketAddr, bytes: &Bytes) {
        self.shared.effects.stats.packets_received += 1;
        let packet = match decode_packet(bytes, &self.shared.config.packet) {
            Ok(packet) => packet,
            Err(error) => return self.on_unreadable_packet(from, bytes, error),
        };
        if self.shared.is_for_another(packet.tag) {
            return self.on_packet_for_another(now, from, &packet.messages);
        }
        self.labels.record_label(from, &packet.label, &self.shared.members);
        if !self.shared.config.allowed_networks.allows(from.ip()) {
            self.shared.effects.push(Output::Outsider { ip: from.ip(), name: None });
        }
        for refused in &packet.refused {
            self.shared.effects.stats.refuse_message(refused.reason());
        }
        for message in packet.messages {
            self.on_message(now, from, message);
        }
    }

    /// Drops a packet that is meant for an earlier process at this address, which may belong to another cluster.
    fn on_packet_for_another(&mut self, now: Instant, from: SocketAddr, messages: &[Message]) {
        self.shared.effects.stats.refuse_packet("for_another_process");
        let Some(Message::Ping(ping)) = messages.first() else { return };
        self.twin.pinged(ping, &mut self.shared);
        if let Some(ack) = self.on_ping_for_another(now, ping) {
            let to = reply_address(from, ping.source.as_ref(), &self.shared);
            self.shared.send(to, &Message::Ack(ack));
        }
    }

    /// Handles a ping with the tag of another process, and returns its ack if it gets one.
    fn on_ping_for_another(&mut self, now: Instant, ping: &Ping) -> Option<Ack> {
        let peer = self.restart.outdated_peer(now, ping, &self.shared);
        self.contact(now, peer, Purpose::Repair);
        self.restart.ack(ping, &self.shared)
    }

    /// Starts a push/pull with the target of the current probe, if the ack of its successor belongs to that probe.
    fn on_successor_ack(&mut self, now: Instant, seq_no: u32, tag: ProcessTag) {
        let target = self.probing.target_of(seq_no).and_then(|name| self.shared.members.get(name));
        if let Some(addr) = target.and_then(|target| target.socket_addr()).filter(|_| !self.shared.is_leaving) {
            self.push_pulls.begin_with_restarted(now, Destination { addr, tag: Some(tag) }, &mut self.shared);
        }
    }

    fn on_unreadable_packet(&mut self, from: SocketAddr, bytes: &Bytes, error: WireError) {
        self.shared.effects.stats.refuse_packet(error.reason());
        if let WireError::WrongLabel { got } = &error {
            self.labels.refused(got);
            if is_check(bytes, got, &self.shared) {
                return;
            }
            self.labels.record_label(from, got, &self.shared.members);
        }
        // The sender probably belongs to another cluster, or is a member with a different configuration.
        if matches!((&error).into(), ContactErrorKind::Label | ContactErrorKind::Keys) {
            self.shared.effects.push(Output::PacketRejected { from, error });
        }
    }

    fn on_message(&mut self, now: Instant, from: SocketAddr, message: Message) {
        match message {
            Message::Ping(ping) => {
                self.twin.pinged(&ping, &mut self.shared);
                self.reachability.pinged(&ping, &self.shared);
                self.responder.ping(from, &ping, &mut self.shared);
            }
            Message::IndirectPing(ping) => self.responder.indirect_ping(now, from, &ping, &mut self.shared),
            Message::Ack(ack) => self.on_ack(now, from, &ack),
            Message::Nack(nack) => self.probing.nack(nack),
            Message::Alive(alive) => self.apply(now, MemberMessage::Alive(alive, Origin::Packet(from))),
            Message::Suspect(suspect) => self.apply(now, MemberMessage::Suspect(suspect)),
            Message::Dead(dead) => self.apply(now, MemberMessage::Dead(dead)),
            Message::User(bytes) if is_about_announcements(&bytes) => self.on_announcement_packet(now, bytes),
            Message::User(bytes) if is_about_crashes(&bytes) => self.on_crash_packet(now, bytes),
            Message::User(bytes) => self.on_user_message(now, bytes),
        }
    }

    /// Routes an ack to the state machine that sent the ping. Seven state machines send pings, but they take their
    /// sequence numbers from one counter, so at most one recognizes the ack.
    fn on_ack(&mut self, now: Instant, from: SocketAddr, ack: &Ack) {
        if let Some(crashed) = self.crashes.ack(ack.seq_no, &self.shared) {
            return self.on_ack_after_crash(now, crashed, ack);
        }
        if let Some(tag) = successor_tag(ack) {
            self.on_successor_ack(now, ack.seq_no, tag);
            self.probing.ack(now, from, ack, &mut self.shared);
            return;
        }
        let shared = &mut self.shared;
        if let Some(seed) = self.fast_rejoin.ack(ack, shared) {
            self.push_pulls.begin_with_restarted(now, Destination::any_at(seed), shared);
        } else if self.probing.ack(now, from, ack, shared) {
            self.reachability.acked();
        } else if !self.responder.ack(ack.seq_no, shared) && !self.twin.ack(now, ack.seq_no, shared) {
            self.label_checks.ack(now, ack.seq_no, shared);
            self.leave_check.ack(ack.seq_no);
        }
    }

    fn on_user_message(&mut self, now: Instant, bytes: Bytes) {
        if !bytes.is_empty() {
            self.shared.see_update(now, &bytes);
            self.shared.effects.push(Output::UserMessage { bytes });
        }
    }

    // Announced updates

    fn on_announcement_packet(&mut self, now: Instant, bytes: Bytes) {
        let shared = &mut self.shared;
        match Compact::decode(bytes) {
            Ok(Compact { from, body: CompactMessage::Announce(announcements) }) => {
                self.fetches.announced(now, &from, &announcements, shared);
            }
            Ok(Compact { from, body: CompactMessage::Fetch(ids) }) => {
                self.responses.in_packets(now, &from, &ids, shared);
            }
            Ok(_) | Err(_) => shared.effects.stats.refuse_message("announcement_invalid"),
        }
    }

    /// Returns the response to a stream that should carry a request for updates.
    fn on_fetch_request(&mut self, label: &Label, bytes: Bytes) -> Option<Bytes> {
        let Ok(Compact { from, body: CompactMessage::Fetch(ids) }) = Compact::decode(bytes) else {
            self.shared.effects.stats.refuse_message("announcement_invalid");
            return None;
        };
        Some(respond::on_stream(&from, &ids, label, &mut self.shared))
    }

    fn on_fetch_response(&mut self, now: Instant, exchange: ExchangeId, response: Option<StreamMessage>) {
        if let Some(StreamMessage::User(bytes)) = response {
            match Compact::decode(bytes) {
                Ok(Compact { body: CompactMessage::Updates(updates), .. }) => {
                    updates.into_iter().for_each(|update| self.on_user_message(now, update));
                }
                Ok(_) | Err(_) => self.shared.effects.stats.refuse_message("announcement_invalid"),
            }
        }
        self.fetches.stream_ended(now, exchange, &mut self.shared);
    }

    // Crashes

    fn on_crash_packet(&mut self, now: Instant, bytes: Bytes) {
        let Ok(Compact { from, body: CompactMessage::Crash(message) }) = Compact::decode(bytes) else {
            return self.shared.effects.stats.refuse_message("crash_message_invalid");
        };
        match message {
            CrashMessage::Watch => self.shared.effects.stats.refuse_message("crash_message_invalid"),
            CrashMessage::CheckPort { seq_no, process } => {
                self.confirmations.requested(&from, seq_no, &process, &mut self.shared);
            }
            CrashMessage::PortChecked { seq_no, is_refused } => {
                self.crashes.port_checked(now, seq_no, is_refused, &mut self.shared);
            }
            CrashMessage::Crashed(process) => self.on_crash(now, process),
        }
    }

    fn on_crash(&mut self, now: Instant, process: Process) {
        if let Some(dead) = self.crashes.record(process, &self.shared) {
            self.apply(now, MemberMessage::Dead(dead));
        }
    }

    /// Starts a push/pull with the process that has responded in place of a crashed one.
    fn on_ack_after_crash(&mut self, now: Instant, crashed: Destination, ack: &Ack) {
        match successor_tag(ack) {
            _ if self.shared.is_leaving => {}
            None => self.contact(now, [crashed], Purpose::Repair),
            tag => self.push_pulls.begin_with_restarted(now, Destination { tag, ..crashed }, &mut self.shared),
        }
    }

    // Members

    /// Ends a probe. Any suspicion is applied before the next ping, so that the ping can carry it.
    fn on_probe_end(&mut self, now: Instant, seq_no: u32) {
        if let Some(suspect) = self.probing.end_due(now, seq_no, &mut self.shared) {
            self.apply(now, MemberMessage::Suspect(suspect));
        }
        self.probing.begin_overdue(now, &mut self.shared);
    }

    pub(super) fn apply(&mut self, now: Instant, message: MemberMessage) {
        let change = self.rules.apply(now, message, &mut self.shared);
        if let Some(twin) = self.shared.reported_twin.take() {
            self.twin.reported(now, twin, &mut self.shared);
        }
        self.on_change(now, change);
    }

    /// Passes a membership change to the state machines that track members by name. If the last live peer is gone,
    /// schedules an early rejoin.
    fn on_change(&mut self, now: Instant, change: Option<MemberChange>) {
        let shared = &mut self.shared;
        let gone = match change {
            None => return,
            Some(MemberChange::New(name)) => {
                self.leave_check.member_recovered(&name);
                self.rejoin.member_recovered(&name);
                return self.catch_up.schedule_push_pull(now, shared);
            }
            Some(MemberChange::Renewed(name)) => {
                self.leave_check.member_recovered(&name);
                return self.rejoin.member_recovered(&name);
            }
            Some(MemberChange::Failed(member)) => {
                self.rejoin.member_failed(now, &member);
                member
            }
            Some(MemberChange::Left(member)) => {
                self.leave_check.member_left(&member, shared);
                member
            }
        };
        self.probing.forget(&gone.name);
        if !shared.is_self(&gone.name) && !shared.has_live_peers() {
            self.rejoin.schedule_soon(now, shared);
        }
    }

    // Streams

    fn on_stream_request(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        from: SocketAddr,
        label: Label,
        message: StreamMessage,
    ) {
        let answer = match message {
            StreamMessage::PushPull(remote) => {
                let is_join = remote.join;
                let in_short = remote.user_state == COMPACT_PLACEHOLDER;
                let accepted = self.push_pulls.accept(now, exchange, from, label, remote, &mut self.shared);
                if accepted && is_join {
                    self.catch_up.mark_as_seed();
                }
                if accepted && in_short {
                    self.on_user_state(now, exchange, COMPACT_PLACEHOLDER);
                }
                // The response is sent once the application's state is available.
                return;
            }
            StreamMessage::Ping(ping) => {
                self.reachability.pinged(&ping, &self.shared);
                self.leave_check.pinged_over_stream(now);
                self.responder.stream_ping(&ping, &label, &mut self.shared)
            }
            StreamMessage::User(bytes) if is_about_announcements(&bytes) => self.on_fetch_request(&label, bytes),
            StreamMessage::User(bytes) => {
                self.on_user_message(now, bytes);
                None
            }
            StreamMessage::Ack(_) | StreamMessage::Error(_) => {
                self.shared.effects.stats.refuse_message("stream_request_misplaced");
                None
            }
        };
        self.shared.effects.push(Output::RespondStream { exchange, bytes: answer });
    }

    fn on_stream_reply(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        result: Result<Option<StreamMessage>, ContactError>,
    ) {
        if self.fetches.has_stream(exchange) {
            return self.on_fetch_response(now, exchange, result.unwrap_or_default());
        }
        if let Some(seq_no) = self.crashes.check_of(exchange) {
            return self.crashes.dialed(now, seq_no, &result, &mut self.shared);
        }
        if self.confirmations.dialed(exchange, &result, &mut self.shared) {
            return;
        }
        if let Ok(Some(StreamMessage::Ack(ack))) = &result {
            self.reachability.stream_answered(now, &self.shared);
            if self.push_pulls.ping_answered(now, exchange, ack, &mut self.shared) {
                return;
            }
            match successor_tag(ack) {
                Some(tag) => self.on_successor_ack(now, ack.seq_no, tag),
                None => self.leave_check.stream_ack(ack.seq_no),
            }
        }
        let is_ack = matches!(result, Ok(Some(StreamMessage::Ack(_))));
        if let attempts @ 1.. = self.path_check.stream_ended(now, exchange, is_ack, &mut self.shared) {
            self.push_pulls.begin_with_random(now, attempts, self.path_check.purpose(), &mut self.shared);
        }
        if self.probing.stream_reply(exchange, result.as_ref().ok().and_then(Option::as_ref)) {
            return;
        }
        let Some(dialed) = self.push_pulls.ended(exchange) else { return };
        if result.as_ref().is_err_and(|error| error.kind == ContactErrorKind::Timeout) {
            self.path_check.timed_out(now, dialed, &mut self.shared);
        }
        let before = self.shared.own_incarnation();
        let contact = match merge::remote_state(result) {
            // The seed is busy with other joins. Do not add it as a member yet, or it would not treat this node as a
            // newcomer on the retry.
            Ok(remote)
                if dialed.purpose.is_join()
                    && remote.user_state == COMPACT_PLACEHOLDER
                    && !merge::is_own_state(&remote, &self.shared) =>
            {
                let label = self.labels.check_response(remote.label.as_ref(), &mut self.shared);
                match (label, dialed.purpose) {
                    (Err(error), _) => Contact::Failed(error),
                    (Ok(()), Purpose::Join(id)) => {
                        match self.joins.schedule_retry(now, id, dialed.to.addr, &mut self.shared) {
                            Some(contact) => contact,
                            None => return,
                        }
                    }
                    (Ok(()), _) => {
                        Contact::Failed(ContactError::from("the peer is busy with too many joins".to_owned()))
                    }
                }
            }
            Ok(remote) => self.merge_response(now, dialed, remote),
            Err(error) => Contact::Failed(error),
        };
        let has_refuted = self.shared.own_incarnation() != before;
        // A seed that restores this node's former entry does so after its response, so only the catch-up shows it.
        let is_joining = dialed.purpose.is_join() || dialed.purpose == Purpose::CatchUp;
        if is_joining && contact == Contact::Answered && has_refuted {
            // The peer's state accused this node, which has now refuted the accusation. Send the refutation directly,
            // because members that consider this node dead may never gossip with it.
            self.contact(now, [dialed.to], Purpose::Periodic);
        }
        self.on_push_pull_end(now, dialed, contact);
    }

    fn on_user_state(&mut self, now: Instant, exchange: ExchangeId, user_state: Bytes) {
        let accepted = self.push_pulls.user_state(exchange, user_state, &mut self.shared);
        let Some(AcceptedPushPull { from, remote, .. }) = accepted else { return };
        let peer = merge::sole_node_at(&remote.nodes, from.ip());
        // The response has already been sent, so the peer is not told if its state is rejected. The rejection is only
        // counted.
        if merge::check_versions(peer, &mut self.shared).is_ok() {
            self.twin.requested(&remote.nodes, &self.shared);
            self.merge(now, remote, Origin::Request);
        }
    }

    fn merge_response(&mut self, now: Instant, dialed: DialedPushPull, remote: PushPull) -> Contact {
        let peer = remote.nodes.iter().find(|node| merge::is_at(node, dialed.to.addr));
        let label = self.labels.check_response(remote.label.as_ref(), &mut self.shared);
        if let Err(error) = label.and_then(|()| merge::check_versions(peer, &mut self.shared)) {
            return Contact::Failed(error);
        }
        if dialed.purpose.is_join() {
            self.twin.joined(now, dialed.to.addr, &remote.nodes, &mut self.shared);
        }
        if remote.user_state != COMPACT_PLACEHOLDER && dialed.to.addr != self.shared.local.addr {
            self.path_check.state_received(&mut self.shared);
        }
        self.fast_rejoin.responded(dialed.to.addr, &remote.nodes, &mut self.shared);
        // A bridge always rebroadcasts the members that it learns, because its zone learns of other zones only through
        // it.
        let rebroadcast = self.shared.is_bridge() || self.catch_up.should_rebroadcast(dialed.purpose);
        let contact = self.merge(now, remote, Origin::Answer { rebroadcast });
        self.fast_rejoin.claim_name(now, &mut self.shared);
        contact
    }

    /// Merges a peer's state: first the members, then the application's state.
    fn merge(&mut self, now: Instant, remote: PushPull, origin: Origin) -> Contact {
        if merge::is_own_state(&remote, &self.shared) {
            return Contact::OwnAddress;
        }
        let PushPull { join, nodes, user_state, label: _ } = remote;
        let before = self.shared.own_incarnation();
        let has_restarted = lists_predecessor(&nodes, &self.shared);
        for node in nodes {
            match merge::to_message(node, origin, &self.shared.local.name) {
                Some(message) => self.apply(now, message),
                None => self.shared.effects.stats.refuse_message("member_state_unknown"),
            }
        }
        if has_restarted && self.shared.own_incarnation() != before {
            // This node drops a member's traffic until that member has its tag, so do not wait for gossip.
            announce_to_all(&mut self.shared);
        }
        if !user_state.is_empty() && user_state != COMPACT_PLACEHOLDER {
            self.shared.effects.push(Output::RemoteState { bytes: user_state, join });
        }
        Contact::Answered
    }

    // Joining and leaving

    /// Starts a push/pull with each target.
    fn contact(&mut self, now: Instant, targets: impl IntoIterator<Item = Destination>, purpose: Purpose) {
        for to in targets {
            self.push_pulls.begin(now, to, purpose, &mut self.shared);
        }
    }

    /// Starts a push/pull with the `failed` member at `addr`, or with the seed there if it is `None`.
    fn contact_address(&mut self, now: Instant, addr: SocketAddr, failed: Option<FailedMember>, purpose: Purpose) {
        match failed {
            Some(failed) => self.push_pulls.begin_with_failed(now, failed, purpose, &mut self.shared),
            None => self.contact(now, [Destination::any_at(addr)], purpose),
        }
    }

    fn continue_join(&mut self, now: Instant, id: u64) {
        for addr in self.joins.next(id, &mut self.shared) {
            self.contact_address(now, addr, self.joins.failed_at(id, addr), Purpose::Join(id));
        }
    }

    /// Reports the end of an outgoing push/pull to the state machine that started it.
    fn on_push_pull_end(&mut self, now: Instant, dialed: DialedPushPull, contact: Contact) {
        let DialedPushPull { to, purpose } = dialed;
        let has_failed = matches!(contact, Contact::Failed(_));
        self.shared.effects.stats.push_pulls_failed += u64::from(has_failed);
        if contact == Contact::Answered {
            self.reachability.stream_answered(now, &self.shared);
        }
        if purpose.is_join() {
            self.rejoin.contacted(to.addr, &contact);
            self.shared.effects.push(Output::Contacted { to: to.addr, contact: contact.clone() });
            self.leave.send_leave_to(to, &mut self.shared);
        }
        match purpose {
            Purpose::Join(id) => {
                if contact == Contact::Answered {
                    self.catch_up.joined(now, to, &mut self.shared);
                }
                self.joins.contacted(now, id, to.addr, contact, &mut self.shared);
                self.continue_join(now, id);
            }
            Purpose::CatchUp if has_failed => self.catch_up.schedule_push_pull(now, &mut self.shared),
            Purpose::Leave => self.leave_check.delivery_ended(to.addr, contact == Contact::Answered),
            Purpose::LeaveNotice => self.leave_check.notice_ended(to.addr),
            Purpose::CatchUp | Purpose::Periodic | Purpose::Repair | Purpose::Rejoin | Purpose::PathCheck(_) => {}
        }
    }

    /// Starts leaving: cancels unsent exchanges, marks this node as left, and gossips the leave message immediately.
    fn on_leave(&mut self, now: Instant) {
        if !self.leave.begin(&mut self.shared) {
            return;
        }
        for dialed in self.push_pulls.cancel_unsent() {
            let error = ContactError::from("this node is leaving the cluster".to_owned());
            self.on_push_pull_end(now, dialed, Contact::Failed(error));
        }
        if let Some(leave_message) = self.shared.leave_message() {
            self.apply(now, MemberMessage::Dead(leave_message));
        }
        self.leave.schedule_timeout(now, &mut self.shared);
        gossip(now, &mut self.shared);
    }

    /// Repeats the leave message after a restart of the core, because it is unknown which members received it.
    pub(super) fn resume_leave(&mut self, now: Instant) {
        self.leave.begin(&mut self.shared);
        if let Some(leave_message) = self.shared.leave_message() {
            self.shared.broadcast_member(leave_message.node.clone(), &Message::Dead(leave_message));
        }
        self.leave.schedule_timeout(now, &mut self.shared);
    }
}

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus_core::backoff::Backoff;
use annulus_core::clock::Now;
use annulus_core::swim::LocalNode;
use annulus_core::wire::message::{Ack, Alive, Message, Ping, Source, Suspect, VSN, WireIp};
use annulus_core::wire::{Label, decode_packet, encode_message, encode_packets};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::shared::{JoinPolicy, JoinState};
use super::*;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::gossip::Gossip;
use crate::actors::membership::keys::WireOptions;
use crate::actors::membership::members::Members;
use crate::actors::membership::rejected_peers::RejectedPeers;
use crate::actors::membership::seed_tracker::SeedTracker;
use crate::actors::protocol::{CheckLabel, Drill, Fault, LeaveCluster};
use crate::actors::run_local;
use crate::actors::supervision::guard::{self, ChildStatus, RestartPolicy};
use crate::actors::system::shutdown::leave;
use crate::actors::transport::TransportActor;
use crate::env::Env;
use crate::task::watch;
use crate::transport::{BoxFuture, ByteBudget, Counters, MemoryNetwork, MemoryTransport, Stream, Transport};

/// A transport that records each packet with the member list that was published when it was sent.
struct Spy {
    inner: MemoryTransport,
    members: Arc<ArcSwap<Members>>,
    sent: mpsc::UnboundedSender<(Bytes, Arc<Members>)>,
}

impl Transport for Spy {
    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn try_send_packet(&self, _: SocketAddr, bytes: &[u8]) -> std::io::Result<()> {
        let _ = self.sent.send((Bytes::copy_from_slice(bytes), self.members.load_full()));
        Ok(())
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, std::io::Result<()>> {
        self.inner.recv_packets(into, max)
    }

    fn connect(
        &self,
        to: SocketAddr,
        deadline: tokio::time::Instant,
    ) -> BoxFuture<'_, std::io::Result<Box<dyn Stream>>> {
        self.inner.connect(to, deadline)
    }

    fn accept(&self) -> BoxFuture<'_, std::io::Result<(Box<dyn Stream>, SocketAddr)>> {
        self.inner.accept()
    }

    fn close(&self) {
        self.inner.close();
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }
}

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7946))
}

/// Returns an idle node named "me" at host 1.
fn shared() -> (Arc<MembershipShared>, mpsc::UnboundedReceiver<(Bytes, Arc<Members>)>) {
    let zero = Duration::ZERO;
    let config = SwimConfig {
        probe_interval: zero,
        gossip_interval: zero,
        push_pull_interval: zero,
        leave_timeout: Duration::from_millis(300),
        ..SwimConfig::lan()
    };
    let members = Arc::<ArcSwap<Members>>::default();
    let (sent, packets) = mpsc::unbounded_channel();
    let network = Spy { inner: MemoryNetwork::new().endpoint(addr(1)), members: members.clone(), sent };
    let wire = WireOptions::new(config.packet.clone());
    let shared = MembershipShared {
        packets_use_connections: false,
        leaving: tokio_util::sync::CancellationToken::new(),
        env: Env::default(),
        seed_tracker: SeedTracker::new(&[], crate::config::ReadyWithoutSeeds::default()),
        rejected_peers: RejectedPeers::new(EventHub::default(), wire.clone()),
        wire,
        config,
        started: Env::default().instant(),
        heartbeat_timeout: Duration::from_secs(60),
        local_meta: Mutex::default(),
        needs_full_encoding: Arc::default(),
        fast_rejoin: false.into(),
        has_values: false.into(),
        has_no_seed: false.into(),
        awaits_name: false.into(),
        may_have_twin: false.into(),
        merging_peers: Arc::default(),
        local: LocalNode { name: "me".into(), addr: addr(1), meta: Bytes::new() },
        queue: Arc::default(),
        network: Arc::new(network),
        states: ByteBudget::default(),
        updates_dropped: 0.into(),
        members,
        events: EventHub::default(),
        streams: actix::Context::<TransportActor>::new().address().recipient(),
        store: super::shared::StoreRecipients::of(&actix::Context::<Gossip>::new().address()),
        had_left: Mutex::new(None),
        departures: watch::Sender::new(()),
        census: Mutex::default(),
        join_members: Vec::new(),
        rejoin_members: Vec::new(),
        dns_server: None,
        join: JoinPolicy {
            fast: None,
            max_retries: 0,
            backoff: Backoff::new(zero, zero),
            abort: false,
            resolve_every: zero,
        },
        seeds: Mutex::default(),
        joined: watch::Sender::new(JoinState::Trying),
    };
    (Arc::new(shared), packets)
}

fn alive(name: &str, host: u8, incarnation: u32) -> Message {
    let addr = WireIp::from(addr(host).ip());
    Message::Alive(Alive { incarnation, node: name.into(), addr, port: 7946, meta: Bytes::new(), vsn: Some(VSN) })
}

/// Builds one packet with these messages from host 2.
fn packet(messages: &[Message]) -> InboundPacket {
    let messages: Vec<_> = messages.iter().map(encode_message).collect();
    let mut nonces: rand::rngs::StdRng = rand::make_rng();
    let bytes = encode_packets(&messages, &PacketOptions::default(), false, &mut nonces).remove(0);
    InboundPacket { from: addr(2), bytes }
}

#[test]
fn snapshot_is_published_before_packets_and_events_are_sent() {
    run_local(async {
        let (shared, mut packets) = shared();
        let queue = shared.queue.clone();
        let mut events = shared.events.subscribe();
        let _actor = Membership::new(shared).start();
        let source = Some(Source { addr: WireIp::from(addr(2).ip()), port: 7946, node: "n".into() });
        queue.push(packet(&[
            alive("n", 2, 1),
            Message::Suspect(Suspect { incarnation: 7, node: "me".into(), from: "n".into() }),
            Message::Ping(Ping { seq_no: 5, node: "me".into(), source }),
        ]));
        // The refutation is piggybacked on the ack.
        let (ack, shown) = packets.recv().await.unwrap();
        let ack = decode_packet(&ack, &PacketOptions::default()).unwrap().messages;
        let refutation = |message: &Message| matches!(message, Message::Alive(own) if own.incarnation == 8);
        assert!(ack.iter().any(refutation), "{ack:?}");
        let own = shown.list.iter().find(|member| member.name.as_str() == "me").unwrap();
        assert_eq!(own.incarnation, 8, "a restarted core needs this incarnation");
        let joined = |event: &NodeEvent| matches!(event, NodeEvent::MemberJoined { name } if name == "n");
        while !joined(&events.recv().await.unwrap()) {}
        assert!(shown.list.iter().any(|member| member.name.as_str() == "n"));
    });
}

#[test]
fn refusals_are_logged_once_a_minute_even_while_members_change_all_the_time() {
    let (shared, _packets) = shared();
    let mut membership = Membership::new(shared);
    let mut change = |incarnation, seconds_since_log| {
        membership.publisher.logged.1 = Instant::now().checked_sub(Duration::from_secs(seconds_since_log)).unwrap();
        let InboundPacket { from, bytes } = packet(&[alive("n", 2, incarnation), alive("n", 3, incarnation)]);
        membership.swim.handle(Now::read(), Input::Packet { from, bytes });
        membership.publish_changes();
        membership.publisher.logged.0.get("alive_conflict").copied()
    };
    assert_eq!(change(1, 30), None, "not logged yet");
    assert_eq!(change(2, 60), Some(2));
    assert_eq!(change(3, 30), Some(2));
    assert_eq!(change(4, 61), Some(4));
}

#[test]
fn leave_interrupted_by_an_actor_crash_is_retried_and_not_reported_as_done() {
    run_local(async {
        let (shared, mut packets) = shared();
        let queue = shared.queue.clone();
        let (events, _seen) = mpsc::unbounded_channel();
        let status = ChildStatus::new("membership");
        let (address, guarded) = guard::spawn(
            &Env::default(),
            status,
            RestartPolicy::default(),
            events,
            actix::Context::new(),
            Membership::new(shared),
        );
        let source = Some(Source { addr: WireIp::from(addr(2).ip()), port: 7946, node: "n".into() });
        queue.push(packet(&[alive("n", 2, 1), Message::Ping(Ping { seq_no: 5, node: "me".into(), source })]));
        packets.recv().await.unwrap();

        // A leave request completes only after the leave message has been sent often enough. Crash the actor while the
        // request is waiting.
        let (left, died) = futures_util::join!(address.send(LeaveCluster), address.send(Drill(Fault::Panic)));
        assert!(left.is_err() && died.is_err(), "{left:?}");
        assert!(!leave(&address).await, "the restarted actor resends the leave, which times out without gossip");
        assert!(matches!(address.send(LeaveCluster).await, Ok(false)));
        guarded.control.send(guard::Control::Stop).unwrap();
        guarded.done.await.unwrap();
        assert!(!leave(&address).await, "the actor has stopped");
    });
}

#[test]
fn labels_seen_during_a_check_are_published_with_its_result() {
    run_local(async {
        let (shared, mut packets) = shared();
        let queue = shared.queue.clone();
        let members = shared.members.clone();
        let address = Membership::new(shared).start();
        let source = Some(Source { addr: WireIp::from(addr(2).ip()), port: 7946, node: "third".into() });
        // Host 2 announces a member at host 3, which has not sent anything yet.
        queue.push(packet(&[alive("n", 3, 1), Message::Ping(Ping { seq_no: 5, node: "me".into(), source })]));
        packets.recv().await.unwrap();
        let answer = async {
            let (ping, _) = packets.recv().await.unwrap();
            let messages = decode_packet(&ping, &PacketOptions::default()).unwrap().messages;
            let Some(Message::Ping(Ping { seq_no, .. })) = messages.first() else { panic!("{messages:?}") };
            let ack = Message::Ack(Ack { seq_no: *seq_no, payload: Bytes::new() });
            queue.push(InboundPacket { from: addr(3), ..packet(&[ack]) });
        };
        let (checked, ()) = futures_util::join!(address.send(CheckLabel(Label::NONE)), answer);
        assert_eq!(checked.unwrap().unwrap().accept, ["n"]);
        let shown = members.load_full();
        let member = shown.list.iter().find(|member| member.name.as_str() == "n").unwrap();
        assert_eq!(shown.label_of(member), Some(&Label::NONE));
    });
}

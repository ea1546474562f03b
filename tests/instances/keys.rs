//! The gossip keys protect an instance's port, in gossip and in a central store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use annulus::config::{Config, Secret};
use annulus::instances::{InstanceActorError, InstanceActors, InstanceActorsBuilder};
use annulus::sharding::MessageErrorKind::{self, *};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus::wire::Key;
use annulus_core::payload::to_payload;
use annulus_core::sharding::frame::{Frame, MAX_MESSAGE, Request, Verb};
use annulus_testkit::certificates::{Authority, MemberFiles};
use futures_util::future::{join, join_all};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::sleep;

use super::replica::{ACTOR, AskId as _, Do, Fleet, Log, Push, SECOND, actor, builder, failure};
use super::sockets::released_digest;

const OLD: &str = "AAECAwQFBgcICQoLDA0ODw==";
const NEW: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

fn key(text: &str) -> Key {
    Key::from_base64(text).unwrap()
}

fn set_keys(config: &mut Config, keys: &[&str]) {
    config.memberlist.encryption_keys = keys.iter().map(|key| Secret::new(*key)).collect();
}

/// Returns a cluster that does not gossip, so that its nodes find each other whatever their keys are.
fn central(nodes: usize) -> ClusterBuilder {
    Cluster::builder(nodes).backend("central", MemoryBackend::default())
}

fn allowing(is_allowed: bool, builder: InstanceActorsBuilder) -> InstanceActorsBuilder {
    if is_allowed { builder.allow_unauthenticated() } else { builder }
}

/// Returns the kind of an ask's error, and checks that the actor has handled exactly the asks without one.
fn outcome(cluster: &Cluster, fleet: &Fleet, from: usize, to: usize) -> Result<(), MessageErrorKind> {
    let before = fleet.handled(to).len();
    let result = cluster.run(fleet.ask(from, to, Push(vec![1])));
    assert_eq!(fleet.handled(to).len() - before, usize::from(result.is_ok()), "{from} to {to}: {result:?}");
    result.map_err(|error| error.kind())
}

#[test]
fn a_peer_with_another_key_or_none_is_refused_in_both_directions() {
    let keys: [&[&str]; 4] = [&[OLD], &[OLD, NEW], &[NEW], &[]];
    let (cluster, fleet) = Fleet::start(central(4).configure(move |number, config| set_keys(config, keys[number])));
    for (from, to) in [(0, 1), (1, 0), (2, 1)] {
        assert_eq!(outcome(&cluster, &fleet, from, to), Ok(()));
    }
    for (from, to) in [(0, 2), (2, 0), (1, 2), (0, 3), (3, 0)] {
        assert_eq!(outcome(&cluster, &fleet, from, to), Err(Refused));
        let error = cluster.run(fleet.ask(from, to, Do::List)).unwrap_err();
        assert!(error.to_string().contains("memberlist.encryption_keys"), "{error}");
    }
    let large = cluster.run(fleet.ask(0, 1, Do::Repeat("xy".repeat(200_000), 2))).unwrap();
    assert!(large == "xy".repeat(400_000));
}

/// The number of each node is that of the rounds that it has completed.
#[test]
fn neighbouring_rounds_of_encryption_work_together_and_the_last_requires_the_key() {
    let (cluster, fleet) = Fleet::start(central(4).configure(|round, config| {
        set_keys(config, if round == 0 { &[] } else { &[OLD] });
        config.memberlist.gossip_verify_outgoing = round != 1;
        config.memberlist.gossip_verify_incoming = round != 1 && round != 2;
    }));
    for from in 0..4 {
        for to in 0..4 {
            let expected = if matches!((from, to), (0 | 1, 3) | (3, 0)) { Err(Refused) } else { Ok(()) };
            assert_eq!(outcome(&cluster, &fleet, from, to), expected, "{from} to {to}");
        }
    }
}

#[test]
fn verified_certificates_stand_in_for_the_key() {
    let files = MemberFiles::of(&Authority::new("ours"));
    let (cluster, fleet) = Fleet::start(central(3).configure(move |number, config| {
        files.apply(config);
        config.memberlist.tls_server_name = "members".to_owned();
        set_keys(config, if number == 0 { &[] } else { &[OLD] });
    }));
    for (from, to) in [(0, 1), (1, 0), (1, 2)] {
        assert_eq!(outcome(&cluster, &fleet, from, to), Ok(()));
    }
}

#[test]
fn no_ask_fails_or_overtakes_another_while_the_key_rotates() {
    for cluster in [Cluster::builder(2), central(2)] {
        let (cluster, fleet) = Fleet::start(cluster.configure(|_, config| set_keys(config, &[OLD])));
        cluster.delay(&[0], &[1], SECOND / 50);
        // Each ask outlasts a round, so replies arrive on the old connection after its key has been removed.
        let count = 600;
        let asks = join_all((0..count).map(|number| {
            let fleet = &fleet;
            async move {
                sleep(SECOND / 100 * number).await;
                fleet.ask(0, 1, Do::PushAndSleep(number.into(), 3 * SECOND)).await.unwrap();
            }
        }));
        let rotation = async {
            for round in 0..3 {
                sleep(SECOND).await;
                for node in cluster.nodes() {
                    let changed = match round {
                        0 => node.install_key(key(NEW)).await,
                        1 => node.use_key(&key(NEW).id()).await,
                        _ => node.remove_key(&key(OLD).id()).await,
                    };
                    changed.unwrap();
                }
            }
        };
        cluster.run(join(asks, rotation));
        assert_eq!(fleet.handled(1), Vec::from_iter(0..u64::from(count)));
        assert_eq!(Vec::from_iter(cluster.node(1).keys().into_iter().map(|key| key.id)), [key(NEW).id()]);
    }
}

#[test]
fn a_removed_key_stops_working_on_open_connections() {
    let (cluster, fleet) = Fleet::start(central(2).configure(|_, config| set_keys(config, &[OLD])));
    let node = cluster.node(0);
    cluster.run(node.install_key(key(NEW))).unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        assert_eq!(outcome(&cluster, &fleet, from, to), Ok(()));
    }
    // This ask keeps the connection open.
    let slow = cluster.spawn(1, fleet.ask(1, 0, Do::PushAndSleep(7, SECOND)));
    cluster.advance(SECOND / 10);

    cluster.run(node.use_key(&key(NEW).id())).unwrap();
    cluster.run(node.remove_key(&key(OLD).id())).unwrap();
    assert_eq!(outcome(&cluster, &fleet, 1, 0), Err(Unavailable));
    cluster.run(slow).unwrap().unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        assert_eq!(outcome(&cluster, &fleet, from, to), Err(Refused));
    }
}

#[test]
fn a_fleet_drops_allow_unauthenticated_one_node_at_a_time() {
    let is_allowed = Arc::new(AtomicBool::new(true));
    let deployed = is_allowed.clone();
    let cluster = Cluster::builder(3).configure(|_, config| set_keys(config, &[OLD]));
    let (mut cluster, fleet) =
        Fleet::start_with(cluster, move |builder| allowing(deployed.load(Ordering::Relaxed), builder));
    is_allowed.store(false, Ordering::Relaxed);
    for number in 0..3 {
        cluster.leave(number);
        cluster.restart(number);
        cluster.complete();
        cluster.advance(5 * SECOND);
        for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 0), (0, 2)] {
            assert_eq!(outcome(&cluster, &fleet, from, to), Ok(()), "after node {number}");
        }
    }
}

#[test]
fn the_actors_on_one_port_must_agree_on_allow_unauthenticated() {
    let cluster = Cluster::builder(0).configure(|_, config| set_keys(config, &[OLD]));
    let mut cluster = cluster.build_with(|_, node| node.instance_actor(RING, "a").instance_actor(RING, "b")).start();
    let number = cluster.add();
    let ring = cluster.node(number).ring(RING).unwrap();
    let start = |name, is_allowed| {
        cluster.run(actor(allowing(is_allowed, InstanceActors::builder(&ring, name)), &Log::default()).start())
    };
    start("a", true).unwrap();
    let error = start("b", false).unwrap_err();
    assert!(matches!(error, InstanceActorError::Invalid { setting: "allow_unauthenticated", .. }), "{error}");
    start("b", true).unwrap();
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), frame: Frame<'_>) {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    stream.write_all(&bytes).await.unwrap();
}

/// Returns the bytes of the next frame, or `None` at the end of the stream.
async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let length = stream.read_u32().await.ok()?;
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.resize(4 + length as usize, 0);
    stream.read_exact(&mut bytes[4..]).await.unwrap();
    Some(bytes)
}

fn decode(bytes: &[u8]) -> Frame<'_> {
    Frame::decode(bytes, MAX_MESSAGE).unwrap().unwrap().0
}

#[test]
fn a_sender_without_a_key_needs_allow_unauthenticated_on_the_port() {
    for is_allowed in [false, true] {
        let cluster = Cluster::builder(2).configure(|_, config| set_keys(config, &[OLD]));
        let (cluster, fleet) = Fleet::start_with(cluster, move |builder| allowing(is_allowed, builder));
        let digest = released_digest(cluster.node(1), "node-1");
        cluster.run(async {
            let mut stream = cluster.host(0).connect(cluster.host(1).address()).await.unwrap();
            send(&mut stream, Frame::Hello(digest, b"")).await;
            let response = receive(&mut stream).await.unwrap();
            if !is_allowed {
                assert!(matches!(decode(&response), Frame::Failure(0, Refused, _)));
                return assert_eq!(receive(&mut stream).await, None);
            }
            assert_eq!(decode(&response), Frame::Reply(0, b""));
            let payload = &to_payload(&[7_u64].as_slice()).unwrap();
            let shard = annulus::key_hash(ACTOR);
            let ask = Request { id: 1, verb: Verb::ASK, shard, timeout_ms: 1000, name: b"push", payload };
            send(&mut stream, Frame::Request(ask)).await;
            assert!(matches!(decode(&receive(&mut stream).await.unwrap()), Frame::Reply(1, _)));
        });
        assert_eq!(fleet.handled(1).len(), usize::from(is_allowed));
    }
}

#[test]
fn a_port_without_a_key_needs_allow_unauthenticated_on_the_sender() {
    for is_allowed in [false, true] {
        let cluster = Cluster::builder(2).configure(|_, config| set_keys(config, &[OLD])).start();
        let digest = released_digest(cluster.node(1), "node-1");
        let mut listener = cluster.host(1).listen();
        // Like a node without a key, this port limits the size of the greeting and ignores the bytes after its label.
        let port = cluster.spawn(1, async move {
            let (mut stream, _) = listener.accept().await;
            let greeting = receive(&mut stream).await.unwrap();
            assert!(greeting.len() <= 512);
            assert_eq!(greeting[4..15], [&[1][..], &digest.to_be_bytes(), &[0, 0]].concat());
            send(&mut stream, Frame::Reply(0, b"")).await;
            let request = receive(&mut stream).await?;
            let Frame::Request(request) = decode(&request) else { panic!("not a request") };
            send(&mut stream, Frame::Reply(request.id, &to_payload(&"[]").unwrap())).await;
            Some(stream)
        });
        let gateway = cluster.run(async { allowing(is_allowed, builder(cluster.node(0))).start_gateway() }).unwrap();
        match is_allowed {
            true => assert_eq!(cluster.run(gateway.ask_id("node-1", Do::List)).unwrap(), "[]"),
            false => assert_eq!(failure(&cluster, gateway.ask_id("node-1", Do::List)), (Refused, 0)),
        }
        assert_eq!(cluster.run(port).unwrap().is_some(), is_allowed, "whether a request was sent");
    }
}

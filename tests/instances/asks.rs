//! Asks between running instances: quorums, gateways, bad messages, guards and traces.

use std::sync::Arc;

use actix::{Handler, Message};
use annulus::instances::{InstanceActorError, InstanceActors};
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::sharding::MessageErrorKind::*;
use annulus::sharding::ShardMessage;
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{Operation, key_hash};
use annulus_testkit::cluster::guided;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::Instrument as _;
use tracing_subscriber::Registry;

use super::replica::{ACTOR, AskId as _, Do, Fleet, Log, Push, Replica, SECOND, actor, builder, failure};

/// A message of another version of the application.
#[derive(Serialize, Deserialize)]
struct Foreign<const KNOWN: bool>(serde_json::Value);

impl<const KNOWN: bool> Message for Foreign<KNOWN> {
    type Result = String;
}

impl<const KNOWN: bool> ShardMessage for Foreign<KNOWN> {
    const NAME: &'static str = if KNOWN { "push" } else { "unknown" };
}

#[test]
fn a_gateway_writes_to_a_quorum_and_reads_from_one_in_gossip_and_in_a_central_store() {
    for is_central in [false, true] {
        let cluster = Cluster::builder(5).configure(|number, config| config.rings[0].join = number != 4);
        let cluster = if is_central { cluster.backend("central", MemoryBackend::default()) } else { cluster };
        let (cluster, fleet) = Fleet::start(cluster);
        let ring = cluster.node(4).ring(RING).unwrap();
        let gateway = fleet.handle(4);
        let keys: Vec<_> = (0..40).map(|number| key_hash(format!("{number} is the line"))).collect();

        cluster.run(async {
            let push = |indices: &[usize]| Push(indices.iter().map(|index| *index as u64).collect());
            let (written, rest) =
                ring.batch(Operation::Write, &keys, |instance, indices| gateway.ask(instance, push(indices))).await;
            written.unwrap();
            tokio::spawn(rest).await.unwrap();
        });
        for number in 0..4 {
            let id = format!("node-{number}");
            let is_replica = |index: &u64| {
                ring.get(keys[*index as usize], Operation::Write).unwrap().ids().any(|replica| *replica == *id)
            };
            assert_eq!(fleet.handled(number), Vec::from_iter((0..40).filter(is_replica)));
        }

        let all = ring.get_all(Operation::Read).unwrap();
        let answers = cluster.run(all.quorum(|instance| gateway.ask(instance, Do::List))).unwrap();
        let lists: Vec<_> = (0..4).map(|number| format!("{:?}", fleet.handled(number))).collect();
        assert!(answers.len() >= 3 && answers.iter().all(|answer| lists.contains(answer)), "{answers:?}");
        assert_eq!(cluster.run(fleet.ask(4, 0, Do::Relay("node-1".to_owned()))).unwrap(), lists[1]);
        assert_eq!(failure(&cluster, fleet.ask(0, 4, Do::List)), (Unavailable, 0), "a gateway is no instance");
    }
}

#[test]
fn an_ask_to_the_own_instance_is_not_encoded() {
    /// Loses its content in an encoding.
    #[derive(Serialize, Deserialize)]
    struct Fragile {
        #[serde(skip)]
        number: u64,
    }

    impl Message for Fragile {
        type Result = u64;
    }

    impl ShardMessage for Fragile {
        const NAME: &'static str = "fragile";
    }

    impl Handler<Fragile> for Replica {
        type Result = u64;

        fn handle(&mut self, Fragile { number }: Fragile, _: &mut actix::Context<Self>) -> u64 {
            number
        }
    }

    let cluster = Cluster::builder(0).build_with(|_, builder| builder.instance_actor(RING, ACTOR));
    let mut cluster = cluster.start();
    let [own, _] = [cluster.add(), cluster.add()].map(|number| {
        let start = actor(builder(cluster.node(number)), &Log::default()).handle::<Fragile>().start();
        cluster.run(cluster.spawn(number, start)).unwrap().unwrap()
    });
    cluster.complete();
    assert_eq!(cluster.run(own.ask_id("node-0", Fragile { number: 7 })), Ok(7));
    assert_eq!(cluster.run(own.ask_id("node-1", Fragile { number: 7 })), Ok(0));
}

#[test]
fn bad_messages_fail_at_once_and_harm_no_other() {
    let (cluster, fleet) = Fleet::start(Cluster::builder(2));
    let slow = [0, 1].map(|to| cluster.spawn(0, fleet.ask(0, to, Do::PushAndSleep(1, 5 * SECOND))));
    cluster.advance(SECOND);
    for to in [0, 1] {
        assert_eq!(failure(&cluster, fleet.ask(0, to, Foreign::<false>(1.into()))), (UnknownMessage, 0));
        assert_eq!(failure(&cluster, fleet.ask(0, to, Foreign::<true>("text".into()))), (Encoding, 0));
        assert_eq!(failure(&cluster, fleet.ask(0, to, Foreign::<true>(vec![2].into()))), (BadReply, 0));
    }
    assert_eq!(failure(&cluster, fleet.ask(0, 1, Do::Repeat("x".repeat(1 << 20), 0))), (TooLarge, 0));
    assert_eq!(failure(&cluster, fleet.ask(0, 1, Do::Repeat("x".into(), 1 << 20))), (BadReply, 0));
    let ring = cluster.node(0).ring(RING).unwrap();
    let misnamed = cluster.run(async { InstanceActors::builder(&ring, "other").start_gateway() }).unwrap();
    assert_eq!(failure(&cluster, misnamed.ask_id("node-1", Do::List)), (Unsupported, 0));

    for ask in slow {
        assert_eq!(cluster.run(ask).unwrap().unwrap(), "[1, 2]");
    }
}

#[test]
fn a_full_mailbox_refuses_asks_and_a_late_reply_times_out() {
    const CAPACITY: u64 = 1024;
    let (cluster, fleet) = Fleet::start(Cluster::builder(2));
    for to in [0, 1] {
        let asks = (0..=CAPACITY).map(|number| fleet.ask(0, to, Do::PushAndSleep(number, 11 * SECOND)));
        let mut kinds = cluster.run(join_all(asks)).into_iter().map(|result| result.unwrap_err().kind());
        assert_eq!(kinds.next_back(), Some(Full));
        assert!(kinds.all(|kind| kind == Timeout));
        cluster.advance(2 * SECOND);
        assert_eq!(fleet.handled(to), Vec::from_iter(0..CAPACITY));
        cluster.run(fleet.ask(0, to, Do::List)).unwrap();
    }
}

#[test]
fn the_actors_of_a_ring_share_a_port_beside_the_services_own_server() {
    let cluster = Cluster::builder(0).build_with(|_, node| node.instance_actor(RING, "a").instance_actor(RING, "b"));
    let mut cluster = cluster.start();
    let number = cluster.add();
    let _server = cluster.host(number).listen();
    let ring = cluster.node(number).ring(RING).unwrap();
    let named = |name| InstanceActors::builder(&ring, name);
    let logs = [Log::default(), Log::default()];
    let start = |builder, log| cluster.run(actor(builder, log).start()).map(drop).map_err(|error| error.to_string());

    assert!(start(named("a"), &logs[0]).unwrap_err().contains("set port"));
    start(named("a").port(9000), &logs[0]).unwrap();
    assert!(start(named("b").port(9001), &logs[1]).unwrap_err().contains("shares a listener"));
    start(named("b").port(9000), &logs[1]).unwrap();
    cluster.complete();

    for (name, number) in [("a", 1), ("b", 2)] {
        let gateway = cluster.run(async { named(name).port(9000).start_gateway() }).unwrap();
        cluster.run(gateway.ask_id("node-0", Push(vec![number]))).unwrap();
    }
    assert_eq!(logs.map(|log| log.take()), [[1], [2]]);
}

#[test]
fn invalid_settings_are_refused() {
    let mut cluster = Cluster::builder(0).build_with(|_, builder| builder.instance_actor(RING, ACTOR)).start();
    let number = cluster.add();
    let node = cluster.node(number);
    let log = Log::default();
    let undeclared = InstanceActors::builder(&node.ring(RING).unwrap(), "other");
    for (expected, actor) in [
        ("port", actor(builder(node).port(0), &log)),
        ("handle", actor(builder(node), &log).handle::<Do>()),
        ("name", actor(undeclared, &log)),
    ] {
        let error = cluster.run(actor.start()).unwrap_err();
        assert!(matches!(error, InstanceActorError::Invalid { setting, .. } if setting == expected), "{error}");
    }
    cluster.run(actor(builder(node), &log).start()).unwrap();
    let again = cluster.run(actor(builder(node), &log).start()).unwrap_err();
    assert_eq!(again, InstanceActorError::AlreadyStarted(ACTOR.to_owned()));
}

#[test]
fn the_port_applies_the_allowed_networks_and_refuses_another_label() {
    let cluster = Cluster::builder(4).backend("central", MemoryBackend::default()).configure(|number, config| {
        config.memberlist.cluster_label = ["prod", "prod", "staging", ""][number].to_owned();
        if number == 1 {
            config.memberlist.cidrs_allowed = vec!["10.0.0.1/32".to_owned()];
        }
    });
    let (cluster, fleet) = Fleet::start(cluster);
    assert_eq!(failure(&cluster, fleet.ask(2, 0, Push(vec![1]))), (Refused, 0));
    assert_eq!(failure(&cluster, fleet.ask(3, 1, Push(vec![2]))), (Unavailable, 0));
    for (from, to) in [(0, 1), (3, 0), (0, 3)] {
        cluster.run(fleet.ask(from, to, Push(vec![3]))).unwrap();
        assert_eq!(fleet.handled(to), [3]);
    }
}

#[test]
fn a_handler_runs_in_a_span_that_gets_the_callers_context() {
    // With a single subscriber, a test on another thread could disable a span for the whole process.
    let _second = tracing::Dispatch::new(Registry::default());
    let _subscriber = tracing::subscriber::set_default(Registry::default());
    let received = Arc::new(Mutex::new(Vec::new()));
    let contexts = received.clone();
    let (cluster, fleet) = Fleet::start_with(Cluster::builder(2), move |actors| {
        let contexts = contexts.clone();
        let write = |span: &tracing::Span| span.metadata().unwrap().name().as_bytes().to_vec();
        actors.trace_context(write, move |_, context| contexts.lock().push(context.to_vec()))
    });
    for to in [0, 1] {
        let ask = fleet.ask(0, to, Do::Span).instrument(tracing::info_span!("caller"));
        assert_eq!(cluster.run(ask).unwrap(), "instance_message");
    }
    assert_eq!(*received.lock(), [b"caller"]);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn no_ask_fails_through_a_flip_and_its_rollback() {
        let memory = Memory::default();
        let cluster = Cluster::builder(3).configure(|_, config| guided::configure(config));
        let (cluster, fleet) = Fleet::start(cluster.build_with(move |_, node| node.memory_store(memory.clone())));
        let ring = cluster.node(0).ring(RING).unwrap();
        let open = fleet.handle(0);
        let writer = cluster.spawn(0, async move {
            for number in 0..u64::MAX {
                // The gateway is new each time, so that it has to prove the entry from the current store.
                let new = InstanceActors::builder(&ring, ACTOR).start_gateway().unwrap();
                new.ask_id("node-1", Push(vec![number])).await.unwrap();
                open.ask_id("node-2", Push(vec![number])).await.unwrap();
                tokio::time::sleep(SECOND / 4).await;
            }
        });
        for (stage, back) in [(Stage::Shadow, false), (Stage::Flipped, false), (Stage::Shadow, true)] {
            cluster.run(cluster.node(0).guide_strict(GuideOrder { back, ..GuideOrder::to(stage) })).unwrap();
            guided::wait_for(&cluster, 0, stage);
            cluster.advance(15 * SECOND);
        }
        assert!(!writer.is_finished(), "an ask failed");
        for handled in [fleet.handled(1), fleet.handled(2)] {
            assert!(handled.len() > 180 && handled.iter().copied().eq(0..handled.len() as u64), "{handled:?}");
        }
    }
}

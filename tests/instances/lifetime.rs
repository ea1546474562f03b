//! When an actor serves: from before its instance joins until after its last hand-over, and again after a panic.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use annulus::instances::{InstanceActorError, InstanceActors};
use annulus::ring::InstanceState;
use annulus::sharding::MessageErrorKind::*;
use annulus::testing::{Cluster, RING};
use annulus::{Config, HandOver, HandOverReason, Node};
use parking_lot::Mutex;

use super::replica::{ACTOR, AskId as _, Do, Fleet, Log, Push, Replica, SECOND, actor, builder, failure, reports};

/// Starts a node that declares the actor, beside one that does not.
fn declared() -> Cluster {
    let cluster = Cluster::builder(1);
    let mut cluster =
        cluster.build_with(|number, node| if number == 1 { node.instance_actor(RING, ACTOR) } else { node }).start();
    cluster.add();
    cluster
}

fn is_registered(cluster: &Cluster) -> bool {
    cluster.node(0).ring(RING).unwrap().desc().instances.contains_key("node-1")
}

#[test]
fn the_instance_registers_only_after_its_actor_has_loaded() {
    let cluster = declared();
    let failing = builder(cluster.node(1)).actor(|_| async { Err::<Replica, _>("no disk") });
    let error = cluster.run(failing.start()).unwrap_err();
    assert!(matches!(&error, InstanceActorError::Load { reason, .. } if reason == "no disk"), "{error}");

    let slow = builder(cluster.node(1)).actor(|peers| async {
        tokio::time::sleep(90 * SECOND).await;
        Ok::<_, String>(Replica { log: Log::default(), peers })
    });
    let start = cluster.spawn(1, slow.handle::<Do>().start());
    cluster.advance(89 * SECOND);
    assert!(!is_registered(&cluster));
    let reason = cluster.node(1).ring(RING).unwrap().not_ready().unwrap().to_string();
    assert!(reason.contains("has not started the actor \"replica\""), "{reason}");

    cluster.run(start).unwrap().unwrap();
    cluster.advance(SECOND);
    assert!(is_registered(&cluster));
    let gateway = cluster.run(async { builder(cluster.node(0)).start_gateway() }).unwrap();
    assert_eq!(cluster.run(gateway.ask_id("node-1", Do::List)).unwrap(), "[]");
}

#[test]
fn a_node_whose_actor_never_started_leaves_cleanly_without_registering() {
    let cluster = declared();
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.run(cluster.node(1).leave()).unfinished, [""; 0]);
    let late = cluster.run(actor(builder(cluster.node(1)), &Log::default()).start());
    assert_eq!(late.unwrap_err(), InstanceActorError::Closed);
    cluster.advance(5 * SECOND);
    assert!(!is_registered(&cluster));
}

#[test]
fn an_actor_needs_a_ring_that_its_node_joins() {
    let config = Config::builder("a").address("127.0.0.1:1").ring(RING).build().unwrap();
    let error = Node::builder(config).instance_actor("other", ACTOR).start_blocking().unwrap_err();
    assert!(error.to_string().contains("NodeBuilder::instance_actor"), "{error}");
}

#[test]
fn the_actor_serves_both_hand_overs_and_finishes_its_handlers_before_the_leave_returns() {
    let handles = Arc::new(Mutex::new(BTreeMap::<usize, InstanceActors>::new()));
    let results = Arc::new(Mutex::new(Vec::new()));
    let shared_handles = handles.clone();
    let shared_results = results.clone();
    let cluster = Cluster::builder(1).configure(|_, config| config.rings[0].replication_factor = 1);
    let (mut cluster, fleet) = Fleet::start(cluster.build_with(move |number, node| {
        let handles = shared_handles.clone();
        let results = shared_results.clone();
        // The hand-overs of node 1 ask its own actor through the other instance, at their beginning and at their end.
        let hand_over = move |hand_over: HandOver| {
            let peer = handles.lock()[&0].clone();
            let results = results.clone();
            async move {
                for wait in [1, 20] {
                    tokio::time::sleep(wait * SECOND).await;
                    let result = peer.ask_id("node-1", Do::List).await;
                    results.lock().push((hand_over.reason() == HandOverReason::Leaving, result));
                }
                std::io::Result::Ok(())
            }
        };
        if number == 1 { node.try_hand_over(RING, hand_over) } else { node }
    }));
    handles.lock().insert(0, fleet.handle(0));
    let number = cluster.add();
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.node(number).ring(RING).unwrap().own().unwrap().state, InstanceState::Joining);
    cluster.complete();

    cluster.begin_leave(number);
    cluster.advance(20 * SECOND);
    let unfinished = cluster.spawn(number, fleet.ask(number, number, Do::PushAndSleep(1, 2 * SECOND)));
    assert_eq!(cluster.run(cluster.node(number).leave()).unfinished, [""; 0]);
    assert_eq!(cluster.run(unfinished).unwrap().unwrap(), "[1]");
    let expected = [(false, "[]"), (false, "[]"), (true, "[]"), (true, "[1]")];
    assert_eq!(*results.lock(), expected.map(|(is_leaving, list)| (is_leaving, Ok(list.to_owned()))));

    assert_eq!(failure(&cluster, fleet.ask(number, number, Do::List)), (Unavailable, 0));
    assert_eq!(failure(&cluster, fleet.ask(number, 0, Do::List)), (Closed, 0));
    // The port is free again.
    drop(cluster.host(number).listen());
}

#[test]
fn an_actor_that_panics_or_stops_is_loaded_again_and_reported() {
    let (cluster, fleet) = Fleet::start(Cluster::builder(2));
    for (from, message, cause) in [
        (0, Do::Panic, "panicked while handling the message \"do\": on request"),
        (1, Do::Stop, "stopped by itself"),
        (1, Do::Panic, "on request"),
    ] {
        let begun = cluster.spawn(0, fleet.ask(0, 1, Do::PushAndSleep(1, 5 * SECOND)));
        cluster.advance(SECOND);
        assert_eq!(failure(&cluster, fleet.ask(from, 1, message)), (Interrupted, 0));
        assert_eq!(failure(&cluster, async { begun.await.unwrap() }), (Interrupted, 0));
        assert_eq!(failure(&cluster, fleet.ask(from, 1, Push(vec![2]))), (Unavailable, 0));
        let reported = reports(&cluster, 1);
        assert!(matches!(&reported[..], [text] if text.contains(cause)), "{reported:?}");
        cluster.advance(SECOND / 5);
    }
    assert_eq!(cluster.run(fleet.ask(0, 1, Do::List)).unwrap(), "[1, 1, 1]");
}

#[test]
fn a_load_that_fails_after_a_panic_is_repeated() {
    let cluster = declared();
    let loads = Rc::new(Cell::new(0));
    let flaky = builder(cluster.node(1)).actor(move |peers| {
        loads.set(loads.get() + 1);
        assert_ne!(loads.get(), 2, "the second load panics");
        std::future::ready((loads.get() != 3).then(|| Replica { log: Log::default(), peers }).ok_or("no disk"))
    });
    let own = cluster.run(flaky.handle::<Do>().start()).unwrap();
    assert_eq!(failure(&cluster, own.ask_id("node-1", Do::Panic)), (Interrupted, 0));
    for cause in ["the second load panics", "failed to load: no disk"] {
        cluster.advance(SECOND / 5);
        assert!(reports(&cluster, 1)[0].contains(cause), "{:?}", reports(&cluster, 1));
    }
    cluster.advance(SECOND / 2);
    assert_eq!(cluster.run(own.ask_id("node-1", Do::List)).unwrap(), "[]");
}

#[test]
fn an_actor_whose_runtime_ends_before_its_node_is_reported() {
    let cluster = declared();
    let local = tokio::task::LocalSet::new();
    let own = cluster.run(local.run_until(actor(builder(cluster.node(1)), &Log::default()).start())).unwrap();
    cluster.run(async { drop(local) });
    assert_eq!(failure(&cluster, own.ask_id("node-1", Do::List)), (Unavailable, 0));
    assert!(reports(&cluster, 1)[0].contains("ended with the runtime"));
}

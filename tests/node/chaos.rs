//! Kills every actor in every way under load. No write may be lost, and callers must not notice the failures.
//!
//! The tests in this file use real sockets and threads. `every_kind` adds the actors of the optional features.

mod clients;
mod every_kind;

use annulus::kv::StoreKind;
use annulus::node::ActorState;
use annulus::swim::MemberState;
use annulus::{Config, Exit, Fault, Node, NodeEvent};
use annulus_testkit::checks::workload::{self, Workload};
use annulus_testkit::cluster::fleet::{
    self, FLIPPED, Fleet, MIRROR, RuntimeFile, all_identities, assert_same_identities, is_complete, member_state,
    restarts, two_stores, until,
};
use futures_util::StreamExt as _;

fn actors(node: &Node) -> Vec<String> {
    node.actors().into_iter().map(|actor| actor.name).collect()
}

/// Starts three nodes that write to both stores, and returns them with their runtime file.
async fn mirroring_fleet() -> (RuntimeFile, Fleet) {
    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let customise = move |_: usize, config: &mut Config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
    };
    (runtime, Fleet::start(3, customise).await)
}

/// Injects a fault into an actor and waits for it to restart.
async fn kill(node: &Node, actor: &str, fault: Fault) {
    let before = restarts(node, actor);
    node.drill(actor, fault).unwrap();
    until(&format!("{actor} of {} is started again after {fault:?}", node.id()), async || {
        restarts(node, actor) > before && is_running(node, actor)
    })
    .await;
}

fn is_running(node: &Node, actor: &str) -> bool {
    node.actors().iter().any(|status| status.name == actor && status.state == ActorState::Running)
}

/// Kills each actor of each node in turn, twice, by stop and by panic. Then kills all actors of one node at once.
async fn kill_everything(fleet: &Fleet, workload: &Workload) {
    for _ in 0..2 {
        for fault in [Fault::Stop, Fault::Panic] {
            for actor in actors(&fleet.nodes[0]) {
                for node in &fleet.nodes {
                    kill(node, &actor, fault).await;
                }
            }
            workload.wait_for_progress().await;
        }
    }
    for node in &fleet.nodes {
        let before: Vec<_> = actors(node).into_iter().map(|actor| (restarts(node, &actor), actor)).collect();
        for (number, (_, actor)) in before.iter().enumerate() {
            node.drill(actor, if number % 2 == 0 { Fault::Panic } else { Fault::Stop }).unwrap();
        }
        until(&format!("all actors of {} are started again", node.id()), async || {
            before.iter().all(|(count, actor)| restarts(node, actor) > *count && is_running(node, actor))
        })
        .await;
        workload.wait_for_progress().await;
    }
}

/// Runs the whole scenario. Every acknowledged write must end up on every node, whichever store is primary.
async fn chaos(fleet: &Fleet) -> workload::Report {
    let before = all_identities(fleet);
    let workload = Workload::start(&fleet.nodes);
    workload.wait_for_progress().await;
    kill_everything(fleet, &workload).await;
    let report = workload.stop().await;
    report.assert_no_failures();
    report.assert_nothing_lost(&fleet.nodes).await;
    fleet.complete().await;
    assert_same_identities(fleet, &before);
    for node in &fleet.nodes {
        for actor in node.actors() {
            assert!(actor.restarts["panic"] >= 2 && actor.restarts["stop"] >= 2, "{actor:?}");
        }
        assert!(node.ready().is_ok());
    }
    report
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actor_crashes_under_load_lose_no_writes_on_gossip_only_nodes() {
    let fleet = Fleet::start(3, |_, _| {}).await;
    chaos(&fleet).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actor_crashes_during_primary_flips_lose_no_writes() {
    let (runtime, fleet) = mirroring_fleet().await;
    fleet.mirrored().await;
    let before = all_identities(&fleet);
    let workload = Workload::start(&fleet.nodes);
    for (actor, fault, primary) in [
        ("mirror", Fault::Panic, StoreKind::Memberlist),
        ("gossip", Fault::Stop, StoreKind::InMemory),
        ("config-watcher", Fault::Panic, StoreKind::Memberlist),
        ("mirror", Fault::Stop, StoreKind::InMemory),
        ("ring-watcher/ingester", Fault::Panic, StoreKind::Memberlist),
        ("heartbeat/ingester", Fault::Panic, StoreKind::InMemory),
        ("membership", Fault::Panic, StoreKind::Memberlist),
    ] {
        runtime.write(&format!("multi_kv_config: {{ mirror_enabled: true, primary: {primary} }}\n"));
        for node in &fleet.nodes {
            node.reload();
            node.drill(actor, fault).unwrap();
        }
        fleet.primary(primary).await;
        workload.wait_for_progress().await;
    }
    workload.stop_and_verify(&fleet).await;
    assert_same_identities(&fleet, &before);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actor_crash_loop_fails_only_its_own_node_and_reports_the_cause() {
    let mut fleet = Fleet::start(3, |_, _| {}).await;
    // A separate fleet in the same process.
    let neighbours = Fleet::start(2, |_, _| {}).await;
    let workload = Workload::start(&neighbours.nodes);

    let doomed = fleet.take("node-3");
    let exit = drilled_to_death(&doomed, "gossip").await;
    let Exit::Failed { actor, cause } = exit else { panic!("{exit:?}") };
    assert_eq!(actor, "gossip");
    assert!(cause.contains("panic injected by a drill"), "{cause}");
    // Later callers get the same exit reason, and no call hangs on a stopped node.
    assert!(matches!(doomed.closed().await, Exit::Failed { .. }));
    doomed.stop().await;
    doomed.leave().await;
    let store = doomed.store();
    let write = store.cas("annulus/kv/late", Box::new(|_| annulus_core::kv::CasAction::Keep));
    assert!(write.await.is_err(), "a stopped node must reject writes");

    for node in &fleet.nodes {
        until(&format!("{} notices", node.id()), async || {
            member_state(node, "node-3").is_none_or(|state| state == MemberState::Dead)
        })
        .await;
        assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{:?}", node.actors());
    }
    workload.wait_for_progress().await;
    let report = workload.stop().await;
    report.assert_no_failures();
    report.assert_nothing_lost(&neighbours.nodes).await;
    for node in &neighbours.nodes {
        assert!(is_complete(node, 2));
        assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{:?}", node.actors());
    }
    neighbours.stop().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actor_restart_is_reported_as_an_event_and_a_metric() {
    let fleet = Fleet::start(1, |_, _| {}).await;
    let node = &fleet.nodes[0];
    let mut events = node.events();
    kill(node, "ring-watcher/ingester", Fault::Panic).await;
    let told = tokio::time::timeout(fleet::WAIT_TIMEOUT, async {
        loop {
            if let Some(NodeEvent::ActorRestarted { actor, death }) = events.next().await {
                return (actor, death.reason());
            }
        }
    });
    assert_eq!(told.await.expect("an event"), ("ring-watcher/ingester".to_owned(), "panic"));
    let line = "annulus_actor_restarts_total{actor=\"ring-watcher/ingester\",reason=\"panic\"} 1";
    assert!(node.metrics().lines().any(|found| found == line), "{}", node.metrics());
    let error = node.drill("gardener", Fault::Stop).unwrap_err();
    assert!(error.name == "gardener" && error.known.iter().any(|name| name == "ring-watcher/ingester"), "{error}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supervisor_crash_loop_fails_the_node() {
    let mut fleet = Fleet::start(1, |_, _| {}).await;
    let doomed = fleet.take("node-1");
    let Exit::Failed { actor, .. } = drilled_to_death(&doomed, "supervisor").await else {
        panic!("expected Exit::Failed")
    };
    assert_eq!(actor, "supervisor");
}

/// Panics an actor repeatedly until its node fails.
async fn drilled_to_death(doomed: &annulus::Node, actor: &str) -> Exit {
    let dying = async {
        loop {
            if is_running(doomed, actor) {
                doomed.drill(actor, Fault::Panic).unwrap();
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let ended = async {
        tokio::select! {
            exit = doomed.closed() => exit,
            () = dying => unreachable!(),
        }
    };
    tokio::time::timeout(fleet::WAIT_TIMEOUT, ended).await.expect("a node with a crash-looping actor should fail")
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn actor_crashes_under_load_lose_no_writes_while_mirroring_to_gossip() {
        let (runtime, fleet) = mirroring_fleet().await;
        let report = chaos(&fleet).await;
        // Writes made during the failures must also have reached the secondary store, so read them from there.
        fleet.mirrored().await;
        let before = all_identities(&fleet);
        runtime.write(FLIPPED);
        fleet.primary(StoreKind::Memberlist).await;
        report.assert_nothing_lost(&fleet.nodes).await;
        fleet.complete().await;
        assert_same_identities(&fleet, &before);
        fleet.stop().await;
    }
}

//! Handoff without leases, in virtual time.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::sharding::{Location, Origin, ShardError, Sharding, ShardingEvent, StopReason, StopShard};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{Fault, RingHandle};
use annulus_testkit::cluster::{fleet, guided};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::counters::{SECOND, SHARDS, Service};

fn ring(cluster: &Cluster, number: usize) -> RingHandle {
    cluster.node(number).ring(RING).unwrap()
}

fn started(cluster: &Cluster, numbers: &[usize]) -> Service {
    let service = Service::default();
    numbers.iter().for_each(|number| service.join(cluster, *number, identity));
    service.settle(cluster, numbers);
    service
}

#[test]
fn handoff_works_when_the_ring_is_in_a_central_store() {
    let mut cluster = Cluster::builder(3).backend("central", MemoryBackend::default()).start();
    Service::scale_and_restart(&mut cluster, identity);
}

#[test]
fn leaving_hands_off_the_shards_and_a_crash_moves_them() {
    let mut cluster = Cluster::new(4);
    let service = started(&cluster, &[0, 1, 2, 3]);
    assert_eq!(cluster.leave(3), Vec::<String>::new());
    service.settle(&cluster, &[0, 1, 2]);
    let lost = service.table(0).status().instances[2].shards as u64;
    let killed_at = cluster.elapsed();
    cluster.kill(2);
    service.settle(&cluster, &[0, 1]);
    assert!(cluster.elapsed() - killed_at < SECOND * 15, "gossip's verdict is used, not the heartbeat timeout");
    assert_eq!((0..2).map(|number| service.table(number).status().counters.takeovers).sum::<u64>(), lost);
    cluster.run(async { service.check_history() }).unwrap();
}

#[test]
fn the_actor_survives_crashes_in_the_middle_of_moves() {
    let cluster = Cluster::new(3);
    let service = started(&cluster, &[0, 1, 2]);
    cluster.run(async { drop(tokio::spawn(service.clone().send_requests())) });
    for round in 0..4 {
        let table = service.table(0);
        let drain = cluster.spawn(0, async move { table.drain().await });
        cluster.advance(Duration::from_millis(round * 4));
        cluster.nodes().for_each(|node| node.drill("sharding", Fault::Stop).unwrap());
        cluster.run(drain).unwrap().unwrap();
        service.table(0).resume();
        service.settle(&cluster, &[0, 1, 2]);
    }
    assert_eq!(fleet::restarts(cluster.node(1), "sharding"), 4);
    cluster.run(service.finish());
}

#[test]
fn a_paused_and_an_isolated_node_get_events_and_their_shards_back() {
    let cluster = Cluster::new(3);
    let service = started(&cluster, &[0, 1, 2]);
    let mut events = service.table(0).events();
    cluster.pause(0);
    service.settle(&cluster, &[1, 2]);
    cluster.resume(0);
    service.settle(&cluster, &[0, 1, 2]);
    assert!(matches!(events.next().now_or_never(), Some(Some(ShardingEvent::Paused { .. }))));

    cluster.advance(SECOND * 30);
    cluster.cut(&[0], &[1, 2]);
    cluster.until("node 0 is in a minority", || service.table(0).status().minority);
    assert!(matches!(events.next().now_or_never(), Some(Some(ShardingEvent::Minority { live: 1, stable: 3, .. }))));
    assert!(cluster.run(async { cluster.node(0).problems() }).iter().any(|one| one.code == "sharding_degraded"));
    cluster.heal();
    service.settle(&cluster, &[0, 1, 2]);
}

struct Recorder(&'static str, Arc<Mutex<Vec<String>>>);

impl Actor for Recorder {
    type Context = Context<Self>;
}

struct Crash;

impl Message for Crash {
    type Result = ();
}

impl Handler<Crash> for Recorder {
    type Result = ();

    fn handle(&mut self, _: Crash, _: &mut Context<Self>) {
        panic!("a test");
    }
}

impl Handler<StopShard> for Recorder {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, stop: StopShard, _: &mut Context<Self>) -> Self::Result {
        let name = self.0;
        let log = self.1.clone();
        Box::pin(async move {
            sleep(SECOND).await;
            let StopReason::Handoff(to) = stop.reason else { return };
            log.lock().push(format!("{name} saved for {}", to.id));
        })
    }
}

#[test]
fn an_actor_is_restarted_after_a_panic_and_saves_before_its_successor_loads() {
    let cluster = Cluster::new(2);
    let log = Arc::new(Mutex::new(Vec::new()));
    let start = |number: usize, name: &'static str| {
        let log = log.clone();
        let builder = Sharding::builder(&ring(&cluster, number), "actors", 1);
        let started = builder.start_actors(move |shard| {
            log.lock().push(match shard.origin() {
                Origin::Released(from) => format!("{name} loads from {}", from.id),
                Origin::Failed(from) => format!("{name} recovers from {}", from.id),
                _ => format!("{name} loads"),
            });
            std::future::ready(Ok::<_, String>(Recorder(name, log.clone())))
        });
        cluster.run(started).unwrap()
    };
    let first = start(0, "a");
    cluster.run(first.settled()).unwrap();
    assert!(cluster.run(async { first.local(1).unwrap().send(Crash).await }).is_err());
    assert!(matches!(cluster.run(first.locate(1)), Ok(Location::Local(_))));
    let second = start(1, "b");
    cluster.advance(SECOND / 2);
    cluster.run(first.drain()).unwrap();
    assert_eq!(*log.lock(), ["a loads", "a recovers from node-0", "a saved for node-1", "b loads from node-0"]);
    assert!(matches!(first.local(1), Err(ShardError::NotLocal { owner: Some(_), .. })) && second.local(1).is_ok());
}

#[test]
fn a_move_waits_a_quarter_of_the_timeout_for_a_request() {
    let cluster = Cluster::new(2);
    let table = started(&cluster, &[0, 1]).table(0);
    let _request = cluster.run(async { (0..100).find_map(|key| table.local(key).ok()) }).unwrap();
    let began = cluster.elapsed();
    cluster.run(table.drain()).unwrap();
    let took = cluster.elapsed() - began;
    assert!((7500..9000).contains(&took.as_millis()) && table.status().counters.cancelled == 0, "{took:?}");
}

#[test]
fn a_node_that_cannot_load_shards_reports_the_error_and_leaves_them_to_its_peers() {
    let cluster = Cluster::new(3);
    let service = started(&cluster, &[0, 1]);
    let load = |_| async { Err::<((), std::future::Ready<()>), _>("the disk is missing") };
    cluster.run(Sharding::builder(&ring(&cluster, 2), "counters", SHARDS).start_with(load)).unwrap();
    cluster.advance(SECOND * 10);
    assert!(service.has_settled(&[0, 1]));
    let problems = cluster.run(async { cluster.node(2).problems() });
    assert!(problems.iter().any(|one| one.text.contains("the disk is missing")), "{problems:?}");
}

#[test]
fn a_shard_that_never_stops_is_cancelled_and_its_successor_is_warned() {
    let cluster = Cluster::new(2);
    let origins = Arc::new(Mutex::new(Vec::new()));
    let tables = [0, 1].map(|number| {
        let origins = origins.clone();
        let run = move |shard: annulus::sharding::OwnedShard| {
            origins.lock().push(shard.origin().clone());
            std::future::pending()
        };
        cluster.run(Sharding::builder(&ring(&cluster, number), "stuck", 1).start(run)).unwrap()
    });
    cluster.run(tables[0].settled()).unwrap();
    let owner = &tables[usize::from(&*tables[0].owner(0).unwrap().id == "node-1")];
    cluster.run(owner.drain()).unwrap();
    assert_eq!(owner.status().counters.cancelled, 1);
    assert!(matches!(origins.lock()[..], [Origin::Unknown, Origin::Failed(_)]), "{origins:?}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn scaling_and_restarts_fail_no_request_and_lose_no_update() {
        let mut cluster = Cluster::new(3);
        cluster.delay(&[0], &[1, 2], Duration::from_millis(30));
        cluster.lose(0.02);
        Service::scale_and_restart(&mut cluster, identity);
    }

    #[test]
    fn handoff_works_throughout_a_migration() {
        let cluster = guided::fleet(3, 1);
        let ring = |number: usize| cluster.node(number).rings().remove(0);
        let service = Service::default();
        (0..3).for_each(|number| cluster.run(service.clone().start(number, ring(number), identity)));
        service.settle(&cluster, &[0, 1, 2]);
        cluster.run(async { drop(tokio::spawn(service.clone().send_requests())) });
        for stage in [Stage::Shadow, Stage::Flipped, Stage::Sealed] {
            cluster.run(cluster.node(0).guide_strict(GuideOrder::to(stage))).unwrap();
            for number in 0..3 {
                cluster.run(service.table(number).drain()).unwrap();
                service.table(number).resume();
                service.settle(&cluster, &[0, 1, 2]);
                cluster.advance(SECOND * 3);
            }
            guided::wait_for(&cluster, 0, stage);
        }
        cluster.run(service.finish());
    }

    #[test]
    fn instances_without_the_table_get_no_shards_and_routers_follow_it() {
        let cluster = Cluster::builder(4).configure(|number, config| config.rings[0].join = number != 3).start();
        let service = started(&cluster, &[0, 1]);
        let router = cluster.run(Sharding::builder(&ring(&cluster, 3), "counters", SHARDS).start_router()).unwrap();
        cluster.run(router.settled()).unwrap();
        assert_eq!(router.table(), service.table(0).table());
        let Some(Location::Remote(peer)) = router.try_locate(7) else { panic!("a router runs no shard") };
        assert_eq!(*peer.addr, *ring(&cluster, 3).snapshot().instance(&peer.id).unwrap().addr);
        assert_eq!(allocation_counter::measure(|| assert!(router.owner(7).is_some())).count_total, 0);
        assert_eq!(cluster.node(3).shard_tables()[0].name(), "counters");

        cluster.run(ring(&cluster, 0).set_read_only(true)).unwrap();
        service.settle(&cluster, &[1]);
        assert_eq!(cluster.run(service.table(1).drain()), Err(ShardError::NoSuccessor));
        cluster.advance(SECOND * 200);
        assert_eq!(router.status().instances.iter().map(|one| one.shards).collect::<Vec<_>>(), [0, SHARDS as usize]);
        assert!(
            cluster.nodes().all(|node| node.problems().iter().all(|problem| !problem.code.starts_with("sharding")))
        );
    }

    #[test]
    fn a_node_that_has_reached_no_seed_takes_no_shards() {
        let mut cluster = Cluster::new(2);
        // Cut off the new node before it starts. Its seed list includes itself, which must not count as reaching a
        // seed.
        cluster.cut(&[2], &[0, 1]);
        let number = cluster.add();
        let service = Service::default();
        service.join(&cluster, number, |builder| builder.max_waiting(1));
        cluster.advance(SECOND * 300);
        let table = service.table(number);
        assert!(table.status().problem.unwrap().contains("has not joined"));
        let (first, second) = cluster.run(async { tokio::join!(table.locate(1), table.locate(2)) });
        assert!(
            matches!(first, Err(ShardError::Timeout { .. }))
                && matches!(second, Err(ShardError::TooManyWaiting { .. }))
        );
        cluster.heal();
        service.settle(&cluster, &[number]);
    }
}

//! Leases and singletons, in virtual time.

use std::sync::Arc;

use annulus::sharding::{LeaseStore, OwnedShard, ShardError, Sharding, ShardingBuilder, ShardingEvent};
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend, RING};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;

use super::counters::{SECOND, Service};

fn with_leases(store: &MemoryBackend) -> impl Fn(ShardingBuilder) -> ShardingBuilder + Clone + 'static {
    let store = store.clone();
    move |builder| builder.leases(store.clone(), SECOND * 10)
}

#[test]
fn a_singleton_fails_over_within_the_lease_and_three_seconds_and_is_never_held_twice() {
    // Keep the ring in a central store, where it needs a minute to detect a failure. Any faster failover must come from
    // the lease.
    let mut cluster = Cluster::builder(3).backend("central", MemoryBackend::default()).start();
    let runs = Arc::new(Mutex::new(Vec::<(usize, OwnedShard)>::new()));
    for number in 0..3 {
        let ring = cluster.node(number).ring(RING).unwrap();
        let runs = runs.clone();
        let job = move |shard: OwnedShard| {
            let mut runs = runs.lock();
            assert!(runs.iter().all(|(_, earlier)| !earlier.is_held() && earlier.epoch() < shard.epoch()));
            runs.push((number, shard));
            std::future::pending()
        };
        let start = async move { Sharding::singleton(&ring, "job", LeaseStore::node(), job).await };
        cluster.run(cluster.spawn(number, start)).unwrap().unwrap();
    }
    let holder = |cluster: &Cluster| {
        cluster.run(async { runs.lock().iter().find(|(_, shard)| shard.is_held()).map(|(number, _)| *number) })
    };
    cluster.advance(SECOND * 5);
    let paused = holder(&cluster).unwrap();
    cluster.pause(paused);
    cluster.advance(SECOND * 13);
    assert_ne!(holder(&cluster).unwrap(), paused);
    cluster.resume(paused);
    cluster.advance(SECOND * 10);
    let killed = holder(&cluster).unwrap();
    cluster.kill(killed);
    cluster.advance(SECOND * 13);
    assert_ne!(holder(&cluster).unwrap(), killed);
    assert_eq!(runs.lock().iter().map(|(_, shard)| shard.epoch()).collect::<Vec<_>>(), [1, 2, 3, 4]);
}

#[test]
fn shards_stop_during_an_outage_and_resume_but_not_on_a_wiped_store() {
    let cluster = Cluster::new(2);
    let store = MemoryBackend::default();
    let service = Service::default();
    (0..2).for_each(|number| service.join(&cluster, number, with_leases(&store)));
    service.settle(&cluster, &[0, 1]);
    let table = service.table(0);
    let mut events = service.table(0).events();
    let has_problem = |code: &str| cluster.run(async { cluster.node(0).problems() }).iter().any(|one| one.code == code);
    let before = table.table();

    store.set_available(false);
    cluster.advance(SECOND * 30);
    assert_eq!(events.next().now_or_never(), Some(Some(ShardingEvent::LeaseLost)));
    assert!(cluster.run(async { (0..100).all(|key| table.local(key).is_err()) }) && has_problem("sharding_degraded"));
    store.set_available(true);
    service.settle(&cluster, &[0, 1]);
    cluster.advance(SECOND * 20);
    assert!(table.table() == before && !has_problem("sharding_degraded"));
    assert!(table.status().shards.iter().all(|shard| (shard.epoch, shard.moves) == (2, 0)));

    for (key, _) in cluster.run(store.list("", Consistency::Linearizable)).unwrap() {
        cluster.run(store.delete(&key)).unwrap();
    }
    cluster.advance(SECOND * 10);
    assert!(matches!(cluster.run(table.settled()), Err(ShardError::Refused(reason)) if reason.contains("wiped")));
    assert!(has_problem("sharding_refused"));
    cluster.run(async { service.check_history() }).unwrap();
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn scaling_and_restarts_with_leases_lose_nothing_and_leave_no_session_behind() {
        let mut cluster = Cluster::new(3);
        let store = MemoryBackend::default();
        Service::scale_and_restart(&mut cluster, with_leases(&store));
        let keys = cluster.run(store.list("", Consistency::Linearizable)).unwrap();
        assert!(matches!(&keys[..], [(key, _)] if key.ends_with("ring-leases/counters/table")), "{keys:?}");
    }
}

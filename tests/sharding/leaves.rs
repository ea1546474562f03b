//! A leave whose successor leaves or crashes while the shards are stopping, in virtual time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use annulus::sharding::{OwnedShard, StopReason};
use annulus::testing::{Cluster, MemoryBackend};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::counters::SECOND;
use super::journal::{SHARDS, builder};
use super::states::named;

#[derive(Default)]
struct Record {
    /// The time that a stop takes on node 0.
    stop_time: Duration,
    loads_fail: bool,
    handed_over: BTreeSet<u32>,
    saved: Vec<u32>,
}

type Shared = Arc<Mutex<Record>>;

async fn run(number: usize, shard: OwnedShard, record: Shared) {
    let state = shard.take_state::<u32>().ok();
    assert!(state.is_some() || !record.lock().handed_over.contains(&shard.id()));
    let reason = shard.stopping().await;
    let stop_time = if number == 0 { record.lock().stop_time } else { Duration::ZERO };
    if reason == StopReason::Shutdown {
        sleep(stop_time).await;
        record.lock().saved.push(shard.id());
    } else {
        shard.hand_over(&shard.id()).unwrap();
        record.lock().handed_over.insert(shard.id());
        sleep(stop_time).await;
    }
}

/// Returns two nodes, of which node 0 is leaving and has begun to stop its shards for node 1.
fn begin_handoff(record: &Shared, leases: bool, stop_time: Duration) -> Cluster {
    let cluster = Cluster::new(2);
    let store = MemoryBackend::default();
    for number in 0..2 {
        let table = builder(cluster.node(number)).listen(([0, 0, 0, 0], 0).into());
        let table = if leases { table.leases(store.clone(), 10 * SECOND) } else { table };
        let record = record.clone();
        let load = move |shard| {
            let loaded = (!record.lock().loads_fail).then(|| ((), run(number, shard, record.clone())));
            std::future::ready(loaded.ok_or("on request"))
        };
        cluster.spawn(number, table.start_with(load));
    }
    cluster.advance(10 * SECOND);
    *record.lock() = Record { stop_time, ..Record::default() };
    cluster.begin_leave(0);
    cluster.until("a shard stops", || !record.lock().handed_over.is_empty());
    cluster
}

/// Checks that node 0 reports exactly the shards that it handed over, and that none of them was saved.
fn assert_reports_handovers(cluster: &mut Cluster, record: &Shared) {
    let report = cluster.leave(0).concat();
    let record = record.lock();
    assert_eq!(BTreeSet::from_iter(named(&report)), record.handed_over, "{report}");
    assert!(record.saved.iter().all(|shard| !record.handed_over.contains(shard)));
}

#[test]
fn the_old_owner_saves_the_states_that_a_leaving_successor_never_loaded() {
    for leases in [false, true] {
        let record = Shared::default();
        let mut cluster = begin_handoff(&record, leases, 2 * SECOND);
        assert_eq!([cluster.leave(1), cluster.leave(0)].concat(), [""; 0]);
        record.lock().saved.sort_unstable();
        assert_eq!(record.lock().saved, Vec::from_iter(0..SHARDS));
    }
}

#[test]
fn states_are_reported_if_the_successor_ends_without_a_statement() {
    for leases in [false, true] {
        let record = Shared::default();
        let mut cluster = begin_handoff(&record, leases, 2 * SECOND);
        cluster.kill(1);
        assert_reports_handovers(&mut cluster, &record);
    }
}

#[test]
fn states_are_reported_if_their_last_run_fails_to_load() {
    for leases in [false, true] {
        let record = Shared::default();
        let mut cluster = begin_handoff(&record, leases, 2 * SECOND);
        record.lock().loads_fail = true;
        cluster.begin_leave(1);
        assert_reports_handovers(&mut cluster, &record);
    }
}

#[test]
fn states_are_reported_if_their_last_run_outlasts_the_leave() {
    for leases in [false, true] {
        let record = Shared::default();
        let mut cluster = begin_handoff(&record, leases, 20 * SECOND);
        cluster.advance(5 * SECOND);
        cluster.begin_leave(1);
        assert_reports_handovers(&mut cluster, &record);
    }
}

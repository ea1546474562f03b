//! Tests the hand-over's reasons, tenants and failures, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus::ring::{InstanceState, Operation};
use annulus::testing::{Cluster, RING};
use annulus::{Fault, HandOver, HandOverReason, RingHandle, key_hash};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    tenant: String,
    key: u32,
}

/// A service with one replica of each row.
#[derive(Default)]
struct Service {
    shard_size: usize,
    rows: BTreeMap<String, BTreeSet<Row>>,
    /// The reasons of each node's calls, except for changes.
    reasons: BTreeMap<usize, Vec<HandOverReason>>,
    failing: Option<usize>,
    /// The node whose calls do not return yet.
    stalled: Option<usize>,
    panics: bool,
    /// The instances that refuse rows.
    leaving: BTreeSet<String>,
    refusals: usize,
}

impl Service {
    fn hand_over(&mut self, number: usize, call: &HandOver) -> Result<(), &'static str> {
        if call.reason() != HandOverReason::Changed {
            self.reasons.entry(number).or_default().push(call.reason());
        }
        if self.failing == Some(number) {
            assert!(!self.panics, "on purpose");
            return Err("the disk is full");
        }
        let sources = call.sources();
        let rows = sources.iter().filter_map(|source| self.rows.get(&*source.id)).flatten();
        for tenant in rows.map(|row| row.tenant.clone()).collect::<BTreeSet<_>>() {
            for transfer in call.transfers(&tenant) {
                if self.leaving.contains(&*transfer.to.id) {
                    self.refusals += 1;
                    return Err("the receiver is leaving");
                }
                let mut rows = self.rows.get(&*transfer.from.id).cloned().unwrap_or_default();
                rows.retain(|row| row.tenant == tenant && transfer.ranges.iter().any(|range| range.contains(row.key)));
                self.rows.entry(transfer.to.id.to_string()).or_default().extend(rows);
            }
        }
        Ok(())
    }
}

struct Fleet {
    cluster: Cluster,
    service: Arc<Mutex<Service>>,
}

impl Fleet {
    /// Starts three nodes that stay in the ring at shutdown, and writes rows.
    fn start() -> Self {
        let service = Arc::new(Mutex::new(Service { shard_size: 1, ..Service::default() }));
        let builder = Cluster::builder(3).configure(|_, config| {
            config.rings[0].replication_factor = 1;
            config.rings[0].num_tokens = 8;
            config.rings[0].hand_over_timeout = TIMEOUT;
            config.rings[0].unregister_on_shutdown = false;
        });
        // `transfers` reads the size while the service is locked.
        let size = Arc::new(Mutex::new(1));
        let shared = service.clone();
        let builder = builder.build_with(move |number, node| {
            let service = shared.clone();
            let read = size.clone();
            let size = size.clone();
            node.shard_sizes(move |_, _| *read.lock()).try_hand_over(RING, move |call| {
                let service = service.clone();
                let size = size.clone();
                async move {
                    while service.lock().stalled == Some(number) {
                        tokio::time::sleep(SECOND / 10).await;
                    }
                    let mut service = service.lock();
                    *size.lock() = service.shard_size;
                    service.hand_over(number, &call)
                }
            })
        });
        let fleet = Self { cluster: builder.start(), service };
        for row in rows() {
            fleet.service.lock().rows.entry(fleet.owner(&row)).or_default().insert(row);
        }
        fleet
    }

    fn ring(&self, number: usize) -> RingHandle {
        self.cluster.node(number).ring(RING).unwrap()
    }

    fn owner(&self, row: &Row) -> String {
        let ring = self.cluster.nodes().next().unwrap().ring(RING).unwrap();
        ring.tenant_shard(&row.tenant).owner(row.key, Operation::Write).unwrap().id.to_string()
    }

    /// Returns the number of rows that their owner lacks.
    fn misplaced(&self) -> usize {
        let is_held = |row: &Row| self.service.lock().rows.get(&self.owner(row)).is_some_and(|rows| rows.contains(row));
        rows().filter(|row| !is_held(row)).count()
    }

    fn state(&self, id: &str) -> Option<InstanceState> {
        self.ring(0).snapshot().instance(id).map(|instance| instance.state)
    }

    fn problem(&self, number: usize, code: &str) -> Option<String> {
        let problems = self.cluster.node(number).problems();
        problems.into_iter().find(|problem| problem.code == code).map(|problem| problem.text)
    }

    fn remove(&mut self, number: usize) -> Vec<String> {
        self.ring(number).set_unregister_on_shutdown(true);
        self.cluster.leave(number)
    }

    fn begin_removal(&self, number: usize) {
        self.service.lock().leaving.insert(format!("node-{number}"));
        self.ring(number).set_unregister_on_shutdown(true);
        self.cluster.begin_leave(number);
    }

    /// Advances the time, and checks that no node reports a failed hand-over meanwhile.
    fn advance_without_alarm(&self, time: Duration) {
        let end = self.cluster.elapsed() + time;
        while self.cluster.elapsed() < end {
            self.cluster.advance(SECOND / 50);
            let mut problems = self.cluster.nodes().flat_map(annulus::Node::problems);
            assert_eq!(problems.find(|problem| problem.code == "hand_over_failed").map(|problem| problem.text), None);
        }
    }
}

fn rows() -> impl Iterator<Item = Row> {
    (0..60).map(|number| Row { tenant: format!("tenant-{}", number % 20), key: key_hash(number.to_string()) })
}

#[test]
fn rows_follow_their_tenants_shard_through_replacements_and_a_new_size() {
    let mut fleet = Fleet::start();
    for number in 0..3 {
        fleet.cluster.add();
        fleet.cluster.complete();
        assert_eq!(fleet.remove(number), [""; 0]);
        fleet.cluster.complete();
        assert_eq!(fleet.misplaced(), 0);
    }
    fleet.service.lock().shard_size = 2;
    fleet.cluster.advance(35 * SECOND);
    assert_eq!(fleet.ring(3).shard_size("tenant-0"), Some(2));
    assert_eq!(fleet.misplaced(), 0);
}

#[test]
fn a_running_service_decides_between_a_restart_and_a_leave() {
    use HandOverReason::{Joining, Leaving, Restarting, Returning};
    let mut fleet = Fleet::start();
    assert_eq!(fleet.cluster.leave(2), [""; 0]);
    fleet.cluster.advance(SECOND);
    assert_eq!(fleet.state("node-2"), Some(InstanceState::Leaving));

    fleet.cluster.restart(2);
    fleet.cluster.complete();
    assert_eq!(fleet.remove(2), [""; 0]);
    fleet.cluster.advance(SECOND);
    assert_eq!(fleet.state("node-2"), None);
    assert_eq!(fleet.service.lock().reasons[&2], [Joining, Restarting, Returning, Leaving]);
}

#[test]
fn a_join_waits_for_a_failing_hand_over_even_if_its_actor_restarts() {
    for panics in [false, true] {
        let mut fleet = Fleet::start();
        fleet.service.lock().failing = Some(3);
        fleet.service.lock().panics = panics;
        fleet.cluster.add();
        fleet.cluster.advance(5 * SECOND);
        fleet.cluster.node(3).drill(&format!("heartbeat/{RING}"), Fault::Panic).unwrap();
        fleet.cluster.advance(5 * SECOND);
        assert_eq!(fleet.state("node-3"), Some(InstanceState::Joining));
        let problem = fleet.problem(3, "hand_over_failed").unwrap();
        assert!(problem.contains(if panics { "on purpose" } else { "the disk is full" }), "{problem}");

        fleet.service.lock().failing = None;
        fleet.cluster.complete();
        assert_eq!(fleet.problem(3, "hand_over_failed"), None);
        assert_eq!(fleet.problem(3, "hand_over_late"), None);
        assert_eq!(fleet.misplaced(), 0);
    }
}

#[test]
fn a_join_stays_joining_beyond_the_timeout_until_its_hand_over_succeeds() {
    for hangs in [false, true] {
        let mut fleet = Fleet::start();
        fleet.service.lock().failing = Some(3);
        fleet.service.lock().stalled = hangs.then_some(3);
        fleet.cluster.add();
        fleet.cluster.advance(2 * TIMEOUT);
        assert_eq!(fleet.state("node-3"), Some(InstanceState::Joining));
        assert!(fleet.problem(3, "hand_over_late").unwrap().contains("stays JOINING"));
        assert!(fleet.cluster.node(3).ready().is_err());

        fleet.service.lock().failing = None;
        fleet.service.lock().stalled = None;
        fleet.cluster.complete();
        assert_eq!(fleet.problem(3, "hand_over_late"), None);
        assert_eq!(fleet.misplaced(), 0);
    }
}

#[test]
fn a_leave_whose_hand_over_keeps_failing_is_not_clean() {
    let mut fleet = Fleet::start();
    fleet.service.lock().failing = Some(2);
    let began = fleet.cluster.elapsed();
    let report = fleet.remove(2).join("; ");
    assert!(report.contains("hand_over_timeout: the disk is full"), "{report}");
    assert!(fleet.cluster.elapsed() - began >= TIMEOUT);
    assert!(fleet.service.lock().reasons[&2].len() > 5, "the call is repeated");
}

#[test]
fn a_failed_call_for_a_change_is_repeated_beyond_the_timeout() {
    let fleet = Fleet::start();
    fleet.service.lock().failing = Some(2);
    fleet.cluster.run(fleet.ring(2).set_read_only(true)).unwrap();
    fleet.cluster.advance(2 * TIMEOUT);
    assert!(fleet.problem(2, "hand_over_failed").is_some());
    assert!(fleet.misplaced() > 0);

    fleet.service.lock().failing = None;
    fleet.cluster.until("the problem clears", || fleet.problem(2, "hand_over_failed").is_none());
    assert_eq!(fleet.misplaced(), 0);
}

#[test]
fn instances_that_leave_together_raise_no_alarm() {
    let mut fleet = Fleet::start();
    fleet.cluster.delay(&[1], &[0, 2], SECOND / 2);
    fleet.begin_removal(1);
    fleet.begin_removal(2);
    fleet.advance_without_alarm(5 * SECOND);
    assert!(fleet.service.lock().refusals > 0, "each node sees the other's leave late");
    for number in [1, 2] {
        assert_eq!(fleet.cluster.leave(number), [""; 0]);
    }
    fleet.cluster.complete();
    assert_eq!(fleet.misplaced(), 0);
}

#[test]
fn a_leaving_receiver_raises_an_alarm_only_when_it_is_unhealthy() {
    for hangs in [false, true] {
        let mut fleet = Fleet::start();
        fleet.service.lock().stalled = Some(1);
        // Node 2 has received node 1's rows, and tries to return them to their replica.
        let rows = fleet.service.lock().rows["node-1"].clone();
        fleet.service.lock().rows.entry("node-2".to_owned()).or_default().extend(rows);
        fleet.begin_removal(1);
        fleet.advance_without_alarm(10 * SECOND);
        let refusals = fleet.service.lock().refusals;
        assert!(refusals > 5, "{refusals} refusals");

        if hangs {
            fleet.cluster.pause(1);
            fleet.cluster.until("it is reported", || fleet.problem(2, "hand_over_failed").is_some());
        } else {
            fleet.service.lock().stalled = None;
            fleet.advance_without_alarm(5 * SECOND);
            assert_eq!(fleet.cluster.leave(1), [""; 0]);
            assert_eq!(fleet.misplaced(), 0);
        }
    }
}

#[test]
fn an_instance_that_leaves_while_it_joins_hands_over_too() {
    let mut fleet = Fleet::start();
    fleet.service.lock().failing = Some(3);
    fleet.cluster.add();
    fleet.cluster.until("it joins", || fleet.state("node-3") == Some(InstanceState::Joining));
    let report = fleet.remove(3).join("; ");
    assert!(report.contains("the disk is full"), "{report}");
    assert_eq!(fleet.service.lock().reasons[&3].last(), Some(&HandOverReason::Leaving));
}

#[test]
fn a_lookback_keeps_the_instance_that_a_join_has_displaced() {
    let mut fleet = Fleet::start();
    fleet.cluster.advance(60 * SECOND);
    let ring = fleet.ring(0);
    let before: Vec<_> = rows().map(|row| fleet.owner(&row)).collect();
    fleet.cluster.add();
    fleet.cluster.complete();
    let (row, displaced) = rows().zip(before).find(|(row, owner)| fleet.owner(row) != *owner).unwrap();
    let readers = || Vec::from_iter(ring.tenant_shard_with_lookback(&row.tenant, 30 * SECOND).ids().map(str::to_owned));
    assert_eq!(readers(), [displaced.as_str(), "node-3"]);
    fleet.cluster.advance(35 * SECOND);
    assert_eq!(readers(), ["node-3"]);
}

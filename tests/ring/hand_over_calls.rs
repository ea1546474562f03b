//! Tests the hand-over's reasons, retries and time limits, in virtual time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus::HandOverReason::{Joining, Leaving, Restarting, Returning};
use annulus::ring::InstanceState;
use annulus::testing::{Cluster, ClusterBuilder, RING};
use annulus::{Fault, HandOverReason};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Service {
    /// The reasons of each node's calls.
    reasons: BTreeMap<usize, Vec<HandOverReason>>,
    failing: Option<usize>,
    /// The node whose calls do not return yet.
    stalled: Option<usize>,
    panics: bool,
}

impl Service {
    fn hand_over(&mut self, number: usize, reason: HandOverReason) -> Result<(), &'static str> {
        self.reasons.entry(number).or_default().push(reason);
        if self.failing == Some(number) {
            assert!(!self.panics, "on purpose");
            return Err("the disk is full");
        }
        Ok(())
    }
}

/// Returns three nodes that stay in the ring at shutdown.
fn three_nodes() -> ClusterBuilder {
    Cluster::builder(3).configure(|_, config| {
        config.rings[0].replication_factor = 1;
        config.rings[0].num_tokens = 8;
        config.rings[0].hand_over_timeout = TIMEOUT;
        config.rings[0].unregister_on_shutdown = false;
    })
}

struct Fleet {
    cluster: Cluster,
    service: Arc<Mutex<Service>>,
}

impl Fleet {
    fn start() -> Self {
        Self::of(three_nodes())
    }

    fn of(nodes: ClusterBuilder) -> Self {
        let service = Arc::<Mutex<Service>>::default();
        let shared = service.clone();
        let builder = nodes.build_with(move |number, node| {
            let service = shared.clone();
            node.try_hand_over(RING, move |call| {
                let service = service.clone();
                async move {
                    while service.lock().stalled == Some(number) {
                        tokio::time::sleep(SECOND / 10).await;
                    }
                    service.lock().hand_over(number, call.reason())
                }
            })
        });
        Self { cluster: builder.start(), service }
    }

    fn state(&self, id: &str) -> Option<InstanceState> {
        self.cluster.node(0).ring(RING).unwrap().snapshot().instance(id).map(|instance| instance.state)
    }

    fn problem(&self, number: usize, code: &str) -> Option<String> {
        let problems = self.cluster.node(number).problems();
        problems.into_iter().find(|problem| problem.code == code).map(|problem| problem.text)
    }

    fn remove(&mut self, number: usize) -> Vec<String> {
        self.cluster.node(number).ring(RING).unwrap().set_unregister_on_shutdown(true);
        self.cluster.leave(number)
    }
}

#[test]
fn a_running_service_decides_between_a_restart_and_a_leave() {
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
    assert_eq!(fleet.service.lock().reasons[&0], [Joining], "a peer's changes cause no call");
}

#[test]
fn an_instance_that_returns_from_a_crash_is_not_ready_before_its_hand_over_succeeds() {
    let mut fleet = Fleet::start();
    fleet.cluster.kill(2);
    assert_eq!(fleet.state("node-2"), Some(InstanceState::Active));
    fleet.service.lock().failing = Some(2);
    fleet.cluster.restart(2);
    for _ in 0..TIMEOUT.as_secs() * 4 {
        assert!(fleet.cluster.node(2).ready().is_err());
        fleet.cluster.advance(SECOND / 2);
    }
    assert_eq!(fleet.state("node-2"), Some(InstanceState::Joining));

    fleet.service.lock().failing = None;
    fleet.cluster.until("it is ready", || fleet.cluster.node(2).ready().is_ok());
    let mut reasons = fleet.service.lock().reasons[&2].clone();
    reasons.dedup();
    assert_eq!(reasons, [Joining, Returning]);
}

#[test]
fn without_a_callback_an_instance_stays_active_through_a_crash() {
    let mut cluster = three_nodes().start();
    cluster.kill(2);
    cluster.restart(2);
    cluster.until("it is ready", || {
        let ring = cluster.node(0).ring(RING).unwrap().snapshot();
        assert_eq!(ring.instance("node-2").unwrap().state, InstanceState::Active);
        cluster.node(2).ready().is_ok()
    });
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
    }
}

#[test]
fn a_join_may_be_allowed_to_give_up_a_hand_over_that_panics_or_hangs() {
    for hangs in [false, true] {
        let mut fleet = Fleet::of(three_nodes().configure(|_, config| config.rings[0].join_without_hand_over = true));
        fleet.service.lock().failing = Some(3);
        fleet.service.lock().panics = true;
        fleet.service.lock().stalled = hangs.then_some(3);
        fleet.cluster.add();
        fleet.cluster.until("it serves", || fleet.state("node-3") == Some(InstanceState::Active));
        let problem = fleet.problem(3, "hand_over_late").unwrap();
        assert!(problem.contains(if hangs { "raise hand_over_timeout" } else { "on purpose" }), "{problem}");
        assert_eq!(fleet.problem(3, "hand_over_failed"), None, "the call is no longer repeated");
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
fn an_instance_that_leaves_while_it_joins_hands_over_too() {
    let mut fleet = Fleet::start();
    fleet.service.lock().failing = Some(3);
    fleet.cluster.add();
    fleet.cluster.until("it joins", || fleet.state("node-3") == Some(InstanceState::Joining));
    let report = fleet.remove(3).join("; ");
    assert!(report.contains("the disk is full"), "{report}");
    assert_eq!(fleet.service.lock().reasons[&3].last(), Some(&Leaving));
}

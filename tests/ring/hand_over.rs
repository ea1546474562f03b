//! Tests the application's hand-over callbacks when an instance joins or leaves a ring, and the instance's own
//! settings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::ring::{InstanceState, Operation, Transfer};
use annulus::{HandOver, HandOverReason, Node, NodeBuilder, RingHandle};
use annulus_testkit::cluster::fleet::{Fleet, RING, until, until_with_state};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The one tenant of these services. Its shard is the whole ring.
const TENANT: &str = "all";

/// The hand-over of a join or a leave.
#[derive(Clone, Debug, PartialEq)]
struct Call {
    reason: HandOverReason,
    keys: u64,
    /// The sender and the receiver of each transfer.
    routes: Vec<String>,
}

type RecordedCalls = Arc<Mutex<Vec<Call>>>;

/// Adds a hand-over callback that records its transfers and finishes when `go_on` is notified.
fn noting(builder: NodeBuilder, told: &RecordedCalls, go_on: &Arc<Notify>) -> NodeBuilder {
    let told = told.clone();
    let go_on = go_on.clone();
    builder.try_hand_over(RING, move |hand_over: HandOver| {
        let told = told.clone();
        let go_on = go_on.clone();
        async move {
            if hand_over.reason() == HandOverReason::Changed {
                return Ok(());
            }
            let transfers = hand_over.transfers(TENANT);
            told.lock().push(Call {
                reason: hand_over.reason(),
                keys: transfers.iter().flat_map(|one| &one.ranges).map(|range| range.keys()).sum(),
                routes: transfers.iter().map(|one| format!("{} to {}", one.from.id, one.to.id)).collect(),
            });
            // A blocking callback must not delay anything else, including this node's heartbeats.
            std::thread::sleep(Duration::from_millis(200));
            go_on.notified().await;
            io::Result::Ok(())
        }
    })
}

fn state(node: &Node, id: &str) -> Option<InstanceState> {
    node.ring(RING).unwrap().snapshot().instance(id).map(|one| one.state)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_waits_for_hand_over_before_becoming_active_and_before_leaving() {
    let mut fleet = Fleet::empty(|_, config| config.rings[0].replication_factor = 1);
    let first = fleet.add(1).await;
    let told = RecordedCalls::default();
    let go_on = Arc::<Notify>::default();
    let sizes = |ring: &str, tenant: &str| usize::from(ring == RING && tenant == "small");
    let second =
        noting(fleet.builder(2), &told, &go_on).shard_sizes(sizes).feature_version(7, 3).start().await.unwrap();
    until_with_state(
        "the second one joins",
        || state(&first, "node-2"),
        async || state(&first, "node-2") == Some(InstanceState::Joining) && !told.lock().is_empty(),
    )
    .await;
    let joining = told.lock()[0].clone();
    assert_eq!(joining.reason, HandOverReason::Joining);
    assert!(joining.keys > 1 << 30 && joining.routes == ["node-1 to node-2"], "{joining:?}");
    go_on.notify_one();
    until("the second one serves", async || state(&first, "node-2") == Some(InstanceState::Active)).await;
    let ring = first.ring(RING).unwrap();
    let owned: u64 = ring.snapshot().owned("node-2", Operation::Write).iter().map(|range| range.keys()).sum();
    assert_eq!(owned, joining.keys, "the hand-over ranges match the owned ranges");
    assert_eq!(ring.snapshot().instance("node-2").unwrap().versions, [(7, 3)].into());

    // A node applies only its own `shard_sizes` function, so the two nodes compute different shard sizes.
    assert_eq!((second.ring(RING).unwrap().tenant_shard("small").len(), ring.tenant_shard("small").len()), (1, 2));

    // A read-only instance, such as one about to be removed, gets no new tenants.
    second.ring(RING).unwrap().set_read_only(true).await.unwrap();
    until("tenants are on the first one alone", async || ring.shuffle_shard("tenant", 0).ids().eq(["node-1"])).await;

    let leaving = tokio::spawn(async move { second.leave().await });
    until("the second one gives its keys away", async || told.lock().len() == 2).await;
    // A leave sends every key that the instance may hold, not only those that it owns.
    assert_eq!(
        told.lock()[1],
        Call { reason: HandOverReason::Leaving, keys: 1 << 32, routes: vec!["node-2 to node-1".to_owned()] }
    );
    until("it is LEAVING", async || state(&first, "node-2") == Some(InstanceState::Leaving)).await;
    go_on.notify_one();
    let report = leaving.await.unwrap();
    assert!(report.unfinished.is_empty(), "{report:?}");
    until("it is gone", async || state(&first, "node-2").is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_over_panic_or_timeout_is_reported_and_the_instance_becomes_active_if_that_is_allowed() {
    let mut fleet = Fleet::empty(|_, config| {
        config.rings[0].replication_factor = 1;
        config.rings[0].hand_over_timeout = Duration::from_secs(1);
        config.rings[0].join_without_hand_over = true;
    });
    let _first = fleet.add(1).await;
    let panic = async |_: HandOver| -> io::Result<()> { panic!("on purpose") };
    let panics = fleet.builder(2).try_hand_over(RING, panic).start().await.unwrap();
    let hangs =
        fleet.builder(3).try_hand_over(RING, |_| std::future::pending::<io::Result<()>>()).start().await.unwrap();
    for (node, code) in [(&panics, "hand_over_failed"), (&panics, "hand_over_late"), (&hangs, "hand_over_late")] {
        until(&format!("{} serves", node.id()), async || state(node, node.id()) == Some(InstanceState::Active)).await;
        let problems = node.problems();
        assert!(problems.iter().any(|problem| problem.code == code && problem.subject == RING), "{problems:?}");
    }
    let nobody = fleet.builder(4).try_hand_over("another", panic).start().await.unwrap_err();
    assert!(nobody.to_string().contains("another"), "{nobody}");
}

/// The rows that each instance's application holds.
type Rows = Arc<Mutex<BTreeMap<String, BTreeSet<u32>>>>;

/// Each instance's view of the ring.
type Receivers = Arc<Mutex<BTreeMap<String, RingHandle>>>;

/// Stores a row, and forwards it if the receiver's ring is newer than the writer's, as `docs/embedding.md` advises.
fn receive(receivers: &Receivers, rows: &Rows, id: &str, key: u32) {
    let mut rows = rows.lock();
    let owners = receivers.lock().get(id).and_then(|ring| ring.get(key, Operation::Write).ok());
    for id in owners.iter().flat_map(|owners| owners.ids()).chain([id]) {
        rows.entry(id.to_owned()).or_default().insert(key);
    }
}

/// Adds an application that slowly copies rows during hand-over.
fn keeping(builder: NodeBuilder, rows: &Rows) -> NodeBuilder {
    let rows = rows.clone();
    builder.try_hand_over(RING, move |hand_over: HandOver| {
        let rows = rows.clone();
        async move {
            for Transfer { from, to, ranges, .. } in hand_over.transfers(TENANT) {
                let mut rows = rows.lock();
                let held = rows.get(&*from.id).into_iter().flatten().copied();
                let found: Vec<u32> = held.filter(|key| ranges.iter().any(|range| range.contains(*key))).collect();
                rows.entry(to.id.to_string()).or_default().extend(found);
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
            io::Result::Ok(())
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_during_joins_and_leaves_end_up_on_their_read_owners() {
    for replication_factor in [1, 2] {
        let mut fleet = Fleet::empty(move |_, config| config.rings[0].replication_factor = replication_factor);
        let rows = Rows::default();
        let first = keeping(fleet.builder(1), &rows).start().await.unwrap();
        fleet.nodes.push(first.clone());
        let ring = first.ring(RING).unwrap();
        ring.wait_for_instances(1).await.unwrap();
        if replication_factor > 1 {
            fleet.nodes.push(keeping(fleet.builder(9), &rows).start().await.unwrap());
            until("both serve", async || state(&first, "node-9") == Some(InstanceState::Active)).await;
        }

        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::<Mutex<Vec<u32>>>::default();
        let receivers = Receivers::default();
        receivers.lock().extend(fleet.nodes.iter().map(|node| (node.id().to_owned(), node.ring(RING).unwrap())));
        let writer = {
            let receivers = receivers.clone();
            let rows = rows.clone();
            let ring = ring.clone();
            let stop = stop.clone();
            let written = written.clone();
            tokio::spawn(async move {
                let mut refused = 0;
                for number in 0_u32.. {
                    if stop.load(Ordering::Relaxed) {
                        return refused;
                    }
                    let key = number.wrapping_mul(0x9e37_79b9);
                    match ring.get(key, Operation::Write) {
                        Ok(owners) => {
                            owners.ids().for_each(|id| receive(&receivers, &rows, id, key));
                            written.lock().push(key);
                        }
                        Err(_) => refused += 1,
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                refused
            })
        };
        for number in [2, 3] {
            let node = keeping(fleet.builder(number), &rows).start().await.unwrap();
            receivers.lock().insert(node.id().to_owned(), node.ring(RING).unwrap());
            until("it serves", async || state(&first, node.id()) == Some(InstanceState::Active)).await;
            fleet.nodes.push(node);
        }
        let second = fleet.take("node-2");
        second.leave().await;
        until("it is gone", async || state(&first, "node-2").is_none()).await;
        stop.store(true, Ordering::Relaxed);
        assert_eq!(writer.await.unwrap(), 0, "every write must find an owner");
        let lost = || {
            let rows = rows.lock();
            let ring = ring.snapshot();
            let has = |key: u32| {
                ring.replicas(key, Operation::Read)
                    .unwrap()
                    .ids()
                    .any(|id| rows.get(id).is_some_and(|rows| rows.contains(&key)))
            };
            written.lock().iter().filter(|key| !has(**key)).count()
        };
        until_with_state("every row is at an owner of its key", lost, async || lost() == 0).await;
        assert!(written.lock().len() > 100);
        fleet.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_instance_hands_over_writes_it_accepted_for_a_joining_instance() {
    let mut fleet = Fleet::empty(|_, config| config.rings[0].replication_factor = 1);
    fleet.add(1).await;
    let rows = Rows::default();
    let second = keeping(fleet.builder(2), &rows).start().await.unwrap();
    until("the second one serves", async || state(&second, "node-2") == Some(InstanceState::Active)).await;
    let told = RecordedCalls::default();
    let go_on = Arc::<Notify>::default();
    let third = noting(fleet.builder(3), &told, &go_on).start().await.unwrap();
    until("the third one has fetched", async || {
        state(&second, "node-3") == Some(InstanceState::Joining) && !told.lock().is_empty()
    })
    .await;

    let owner = |node: &Node, key, op| node.ring(RING).unwrap().get(key, op).unwrap().ids().next().unwrap().to_owned();
    let keys = (0..1000).map(annulus_testkit::measure::large_ring::scramble);
    let written: BTreeSet<u32> = keys.filter(|key| owner(&second, *key, Operation::Write) == "node-2").collect();
    assert!(written.iter().any(|key| owner(&second, *key, Operation::Reporting) == "node-3"));
    rows.lock().insert("node-2".into(), written.clone());
    second.leave().await;

    let lost = || {
        let has = |key: u32| rows.lock()[&owner(&third, key, Operation::Read)].contains(&key);
        written.iter().filter(|key| !has(**key)).count()
    };
    until("the second one is gone", async || state(&third, "node-2").is_none()).await;
    assert_eq!(lost(), 0, "of {} rows lost while node-3 joins", written.len());
    go_on.notify_one();
    until("the third one serves", async || state(&third, "node-3") == Some(InstanceState::Active)).await;
    assert_eq!(lost(), 0, "of {} rows lost once node-3 is active", written.len());
}

//! Tests the application's hand-over callbacks when an instance joins or leaves a ring, and the instance's own
//! settings.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulus::ring::InstanceState;
use annulus::{HandOver, HandOverReason, Node, NodeBuilder};
use annulus_testkit::cluster::fleet::{Fleet, RING, until, until_with_state};
use parking_lot::Mutex;
use tokio::sync::Notify;

type RecordedCalls = Arc<Mutex<Vec<HandOverReason>>>;

/// Adds a hand-over callback that records its reason and finishes when `go_on` is notified.
fn noting(builder: NodeBuilder, told: &RecordedCalls, go_on: &Arc<Notify>) -> NodeBuilder {
    let told = told.clone();
    let go_on = go_on.clone();
    builder.try_hand_over(RING, move |hand_over: HandOver| {
        let told = told.clone();
        let go_on = go_on.clone();
        async move {
            told.lock().push(hand_over.reason());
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
    assert_eq!(*told.lock(), [HandOverReason::Joining]);
    go_on.notify_one();
    until("the second one serves", async || state(&first, "node-2") == Some(InstanceState::Active)).await;
    let ring = first.ring(RING).unwrap();
    assert_eq!(ring.snapshot().instance("node-2").unwrap().versions, [(7, 3)].into());

    // A node applies only its own `shard_sizes` function, so the two nodes compute different shard sizes.
    assert_eq!((second.ring(RING).unwrap().tenant_shard("small").len(), ring.tenant_shard("small").len()), (1, 2));

    // A read-only instance, such as one about to be removed, gets no new tenants.
    second.ring(RING).unwrap().set_read_only(true).await.unwrap();
    until("tenants are on the first one alone", async || ring.shuffle_shard("tenant", 0).ids().eq(["node-1"])).await;

    let leaving = tokio::spawn(async move { second.leave().await });
    until("the second one flushes", async || told.lock().len() == 2).await;
    assert_eq!(told.lock()[1], HandOverReason::Leaving);
    until("it is LEAVING", async || state(&first, "node-2") == Some(InstanceState::Leaving)).await;
    go_on.notify_one();
    let report = leaving.await.unwrap();
    assert!(report.unfinished.is_empty(), "{report:?}");
    until("it is gone", async || state(&first, "node-2").is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_for_an_unknown_ring_fails_the_start() {
    let fleet = Fleet::empty(|_, _| {});
    let builder = fleet.builder(1).try_hand_over("another", async |_: HandOver| io::Result::Ok(()));
    let error = builder.start().await.unwrap_err();
    assert!(error.to_string().contains("another"), "{error}");
}

//! Tests the checks that make a flip safe, on real nodes with two stores: parity reports, gates and shadow lookups.

use annulus::kv::{Codec, StoreKind, StoreName, Value};
use annulus::migration::{Phase, Rollback};
use annulus::node::ShadowStatus;
use annulus::ring::Desc;
use annulus::{Node, Operation, key_hash};
use annulus_core::ring::RingCodec;
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, WIRED, two_stores, until, until_with_state,
};

const SWAP: &str = "multi_kv_config: { primary: memberlist }\n";
const FLIPPED_BACK: &str = "multi_kv_config: { mirror_enabled: true, primary: inmemory }\n";

async fn fleet(runtime: &RuntimeFile) -> Fleet {
    let path = runtime.path();
    Fleet::start(3, move |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
        config.migration.shadow_lookups = 1.0;
    })
    .await
}

fn closed(node: &Node) -> Vec<String> {
    let status = node.migration().unwrap();
    status.gates.iter().filter(|gate| !gate.open).map(|gate| gate.name.to_string()).collect()
}

async fn gates_open(fleet: &Fleet) {
    for node in &fleet.nodes {
        until_with_state(
            &format!("the gates of {} are open", node.id()),
            || closed(node),
            async || closed(node).is_empty(),
        )
        .await;
        assert!(node.preflight().unwrap().safe);
    }
}

/// Looks up the same keys on every node, which compares the results from both stores.
fn look_up(fleet: &Fleet) {
    for node in &fleet.nodes {
        for key in 0..500 {
            node.ring(RING).unwrap().get(key_hash(format!("key-{key}")), Operation::Write).unwrap();
        }
    }
}

async fn shadows_agree(fleet: &Fleet) {
    for node in &fleet.nodes {
        // Retry, because the secondary store's copy of the ring may receive the last change slightly later than the
        // primary's.
        until(&format!("the shadow of {} agrees", node.id()), async || {
            let before = node.shadow_lookups()[0].clone();
            look_up(fleet);
            let after = node.shadow_lookups()[0].clone();
            after.compared >= before.compared + 500 && after.mismatched == before.mismatched
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parity_and_preflight_report_safety_through_mirror_flip_and_rollback() {
    let runtime = RuntimeFile::new(WIRED);
    let fleet = fleet(&runtime).await;
    let node = &fleet.nodes[0];

    // Mirroring is still off, so the secondary store is empty and a flip would move every key.
    let report = node.parity().await.unwrap().unwrap();
    assert!(!report.equal && !report.secondary_has_all);
    assert_eq!(report.only_primary.ids, [RING_KEY]);
    assert!(report.ownership_delta > 0.99, "{}", report.ownership_delta);
    assert!(closed(node).contains(&"mirror".to_owned()));
    assert!(!node.preflight().unwrap().safe);

    runtime.write(MIRROR);
    gates_open(&fleet).await;
    for node in &fleet.nodes {
        until("both stores are equal", async || {
            let report = node.parity().await.unwrap().unwrap();
            report.equal && report.ownership_delta == 0.0 && report.replica_set_delta == 0.0
        })
        .await;
        let preflight = node.preflight().unwrap();
        assert_eq!((preflight.phase, preflight.to, preflight.members.len()), (Phase::Dual, StoreName::MEMBERLIST, 3));
        assert_eq!(preflight.rings, fleet.nodes[0].preflight().unwrap().rings);
    }
    shadows_agree(&fleet).await;

    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    gates_open(&fleet).await;
    for node in &fleet.nodes {
        until("the way back is safe", async || node.migration().unwrap().rollback == Rollback::Safe).await;
    }
    shadows_agree(&fleet).await;
    let metrics = node.metrics();
    for metric in [
        "annulus_parity_secondary_has_all 1",
        "annulus_rollback_safe 1",
        r#"annulus_gate_open{gate="parity"} 1"#,
        r#"annulus_migration_phase{phase="flipped"} 1"#,
        r#"annulus_migration_phase{phase="dual"} 0"#,
        r#"annulus_watch_age_seconds{store="inmemory"} 0.0"#,
    ] {
        assert!(metrics.contains(metric), "{metric} is not in\n{metrics}");
    }
    assert!(metrics.contains("annulus_parity_ownership_delta_ratio 0.0"), "{metrics}");

    let before: Vec<_> = fleet.nodes.iter().map(|node| node.ring(RING).unwrap().snapshot()).collect();
    runtime.write(FLIPPED_BACK);
    fleet.primary(StoreKind::InMemory).await;
    for (node, before) in fleet.nodes.iter().zip(&before) {
        assert_eq!(node.ring(RING).unwrap().snapshot().owners_changed(before), 0);
    }
    shadows_agree(&fleet).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn require_parity_defers_the_flip_until_the_secondary_has_all_data() {
    let runtime = RuntimeFile::new(WIRED);
    let fleet = fleet(&runtime).await;
    // The operator requests the flip without enabling mirroring first.
    runtime.write(SWAP);
    for node in &fleet.nodes {
        until("the node says why it stays", async || {
            let status = node.migration().unwrap();
            status.pending_flip.as_ref().is_some_and(|flip| flip.reason.contains("mirroring is off"))
        })
        .await;
        assert_eq!(node.migration().unwrap().primary, StoreName::IN_MEMORY);
    }
    look_up(&fleet);
    // Once the mirror is on, the nodes flip automatically.
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    fleet.complete().await;
    look_up(&fleet);
    fleet.stop().await;
}

fn shadow(node: &Node) -> ShadowStatus {
    node.shadow_lookups()[0].clone()
}

/// Returns a shadow counter from the metrics page.
fn counted(node: &Node, what: &str) -> u64 {
    let metrics = node.metrics();
    let start = format!("annulus_shadow_{what}_total{{name=\"{RING}\"}} ");
    let line = metrics.lines().find_map(|line| line.strip_prefix(&start));
    line.unwrap_or_else(|| panic!("there is no {start}in {metrics}")).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shadow_lookup_mismatches_are_counted_and_reported() {
    let runtime = RuntimeFile::new(WIRED);
    let path = runtime.path();
    let fleet = Fleet::start(3, move |_, config| {
        two_stores(config, StoreKind::Memberlist, StoreKind::InMemory);
        config.runtime_config.file = vec![path.clone()];
        config.migration.shadow_lookups = 1.0;
    })
    .await;
    let node = &fleet.nodes[0];
    assert_eq!((counted(node, "lookups"), counted(node, "mismatches")), (0, 0));

    // The secondary store is empty, so every shadow lookup fails.
    look_up(&fleet);
    let empty = shadow(node);
    assert_eq!((empty.compared, empty.mismatched), (500, 500));
    assert_eq!((counted(node, "lookups"), counted(node, "mismatches")), (500, 500));
    let last = empty.last.unwrap();
    assert!(last.primary.contains("node-3") && last.secondary.contains("empty"), "{last:?}");

    // The secondary's ring lacks an instance, so lookups succeed with different owners.
    until_with_state(
        "an answer with other owners is counted",
        || shadow(node),
        async || {
            let entry = node.store().get(RING_KEY).await.unwrap().unwrap();
            let mut ring = entry.value.downcast_ref::<Desc>().unwrap().clone();
            ring.instances.remove("node-3").unwrap();
            fleet.memory.put_bytes(RING_KEY, RingCodec.encode(&Value::new(ring)).unwrap());
            let before = shadow(node).mismatched;
            look_up(&fleet);
            let now = shadow(node);
            let last = now.last.clone().unwrap();
            let others = |text: &str| text.contains("node-1") && text.contains("node-2");
            let all_in_primary = others(&last.primary) && last.primary.contains("node-3");
            let fewer_in_other = others(&last.secondary) && !last.secondary.contains("node-3");
            now.mismatched == before + 500 && all_in_primary && fewer_in_other
        },
    )
    .await;
    assert_eq!(counted(node, "mismatches"), shadow(node).mismatched);

    // With the mirror on, the stores converge. The counters keep their values.
    let before = shadow(node).mismatched;
    runtime.write(MIRROR);
    fleet.mirrored().await;
    shadows_agree(&fleet).await;
    assert!(shadow(node).mismatched >= before);
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn node_started_on_gossip_verifies_its_backfill_only_after_joining() {
        let runtime = RuntimeFile::new(FLIPPED);
        let mut fleet = fleet(&runtime).await;
        fleet.primary(StoreKind::Memberlist).await;
        fleet.mirrored().await;
        for number in 4..=6 {
            let node = fleet.add(number).await;
            until("its backfill is through", async || node.migration().unwrap().backfill.verified).await;
            let backfill = node.migration().unwrap().backfill;
            assert!(backfill.keys >= 1, "an empty backfill was verified: {backfill:?}");
        }
        fleet.stop().await;
    }
}

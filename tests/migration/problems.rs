//! Checks that nodes report migration faults: a store that rejects writes, a crash of the whole fleet, a persistent
//! difference between the stores, and a node that its peers do not see.
//!
//! Takes over ten seconds, because the tests watch for unwanted behaviour over several heartbeat timeouts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus::kv::StoreKind;
use annulus::migration::Rollback;
use annulus::ring::InstanceState;
use annulus::{JSON_PREFIX, Node, Operation, Severity};
use annulus_testkit::checks::json_map::{Map, set_entry};
use annulus_testkit::checks::problems::{problem, wait_for_problem, wait_until_cleared};
use annulus_testkit::cluster::fleet::{
    self, FLIPPED, Fleet, MIRROR, RING, RuntimeFile, ring_text, two_stores, until, until_with_state,
};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;
use serde_json::json;

/// The heartbeat timeout of every ring in these tests. See `fleet::config`.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

fn gate(node: &Node, name: &str) -> annulus::migration::Gate {
    node.migration().unwrap().gates.iter().find(|gate| gate.name == name).unwrap().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_primary_is_reported_and_marks_no_instance_unhealthy() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let host = proxy.host();
    let path = runtime.path();
    let fleet = Fleet::start(3, move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.runtime_config.file = vec![path.clone()];
    })
    .await;
    fleet.mirrored().await;
    for node in &fleet.nodes {
        until_with_state(
            "nothing is in the way of a flip",
            || node.preflight(),
            async || node.preflight().unwrap().safe && node.migration().unwrap().rollback == Rollback::Safe,
        )
        .await;
    }

    // The ACL policy becomes read-only.
    proxy.set(Fault::answer("PUT", "403 Forbidden", "Permission denied"));
    fleet.assert_stable_for(HEARTBEAT_TIMEOUT * 2).await;
    for node in &fleet.nodes {
        let problem = wait_for_problem(node, "primary_refuses_writes").await;
        assert!(problem.text.contains("Permission denied") && problem.subject == RING, "{problem}");
        assert_eq!(problem.severity, Severity::Warning, "lookups still work: {problem}");
        let gate = gate(node, "primary");
        assert!(!gate.open && gate.reason.contains("Permission denied"), "{gate:?}");
        let verdict = annulus::node::Preflight::verdict(&[&node.preflight().unwrap()], &[]);
        assert!(verdict.blockers.iter().all(|one| one.gate != "primary"), "a failing primary is a reason to flip");
        assert!(matches!(node.migration().unwrap().rollback, Rollback::Stale { .. }), "rollback must be unsafe");
        node.ready().unwrap();
    }
    // Consul has no leader or no disk space.
    proxy.set(Fault::answer("PUT", "500 Internal Server Error", "No space left on device"));
    for node in &fleet.nodes {
        until("the new answer is told", async || {
            problem(node, "primary_refuses_writes").is_some_and(|problem| problem.text.contains("No space left"))
        })
        .await;
    }
    // A flip resolves the fault. It must not be blocked, even though these nodes flip only when it is safe.
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    fleet.assert_stable_for(HEARTBEAT_TIMEOUT).await;
    for node in &fleet.nodes {
        wait_until_cleared(node, "primary_refuses_writes").await;
        assert!(gate(node, "primary").open);
    }
    proxy.set(Fault::None);
    fleet.complete().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_node_with_rejected_writes_is_not_ready_and_still_detects_dead_instances() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let all = consul.host();
    let refused = proxy.host();
    let mut fleet = Fleet::start(4, move |number, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host = if number == 4 { refused.clone() } else { all.clone() };
    })
    .await;
    proxy.set(Fault::answer("PUT", "403 Forbidden", "Permission denied"));
    let dead = fleet.take("node-3");
    let own = fleet.nodes[2].clone();
    dead.stop().await;
    let healthy = |node: &Node, id: &str| node.ring(RING).unwrap().snapshot().is_healthy(id, Operation::Write);
    for node in &fleet.nodes {
        until_with_state(
            "the dead node and the one that cannot write are unhealthy, the others are not",
            || ring_text(node),
            async || {
                !healthy(node, "node-3")
                    && !healthy(node, "node-4")
                    && healthy(node, "node-1")
                    && healthy(node, "node-2")
            },
        )
        .await;
    }
    until_with_state("it says that it is not ready", || own.problems(), async || own.ready().is_err()).await;
    let problem = wait_for_problem(&own, "primary_refuses_writes").await;
    assert_eq!(problem.severity, Severity::NotReady, "{problem}");
    assert!(problem.text.contains("Permission denied") && problem.text.contains("token"), "{problem}");

    proxy.set(Fault::None);
    wait_until_cleared(&own, "primary_refuses_writes").await;
    for node in &fleet.nodes {
        until("it is healthy again", async || healthy(node, "node-4")).await;
    }
    until_with_state("it is ready again", || own.ready(), async || own.ready().is_ok()).await;
    fleet.stop().await;
}

async fn has(node: &Node, key: &str) -> bool {
    node.kv::<Map>(JSON_PREFIX).get(key).await.unwrap().is_some()
}

/// Returns whether Consul has the key, bypassing Annulus.
fn in_consul(consul: &Consul, key: &str) -> bool {
    consul.request("GET", &format!("/v1/kv/{JSON_PREFIX}{key}"), b"").starts_with("HTTP/1.0 200")
}

/// Starts three nodes that have flipped to gossip and mirror into Consul through a proxy, with keys written only once.
async fn flipped(consul: &Consul, proxy: &FaultProxy, runtime: &RuntimeFile) -> Fleet {
    let host = proxy.host();
    let path = runtime.path();
    let fleet = Fleet::start(3, move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.runtime_config.file = vec![path.clone()];
    })
    .await;
    set_entry(&fleet.nodes[0], "before", "x", 1).await;
    fleet.mirrored().await;
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    set_entry(&fleet.nodes[1], "after", "x", 1).await;
    until("the mirror brings it to Consul", async || in_consul(consul, "after")).await;
    fleet.mirrored().await;
    fleet
}

/// Stops all nodes at once without leave messages, which loses the gossip state.
async fn crash(fleet: &mut Fleet) {
    for node in std::mem::take(&mut fleet.nodes) {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fleet_restores_from_consul_before_its_first_write_after_a_full_crash() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let mut fleet = flipped(&consul, &proxy, &runtime).await;
    let before = fleet::identities(&fleet.nodes[0]);
    crash(&mut fleet).await;

    let first = fleet.add(1).await;
    // No polling is needed, because reads wait until the data has been restored from Consul.
    assert!(has(&first, "before").await && has(&first, "after").await);
    for number in [2, 3] {
        fleet.add(number).await;
    }
    fleet.complete().await;
    for node in &fleet.nodes {
        until("keys that nobody writes are back", async || has(node, "before").await && has(node, "after").await).await;
        assert_eq!(fleet::identities(node), before, "the same instances with the same tokens, without a tokens file");
        until_with_state(
            "the way back is safe",
            || node.migration(),
            async || node.migration().unwrap().rollback == Rollback::Safe,
        )
        .await;
        assert!(node.parity().await.unwrap().unwrap().only_secondary.ids.is_empty());
        for code in ["restore_waits", "only_in_other_store", "fleet_on_other_store", "primary_refuses_writes"] {
            assert_eq!(problem(node, code), None);
        }
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_crash_during_a_consul_outage_reports_restore_waits_and_restores_later() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let mut fleet = flipped(&consul, &proxy, &runtime).await;
    crash(&mut fleet).await;

    proxy.set(Fault::Refuse);
    let first = fleet.add(1).await;
    let problem = wait_for_problem(&first, "restore_waits").await;
    assert!(problem.text.contains("consul"), "{problem}");
    assert!(first.store().list("").await.is_err(), "unrestored keys are not absent");
    let gate = gate(&first, "parity");
    assert!(!gate.open && gate.reason.contains("restoring from consul into memberlist"), "{gate:?}");

    proxy.set(Fault::None);
    wait_until_cleared(&first, "restore_waits").await;
    assert!(has(&first, "before").await && has(&first, "after").await);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_tokens_only_in_gossip_close_the_parity_gate_despite_fresh_heartbeats() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let all = consul.host();
    let joiners = proxy.host();
    let path = runtime.path();
    // Delay the joining instance by a few seconds, so that the fault is in place before it takes tokens.
    let time = Arc::new(AtomicU64::new(6));
    let join_after = time.clone();
    let mut fleet = Fleet::start(2, move |number, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host = if number == 3 { joiners.clone() } else { all.clone() };
        config.runtime_config.file = vec![path.clone()];
        let seconds = if number == 3 { join_after.load(Ordering::Relaxed) } else { 0 };
        config.rings[0].join_after = Duration::from_secs(seconds);
    })
    .await;
    fleet.mirrored().await;
    let node = fleet.nodes[0].clone();
    loop {
        let joiner = fleet.add(3).await;
        until("it has registered", async || fleet::ring_ids(&node).len() == 3).await;
        proxy.set(Fault::answer("PUT", "403 Forbidden", "Permission denied"));
        if joiner.ring(RING).unwrap().own().unwrap().state == InstanceState::Pending {
            break;
        }
        // The machine was too busy to inject the fault in time. Retry with a longer delay.
        proxy.set(Fault::None);
        fleet.take("node-3").leave().await;
        time.fetch_add(20, Ordering::Relaxed);
    }
    until_with_state(
        "the gate is closed, and says what would move",
        || node.migration(),
        async || {
            let gate = gate(&node, "parity");
            !gate.open && gate.reason.contains("of the ring would move") && !gate.reason.contains(" 0 %")
        },
    )
    .await;
    assert!(!node.preflight().unwrap().safe);

    proxy.set(Fault::None);
    fleet.complete().await;
    until_with_state("the gate opens again", || node.migration(), async || gate(&node, "parity").open).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_without_require_parity_obeys_an_outdated_runtime_file_and_reports_fleet_on_other_store() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(FLIPPED);
    let outdated = RuntimeFile::new("multi_kv_config: { primary: consul }\n");
    let host = consul.host();
    let path = runtime.path();
    let other = outdated.path();
    let mut fleet = Fleet::start(2, move |number, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.runtime_config.file = vec![if number == 3 { other.clone() } else { path.clone() }];
        // Otherwise the joiner follows the fleet.
        config.migration.require_parity = number != 3;
    })
    .await;
    let joiner = fleet.add(3).await;
    let alone = wait_for_problem(&joiner, "fleet_on_other_store").await;
    assert!(alone.text.contains("node-1") && alone.text.contains("cannot see it"), "{alone}");
    assert_eq!(joiner.migration().unwrap().primary, StoreKind::Consul);
    for node in &fleet.nodes[..2] {
        assert!(!fleet::ring_ids(node).contains(&"node-3".to_owned()), "{:?}", ring_text(node));
        assert!(problem(node, "fleet_on_other_store").is_none());
    }
    outdated.write(FLIPPED);
    wait_until_cleared(&joiner, "fleet_on_other_store").await;
    fleet.complete().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_lost_in_a_consul_restart_are_reported_until_restored() {
    let Some(mut consul) = Consul::start() else { return };
    let host = consul.host();
    let fleet = Fleet::start(2, move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.kv.multi.mirror_enabled = true;
    })
    .await;
    set_entry(&fleet.nodes[0], "once", "x", 1).await;
    for node in &fleet.nodes {
        assert!(has(node, "once").await);
        until("both stores have it", async || node.parity().await.unwrap().is_ok_and(|report| report.equal)).await;
    }
    consul.restart();
    for node in &fleet.nodes {
        let problem = wait_for_problem(node, "only_in_other_store").await;
        assert!(problem.text.contains("once") && problem.text.contains("annulus migrate restore"), "{problem}");
        assert!(!gate(node, "parity").open && !in_consul(&consul, "once"), "keys are not restored automatically");
    }
    assert!(fleet.nodes[0].restore().await);
    for node in &fleet.nodes {
        until("it is back", async || has(node, "once").await).await;
        wait_until_cleared(node, "only_in_other_store").await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_mirror_writes_report_mirror_behind_until_resolved() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let fleet = flipped(&consul, &proxy, &runtime).await;
    proxy.set(Fault::answer("PUT", "403 Forbidden", "Permission denied"));
    for node in &fleet.nodes {
        let problem = wait_for_problem(node, "mirror_behind").await;
        assert!(problem.text.contains("Permission denied") && problem.text.contains("has been unsafe"), "{problem}");
    }
    proxy.set(Fault::None);
    for node in &fleet.nodes {
        wait_until_cleared(node, "mirror_behind").await;
    }
    // A value that is too large for Consul.
    set_entry(&fleet.nodes[0], "large", "x", json!("x".repeat(600 << 10))).await;
    // On a busy machine, the write may be reported as delayed before it is known to be too large.
    let names_it = |text: &str| text.contains("large") && text.contains("bytes (limit ");
    let tells = async || problem(&fleet.nodes[0], "mirror_behind").is_some_and(|problem| names_it(&problem.text));
    until_with_state("the key is named, with its size", || fleet.nodes[0].problems(), tells).await;
    fleet.nodes[0].kv::<Map>(JSON_PREFIX).delete("large").await.unwrap();
    wait_until_cleared(&fleet.nodes[0], "mirror_behind").await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_crash_without_mirroring_reports_keys_that_remain_only_in_consul() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let runtime = RuntimeFile::new(MIRROR);
    let mut fleet = flipped(&consul, &proxy, &runtime).await;
    runtime.write("multi_kv_config: { mirror_enabled: false, primary: memberlist }\n");
    crash(&mut fleet).await;

    let first = fleet.add(1).await;
    let problem = wait_for_problem(&first, "only_in_other_store").await;
    assert!(problem.text.contains("before") && problem.text.contains("annulus migrate restore"), "{problem}");
    assert!(!has(&first, "before").await, "keys are not restored automatically");
    assert!(first.restore().await);
    until("it is back", async || has(&first, "before").await && has(&first, "after").await).await;
    wait_until_cleared(&first, "only_in_other_store").await;
    fleet.stop().await;
}

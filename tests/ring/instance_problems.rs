//! Checks that a node reports faults in its own instance and durable state: token conflicts, a duplicate id, dead
//! instances that are never forgotten, and unwritable files.
//!
//! Takes about half a minute, because heartbeats have one-second resolution and some tests need several.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::Config;
use annulus::internal::runtime::{CACHE_FILE, load_last_good};
use annulus::kv::{StoreKind, StoreName, Value};
use annulus::ring::Desc;
use annulus::{Node, NodeEvent, NotReady, Operation, Severity};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use annulus_testkit::checks::problems::{problem, wait_for_problem, wait_until_cleared};
use annulus_testkit::cluster::fleet::{
    self, FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, ring_text, two_stores, until, until_with_state,
};
use futures_util::StreamExt as _;

fn in_memory(config: &mut Config) {
    config.kv.store = StoreKind::InMemory;
    config.memberlist.join_members.clear();
}

/// Writes an identical tokens file for each node, as a shared image or volume snapshot would.
fn copies(directory: &Path, count: usize) -> Vec<String> {
    let tokens: Vec<u32> = (1..=64).map(|number| number * 60_000_000).collect();
    let path = |number| directory.join(format!("tokens-{number}")).display().to_string();
    let paths: Vec<String> = (1..=count).map(path).collect();
    for path in &paths {
        std::fs::write(path, serde_json::json!({ "tokens": tokens }).to_string()).unwrap();
    }
    paths
}

fn saved_tokens(path: &str) -> Vec<u32> {
    let text = std::fs::read_to_string(path).unwrap();
    let file: serde_json::Value = serde_json::from_str(&text).unwrap();
    let mut tokens: Vec<u32> = serde_json::from_value(file["tokens"].clone()).unwrap();
    tokens.sort_unstable();
    tokens
}

/// Checks that every node owns part of the ring, with distinct tokens that are saved in its file.
async fn share_the_ring(nodes: &[Node], files: &[String]) {
    for node in nodes {
        until_with_state(
            &format!("every instance owns something, as {} sees it", node.id()),
            || (node.ring(RING).unwrap().snapshot().ownership(), node.problems()),
            async || {
                let owned = node.ring(RING).unwrap().snapshot().ownership();
                owned.len() == nodes.len() && owned.iter().all(|(_, share)| *share > 0.05)
            },
        )
        .await;
        wait_until_cleared(node, "owns_nothing").await;
        until_with_state(&format!("{} is ready", node.id()), || node.ready(), async || node.ready().is_ok()).await;
        node.ring(RING).unwrap().get(annulus::key_hash("a key"), Operation::Write).unwrap();
    }
    let snapshot = nodes[0].ring(RING).unwrap().snapshot();
    let tokens: BTreeSet<u32> = snapshot.instances().iter().flat_map(|one| one.tokens.iter().copied()).collect();
    assert_eq!(tokens.len(), 64 * nodes.len());
    for (node, file) in nodes.iter().zip(files) {
        let own = || snapshot.instance(node.id()).unwrap().tokens.to_vec();
        until_with_state("the tokens are saved", || saved_tokens(file), async || saved_tokens(file) == own()).await;
    }
    assert!(nodes.iter().any(|node| problem(node, "tokens_redrawn").is_some()), "no node reported tokens_redrawn");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_copied_tokens_files_regenerate_conflicting_tokens_on_join() {
    let directory = tempfile::tempdir().unwrap();
    let files = copies(directory.path(), 3);
    let paths = files.clone();
    let mut fleet = Fleet::empty(move |number, config| {
        config.rings[0].tokens_file_path.clone_from(&paths[number - 1]);
        config.memberlist.join_members.clear();
    });
    // Each node starts alone, as in a partition, and serves with the same tokens.
    for number in 1..=3 {
        let node = fleet.add(number).await;
        until_with_state("it is alone and ACTIVE", || ring_text(&node), async || fleet::is_complete(&node, 1)).await;
        assert_eq!(node.ring(RING).unwrap().snapshot().instances()[0].tokens.to_vec(), saved_tokens(&files[0]));
    }
    let seeds = vec![fleet.nodes[0].gossip_addr().unwrap()];
    for node in &fleet.nodes[1..] {
        node.join(seeds.clone()).await.unwrap();
    }
    share_the_ring(&fleet.nodes, &files).await;
    // The instance with the smallest id keeps the duplicated tokens. Only the others generate new ones.
    assert!(problem(&fleet.nodes[0], "tokens_redrawn").is_none());
    let text = wait_for_problem(&fleet.nodes[2], "tokens_redrawn").await.text;
    assert!(text.contains("node-3") && text.contains("node-1") && text.contains("tokens-3"), "{text}");
    fleet.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_copied_tokens_files_regenerate_tokens_on_concurrent_start_in_consul() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let files = copies(directory.path(), 3);
    let paths = files.clone();
    let host = consul.host();
    let fleet = Fleet::empty(move |number, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
        config.rings[0].tokens_file_path.clone_from(&paths[number - 1]);
    });
    let start = |number| fleet.builder(number).start();
    let (a, b, c) = tokio::join!(start(1), start(2), start(3));
    let nodes = [a.unwrap(), b.unwrap(), c.unwrap()];
    share_the_ring(&nodes, &files).await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_instance_that_owns_no_tokens_is_reported_and_not_ready() {
    let directory = tempfile::tempdir().unwrap();
    let file = copies(directory.path(), 1).remove(0);
    let path = file.clone();
    let mut fleet = Fleet::empty(move |number, config| {
        in_memory(config);
        config.rings[0].join = number == 1;
        if number == 1 {
            config.rings[0].tokens_file_path.clone_from(&path);
        }
    });
    let reader = fleet.add(2).await;
    // The tokens belong to a dead instance, so the node keeps them even though the dead instance has the smaller id.
    let dead = Instance {
        addr: "127.0.0.1:1".into(),
        timestamp: Now::read().unix_secs() - 3600,
        tokens: saved_tokens(&file).into(),
        ..Instance::default()
    };
    let ring = Desc { instances: [("a-dead-one".into(), dead)].into(), ..Desc::default() };
    let write = Box::new(move |_: Option<&Value>| CasAction::Write(Value::new(ring.clone())));
    reader.store().cas(RING_KEY, write).await.unwrap();
    let node = fleet.add(1).await;
    for node in [&node, &reader] {
        let text = wait_for_problem(node, "owns_nothing").await.text;
        assert!(text.contains("node-1"), "{text}");
    }
    until_with_state(
        "it is not ready",
        || node.ready(),
        async || {
            let reason = node.ready().err().map(|reasons| reasons[0].to_string()).unwrap_or_default();
            reason.contains("owns nothing") && reason.contains("a-dead-one")
        },
    )
    .await;
    assert!(node.metrics().contains("annulus_problems{code=\"owns_nothing\""), "{}", node.metrics());
    node.ring(RING).unwrap().forget("a-dead-one").await.unwrap();
    until_with_state("it is ready", || node.ready(), async || node.ready().is_ok()).await;
    wait_until_cleared(&node, "owns_nothing").await;
    wait_until_cleared(&reader, "owns_nothing").await;
    fleet.stop().await;
}

/// Sets auto-forget to four seconds.
fn forgetful(config: &mut Config) {
    config.rings[0].heartbeat_timeout = Duration::from_secs(2);
    config.rings[0].auto_forget_unhealthy_periods = 2;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_forget_removes_one_killed_instance_and_a_fully_replaced_fleet() {
    let mut fleet = Fleet::start(3, |_, config| forgetful(config)).await;
    fleet.take("node-3").stop().await;
    fleet.complete().await;
    // Replace all nodes under new ids, faster than auto-forget removes the old ones.
    fleet.add(4).await;
    fleet.add(5).await;
    fleet.add(6).await;
    for id in ["node-1", "node-2"] {
        fleet.take(id).stop().await;
    }
    fleet.complete().await;
    for node in &fleet.nodes {
        node.ring(RING).unwrap().get(annulus::key_hash("a key"), Operation::Write).unwrap();
        wait_until_cleared(node, "auto_forget_held_back").await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_forget_is_delayed_and_reported_without_a_majority_or_gossip() {
    let mut fleet = Fleet::start(4, |_, config| {
        in_memory(config);
        forgetful(config);
    })
    .await;
    let node = fleet.nodes[0].clone();
    let mut events = node.events();
    let two = fleet.take("node-2");
    let three = fleet.take("node-3");
    let four = fleet.take("node-4");
    // Wait for several heartbeats first. The writes at startup get consecutive timestamps, which run seconds ahead of
    // the clock.
    for other in [&two, &three, &four] {
        until("it beats", async || other.ring(RING).unwrap().own().unwrap().heartbeats >= 8).await;
    }
    tokio::join!(two.stop(), three.stop(), four.stop());
    // Wait for the event, because on a busy machine the problem may clear between polls.
    let told = async {
        loop {
            match events.next().await {
                Some(NodeEvent::ProblemBegan { code: "auto_forget_held_back", text, .. }) => return text,
                Some(_) => {}
                None => panic!("the node ended"),
            }
        }
    };
    let text = tokio::time::timeout(fleet::WAIT_TIMEOUT, told).await.expect("auto_forget_held_back was not reported");
    assert!(text.contains("node-") && text.contains("ring forget"), "{text}");
    // The problem lasts until the node has seen no such write for long enough.
    fleet.complete().await;
    wait_until_cleared(&node, "auto_forget_held_back").await;
    fleet.stop().await;
}

/// Runs two processes with the same id, and a third node as an observer.
async fn two_with_one_id(customise: impl Fn(usize, &mut Config) + Clone + Send + Sync + 'static) {
    let address = |number: usize| format!("127.0.0.1:{}", 20_000 + number);
    let mut fleet = Fleet::empty(move |number, config| {
        customise(number, config);
        if number == 7 {
            config.node.id = fleet::id(1);
        }
    });
    let first = fleet.add(1).await;
    let witness = fleet.add(2).await;
    fleet.complete().await;
    let second = fleet.add(7).await;
    for (node, code) in [(&first, "entry_overwritten"), (&second, "id_taken")] {
        let text = wait_for_problem(node, code).await.text;
        assert!(text.contains(&address(1)) && text.contains(&address(7)) && text.contains("node-1"), "{text}");
    }
    let beats = |node: &Node| node.ring(RING).unwrap().own().unwrap().heartbeats;
    let first_beats = beats(&first);
    let second_beats = beats(&second);
    until("the first process goes on", async || beats(&first) >= first_beats + 4).await;
    assert!(beats(&second) <= second_beats + 1, "the second process finishes at most one write");
    assert_eq!(problem(&second, "id_taken").unwrap().severity, Severity::NotReady);
    assert!(
        second
            .ready()
            .unwrap_err()
            .iter()
            .any(|reason| { matches!(reason, NotReady::Problem(problem) if problem.code == "id_taken") })
    );
    assert!(first.ready().is_ok(), "{:?}", first.ready());
    if first.gossip_addr().is_some() {
        wait_for_problem(&first, "name_taken").await;
    }
    assert!(problem(&witness, "entry_overwritten").is_none() && problem(&witness, "id_taken").is_none());

    // The duplicate stops. A restart at another address is not reported.
    fleet.nodes.pop();
    second.stop().await;
    wait_until_cleared(&first, "entry_overwritten").await;
    fleet.take("node-1").stop().await;
    let again = fleet.add(7).await;
    until_with_state(
        "it is back at its new address",
        || (ring_text(&witness), again.problems()),
        async || {
            let ring = witness.ring(RING).unwrap().snapshot();
            beats(&again) >= 5 && ring.instance("node-1").is_some_and(|one| *one.addr == *address(7))
        },
    )
    .await;
    until_with_state("it is ready", || again.ready(), async || again.ready().is_ok()).await;
    for code in ["entry_overwritten", "id_taken"] {
        assert_eq!(problem(&again, code), None);
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_instance_id_is_reported_in_the_memory_store() {
    two_with_one_id(|_, config| in_memory(config)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_instance_id_is_reported_in_consul() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let host = consul.host();
    two_with_one_id(move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    })
    .await;
}

/// Blocks the creation of new files. As on a full disk, existing files can still be renamed and removed.
fn obstruct(file: &Path) -> std::path::PathBuf {
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".tmp");
    std::fs::create_dir(&temporary).unwrap();
    temporary.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_runtime_config_save_is_reported_and_retried_and_the_stale_cache_is_unused() {
    let data = tempfile::tempdir().unwrap();
    let cache = data.path().join(CACHE_FILE);
    let file = RuntimeFile::new(MIRROR);
    let path = file.path();
    let data_dir = data.path().display().to_string();
    let mut fleet = Fleet::empty(move |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
        config.node.data_dir.clone_from(&data_dir);
    });
    let node = fleet.add(1).await;
    fleet.mirrored().await;
    assert_eq!(load_last_good(data.path(), &[]).unwrap().unwrap().multi_kv_config.primary, None);

    // The disk is full at the moment of the flip.
    let obstacle = obstruct(&cache);
    file.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    let text = wait_for_problem(&node, "not_saved").await.text;
    assert!(text.contains(CACHE_FILE), "{text}");
    assert!(!cache.exists(), "the stale cache must be removed");
    node.stop().await;
    fleet.take("node-1");

    // The node must not silently start on the old primary.
    file.remove();
    let node = fleet.add(1).await;
    let text = wait_for_problem(&node, "runtime_config_cached").await.text;
    assert!(text.contains("outdated"), "{text}");
    assert!(node.migration().unwrap().waiting_for_runtime);

    // With the runtime file it starts. Once there is space, it saves the active configuration automatically.
    file.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    wait_until_cleared(&node, "runtime_config_cached").await;
    wait_for_problem(&node, "not_saved").await;
    std::fs::remove_dir(obstacle).unwrap();
    wait_until_cleared(&node, "not_saved").await;
    let saved = load_last_good(data.path(), &[]).unwrap().unwrap();
    assert_eq!(saved.multi_kv_config.primary, Some(StoreName::MEMBERLIST));
    node.stop().await;
    fleet.take("node-1");

    // When the node uses the cached copy, it reports the copy and its contents.
    file.remove();
    let node = fleet.add(1).await;
    fleet.primary(StoreKind::Memberlist).await;
    let text = wait_for_problem(&node, "runtime_config_cached").await.text;
    assert!(text.contains("names memberlist"), "{text}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_start_without_saved_state_that_is_possibly_intact() {
    for name in ["tokens", "tokens.read-only", "parts.partitions"] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(name);
        // A loop of links gives an error of the system, as a lack of descriptors does.
        std::os::unix::fs::symlink(name, &file).unwrap();
        let mut config = fleet::config(1);
        in_memory(&mut config);
        config.node.data_dir = directory.path().display().to_string();
        config.rings[0].tokens_file_path = directory.path().join("tokens").display().to_string();
        config.partition_rings = vec![annulus::config::PartitionRingConfig::named("parts")];

        let error = Node::builder(config).start().await.err().unwrap();
        assert!(matches!(&error, annulus::StartError::StateFile { path, .. } if *path == file), "{error}");
        assert!(file.is_symlink());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_tokens_file_save_is_reported_and_retried() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    let obstacle = obstruct(&file);
    let path = file.display().to_string();
    let mut fleet = Fleet::empty(move |_, config| {
        in_memory(config);
        config.rings[0].tokens_file_path.clone_from(&path);
    });
    let node = fleet.add(1).await;
    let text = wait_for_problem(&node, "not_saved").await.text;
    assert!(text.contains("saving is retried"), "{text}");
    assert_eq!(problem(&node, "not_saved").unwrap().subject, file.display().to_string());
    std::fs::remove_dir(obstacle).unwrap();
    wait_until_cleared(&node, "not_saved").await;
    let own = node.ring(RING).unwrap().snapshot().instance("node-1").unwrap().tokens.to_vec();
    assert_eq!(saved_tokens(&file.display().to_string()), own);
    fleet.stop().await;

    // An unreadable file is also reported.
    std::fs::write(&file, "{\"tokens\":[1,").unwrap();
    let path = file.display().to_string();
    let mut fleet = Fleet::empty(move |_, config| {
        in_memory(config);
        config.rings[0].tokens_file_path.clone_from(&path);
    });
    let node = fleet.add(1).await;
    wait_for_problem(&node, "tokens_file_not_used").await;
    fleet.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_not_ready_until_its_ring_snapshot_contains_it() {
    use annulus_testkit::faults::proxy::{Fault, FaultProxy};
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    // Writes apply immediately, but reads are delayed.
    proxy.set(Fault::Late { method: "GET", by: Duration::from_millis(500) });
    let host = proxy.host();
    let mut fleet = Fleet::empty(move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    });
    for _ in 0..2 {
        let node = fleet.add(1).await;
        let mut ready_before_shown = false;
        until_with_state(
            "it is ready",
            || node.ready(),
            async || {
                let ready = node.ready().is_ok();
                ready_before_shown |= ready && node.ring(RING).unwrap().snapshot().instance("node-1").is_none();
                ready
            },
        )
        .await;
        assert!(!ready_before_shown);
        fleet.take("node-1").leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_few_zones_for_the_replication_factor_is_reported() {
    let mut fleet = Fleet::empty(|_, config| {
        in_memory(config);
        config.rings[0].zone_awareness_enabled = true;
        config.rings[0].heartbeat_timeout = Duration::from_secs(2);
    });
    let node = fleet.add(1).await;
    fleet.add(2).await;
    let text = wait_for_problem(&node, "too_few_zones").await.text;
    assert!(text.contains("2 zones for 3 replicas") || text.contains("1 zone"), "{text}");
    fleet.add(3).await;
    wait_until_cleared(&node, "too_few_zones").await;
    assert_eq!(ring_text(&node).len(), 3);
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn duplicate_instance_id_is_reported_when_heartbeats_expire_between_push_pulls() {
        two_with_one_id(|_, config| {
            config.rings[0].heartbeat_timeout = Duration::from_secs(4);
            config.memberlist.pull_push_interval = Some(Duration::from_secs(8));
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn duplicate_instance_id_is_reported_over_gossip() {
        two_with_one_id(|_, _| ()).await;
    }
}

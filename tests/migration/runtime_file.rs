//! Checks that an invalid runtime file during a migration is reported and changes nothing.

mod gates;

use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::{Arc, Mutex};

use annulus::internal::runtime::CACHE_FILE;
use annulus::kv::{StoreKind, StoreName};
use annulus::migration::MigrationStatus;
use annulus::stores::memory::Memory;
use annulus::{Fault, Node, NodeEvent, Operation};
use annulus_testkit::checks::json_map::set_entry;
use annulus_testkit::checks::problems;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, WAIT_TIMEOUT, two_stores, until,
};
use futures_util::{FutureExt as _, StreamExt as _};

const FLIPPED_BACK: &str = "multi_kv_config: { mirror_enabled: true, primary: inmemory }\n";

fn customise(path: String) -> impl Fn(usize, &mut annulus::Config) + Send + Sync + 'static {
    move |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
    }
}

/// Records the node's events from now on.
fn record(node: &Node) -> Arc<Mutex<Vec<NodeEvent>>> {
    let events = node.events();
    let seen = Arc::<Mutex<Vec<NodeEvent>>>::default();
    let into = seen.clone();
    tokio::spawn(events.for_each(move |event| {
        into.lock().unwrap().push(event);
        std::future::ready(())
    }));
    seen
}

/// Returns the state that must not change while the file is invalid.
fn standing(node: &Node) -> (StoreName, bool, u64) {
    let status: Arc<MigrationStatus> = node.migration().unwrap();
    (status.primary, status.mirror_enabled, status.flips_total)
}

/// A way to make the file invalid, and the expected error.
struct Bad {
    what: &'static str,
    make: fn(&RuntimeFile),
    told: &'static [&'static str],
}

const BAD: [Bad; 6] = [
    Bad {
        what: "half-written",
        make: |file| file.overwrite_in_place("multi_kv_config: { mirror_enabled: true, pri"),
        told: &["runtime.yaml"],
    },
    Bad { what: "missing", make: RuntimeFile::remove, told: &["runtime.yaml", "no such file"] },
    Bad {
        what: "unknown store",
        make: |file| file.write("multi_kv_config: { primary: zookeeper }\n"),
        told: &["runtime.yaml", "zookeeper", "memberlist"],
    },
    Bad {
        what: "a store that this node does not have",
        make: |file| file.write("multi_kv_config: { primary: consul, mirror_enabled: false }\n"),
        told: &["runtime.yaml", "consul", "inmemory"],
    },
    Bad {
        what: "wrong type",
        make: |file| file.write("multi_kv_config: { mirror_enabled: maybe }\n"),
        told: &["runtime.yaml", "mirror_enabled", "true or false"],
    },
    Bad {
        what: "unknown key",
        make: |file| file.write("multi_kv_config: { mirror_enable: false }\n"),
        told: &["runtime.yaml", "multi_kv_config.mirror_enable"],
    },
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_file_and_one_without_the_section_change_nothing() {
    let file = RuntimeFile::new(FLIPPED);
    let fleet = Fleet::start(1, customise(file.path())).await;
    let node = &fleet.nodes[0];
    for text in ["", "\n", "# nothing\n", "overrides: { tenant: { limit: 1 } }\n", "multi_kv_config:\n", "{}\n"] {
        let reloads = node.runtime_config().unwrap().reloads;
        file.write(text);
        until(&format!("{text:?} is read"), async || node.runtime_config().unwrap().reloads > reloads).await;
        let status = node.migration().unwrap();
        assert_eq!((status.primary, status.mirror_enabled), (StoreName::MEMBERLIST, true), "{text:?}");
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misnamed_multi_kv_config_section_is_ignored_and_reported() {
    let file = RuntimeFile::new(MIRROR);
    let fleet = Fleet::start(1, customise(file.path())).await;
    let node = &fleet.nodes[0];
    let problem = || node.problems().into_iter().find(|problem| problem.code == "runtime_section_misnamed");
    assert!(problem().is_none());
    let flip = "{ mirror_enabled: true, primary: memberlist }";
    for (text, place) in [
        (format!("Multi_kv_config: {flip}\n"), "`Multi_kv_config`"),
        (format!("overrides:\n  multi_kv_config: {flip}\n"), "`overrides.multi_kv_config`"),
    ] {
        file.write(&text);
        let told = async || problem().is_some_and(|problem| problem.text.contains(place));
        until(&format!("{place} is told"), told).await;
        assert_eq!(node.migration().unwrap().primary, StoreName::IN_MEMORY, "a misnamed section must be ignored");
    }
    file.write(FLIPPED);
    until("it is over", async || problem().is_none()).await;
    until("the flip is done", async || node.migration().unwrap().primary == StoreKind::Memberlist).await;
    fleet.stop().await;
}

/// Updates the file as the kubelet does: creates a new directory and points `..data` at it with a rename. The file's
/// path and its symlink stay the same.
fn swap_config_map(directory: &Path, version: &str, text: &str) {
    let data = directory.join(format!("..{version}"));
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("runtime.yaml"), text).unwrap();
    symlink(format!("..{version}"), directory.join("..data_tmp")).unwrap();
    std::fs::rename(directory.join("..data_tmp"), directory.join("..data")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_symlink_swap_of_a_config_map_is_noticed() {
    let file = RuntimeFile::missing();
    let directory = file.directory().to_owned();
    swap_config_map(&directory, "2026_01", MIRROR);
    symlink("..data/runtime.yaml", directory.join("runtime.yaml")).unwrap();
    let fleet = Fleet::start(2, customise(file.path())).await;
    fleet.mirrored().await;
    for (version, text, primary) in [
        ("2026_02", FLIPPED, StoreName::MEMBERLIST),
        ("2026_03", FLIPPED_BACK, StoreName::IN_MEMORY),
        ("2026_04", FLIPPED, StoreName::MEMBERLIST),
    ] {
        swap_config_map(&directory, version, text);
        fleet.primary(primary).await;
    }
    fleet.complete().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_not_missed_when_the_watcher_crashes_during_reload() {
    let file = RuntimeFile::new(MIRROR);
    let fleet = Fleet::start(1, customise(file.path())).await;
    let node = &fleet.nodes[0];
    for round in 0..8 {
        let (text, primary) =
            if round % 2 == 0 { (FLIPPED, StoreName::MEMBERLIST) } else { (FLIPPED_BACK, StoreName::IN_MEMORY) };
        file.write(text);
        // Crash the config watcher while its file read is still running on another thread.
        node.reload();
        node.drill("config-watcher", Fault::Panic).unwrap();
        fleet.primary(primary).await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_returns_the_active_config_and_callers_can_wait_for_the_flip() {
    let file = RuntimeFile::new(MIRROR);
    let fleet = Fleet::start(1, customise(file.path())).await;
    fleet.mirrored().await;
    let node = &fleet.nodes[0];
    file.write("multi_kv_config: [");
    let view = node.reload_runtime_config().await.unwrap();
    assert!(!view.healthy && view.last_error.is_some());
    file.write(FLIPPED);
    let view = node.reload_runtime_config().await.unwrap();
    assert_eq!((view.healthy, view.config.multi_kv_config.primary), (true, Some(StoreName::MEMBERLIST)));
    let flipped =
        tokio::time::timeout(WAIT_TIMEOUT, node.wait_for_migration(|now| now.primary == StoreKind::Memberlist));
    assert!(flipped.await.unwrap().unwrap().is_some());

    let waiting = tokio::spawn({
        let node = node.clone();
        async move { node.wait_for_migration(|_| false).await.err() }
    });
    node.stop().await;
    assert_eq!(tokio::time::timeout(WAIT_TIMEOUT, waiting).await.unwrap().unwrap(), Some(annulus::Exit::Stopped));
}

/// Returns whether the current runtime file error contains this text.
fn told(node: &Node, text: &str) -> bool {
    node.runtime_config().unwrap().last_error.as_ref().is_some_and(|error| error.contains(text))
}

/// Whether the in-memory store was ever written to.
fn touched(memory: &Memory) -> bool {
    memory.bytes(RING_KEY).is_some() || memory.bytes("annulus/kv/first").is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_without_its_file_holds_writes_until_it_appears() {
    let file = RuntimeFile::missing();
    let mut fleet = Fleet::empty(customise(file.path()));
    let node = fleet.add(1).await;
    until("the missing file is told", async || told(&node, "runtime.yaml")).await;
    let writer = tokio::spawn({
        let node = node.clone();
        async move { set_entry(&node, "first", "x", 1).await }
    });
    until("the write is held", async || node.migration().unwrap().in_flight >= 2).await;
    assert!(node.migration().unwrap().waiting_for_runtime);
    assert!(node.ready().is_err() && node.ring(RING).unwrap().get(1, Operation::Read).is_err());
    // The node reports the missing file, not a rejected heartbeat, because it has not contacted a store.
    let waits = problems::wait_for_problem(&node, "runtime_file_awaited").await;
    assert!(waits.text.contains("is waiting for its runtime file") && waits.subject == RING, "{waits}");
    assert!(problems::problem(&node, "primary_refuses_writes").is_none(), "{:?}", node.problems());
    // An invalid file does not let the node start.
    file.write("multi_kv_config: { primary: zookeeper }\n");
    until("the bad file is told", async || told(&node, "zookeeper")).await;
    assert!(node.migration().unwrap().waiting_for_runtime && !writer.is_finished());
    assert!(!touched(&fleet.memory), "nothing may be written before the primary is known");

    let mut events = node.events();
    file.write("multi_kv_config: { primary: memberlist, mirror_enabled: false }\n");
    writer.await.unwrap();
    fleet.complete().await;
    problems::wait_until_cleared(&node, "runtime_file_awaited").await;
    while let Some(event) = events.next().now_or_never().flatten() {
        let refused = matches!(&event, NodeEvent::ProblemBegan { code, .. } if *code == "primary_refuses_writes");
        assert!(!refused, "waiting must not be reported as a rejected write: {event:?}");
    }
    assert_eq!(standing(&node), (StoreName::MEMBERLIST, false, 1));
    assert!(!touched(&fleet.memory), "the static primary is not the one that the file names");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_after_the_section_is_removed_keeps_the_primary_on_the_disk() {
    let data = tempfile::tempdir().unwrap();
    let file = RuntimeFile::new("multi_kv_config: { primary: memberlist }\n");
    let mut fleet = Fleet::empty(customise(file.path()));
    let mut primary_at_start = async |has_file: bool, has_disk: bool| {
        let mut config = fleet.config(1);
        if !has_file {
            config.runtime_config.file.clear();
        }
        if has_disk {
            config.node.data_dir = data.path().display().to_string();
        }
        fleet.nodes.push(Node::builder(config).memory_store(fleet.memory.clone()).start().await.unwrap());
        fleet.complete().await;
        let node = fleet.take("node-1");
        let primary = node.primary_store();
        node.leave().await;
        primary
    };
    assert_eq!(primary_at_start(true, true).await, StoreName::MEMBERLIST);

    // No node has mirrored, so there is no migration record.
    file.write("# gone\n");
    assert_eq!(primary_at_start(true, true).await, StoreName::MEMBERLIST);
    assert_eq!(primary_at_start(false, true).await, StoreName::MEMBERLIST);
    assert_eq!(primary_at_start(true, false).await, StoreName::IN_MEMORY);

    file.write(FLIPPED_BACK);
    assert_eq!(primary_at_start(true, true).await, StoreName::IN_MEMORY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_with_an_invalid_file_uses_the_cached_last_good_config() {
    let data = tempfile::tempdir().unwrap();
    let file = RuntimeFile::new("multi_kv_config: { primary: memberlist, mirror_enabled: false }\n");
    let path = file.path();
    let data_dir = data.path().display().to_string();
    let shared = customise(path);
    let mut fleet = Fleet::empty(move |number, config| {
        shared(number, config);
        config.node.data_dir.clone_from(&data_dir);
    });
    let node = fleet.add(1).await;
    fleet.complete().await;
    node.leave().await;
    fleet.take("node-1");

    let bad: [fn(&RuntimeFile); 2] =
        [|file| file.overwrite_in_place("multi_kv_config: { primary: memb"), RuntimeFile::remove];
    for make in bad {
        make(&file);
        let node = fleet.add(1).await;
        set_entry(&node, "first", "x", 1).await;
        assert_eq!(standing(&node), (StoreName::MEMBERLIST, false, 1));
        let view = node.runtime_config().unwrap();
        assert!(!view.healthy && view.last_error.is_some(), "{view:?}");
        assert_eq!(view.config.multi_kv_config.primary, Some(StoreName::MEMBERLIST));
        fleet.complete().await;
        assert!(!touched(&fleet.memory));
        node.leave().await;
        fleet.take("node-1");
    }

    // The node ignores a corrupt cache and waits for the file.
    let cache = data.path().join(CACHE_FILE);
    let text = std::fs::read_to_string(&cache).unwrap().replace("memberlist", "inmemory");
    std::fs::write(&cache, text).unwrap();
    let node = fleet.add(1).await;
    until("the missing file is told", async || node.runtime_config().unwrap().last_error.is_some()).await;
    assert!(node.migration().unwrap().waiting_for_runtime);
    assert!(!touched(&fleet.memory));
    file.write(FLIPPED_BACK);
    fleet.complete().await;
    assert_eq!(standing(&node), (StoreName::IN_MEMORY, true, 0));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flip_and_a_rollback_do_not_wait_for_a_disk_that_hangs() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().display().to_string();
    let file = RuntimeFile::new(MIRROR);
    let base = customise(file.path());
    let fleet = Fleet::start(1, move |number, config| {
        base(number, config);
        config.node.data_dir = directory.clone();
    })
    .await;
    let cache = data.path().join(CACHE_FILE);
    until("the first configuration is saved", async || cache.exists()).await;

    // Opening a pipe for writing blocks until it has a reader.
    let pipe = data.path().join(format!("{CACHE_FILE}.tmp"));
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    for (text, primary) in [(FLIPPED, StoreName::MEMBERLIST), (FLIPPED_BACK, StoreName::IN_MEMORY)] {
        file.write(text);
        until("the node follows the file", async || fleet.nodes[0].primary_store() == primary).await;
    }

    assert!(std::fs::read_to_string(&pipe).unwrap().contains("memberlist"));
    let is_saved = async || std::fs::read_to_string(&cache).is_ok_and(|text| text.contains("inmemory"));
    until("the last configuration is saved", is_saved).await;
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn invalid_file_is_reported_and_ignored_at_every_step_until_fixed() {
        let file = RuntimeFile::new("multi_kv_config: {}\n");
        let fleet = Fleet::start(2, customise(file.path())).await;
        let workload = Workload::start(&fleet.nodes);
        for (good, expected) in [
            ("multi_kv_config: {}\n", (StoreName::IN_MEMORY, false, 0)),
            (MIRROR, (StoreName::IN_MEMORY, true, 0)),
            (FLIPPED, (StoreName::MEMBERLIST, true, 1)),
            (FLIPPED_BACK, (StoreName::IN_MEMORY, true, 2)),
            (FLIPPED, (StoreName::MEMBERLIST, true, 3)),
        ] {
            file.write(good);
            for node in &fleet.nodes {
                until(&format!("{good} is in force"), async || standing(node) == expected).await;
            }
            for bad in &BAD {
                let seen: Vec<_> = fleet.nodes.iter().map(record).collect();
                (bad.make)(&file);
                for (node, seen) in fleet.nodes.iter().zip(&seen) {
                    let view = || node.runtime_config().unwrap();
                    until(&format!("{} is noticed", bad.what), async || {
                        view().last_error.as_ref().is_some_and(|error| bad.told.iter().all(|text| error.contains(text)))
                    })
                    .await;
                    let view = view();
                    assert!(!view.healthy, "{}", bad.what);
                    let reason = view.last_error.clone().unwrap();
                    until(&format!("{} is told as an event", bad.what), async || {
                        let told = |event: &NodeEvent| matches!(event, NodeEvent::RuntimeConfigRefused { reason: told } if *told == reason);
                        seen.lock().unwrap().iter().any(told)
                    })
                    .await;
                    assert_eq!(standing(node), expected, "{} changed something", bad.what);
                    let page = node.metrics();
                    let metric = "runtime_config_last_reload_successful{config=\"annulus\"} 0";
                    assert!(page.lines().any(|line| line == metric), "{page}");
                }
                workload.wait_for_progress().await;
                for node in &fleet.nodes {
                    assert_eq!(standing(node), expected, "{} changed something", bad.what);
                }
                file.write(good);
                for node in &fleet.nodes {
                    until("the good file is taken again", async || node.runtime_config().unwrap().healthy).await;
                    assert!(node.runtime_config().unwrap().last_error.is_none());
                    assert_eq!(standing(node), expected);
                }
            }
        }
        workload.stop_and_verify(&fleet).await;
        fleet.stop().await;
    }
}

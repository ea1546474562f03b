//! Checks ordinary operations on rings and partition rings, in virtual time: replacing and draining an instance,
//! removing a partition's owner, and starting a second node with an id that is in use.

use std::path::Path;
use std::time::Duration;

use annulus::config::{Config, PartitionRingConfig, StoreKind, TokenStrategy};
use annulus::ring::partition::{OwnerHealth, PartitionState};
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, RING};
use annulus::{Node, Severity};
use annulus_testkit::checks::problems::problem;

use super::partition_vectors::ring_with_scheme;

const SECOND: Duration = Duration::from_secs(1);

/// Starts two nodes that each own one partition.
fn two_owners(several: bool) -> Cluster {
    let configure = move |_: usize, config: &mut Config| {
        config.partition_rings = vec![PartitionRingConfig::named("ingest").with(|ring| {
            ring.multi_partition_ownership = several;
            ring.delete_inactive_partition_after = 30 * SECOND;
        })];
    };
    let cluster = Cluster::builder(2).configure(configure).start();
    let ring = cluster.node(0).partition_ring("ingest").unwrap();
    cluster.until("both partitions are ACTIVE", || ring.snapshot().in_state(PartitionState::Active).count() == 2);
    cluster
}

fn wait_for_problem(cluster: &Cluster, number: usize, code: &str) -> String {
    cluster.until(code, || problem(cluster.node(number), code).is_some());
    problem(cluster.node(number), code).unwrap().text
}

#[test]
fn a_dead_owner_is_reported_and_its_partition_is_removed_once_it_is_forgotten() {
    for (several, owner) in [(false, "node-1"), (true, "node-1/1")] {
        let mut cluster = two_owners(several);
        let ring = cluster.node(0).partition_ring("ingest").unwrap();
        assert_eq!(ring.owner_health()[owner], OwnerHealth::Healthy);
        cluster.kill(1);
        let text = wait_for_problem(&cluster, 0, "partition_without_owner");
        assert!(text.contains(&format!("1 ({owner} is unhealthy)")), "{text}");

        assert!(cluster.run(cluster.node(0).ring(RING).unwrap().forget("node-1")).unwrap());
        cluster.run(ring.change_state(1, PartitionState::Inactive)).unwrap();
        let text = wait_for_problem(&cluster, 0, "partition_not_removed");
        assert!(text.contains(&format!("1 ({owner} is missing)")), "{text}");
        assert_eq!(problem(cluster.node(0), "partition_without_owner"), None);

        assert!(cluster.run(ring.forget_owner("node-1")).unwrap());
        assert!(!cluster.run(ring.forget_owner("node-1")).unwrap());
        cluster.until("the partition is removed", || ring.status().partitions.len() == 1);
        cluster.until("the problem is cleared", || problem(cluster.node(0), "partition_not_removed").is_none());
    }
}

#[test]
fn an_unknown_token_scheme_is_reported_and_derived_tokens_own_keys() {
    const KEY: &str = "partitions";
    let configure = |_: usize, config: &mut Config| {
        config.kv.store = StoreKind::InMemory;
        config.kv.prefix.clear();
        config.memberlist.join_members.clear();
        config.partition_rings = vec![PartitionRingConfig::named("ingest").with(|ring| ring.key = KEY.to_owned())];
    };
    let memory = Memory::default();
    memory.put_bytes(KEY, ring_with_scheme(5, 2));
    let store = memory.clone();
    let builder = Cluster::builder(1).configure(configure);
    let cluster = builder.build_with(move |_, builder| builder.memory_store(store.clone())).start();
    let text = wait_for_problem(&cluster, 0, "partition_tokens_unknown");
    assert!(text.contains("partitions: 5."), "{text}");

    memory.put_bytes(KEY, ring_with_scheme(5, 1));
    let ring = cluster.node(0).partition_ring("ingest").unwrap();
    cluster.until("both partitions have tokens", || ring.status().partitions.iter().map(|one| one.tokens).eq([512; 2]));
    assert!(ring.status().partitions[1].ownership > 0.1, "{:?}", ring.status());
    assert_eq!(problem(cluster.node(0), "partition_tokens_unknown"), None);
}

#[test]
fn a_restart_of_an_owner_is_not_reported_but_a_ring_without_an_active_partition_is() {
    let mut cluster = two_owners(false);
    let ring = cluster.node(0).partition_ring("ingest").unwrap();
    cluster.leave(1);
    cluster.advance(30 * SECOND);
    assert_eq!(ring.owner_health()["node-1"], OwnerHealth::Missing);
    assert_eq!(problem(cluster.node(0), "partition_without_owner"), None);
    cluster.restart(1);
    cluster.complete();

    // A partition owner that is forgotten while it still runs registers itself again.
    assert!(cluster.run(ring.forget_owner("node-1")).unwrap());
    cluster.advance(10 * SECOND);
    assert_eq!(ring.owner_health()["node-1"], OwnerHealth::Healthy);

    for partition in [0, 1] {
        cluster.run(ring.change_state(partition, PartitionState::Inactive)).unwrap();
    }
    wait_for_problem(&cluster, 1, "no_active_partition");
    cluster.run(ring.change_state(0, PartitionState::Active)).unwrap();
    cluster.until("the problem is cleared", || problem(cluster.node(1), "no_active_partition").is_none());
}

#[test]
fn a_successor_names_the_holder_of_its_tokens_and_claims_them_once_they_are_free() {
    let configure = |number: usize, config: &mut Config| {
        config.rings[0].token_generation_strategy = TokenStrategy::SpreadMinimizing;
        config.rings[0].num_tokens = 512;
        if number == 2 {
            config.node.id = "new-1".to_owned();
        }
    };
    let mut cluster = Cluster::builder(3).configure(configure).start();
    cluster.leave(2);
    cluster.until("node-1 has its tokens", || cluster.node(1).ring(RING).unwrap().own().unwrap().tokens == 512);
    cluster.advance(10 * SECOND);
    cluster.restart(2);
    cluster.advance(30 * SECOND);
    // `node-1` and `new-1` generate the same spread-minimizing tokens, and either may have ended up holding them.
    let tokens = |cluster: &Cluster, number: usize| cluster.node(number).ring(RING).unwrap().own().unwrap().tokens;
    let (holder, successor) = if tokens(&cluster, 1) == 0 { (2, 1) } else { (1, 2) };
    let id = cluster.node(holder).id().to_owned();
    cluster.kill(holder);
    let text = wait_for_problem(&cluster, successor, "tokens_held");
    assert!(text.contains(&id) && tokens(&cluster, successor) == 0, "{text}");

    cluster.run(cluster.node(0).ring(RING).unwrap().forget(&id)).unwrap();
    cluster.until("the successor has the tokens", || tokens(&cluster, successor) == 512);
    cluster.until("the successor is ready", || cluster.node(successor).ready().is_ok());
    assert_eq!(problem(cluster.node(successor), "tokens_held"), None);
}

/// Returns the read-only flag of `node-1` and the time of its last change, as `node` sees them.
fn read_only(node: &Node) -> (bool, i64) {
    let ring = node.ring(RING).unwrap().desc();
    (ring.instances["node-1"].read_only, ring.instances["node-1"].read_only_updated_timestamp)
}

fn restart(cluster: &mut Cluster, number: usize) {
    cluster.leave(number);
    cluster.advance(10 * SECOND);
    cluster.restart(number);
    cluster.complete();
}

#[test]
fn an_outdated_read_only_file_that_cannot_be_renamed_is_reported_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().display().to_string();
    let mut cluster =
        Cluster::builder(1).configure(move |_, config| config.node.data_dir.clone_from(&data_dir)).start();
    let set = |wanted| cluster.run(cluster.node(0).ring(RING).unwrap().set_read_only(wanted)).unwrap();
    set(true);
    set(false);

    // Directories in place of the new files leave only deleting, as a full btrfs does.
    for suffix in ["tmp", "outdated"] {
        std::fs::create_dir(directory.path().join(format!("ring.read-only.{suffix}"))).unwrap();
    }
    set(true);
    cluster.until("the outdated file is deleted", || !directory.path().join("ring.read-only").exists());
    restart(&mut cluster, 0);
    assert!(problem(cluster.node(0), "read_only_file_not_used").is_some());
}

#[test]
fn read_only_survives_a_restart_with_a_tokens_file_or_a_data_directory() {
    type Place = fn(&Path, &mut Config);
    let places: [(&str, Place); 2] = [
        ("tokens.read-only", |at, config| config.rings[0].tokens_file_path = at.join("tokens").display().to_string()),
        ("ring.read-only", |at, config| config.node.data_dir = at.display().to_string()),
    ];
    for (file, place) in places {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let configure = move |number: usize, config: &mut Config| {
            if number == 1 {
                place(&path, config);
            }
        };
        let mut cluster = Cluster::builder(2).configure(configure).start();
        for wanted in [true, false] {
            cluster.run(cluster.node(1).ring(RING).unwrap().set_read_only(wanted)).unwrap();
            let before = read_only(cluster.node(1));
            restart(&mut cluster, 1);
            assert_eq!((before.0, read_only(cluster.node(0))), (wanted, before), "{file}");
        }

        std::fs::write(directory.path().join(file), "{").unwrap();
        restart(&mut cluster, 1);
        assert!(problem(cluster.node(1), "read_only_file_not_used").is_some(), "{file}");

        // A directory in place of the temporary file makes saving fail.
        let obstacle = directory.path().join(format!("{file}.tmp"));
        std::fs::create_dir(&obstacle).unwrap();
        cluster.run(cluster.node(1).ring(RING).unwrap().set_read_only(true)).unwrap();
        assert!(problem(cluster.node(1), "not_saved").is_some(), "{file}");
        std::fs::remove_dir(&obstacle).unwrap();
        cluster.until("the flag is saved", || problem(cluster.node(1), "not_saved").is_none());
        restart(&mut cluster, 1);
        assert!(read_only(cluster.node(0)).0, "{file}");
    }
}

/// Starts three nodes and stops the third, which takes the id of `node-1` at its next start.
fn before_a_duplicate(store: StoreKind) -> Cluster {
    let starts = std::cell::Cell::new(0);
    let configure = move |number: usize, config: &mut Config| {
        config.kv.store = store;
        config.rings[0].min_ready_duration = SECOND;
        config.memberlist.join_members.truncate(if store == StoreKind::Memberlist { 2 } else { 0 });
        if number == 2 && starts.replace(1) == 1 {
            config.node.id = "node-1".to_owned();
        }
    };
    let memory = Memory::default();
    let builder = Cluster::builder(3).configure(configure);
    let mut cluster = builder.build_with(move |_, builder| builder.memory_store(memory.clone())).start();
    cluster.leave(2);
    cluster.advance(10 * SECOND);
    cluster
}

#[test]
fn a_restart_at_another_address_after_a_crash_is_ready_within_two_heartbeats() {
    for store in [StoreKind::Memberlist, StoreKind::InMemory] {
        let mut cluster = before_a_duplicate(store);
        cluster.kill(1);
        cluster.restart(2);
        cluster.advance(2 * cluster.node(2).config().rings[0].heartbeat_period);
        assert_eq!(cluster.node(2).ready(), Ok(()), "{store}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn the_later_of_two_nodes_with_one_id_is_never_ready() {
        for store in [StoreKind::Memberlist, StoreKind::InMemory] {
            let mut cluster = before_a_duplicate(store);
            cluster.restart(2);
            for _ in 0..1000 {
                assert!(cluster.node(2).ready().is_err(), "{store} at {:?}", cluster.elapsed());
                assert_eq!(cluster.node(1).ready(), Ok(()), "{store}");
                cluster.advance(SECOND / 5);
            }
            let problems = cluster.node(2).problems();
            assert!(problems.iter().any(|problem| problem.severity == Severity::NotReady), "{problems:?}");
            cluster.kill(1);
            cluster.advance(200 * SECOND);
            // Problems expire by the virtual clock, which is visible only inside `run`.
            assert_eq!(cluster.run(async { cluster.node(2).ready() }), Ok(()), "{store}");
        }
    }
}

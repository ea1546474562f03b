//! Checks the lease records of format 4: a table during and after a move, and the file with the sum of its epochs.

use std::fs;
use std::path::Path;
use std::time::Duration;

use annulus::sharding::{OwnedShard, ShardStatus};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus_testkit::checks::releases::{recording, released};
use serde_json::json;
use tempfile::TempDir;

use super::{RECORDED_AT, STORES, assert_encoded_again, disk_with, dump, read_json, reopen, shards, table, write_json};

const TABLE: &str = "leased";
const NEW_STORE: &str = STORES[1];

/// Returns a builder for nodes that keep their ring in gossip, and their leases in `backends`.
fn leasing(nodes: usize, backends: &[MemoryBackend; 2], disk: &TempDir) -> ClusterBuilder {
    let backends = backends.clone();
    let disk = disk.path().to_owned();
    Cluster::builder(nodes)
        .configure(move |number, config| {
            config.kv.lease_stores = STORES.map(str::to_owned).into();
            config.node.data_dir = disk.join(number.to_string()).display().to_string();
        })
        .build_with(move |_, node| node.backend(STORES[0], backends[0].clone()).backend(NEW_STORE, backends[1].clone()))
        .service(|node, _| async move {
            // The tests see a refused store in the node's problems.
            _ = table(&node, TABLE).start(|shard: OwnedShard| async move { drop(shard.stopping().await) }).await;
        })
}

fn record(fixture: &Path) {
    let backends = Default::default();
    let disk = TempDir::new().unwrap();
    let cluster = leasing(3, &backends, &disk).start();
    cluster.advance(RECORDED_AT / 2);
    let save = |stage: &str| {
        for (name, backend) in STORES.iter().zip(&backends) {
            cluster.run(dump(backend, &fixture.join(stage), name));
        }
    };
    write_json(fixture, "reported", &json!(shards(cluster.node(0))[TABLE]));

    // The move waits for the paused node.
    cluster.pause(2);
    let router = cluster.node(0).shard_tables().remove(0);
    let moving = cluster.spawn(0, async move { router.move_leases(NEW_STORE).await });
    cluster.advance(Duration::from_secs(2));
    assert!(!moving.is_finished());
    save("moving");

    cluster.resume(2);
    cluster.run(moving).unwrap().unwrap();
    save("moved");

    let name = epochs_file(&disk.path().join("0"));
    fs::copy(disk.path().join("0").join(&name), fixture.join(name)).unwrap();
}

fn epochs_file(folder: &Path) -> String {
    let mut names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.find(|name| name.ends_with(".epochs")).unwrap()
}

fn assert_leases_continue_in_the_new_store(fixture: &Path, stage: &str) {
    let recorded: Vec<ShardStatus> = read_json(fixture, "reported");
    let backends = Default::default();
    let disk = disk_with(fixture, &epochs_file(fixture));
    // Another seed gives the new process another session.
    let cluster = reopen(leasing(0, &backends, &disk).seed(2), &fixture.join(stage), &backends);
    let node = cluster.node(0);

    cluster.until("node-0 runs every shard from the new store", || {
        node.shard_tables().first().map(|table| table.status()).is_some_and(|status| {
            status.shards.iter().all(|shard| shard.owner.as_deref() == Some("node-0"))
                && status.lease_stores.is_some_and(|stores| stores.has_moved_to(NEW_STORE))
        })
    });
    for (now, before) in shards(node)[TABLE].iter().zip(&recorded) {
        assert!(before.epoch > 0 && now.epoch > before.epoch, "{stage}: {before:?} became {now:?}");
    }
    STORES.iter().for_each(|name| assert_encoded_again(node, &fixture.join(stage), name));
}

fn assert_epochs_file_reveals_empty_stores(fixture: &Path) {
    let disk = disk_with(fixture, &epochs_file(fixture));
    let cluster = reopen(leasing(0, &Default::default(), &disk), fixture, &[]);
    let is_refused = || cluster.node(0).problems().iter().any(|problem| problem.code == "lease_store_refused");
    cluster.until("the empty stores are refused", is_refused);
}

#[test]
fn released_lease_moves_finish_and_keep_their_epochs() {
    if let Some(fixture) = recording("lease-moves") {
        record(&fixture);
    }
    for fixture in released("lease-moves") {
        assert_leases_continue_in_the_new_store(&fixture, "moving");
        assert_leases_continue_in_the_new_store(&fixture, "moved");
        assert_epochs_file_reveals_empty_stores(&fixture);
    }
}

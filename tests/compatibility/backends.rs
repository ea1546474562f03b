//! Checks the data that format 3 added: shard claims, leases, migrations between custom stores and read-only flags.
//!
//! `tests/releases/COMMIT/shards` and `custom-stores` hold the output of [`record_shards`] and [`record_migration`] at
//! that commit: every key of each backend in `NAME.json`, and the files of `node-0`. The nodes run in virtual time.
//! The submodules check the additions of later formats in the same way.

#[cfg(feature = "slow")]
mod kubernetes;
mod lease_moves;
mod partitions;
mod plans;
mod queued_deletes;
mod root;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use annulus::Node;
use annulus::config::StoreName;
use annulus::migration::{Epoch, Stage};
use annulus::node::GuideOrder;
use annulus::sharding::{LeaseStore, OwnedShard, ShardState, ShardStatus, Sharding, ShardingBuilder};
use annulus::stores::backend::{Backend, Consistency};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus_core::claims::lease_record::{Lane, Record};
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::cluster::guided::wait_for;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::TempDir;

/// The virtual time at which a recording ends and its readers start.
const RECORDED_AT: Duration = Duration::from_secs(300);

pub(super) const STORES: [&str; 2] = ["redis", "postgres"];
const TABLES: [&str; 2] = ["leased", "plain"];

const DECISION: &str = "migration.postgres.redis.json";
const RUNTIME_COPY: &str = "runtime-config.last-good.yaml";
const READ_ONLY: &str = "ring.read-only";

/// The shards of each table, as a node reports them.
type Shards = BTreeMap<String, Vec<ShardStatus>>;

fn write_json(fixture: &Path, name: &str, value: &serde_json::Value) {
    fs::create_dir_all(fixture).unwrap();
    fs::write(fixture.join(format!("{name}.json")), format!("{value:#}\n")).unwrap();
}

fn read_json<T: DeserializeOwned>(fixture: &Path, name: &str) -> T {
    serde_json::from_slice(&fs::read(fixture.join(format!("{name}.json"))).unwrap()).unwrap()
}

pub(super) async fn dump(backend: &impl Backend, fixture: &Path, name: &str) {
    let mut values = BTreeMap::new();
    for (key, _) in backend.list("", Consistency::Linearizable).await.unwrap() {
        let stored = backend.get(&key, Consistency::Linearizable).await.unwrap().unwrap();
        values.insert(key, BASE64_STANDARD.encode(stored.value));
    }
    write_json(fixture, name, &json!(values));
}

fn dumped(fixture: &Path, name: &str) -> BTreeMap<String, Vec<u8>> {
    let values: BTreeMap<String, String> = read_json(fixture, name);
    values.into_iter().map(|(key, value)| (key, BASE64_STANDARD.decode(value).unwrap())).collect()
}

/// Starts `node-0` at the time of the recording, after loading the dumps of `backends`.
pub(super) fn reopen(builder: ClusterBuilder, fixture: &Path, backends: &[MemoryBackend]) -> Cluster {
    reopen_at(RECORDED_AT, builder, fixture, backends)
}

fn reopen_at(time: Duration, builder: ClusterBuilder, fixture: &Path, backends: &[MemoryBackend]) -> Cluster {
    let mut cluster = builder.start();
    cluster.advance(time);
    for (name, backend) in STORES.iter().zip(backends) {
        for (key, value) in dumped(fixture, name) {
            cluster.run(backend.write(&key, value, None)).unwrap().unwrap();
        }
    }
    cluster.add();
    cluster
}

/// Catches a field that is dropped on reading, which the assertions on known fields would miss.
fn assert_encoded_again(node: &Node, fixture: &Path, name: &str) {
    for (key, stored) in dumped(fixture, name) {
        let key = key.strip_prefix(&node.config().kv.root).unwrap();
        let encoded = if let Some((_, record)) = key.split_once("-leases/leased/") {
            let lane = match record.strip_prefix("sessions/") {
                Some(id) => Lane::Watch(id.parse().unwrap()),
                None if record == "mark" => Lane::Mark,
                None => Lane::Table,
            };
            assert_eq!(lane.key(), record);
            Record::decode(lane, &stored).unwrap().encode()
        } else {
            let codec = node.codecs().for_key(key).unwrap_or_else(|| panic!("{key} has no codec"));
            codec.encode(&codec.decode(&stored).unwrap()).unwrap()
        };
        assert_eq!(encoded, stored, "{key} in {fixture:?}");
    }
}

fn table(node: &Node, name: &str) -> ShardingBuilder {
    let builder = Sharding::builder(&node.ring(RING).unwrap(), name, 8);
    if name == "leased" { builder.leases(LeaseStore::node(), Duration::from_secs(10)) } else { builder }
}

fn running_shards(nodes: usize, backend: &MemoryBackend) -> ClusterBuilder {
    with_tables(Cluster::builder(nodes).backend(STORES[0], backend.clone()))
}

fn with_tables(builder: ClusterBuilder) -> ClusterBuilder {
    builder.configure(|_, config| config.rings[0].num_tokens = 8).service(|node, _| async move {
        for name in TABLES {
            table(&node, name).start(|shard: OwnedShard| async move { drop(shard.stopping().await) }).await.unwrap();
        }
    })
}

fn shards(node: &Node) -> Shards {
    node.shard_tables().iter().map(|table| (table.name().to_owned(), table.status().shards)).collect()
}

fn all_run_on(node: &Node, owners: &[&str]) -> bool {
    let runs = |shard: &ShardStatus| {
        shard.state() == ShardState::Running && shard.owner.as_deref().is_some_and(|owner| owners.contains(&owner))
    };
    let tables = shards(node);
    tables.len() == TABLES.len() && tables.values().flatten().all(runs)
}

/// Records two tables, with and without leases, after one node has left and another has crashed.
fn record_shards(fixture: &Path) {
    let backend = MemoryBackend::default();
    let mut cluster = running_shards(4, &backend).start();
    cluster.advance(RECORDED_AT / 3);
    assert!(cluster.leave(3).is_empty());
    cluster.kill(2);
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());
    assert!(all_run_on(cluster.node(0), &["node-0", "node-1"]));
    cluster.run(dump(&backend, fixture, STORES[0]));
    write_json(fixture, "reported", &json!(shards(cluster.node(0))));
}

#[test]
fn released_shard_claims_and_leases_keep_their_owners_and_epochs() {
    if let Some(fixture) = recording("shards") {
        record_shards(&fixture);
    }
    for fixture in released("shards") {
        let mut recorded: Shards = read_json(&fixture, "reported");
        // A router that has seen only one claim of each owner knows no load yet.
        recorded.values_mut().flatten().for_each(|shard| shard.load = None);
        let backend = MemoryBackend::default();
        let gateway = Cluster::builder(0).backend(STORES[0], backend.clone()).configure(|_, config| {
            config.node.id = "gateway".to_owned();
            config.rings[0].join = false;
        });
        let cluster = reopen(gateway, &fixture, &[backend]);
        for name in TABLES {
            cluster.run(table(cluster.node(0), name).start_router()).unwrap();
        }
        cluster.until("the claims are read", || all_run_on(cluster.node(0), &["node-0", "node-1"]));
        assert_eq!(shards(cluster.node(0)), recorded);
        assert_encoded_again(cluster.node(0), &fixture, STORES[0]);
        drop(cluster);

        // Another seed gives the new process another session.
        let backend = MemoryBackend::default();
        let cluster = reopen(running_shards(0, &backend).seed(2), &fixture, &[backend]);
        assert_takes_over(&cluster, &recorded);
    }
}

fn assert_takes_over(cluster: &Cluster, recorded: &Shards) {
    cluster.until("node-0 takes over every shard", || all_run_on(cluster.node(0), &["node-0"]));
    for (now, before) in shards(cluster.node(0))["leased"].iter().zip(&recorded["leased"]) {
        assert!(before.epoch > 0 && now.epoch > before.epoch, "{before:?} became {now:?}");
    }
}

/// Returns a builder for nodes that migrate from `redis` to `postgres` and keep their files below `disk`.
fn migrating(nodes: usize, disk: &TempDir) -> (ClusterBuilder, [MemoryBackend; 2]) {
    let backends = STORES.map(|_| MemoryBackend::default());
    let disk = disk.path().to_owned();
    let builder = Cluster::builder(nodes).backend(STORES[0], backends[0].clone());
    let builder = builder.backend(STORES[1], backends[1].clone()).configure(move |number, config| {
        let [from, to] = STORES.map(|name| name.parse::<StoreName>().unwrap());
        config.kv.set_multi(from, to);
        config.migration.enabled = true;
        config.migration.steady_for = Duration::from_secs(10);
        config.node.data_dir = disk.join(number.to_string()).display().to_string();
        config.rings[0].num_tokens = 8;
    });
    (builder, backends)
}

fn with_runtime_file(builder: ClusterBuilder, file: &Path) -> ClusterBuilder {
    let file = file.display().to_string();
    builder.configure(move |_, config| config.runtime_config.file = vec![file.clone()])
}

/// Records a fleet that has flipped, and in which `node-0` is read-only.
fn record_migration(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let runtime = disk.path().join("runtime.yaml");
    fs::write(&runtime, "multi_kv_config: { mirror_enabled: false }\n").unwrap();
    let (builder, backends) = migrating(3, &disk);
    let cluster = with_runtime_file(builder, &runtime).start();
    let node = cluster.node(0);
    cluster
        .run(node.guide_strict(GuideOrder { reason: "fixture".to_owned(), ..GuideOrder::to(Stage::Flipped) }))
        .unwrap();
    wait_for(&cluster, 0, Stage::Flipped);
    fs::write(&runtime, "multi_kv_config: { mirror_enabled: true, primary: postgres }\n").unwrap();
    cluster.run(node.ring(RING).unwrap().set_read_only(true)).unwrap();
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());
    for (name, backend) in STORES.iter().zip(&backends) {
        cluster.run(dump(backend, fixture, name));
    }
    write_json(fixture, "reported", &json!(node.guide_log().unwrap().epochs));
    for file in [DECISION, RUNTIME_COPY, READ_ONLY] {
        fs::copy(disk.path().join("0").join(file), fixture.join(file)).unwrap();
    }
}

/// Returns a disk on which `node-0` has only this file.
fn disk_with(fixture: &Path, file: &str) -> TempDir {
    let disk = TempDir::new().unwrap();
    fs::create_dir(disk.path().join("0")).unwrap();
    fs::copy(fixture.join(file), disk.path().join("0").join(file)).unwrap();
    disk
}

fn has_flipped(node: &Node) -> bool {
    node.primary_store().to_string() == STORES[1] && node.migration().unwrap().mirror_enabled
}

fn assert_stored_decisions_apply(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let (builder, backends) = migrating(0, &disk);
    let cluster = reopen(builder, fixture, &backends);
    let node = cluster.node(0);
    cluster.until("the node follows the stored decisions", || has_flipped(node));
    let log = node.guide_log().unwrap();
    assert!(log.breaks.is_empty(), "the hashes of the decisions have changed: {log:?}");
    let [from, to] = STORES.map(|name| name.parse().unwrap());
    let reported = read_json::<Vec<Epoch>>(fixture, "reported").into_iter().map(|epoch| Epoch { from, to, ..epoch });
    assert_eq!(log.epochs, reported.collect::<Vec<_>>());
    STORES.iter().for_each(|name| assert_encoded_again(node, fixture, name));
}

fn assert_saved_decision_applies(fixture: &Path) {
    let disk = disk_with(fixture, DECISION);
    let (builder, backends) = migrating(0, &disk);
    backends.iter().for_each(|backend| backend.set_available(false));
    let cluster = reopen(builder, fixture, &[]);
    cluster.until("the node follows its saved decision", || has_flipped(cluster.node(0)));
    assert_eq!(cluster.node(0).guided_move().unwrap().stage, Stage::Flipped);
}

fn assert_runtime_copy_applies(fixture: &Path) {
    let disk = disk_with(fixture, RUNTIME_COPY);
    let cluster = reopen(with_runtime_file(migrating(0, &disk).0, &disk.path().join("missing.yaml")), fixture, &[]);
    cluster.until("the node follows its copy of the runtime file", || has_flipped(cluster.node(0)));
}

fn assert_read_only_flag_applies(fixture: &Path) {
    let disk = disk_with(fixture, READ_ONLY);
    let cluster = reopen(migrating(0, &disk).0, fixture, &[]);
    let ring = cluster.node(0).ring(RING).unwrap();
    cluster.until("the instance is read-only", || ring.desc().instances.get("node-0").is_some_and(|it| it.read_only));
}

#[test]
fn released_decisions_and_files_of_custom_stores_each_restore_their_state() {
    if let Some(fixture) = recording("custom-stores") {
        record_migration(&fixture);
    }
    for fixture in released("custom-stores") {
        assert_stored_decisions_apply(&fixture);
        assert_saved_decision_applies(&fixture);
        assert_runtime_copy_applies(&fixture);
        assert_read_only_flag_applies(&fixture);
    }
}

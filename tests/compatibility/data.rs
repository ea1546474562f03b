//! Checks that the files and store values written by each release can still be read without loss.
//!
//! `tests/releases/COMMIT/consul` and `etcd` hold the output of [`record`] at that commit: the files of `node-1`, and
//! every key of the store in `store.json`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::{Config, PartitionRingConfig};
use annulus::kv::{Counter, LwwMap, LwwRegister, LwwSet, MergeMap, Mergeable, StoreKind, Writer};
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::ring::partition::PartitionState;
use annulus::ring::{Desc, InstanceState};
use annulus::{JSON_PREFIX, Node, NodeBuilder};
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::cluster::fleet::{
    self, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, two_stores, until, until_with_state,
};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The first release. It had no partition rings, no guided migration, and only the value type `LwwMap`.
const FORMAT_1: &str = "47145ca";

const TOKENS: &str = "tokens.json";
const FILES: [&str; 3] = [TOKENS, "runtime-config.last-good.yaml", "migration.json"];
const PARTITIONS: &str = "partitions";

/// The keys of a store, with their values in base64.
type Dump = BTreeMap<String, String>;

enum Server {
    Consul(Consul),
    Etcd(Etcd),
}

impl Server {
    fn start(kind: StoreKind) -> Option<Self> {
        if kind == StoreKind::Consul { Consul::start().map(Self::Consul) } else { Etcd::start().map(Self::Etcd) }
    }

    fn host(&self) -> String {
        match self {
            Self::Consul(consul) => consul.host(),
            Self::Etcd(etcd) => etcd.host(),
        }
    }

    fn load(&self, dump: &Dump) {
        for (key, value) in dump {
            let value = BASE64_STANDARD.decode(value).unwrap();
            match self {
                Self::Consul(consul) => {
                    assert!(consul.request("PUT", &format!("/v1/kv/{key}"), &value).contains("true"));
                }
                Self::Etcd(etcd) => etcd.put(key, &value),
            }
        }
    }

    fn dump(&self) -> Dump {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        match self {
            Self::Consul(consul) => {
                let response = consul.request("GET", "/v1/kv/?recurse", b"");
                let pairs: Vec<Value> = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
                pairs.iter().map(|pair| (text(&pair["Key"]), text(&pair["Value"]))).collect()
            }
            Self::Etcd(etcd) => {
                let all = etcd.call("/v3/kv/range", &json!({ "key": "AA==", "range_end": "AA==" }));
                let key =
                    |pair: &Value| String::from_utf8(BASE64_STANDARD.decode(text(&pair["key"])).unwrap()).unwrap();
                all["kvs"].as_array().unwrap().iter().map(|pair| (key(pair), text(&pair["value"]))).collect()
            }
        }
    }
}

/// Configures a node that migrates from `kind` to gossip and keeps its files in `folder`.
fn configure(config: &mut Config, (kind, host): (StoreKind, &str), folder: &Path, runtime: &str) {
    two_stores(config, kind, StoreKind::Memberlist);
    host.clone_into(&mut config.kv.consul.host);
    config.kv.etcd.endpoints = vec![host.to_owned()];
    config.runtime_config.file = vec![runtime.to_owned()];
    config.migration.enabled = true;
    config.node.data_dir = folder.display().to_string();
    config.rings[0].tokens_file_path = folder.join(TOKENS).display().to_string();
    config.rings[0].num_tokens = 8;
    config.partition_rings = vec![PartitionRingConfig::named(PARTITIONS).with(|ring| {
        ring.instance_ring = RING.to_owned();
        ring.join = false;
        ring.min_partition_owners_duration = Duration::ZERO;
    })];
}

pub(super) fn with_value_types(builder: NodeBuilder) -> NodeBuilder {
    let builder = builder.values::<LwwMap<u32>>("map/").values::<LwwSet>("set/").values::<Counter>("counter/");
    builder.values::<LwwRegister<String>>("register/").values::<MergeMap<Counter>>("nested/")
}

pub(super) fn document() -> Value {
    json!({ "text": "grüß", "list": [1, -2, 0.5, null, true] })
}

async fn write<T>(node: &Node, prefix: &str, change: impl Fn(&mut T) + Send + Sync)
where
    T: Mergeable + Default + Serialize + DeserializeOwned,
{
    let change = |value: &mut T| {
        change(value);
        Ok::<(), String>(())
    };
    node.kv::<T>(prefix).update("a", change).await.unwrap();
}

async fn read<T: Mergeable + Serialize + DeserializeOwned>(node: &Node, prefix: &str) -> T {
    node.kv::<T>(prefix).get("a").await.unwrap().unwrap_or_else(|| panic!("{prefix}a is missing"))
}

/// Writes every kind of value and file, and copies them to `fixture`.
async fn record(kind: StoreKind, fixture: &Path) {
    let server = Server::start(kind).unwrap();
    let runtime = RuntimeFile::new(MIRROR);
    let disks = TempDir::new().unwrap();
    let host = server.host();
    let path = runtime.path();
    let folder = disks.path().to_owned();
    let mut fleet = Fleet::empty(move |number, config| {
        let folder = folder.join(number.to_string());
        fs::create_dir_all(&folder).unwrap();
        configure(config, (kind, &host), &folder, &path);
        let partitions = &mut config.partition_rings[0];
        partitions.join = true;
        partitions.partitions = vec![number.try_into().unwrap()];
        partitions.remove_owner_on_shutdown = true;
    });
    for number in 1..=3 {
        fleet.nodes.push(with_value_types(fleet.builder(number)).start().await.unwrap());
    }
    fleet.complete().await;
    let node = fleet.nodes[0].clone();
    let partitions = node.partition_ring(PARTITIONS).unwrap();
    partitions.wait_until(|ring| ring.in_state(PartitionState::Active).count() == 3).await.unwrap();
    partitions.change_state(3, PartitionState::Inactive).await.unwrap();
    fleet.nodes[1].ring(RING).unwrap().set_read_only(true).await.unwrap();
    assert!(fleet.take("node-3").leave().await.unfinished.is_empty());

    write(&node, JSON_PREFIX, |map: &mut LwwMap<Value>| map.insert(Now::read(), "document", document())).await;
    write(&node, "map/", |map: &mut LwwMap<u32>| {
        map.insert(Now::read(), "kept", 7);
        map.insert(Now::read(), "removed", 8);
    })
    .await;
    write(&node, "map/", |map: &mut LwwMap<u32>| _ = map.remove(Now::read(), "removed")).await;
    write(&node, "set/", |set: &mut LwwSet| ["kept", "removed"].into_iter().for_each(|it| set.insert(Now::read(), it)))
        .await;
    write(&node, "set/", |set: &mut LwwSet| _ = set.remove(Now::read(), "removed")).await;
    let writer = Writer::new("node-1");
    write(&node, "counter/", |counter: &mut Counter| {
        counter.increment(&writer, 10);
        counter.decrement(&Writer::new("node-2"), 3);
    })
    .await;
    write(&node, "register/", |it: &mut LwwRegister<String>| it.set(Now::read(), "latest".to_owned())).await;
    write(&node, "nested/", |map: &mut MergeMap<Counter>| map.update("hits", |hits| hits.increment(&writer, 5))).await;

    for goal in [Stage::Dual, Stage::Shadow] {
        let order = GuideOrder { reason: "fixture".to_owned(), ..GuideOrder::to(goal) };
        until("the order is accepted", async || node.guide_strict(order.clone()).await.is_ok()).await;
        let is_done = async || node.guide_status().await.is_some_and(|it| !it.leads) && node.stage() == Some(goal);
        until("the fleet reaches the stage", is_done).await;
    }
    fleet.wait_for_heartbeats().await;
    fleet.stop().await;

    fs::create_dir_all(fixture).unwrap();
    FILES.iter().for_each(|file| _ = fs::copy(disks.path().join("1").join(file), fixture.join(file)).unwrap());
    fs::write(fixture.join("store.json"), format!("{:#}\n", json!(server.dump()))).unwrap();
}

/// One release's data from one store.
struct Fixture(PathBuf);

impl Fixture {
    fn all(kind: StoreKind) -> Vec<Self> {
        let all: Vec<Self> = released(&kind.to_string()).into_iter().map(Self).collect();
        assert!(all.iter().any(Self::is_format_1) && !all.iter().all(Self::is_format_1), "a format has no fixture");
        all
    }

    fn is_format_1(&self) -> bool {
        self.0.parent().unwrap().ends_with(FORMAT_1)
    }

    fn json<T: DeserializeOwned>(&self, file: &str) -> T {
        serde_json::from_slice(&fs::read(self.0.join(file)).unwrap()).unwrap()
    }

    fn tokens(&self) -> Vec<u32> {
        serde_json::from_value(self.json::<Value>(TOKENS)["tokens"].take()).unwrap()
    }

    /// Starts `node-1` on a copy of these files, with a runtime file that does not exist.
    async fn start(&self, store: (StoreKind, &str), files: &[&str], join: bool) -> (Node, TempDir) {
        let disk = TempDir::new().unwrap();
        for file in files.iter().filter(|file| !self.is_format_1() || **file != "migration.json") {
            fs::copy(self.0.join(file), disk.path().join(file)).unwrap();
        }
        let mut config = fleet::config(1);
        configure(&mut config, store, disk.path(), disk.path().join("missing.yaml").to_str().unwrap());
        config.rings[0].join = join;
        (with_value_types(Node::builder(config)).start().await.unwrap(), disk)
    }

    async fn assert_own_tokens(&self, node: &Node) {
        let ring = node.ring(RING).unwrap();
        until("node-1 writes a heartbeat", async || ring.own().is_some_and(|own| own.heartbeats > 0)).await;
        let own = || ring.desc().instances.get("node-1").map(|own| own.tokens.to_vec());
        until_with_state("node-1 has its tokens", own, async || own() == Some(self.tokens())).await;
    }

    fn assert_ring(&self, ring: &Desc) {
        let summary = |id: &str| {
            let it = ring.instances.get(id).unwrap();
            assert!(it.timestamp >= it.registered_timestamp && it.registered_timestamp > 1_700_000_000, "{it:?}");
            (it.state, &*it.zone, &*it.addr, it.tokens.len(), it.read_only)
        };
        assert_eq!(summary("node-1"), (InstanceState::Active, "zone-a", "127.0.0.1:20001", 8, false));
        assert_eq!(summary("node-2"), (InstanceState::Active, "zone-b", "127.0.0.1:20002", 8, !self.is_format_1()));
        assert_eq!(summary("node-3"), (InstanceState::Left, "zone-c", "127.0.0.1:20003", 0, false));
        assert_eq!(*ring.instances.get("node-1").unwrap().tokens, *self.tokens());
    }

    async fn assert_values(&self, node: &Node) {
        self.assert_ring(node.store().get(RING_KEY).await.unwrap().unwrap().value.downcast_ref().unwrap());
        assert_eq!(read::<LwwMap<Value>>(node, JSON_PREFIX).await.get("document"), Some(&document()));
        let map = read::<LwwMap<u32>>(node, "map/").await;
        assert_eq!(map.iter().collect::<Vec<_>>(), [("kept", &7)]);
        if self.is_format_1() {
            return;
        }
        assert_eq!(read::<LwwSet>(node, "set/").await.iter().collect::<Vec<_>>(), ["kept"]);
        assert_eq!(read::<Counter>(node, "counter/").await.value(), 7);
        assert_eq!(read::<LwwRegister<String>>(node, "register/").await.get().unwrap(), "latest");
        assert_eq!(read::<MergeMap<Counter>>(node, "nested/").await.get("hits").unwrap().value(), 5);

        let partitions = node.partition_ring(PARTITIONS).unwrap();
        let in_state = |state| partitions.snapshot().in_state(state).collect::<Vec<_>>();
        until("the partitions are read", async || in_state(PartitionState::Active) == [1, 2]).await;
        assert_eq!(in_state(PartitionState::Inactive), [3]);
        assert_eq!(partitions.snapshot().desc().owners.len(), 3, "two owners and a tombstone");

        until("the decisions are read", async || node.guide_log().is_some_and(|log| !log.epochs.is_empty())).await;
        let log = node.guide_log().unwrap();
        assert!(log.breaks.is_empty(), "the hashes of the decisions have changed: {log:?}");
        assert!(log.epochs.len() > 1 && log.epochs.iter().any(|epoch| epoch.reason == "fixture"), "{log:?}");
        assert_eq!(log.epochs.last().unwrap().stage, Stage::Shadow);
    }
}

async fn values_open_whole(kind: StoreKind) {
    if let Some(fixture) = recording(&kind.to_string()) {
        record(kind, &fixture).await;
    }
    for fixture in Fixture::all(kind) {
        let Some(server) = Server::start(kind) else { return };
        server.load(&fixture.json("store.json"));
        let (reader, _disk) = fixture.start((kind, &server.host()), &FILES[1..2], false).await;
        fixture.assert_values(&reader).await;
        reader.stop().await;

        // Without its tokens file, the instance can only have found its tokens in the stored ring.
        let (instance, _disk) = fixture.start((kind, &server.host()), &FILES[1..2], true).await;
        fixture.assert_own_tokens(&instance).await;
        instance.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_values_in_consul_decode_without_loss() {
    values_open_whole(StoreKind::Consul).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_values_in_etcd_decode_without_loss() {
    values_open_whole(StoreKind::Etcd).await;
}

/// Catches a field that is dropped on reading, which the assertions on known fields would miss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_values_are_encoded_again_to_the_same_bytes() {
    for fixture in [StoreKind::Consul, StoreKind::Etcd].into_iter().flat_map(Fixture::all) {
        let (node, _disk) = fixture.start((StoreKind::InMemory, ""), &[], false).await;
        let dump: Dump = fixture.json("store.json");
        // Format 4 added the migration record.
        let other_keys = dump.keys().filter(|key| !key.ends_with("/record"));
        assert_eq!(other_keys.count(), if fixture.is_format_1() { 3 } else { 9 }, "{:?}", dump.keys());
        for (key, stored) in dump {
            // The record's key names the stores, and this node has another primary.
            let key = key.replace("/consul.", "/inmemory.").replace("/etcd.", "/inmemory.");
            let codec = node.codecs().for_key(&key).unwrap_or_else(|| panic!("{key} has no codec"));
            let value = codec.decode(&BASE64_STANDARD.decode(&stored).unwrap()).unwrap();
            assert_eq!(BASE64_STANDARD.encode(codec.encode(&value).unwrap()), stored, "{key} in {:?}", fixture.0);
        }
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_tokens_files_and_runtime_config_caches_load_without_loss() {
    for fixture in [StoreKind::Consul, StoreKind::Etcd].into_iter().flat_map(Fixture::all) {
        let (node, _disk) = fixture.start((StoreKind::InMemory, ""), &FILES[..2], true).await;
        fixture.assert_own_tokens(&node).await;
        assert!(
            node.migration().unwrap().mirror_enabled,
            "mirroring is set only in the cached runtime config of {:?}",
            fixture.0
        );
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_migration_file_restores_the_stage_without_any_store() {
    for kind in [StoreKind::Consul, StoreKind::Etcd] {
        for fixture in Fixture::all(kind).iter().filter(|fixture| !fixture.is_format_1()) {
            // Point the node at a port that is bound but never responds, so that it cannot use the store.
            let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let host = silent.local_addr().unwrap().to_string();
            let (node, _disk) = fixture.start((kind, &host), &FILES[2..], false).await;
            let stage = || node.guided_move().map(|it| it.stage);
            until_with_state("the stage is restored", || node.problems(), async || stage() == Some(Stage::Shadow))
                .await;
            assert!(node.problems().iter().all(|problem| problem.code != "migration_forgotten"));
            until("the node follows the decision", async || node.migration().unwrap().mirror_enabled).await;
            node.stop().await;
        }
    }
}

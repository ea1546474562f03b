//! Entries keep their writer's data on nodes with another version of their type, and no write makes a key unreadable.

mod service;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::config::Config;
use annulus::kv::{LwwMap, StoreError, StoreKind, StoreName, Value};
use annulus::migration::Keep;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus::{JSON_PREFIX, Node, ProblemCode};
use annulus_testkit::cluster::fleet::Fleet;
use annulus_testkit::cluster::runtime_file::{FLIPPED, MIRROR, RuntimeFile, WIRED};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use serde_json::{Value as Json, json};

use self::service::{KEY, New, Old, Rules, insert, put, read, register, remove, update};
use crate::migration::overrides::force_flip;

const SPREAD: Duration = Duration::from_secs(5);

const WIDE: New = New::Limit { rate: 1, burst: Some(9) };
const WIDE_AS_OLD: Old = Old::Limit { rate: 1 };
const NARROW: Old = Old::Limit { rate: 2 };
const NARROW_AS_NEW: New = New::Limit { rate: 2, burst: None };

/// A cluster in which node 0 starts with the new type. The other nodes always have the old one.
struct Canary {
    cluster: Cluster,
    is_new: Rc<Cell<bool>>,
}

impl Canary {
    fn start(builder: ClusterBuilder) -> Self {
        let is_new = Rc::new(Cell::new(true));
        let deployed = is_new.clone();
        let builder = builder.build_with(move |number, builder| register(builder, number == 0 && deployed.get()));
        Self { cluster: builder.start(), is_new }
    }

    /// Writes an entry with a new field, and one with a new variant.
    fn with_entries(self) -> Self {
        self.on(0, async |node| put(node, "a", WIDE).await.and(put(node, "b", New::Block).await)).unwrap();
        self
    }

    /// Runs a request, and lets its changes spread.
    fn on<T>(&self, number: usize, request: impl AsyncFnOnce(&Node) -> T) -> T {
        let result = self.cluster.run(request(self.cluster.node(number)));
        self.cluster.advance(SPREAD);
        result
    }

    fn restart(&mut self, number: usize) {
        self.cluster.leave(number);
        self.cluster.restart(number);
        self.cluster.complete();
    }

    fn deploy(&mut self, is_new: bool) {
        self.is_new.set(is_new);
        self.restart(0);
    }

    fn problem(&self, number: usize) -> Option<String> {
        let mut problems = self.on(number, async |node| node.problems()).into_iter();
        problems.find(|problem| problem.code == ProblemCode::UndecodableEntry.as_str()).map(|problem| problem.text)
    }

    fn edit(&self, file: &RuntimeFile, text: &str) {
        file.write(text);
        self.cluster.nodes().for_each(|node| node.reload());
        self.cluster.advance(12 * SPREAD);
    }

    /// Compares the stores through a node with the old type.
    fn stores_differ(&self) -> bool {
        let report = self.on(1, async |node| node.parity().await).unwrap().unwrap();
        assert!(report.unreadable.ids.is_empty(), "{report:?}");
        report.values.keys().chain(&report.only_primary.ids).chain(&report.only_secondary.ids).any(|key| key == KEY)
    }
}

fn name(store: &str) -> StoreName {
    store.parse().unwrap()
}

fn two_stores(primary: &'static str, secondary: &'static str, file: &RuntimeFile) -> ClusterBuilder {
    let path = file.path();
    Cluster::builder(2).backend("server", MemoryBackend::default()).configure(move |_, config| {
        config.kv.set_multi(name(primary), name(secondary));
        config.runtime_config.file = vec![path.clone()];
    })
}

#[test]
fn gossip_keeps_new_fields_and_variants_through_a_rollback() {
    let mut fleet = Canary::start(Cluster::builder(2)).with_entries();
    fleet.deploy(false);
    fleet.restart(1);
    fleet.on(1, async |node| put(node, "c", NARROW).await).unwrap();

    assert_eq!(fleet.on(0, read::<Old>).unwrap(), [WIDE_AS_OLD, NARROW]);
    let problem = fleet.problem(1).unwrap();
    assert!(problem.contains("in rules/all, entry \"0/b/value\" (unknown variant `Block`"), "{problem}");
    assert!(problem.contains("and 2 more"), "{problem}");

    fleet.deploy(true);
    assert_eq!(fleet.on(0, read::<New>).unwrap(), [WIDE, New::Block, NARROW_AS_NEW]);
    assert_eq!(fleet.problem(0), None);
}

#[test]
fn either_version_can_remove_or_overwrite_an_undecodable_entry() {
    let mut fleet = Canary::start(Cluster::builder(2));
    for way in ["new removes", "old removes", "old overwrites", "old deletes"] {
        fleet = fleet.with_entries();
        assert!(fleet.problem(1).is_some(), "{way}");
        match way {
            "new removes" => fleet.on(0, async |node| remove::<New>(node, "b").await),
            "old removes" => fleet.on(1, async |node| remove::<Old>(node, "b").await),
            "old overwrites" => _ = fleet.on(1, async |node| put(node, "b", NARROW).await).unwrap(),
            _ => fleet.on(1, async |node| node.store().delete(KEY).await).unwrap(),
        }
        assert!(!fleet.on(0, read::<New>).unwrap().contains(&New::Block), "{way}");
        assert_eq!(fleet.problem(1), None, "{way}");
    }
}

#[test]
fn a_new_map_replaces_only_the_entries_that_its_writer_could_see() {
    let fleet = Canary::start(Cluster::builder(2)).with_entries();
    let empty_all = |(nested, others): &mut Rules<Old>| {
        for name in ["a", "b"] {
            nested.update(name, |register| *register = Default::default());
        }
        *others = Default::default();
    };
    fleet.on(1, async |node| update(node, empty_all).await).unwrap();
    assert_eq!(fleet.on(0, read::<New>).unwrap(), [New::Block]);
}

#[test]
fn a_node_that_rewrites_an_entry_drops_the_fields_that_it_does_not_know() {
    let fleet = Canary::start(Cluster::builder(2)).with_entries();
    fleet.on(1, async |node| put(node, "a", WIDE_AS_OLD).await).unwrap();
    assert_eq!(fleet.on(0, read::<New>).unwrap()[0], New::Limit { rate: 1, burst: None });
}

/// Starts a fleet whose stores hold two versions of one write, as stored data of format 4 may. Gossip is the primary.
fn with_two_copies(file: &RuntimeFile, in_server: New) -> Canary {
    let fleet = Canary::start(two_stores("server", "memberlist", file));
    let now = fleet.on(0, async |node| node.now());
    fleet.on(0, async |node| update(node, |rules| insert(rules, now, "a", &in_server)).await).unwrap();
    fleet.edit(file, "multi_kv_config: { primary: memberlist }\n");
    for node in fleet.cluster.nodes() {
        fleet.cluster.run(force_flip(node, StoreName::MEMBERLIST));
    }
    fleet.on(1, async |node| update(node, |rules| insert(rules, now, "a", &WIDE_AS_OLD)).await).unwrap();
    fleet
}

/// Tries to store undecodable values with each kind of write.
async fn check_refusals(node: &Node) {
    let store = node.store();
    let rule = New::Allow { address: [192, 0, 2, 1].into() };
    let mut errors = vec![put(node, "office", rule.clone()).await.unwrap_err()];
    assert!(store.get_latest(KEY).await.unwrap().is_none());

    put(node, "a", WIDE).await.unwrap();
    let version = store.get_latest(KEY).await.unwrap().unwrap().version;
    let mut rules = Rules::default();
    insert(&mut rules, node.now(), "office", &rule);
    errors.push(put(node, "office", rule).await.unwrap_err());
    errors.push(store.join(KEY, Value::new(rules.clone())).await.unwrap_err());
    if store.name() == node.primary_store() {
        errors.push(store.replace(KEY, version, Some(Value::new(rules))).await.unwrap_err());
    }
    for error in errors {
        assert!(
            matches!(&error, StoreError::Unreadable { key, reason, .. } if key == KEY && reason.contains("office")),
            "{error}"
        );
    }
    assert_eq!(store.get_latest(KEY).await.unwrap().unwrap().version, version);
    assert_eq!(read::<New>(node).await.unwrap(), [WIDE]);

    let key = format!("{JSON_PREFIX}deep");
    let nested = |depth| {
        let mut map = LwwMap::new();
        map.insert(node.now(), "a", (0..depth).fold(Json::Null, |inner, _| json!([inner])));
        Value::new(map)
    };
    assert!(matches!(store.join(&key, nested(126)).await, Err(StoreError::Unreadable { .. })));
    store.join(&key, nested(125)).await.unwrap();
    assert!(store.get(&key).await.unwrap().is_some());
}

async fn check_server(new: &Node, old: &Node) {
    check_refusals(new).await;

    put(old, "c", NARROW).await.unwrap();
    assert_eq!(read::<Old>(old).await.unwrap(), [WIDE_AS_OLD, NARROW]);

    put(new, "b", New::Block).await.unwrap();
    assert!(matches!(read::<Old>(old).await, Err(StoreError::Decode { .. })));
    assert!(matches!(put(old, "d", NARROW).await, Err(StoreError::Decode { .. })));
    assert_eq!(read::<New>(new).await.unwrap(), [WIDE, New::Block, NARROW_AS_NEW]);
}

async fn check_real_server(select_store: impl Fn(&mut Config) + Send + Sync + 'static) {
    let mut fleet = Fleet::empty(move |_, config| {
        select_store(config);
        config.kv.root = "root/".into();
    });
    for number in 1..=2 {
        let node = register(fleet.builder(number), number == 1).start().await.unwrap();
        fleet.nodes.push(node);
    }
    check_server(&fleet.nodes[0], &fleet.nodes[1]).await;
    fleet.stop().await;
}

#[test]
fn a_custom_store_keeps_entries_whole_and_readable() {
    let Canary { cluster, .. } = Canary::start(Cluster::builder(2).backend("server", MemoryBackend::default()));
    cluster.run(check_server(cluster.node(0), cluster.node(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_keeps_entries_whole_and_readable() {
    let Some(server) = Consul::start() else { return };
    let host = server.host();
    check_real_server(move |config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_keeps_entries_whole_and_readable() {
    let Some(server) = Etcd::start() else { return };
    let host = server.host();
    check_real_server(move |config| {
        config.kv.store = StoreKind::Etcd;
        config.kv.etcd.endpoints = vec![host.clone()];
    })
    .await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn old_nodes_migrate_entries_that_they_cannot_decode() {
        for [from, to] in [["server", "memberlist"], ["memberlist", "server"]] {
            let file = RuntimeFile::new(WIRED);
            let mut fleet = Canary::start(two_stores(from, to, &file)).with_entries();
            fleet.deploy(false);
            assert!(fleet.stores_differ());

            fleet.edit(&file, MIRROR);
            assert!(!fleet.stores_differ());
            fleet.edit(&file, &FLIPPED.replace("memberlist", to));
            assert_eq!(fleet.cluster.node(1).primary_store(), name(to));

            // Reads and updates follow the rules of the primary, and an update is mirrored beside the undecodable
            // entry.
            let is_written = fleet.on(1, async |node| put(node, "c", NARROW).await).is_ok();
            assert_eq!([is_written, fleet.on(1, read::<Old>).is_ok()], [to == "memberlist"; 2]);
            assert!(!fleet.stores_differ());

            fleet.deploy(true);
            assert_eq!(fleet.on(0, read::<New>).unwrap()[..2], [WIDE, New::Block]);
        }
    }

    #[test]
    fn an_old_node_finds_and_resolves_a_difference_in_a_field_that_it_does_not_know() {
        let file = RuntimeFile::new(WIRED);
        let fleet = with_two_copies(&file, WIDE);
        assert!(fleet.stores_differ());

        // This entry exists only in gossip, so resolving must remove it.
        fleet.on(0, async |node| put(node, "b", New::Block).await).unwrap();
        fleet.on(1, async |node| node.resolve(KEY, Keep::Store(name("server"))).await).unwrap();
        assert!(!fleet.stores_differ());
        assert_eq!(fleet.on(0, read::<New>).unwrap(), [WIDE]);
    }

    #[test]
    fn a_copy_that_only_spells_out_defaults_is_no_difference() {
        let file = RuntimeFile::new(WIRED);
        let fleet = with_two_copies(&file, New::Limit { rate: 1, burst: None });
        let plan = fleet.on(0, async |node| node.plan_resolution(KEY, Keep::Store(name("server"))).await).unwrap();
        assert_eq!(plan.changes, []);
    }

    #[test]
    fn a_write_that_would_not_decode_reaches_no_peer_and_no_mirror() {
        let fleet = Canary::start(Cluster::builder(2));
        fleet.on(0, check_refusals);
        assert_eq!(fleet.problem(1), None);

        for [primary, secondary] in [["server", "memberlist"], ["memberlist", "server"]] {
            let file = RuntimeFile::new(MIRROR);
            let fleet = Canary::start(two_stores(primary, secondary, &file));
            fleet.on(0, check_refusals);
            assert_eq!(fleet.problem(1), None);
            assert!(!fleet.stores_differ());
        }
    }
}

//! Checks that the old store counts as unused only once rings, values and leases have left it. Runs in virtual time.
//!
//! Node 0 is queried and runs no shard table.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::JSON_PREFIX;
use annulus::config::Config;
use annulus::http::types::GuideOrder;
use annulus::kv::LwwMap;
use annulus::migration::{DataLoss, Retirement, Stage};
use annulus::sharding::{LeaseStore, Sharding};
use annulus::stores::backend::Backend as _;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::cluster::guided::wait_for;
use annulus_testkit::cluster::runtime_file::RuntimeFile;

use super::custom_stores::{get, migrating};

const SETTLE: Duration = Duration::from_secs(20);
/// Longer than the heartbeat timeout.
const EXPIRE: Duration = Duration::from_secs(90);
const LEASES: &str = "in use: leases of job (collectors/ring): move them";

fn start(to: &'static str, more: impl Fn(usize, &mut Config) + 'static) -> (Cluster, [MemoryBackend; 2]) {
    let (builder, backends) = migrating(3, ["redis", to], move |number, config| {
        config.kv.root = "prod/".to_owned();
        config.kv.lease_stores = vec!["redis".to_owned(), "postgres".to_owned()];
        more(number, config);
    });
    (builder.start(), backends)
}

fn singleton(cluster: &Cluster, number: usize, store: LeaseStore) -> Sharding<()> {
    let ring = cluster.node(number).ring(RING).unwrap();
    let start = async move { Sharding::singleton(&ring, "job", store, |_| std::future::pending()).await.unwrap() };
    let table = cluster.run(cluster.spawn(number, start)).unwrap();
    cluster.advance(SETTLE);
    table
}

/// Takes the fleet through all stages without an override.
fn finish(cluster: &Cluster) {
    for stage in [Stage::Flipped, Stage::Sealed, Stage::Clean] {
        cluster.run(cluster.node(0).guide_strict(GuideOrder::to(stage))).unwrap();
        wait_for(cluster, 0, stage);
    }
}

/// Expects one use for each text, and that the page retires the store only if there is none.
#[track_caller]
fn assert_uses(cluster: &Cluster, expected: &[&str]) {
    let found = cluster.run(cluster.node(0).retirement()).unwrap();
    let uses: Vec<_> = found.uses.iter().map(|one| format!("{}: {}", one.state(), one.reason)).collect();
    assert!(
        uses.len() == expected.len() && uses.iter().zip(expected).all(|(one, text)| one.contains(text)),
        "{uses:#?}"
    );
    assert_eq!(found.store.as_str(), "redis");
    let page = get(cluster, "/migration", "text/html");
    assert_eq!(page.contains("retired"), expected.is_empty(), "{page}");
}

fn write_value(cluster: &Cluster) {
    let node = cluster.node(0);
    let mut map = LwwMap::new();
    map.insert(node.now(), "rate", serde_json::Value::from(1));
    let values = node.kv::<LwwMap<serde_json::Value>>(JSON_PREFIX);
    cluster.run(values.cas("limits", |_| Ok(Some(map.clone())))).unwrap();
}

fn data_loss(cluster: &Cluster) -> Option<DataLoss> {
    cluster.run(cluster.node(0).retirement()).unwrap().data_loss
}

#[track_caller]
fn assert_warns(cluster: &Cluster, unknown: bool, text: &str) {
    let loss = data_loss(cluster).unwrap();
    assert!(loss.unknown == unknown && loss.reason.contains(text), "{loss:?}");
    let page = get(cluster, "/migration", "text/html");
    assert!(page.contains("memberlist.durable") && !page.contains("can be retired"), "{page}");
}

#[test]
fn values_in_a_central_store_are_not_at_risk() {
    let (cluster, _) = start("postgres", |_, config| config.migration.enabled = true);
    write_value(&cluster);
    assert_eq!(data_loss(&cluster), None);
}

#[test]
fn a_risk_that_cannot_be_checked_is_unknown() {
    let (cluster, [redis, _]) = start("memberlist", |_, _| {});
    redis.set_available(false);
    assert_warns(&cluster, true, "the keys in redis could not be checked");

    let earlier_release: Retirement = serde_json::from_str(r#"{"store": "consul", "uses": []}"#).unwrap();
    assert!(!earlier_release.to_string().contains("can be retired"));
    assert!(earlier_release.data_loss.unwrap().unknown);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;
    use crate::migration::overrides::force_flip;

    #[test]
    fn a_finished_migration_keeps_the_old_store_until_its_leases_have_moved() {
        for to in ["memberlist", "postgres"] {
            let (cluster, _) = start(to, |_, config| config.migration.enabled = true);
            let tables = [1, 2].map(|number| singleton(&cluster, number, LeaseStore::node()));
            assert_uses(&cluster, &["not yet sealed: node-0, node-1, node-2", LEASES]);
            finish(&cluster);
            assert_uses(&cluster, &[LEASES]);

            // The epochs of a stopped service are still needed.
            tables.iter().for_each(|table| cluster.run(table.stop()).unwrap());
            cluster.advance(EXPIRE);
            assert_uses(&cluster, &[LEASES]);

            let table = singleton(&cluster, 1, LeaseStore::node());
            cluster.run(table.move_leases("postgres")).unwrap();
            cluster.advance(SETTLE);
            assert_uses(&cluster, &[]);
        }
    }

    #[test]
    fn a_runtime_file_migration_lists_leases_and_a_node_that_missed_the_file() {
        let files = [(); 3].map(|()| RuntimeFile::new("multi_kv_config: { mirror_enabled: true }\n"));
        let paths = files.each_ref().map(RuntimeFile::path);
        let (cluster, _) = start("memberlist", move |number, config| {
            config.runtime_config.file = vec![paths[number].clone()];
        });
        let apply = |files: &[RuntimeFile], mirror: bool, primary: &str| {
            for file in files {
                file.write(&format!("multi_kv_config: {{ mirror_enabled: {mirror}, primary: {primary} }}\n"));
            }
            cluster.advance(EXPIRE);
        };
        let suggests_removal = || get(&cluster, "/migration", "text/html").contains("lease_stores: [postgres]");
        let table = singleton(&cluster, 1, LeaseStore::node());
        cluster.advance(EXPIRE);
        cluster.until("the flip is safe", || cluster.nodes().all(|node| node.preflight().unwrap().safe));
        apply(&files, true, "memberlist");
        assert_uses(&cluster, &["not yet sealed: node-0, node-1, node-2", LEASES]);
        assert!(!suggests_removal());
        cluster.run(table.move_leases("postgres")).unwrap();
        cluster.advance(SETTLE);
        assert!(get(&cluster, "/migration", "text/html").contains("stop mirroring"));

        apply(&files[..2], false, "memberlist");
        assert_uses(&cluster, &["not yet sealed: node-2"]);
        assert!(!suggests_removal());
        apply(&files, false, "memberlist");
        assert_uses(&cluster, &[]);
        assert!(suggests_removal());
        apply(&files[2..], false, "redis");
        let held_by = cluster.run(force_flip(cluster.node(2), "redis".parse().unwrap()));
        assert!(held_by.contains("mirror"), "{held_by:?}");
        cluster.advance(EXPIRE);
        assert_uses(&cluster, &["within the heartbeat timeout: node-2", "unknown: members", "unknown: unreachable"]);
    }

    #[test]
    fn a_use_that_cannot_be_ruled_out_is_unknown() {
        let (mut cluster, [redis, postgres]) = start("memberlist", |_, config| config.migration.enabled = true);
        finish(&cluster);
        assert_uses(&cluster, &[]);

        for (key, text) in [("ruler", "unknown: keys that"), ("ring-leases/job/table", "unknown: the lease table")] {
            let key = format!("prod/collectors/{key}");
            cluster.run(redis.write(&key, b"?".to_vec(), None)).unwrap();
            assert_uses(&cluster, &[text]);
            cluster.run(redis.delete(&key)).unwrap();
        }

        // A node that passes a backend directly reports no store.
        let table = singleton(&cluster, 1, postgres.into());
        assert_uses(&cluster, &["unknown: leases of job (collectors/ring): participants that report no lease store"]);
        cluster.run(table.stop()).unwrap();

        cluster.kill(2);
        cluster.advance(EXPIRE);
        assert_uses(&cluster, &["they are gone: node-2"]);
    }

    #[test]
    fn claims_reveal_leases_in_an_unreadable_store() {
        let (cluster, [redis, _]) = start("postgres", |_, config| config.migration.enabled = true);
        let _table = singleton(&cluster, 1, LeaseStore::node());
        finish(&cluster);
        redis.set_available(false);
        assert_uses(
            &cluster,
            &["still have a session there: node-1", "unknown: the keys in redis could not be checked"],
        );
    }

    #[test]
    fn values_are_at_risk_until_every_node_is_durable() {
        let directory = tempfile::tempdir().unwrap();
        let durable = Rc::new(Cell::new(false));
        let setting = durable.clone();
        let (mut cluster, _) = start("memberlist", move |number, config| {
            config.migration.enabled = true;
            config.node.data_dir = directory.path().join(number.to_string()).display().to_string();
            config.memberlist.durable = setting.get() || number == 0;
        });
        assert_eq!(data_loss(&cluster), None, "a fleet without values loses none");
        write_value(&cluster);
        assert_warns(&cluster, false, "under annulus/kv/, because gossip is not durable on node-1, node-2.");

        finish(&cluster);
        durable.set(true);
        for number in [1, 2] {
            assert_warns(&cluster, false, &format!("not durable on node-{number}"));
            cluster.leave(number);
            cluster.restart(number);
            cluster.advance(EXPIRE);
        }
        assert_uses(&cluster, &[]);

        cluster.kill(2);
        cluster.advance(EXPIRE);
        assert_warns(&cluster, true, "durability is unknown on node-2");
    }
}

//! With default settings, a node refuses the operations whose result it would lose or get wrong.

use annulus::JSON_PREFIX;
use annulus::config::{ReadyWithoutSeeds, StoreKind, StoreName};
use annulus::http::{Api, in_process};
use annulus::kv::StoreError;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::stores::memory::Memory;
use annulus::testing::{MemoryBackend, RING};
use annulus_testkit::cluster::guided::wait_for;
use futures_util::{FutureExt as _, StreamExt as _};

use super::*;

const GOSSIP_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
const MANY_KEYS: usize = 1000;

/// Starts nodes that are not in development mode. Those in `with_disk` have a data directory.
fn production(nodes: usize, with_disk: &'static [usize], configure: Configure) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let builder = Cluster::builder(nodes).configure(move |number, config| {
        config.rings[0].num_tokens = 4;
        config.memberlist.encryption_keys = vec![GOSSIP_KEY.into()];
        if with_disk.contains(&number) {
            config.node.data_dir = directory.path().join(number.to_string()).display().to_string();
        }
        configure(number, config);
    });
    builder.build_with(|_, builder| builder.like_production().values::<Map>(PREFIX)).start()
}

fn write(cluster: &Cluster, node: usize, key: &str) -> Result<(), StoreError> {
    let node = cluster.node(node);
    let mut map = Map::new();
    map.insert(node.now(), "rate", 1);
    cluster.run(node.kv::<Map>(PREFIX).cas(key, |_| Ok(Some(map.clone())))).map(drop)
}

fn read(cluster: &Cluster, node: usize, key: &str) -> Result<Option<Map>, StoreError> {
    cluster.run(cluster.node(node).kv::<Map>(PREFIX).get(key))
}

/// Returns the status of a request for a JSON value.
fn http_status(cluster: &Cluster, node: usize, method: &str, query: &str) -> u16 {
    let target = format!("/api/v1/kv/{JSON_PREFIX}limits{query}");
    let body = if method == "PUT" { r#"{"rate": 1}"# } else { "" };
    let request = in_process(method.parse().unwrap(), &target, body).unwrap();
    let api = Api::new(cluster.node(node).clone());
    cluster.run(async { api.handle(request).await.status().as_u16() })
}

#[test]
fn a_data_dir_keeps_values_through_a_full_stop_unless_durable_is_false() {
    let in_memory: Configure = |_, config| config.memberlist.durable = false;
    let by_default: Configure = |_, _| ();
    for (configure, is_kept) in [(by_default, true), (in_memory, false)] {
        let mut cluster = production(2, &[0, 1], configure);
        write(&cluster, 0, "limits").unwrap();
        cluster.leave(0);
        cluster.leave(1);
        cluster.restart(0);
        cluster.restart(1);
        cluster.advance(MINUTE);
        assert_eq!(read(&cluster, 1, "limits").unwrap().is_some(), is_kept);
    }
}

#[test]
fn a_cluster_without_a_disk_refuses_writes_of_values_but_keeps_its_ring() {
    let cluster = production(2, &[], |_, _| ());
    let error = write(&cluster, 0, "limits").unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, StoreError::Refused { .. }), "{text}");
    assert!(text.contains("node.data_dir") && text.contains("memberlist.durable: false"), "{text}");
    assert!(cluster.run(cluster.node(0).kv::<Map>(PREFIX).delete("limits")).is_err());
    assert_eq!(http_status(&cluster, 0, "PUT", ""), 403);
    assert!(read(&cluster, 0, "limits").unwrap().is_none());

    cluster.run(cluster.node(0).ring(RING).unwrap().forget("node-1")).unwrap();
}

#[test]
fn writes_need_no_disk_if_durable_is_false_or_in_development_mode() {
    let cluster = production(1, &[], |_, config| config.memberlist.durable = false);
    write(&cluster, 0, "limits").unwrap();
    assert_eq!(http_status(&cluster, 0, "PUT", ""), 200);

    write(&Cluster::new(1), 0, "limits").unwrap();
}

#[test]
fn the_disk_of_another_member_suffices_until_that_member_leaves() {
    let mut cluster = production(3, &[0], |_, _| ());
    cluster.kill(2);
    cluster.restart(2);
    write(&cluster, 2, "right-after-the-start").unwrap();

    cluster.leave(0);
    cluster.advance(5 * SECOND);
    assert!(matches!(write(&cluster, 1, "limits"), Err(StoreError::Refused { .. })));
}

#[test]
fn writes_wait_for_the_return_of_the_only_member_with_a_disk() {
    let mut cluster = production(3, &[0], |_, _| ());
    write(&cluster, 1, "limits").unwrap();
    cluster.advance(5 * SECOND);
    cluster.kill(0);
    cluster.advance(SECOND);
    assert!(matches!(write(&cluster, 1, "other"), Err(StoreError::Unavailable { .. })));
    assert_eq!(http_status(&cluster, 1, "PUT", ""), 503);

    cluster.restart(0);
    cluster.complete();
    write(&cluster, 1, "other").unwrap();
}

#[test]
fn the_disk_of_a_member_without_the_type_permits_no_write_until_it_registers_that() {
    let cluster = production(2, &[0], |_, _| ());
    let write = || cluster.run(cluster.node(1).kv::<Map>("late/").cas("key", |_| Ok(Some(Map::new()))));
    let error = write().unwrap_err();
    assert!(matches!(error, StoreError::Unavailable { .. }) && error.to_string().contains("type"), "{error}");

    cluster.run(cluster.node(0).kv::<Map>("late/").get("key")).unwrap();
    cluster.until("the write succeeds", || write().is_ok());
}

#[test]
fn an_observer_with_a_data_dir_keeps_no_values() {
    let fleet = Fleet::with(2, |number, config| {
        config.node.observer = number == 1;
        config.rings[0].join = number == 0;
    });
    fleet.add(0, "one", "kept");
    fleet.advance(5 * SECOND);
    assert!(fleet.file(0).exists() && !fleet.file(1).exists());
}

#[test]
fn a_printed_configuration_leaves_the_setting_at_its_default() {
    let printed = Config::loader().set("node.id=a").load().unwrap().to_yaml();
    assert!(printed.contains("\n  # durable: true  # default\n"), "{printed}");
}

#[test]
fn a_serialised_configuration_without_a_data_dir_is_valid_when_it_is_loaded_again() {
    let config = Config::builder("a").bind([127, 0, 0, 1].into(), 0).build().unwrap();
    let loaded = annulus::config::nested(serde_json::to_value(&config).unwrap()).unwrap();
    loaded.validate().unwrap();
    assert!(loaded.memberlist.durable);
}

/// Returns two nodes with values, of which node 1 has restarted empty and cannot reach its seed.
fn with_isolated_node(readiness: ReadyWithoutSeeds) -> Cluster {
    let builder = Cluster::builder(2).configure(move |number, config| {
        config.rings[0].num_tokens = 4;
        config.memberlist.ready_without_seeds = readiness;
        config.memberlist.join_members = Vec::from_iter((number == 1).then(|| Cluster::gossip_address(0).to_string()));
    });
    let mut cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
    // These are too many for the state that a join exchanges.
    for number in 0..MANY_KEYS {
        write(&cluster, 0, &number.to_string()).unwrap();
    }
    cluster.leave(1);
    cluster.cut(&[0], &[1]);
    cluster.restart(1);
    cluster
}

/// Starts two nodes that have a value in the store `old`, and can migrate it to gossip.
fn migrating(old: &'static str, is_production: bool, configure: impl Fn(usize, &mut Config) + 'static) -> Cluster {
    let mut builder = Cluster::builder(2);
    if old != "inmemory" {
        builder = builder.backend(old, MemoryBackend::default());
    }
    let builder = builder.configure(move |number, config| {
        config.kv.set_multi(old.parse::<StoreName>().unwrap(), StoreKind::Memberlist);
        config.memberlist.encryption_keys = vec![GOSSIP_KEY.into()];
        config.migration.enabled = true;
        config.rings[0].num_tokens = 4;
        configure(number, config);
    });
    let memory = Memory::default();
    let builder = builder.build_with(move |_, node| {
        let node = node.memory_store(memory.clone()).values::<Map>(PREFIX);
        if is_production { node.like_production() } else { node }
    });
    let cluster = builder.start();
    write(&cluster, 0, "limits").unwrap();
    cluster
}

fn reach(cluster: &Cluster, stage: Stage) {
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(stage))).unwrap();
    wait_for(cluster, 0, stage);
}

#[track_caller]
fn assert_blocked(cluster: &Cluster, stage: Stage, consequence: &str) {
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(stage))).unwrap();
    cluster.advance(30 * SECOND);
    let waits = cluster.run(cluster.node(0).guide_status()).unwrap().waits.concat();
    assert!(waits.contains("disks: ") && waits.contains(consequence), "{waits}");
    assert!(cluster.nodes().all(|node| node.stage() < Some(stage)));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn the_seal_waits_while_values_would_have_no_disk() {
        let cluster = migrating("old", false, |_, _| ());
        reach(&cluster, Stage::Flipped);
        assert_blocked(&cluster, Stage::Sealed, "would lose the values");
    }

    #[test]
    fn a_flip_waits_if_writes_would_be_refused_after_it() {
        let cluster = migrating("old", true, |_, _| ());
        reach(&cluster, Stage::Shadow);
        assert_blocked(&cluster, Stage::Flipped, "would be refused");
        write(&cluster, 1, "other").unwrap();
    }

    #[test]
    fn a_disk_or_a_decision_or_an_old_store_in_memory_opens_the_seal() {
        let directory = tempfile::tempdir().unwrap();
        let with_disks = migrating("old", true, move |number, config| {
            config.node.data_dir = directory.path().join(number.to_string()).display().to_string();
        });
        let decided = migrating("old", true, |_, config| config.memberlist.durable = false);
        for cluster in [with_disks, decided, migrating("inmemory", false, |_, _| ())] {
            reach(&cluster, Stage::Flipped);
            reach(&cluster, Stage::Sealed);
            write(&cluster, 1, "other").unwrap();
        }
    }

    #[test]
    fn a_node_that_is_unready_for_lack_of_seeds_serves_no_values_until_it_has_caught_up() {
        let cluster = with_isolated_node(ReadyWithoutSeeds::AfterRetries);
        let values = cluster.node(1).kv::<Map>(PREFIX);
        let mut watch = values.watch_key("999");

        // The first read begins while the node is still trying its seed.
        let error = read(&cluster, 1, "999").unwrap_err();
        assert!(matches!(error, StoreError::Unavailable { .. }) && error.to_string().contains("seeds"), "{error}");
        assert!(matches!(write(&cluster, 1, "new"), Err(StoreError::Unavailable { .. })));
        assert!(cluster.run(values.list()).is_err() && cluster.run(values.delete("999")).is_err());
        for (method, query) in [("GET", ""), ("GET", "?watch=true"), ("PUT", ""), ("DELETE", "")] {
            assert_eq!(http_status(&cluster, 1, method, query), 503, "{method} {query}");
        }
        assert!(cluster.run(async { watch.next().now_or_never() }).is_none());

        cluster.heal();
        cluster.delay(&[0], &[1], Duration::from_millis(50));
        let first_result = cluster.run(async {
            loop {
                match values.get("999").await {
                    Ok(found) => break found,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        });
        assert!(first_result.is_some());
        assert!(cluster.run(watch.next()).unwrap().is_some());
    }

    #[test]
    fn a_node_that_is_always_ready_serves_values_without_seeds() {
        let cluster = with_isolated_node(ReadyWithoutSeeds::Always);
        assert!(read(&cluster, 1, "999").unwrap().is_none());
        write(&cluster, 1, "new").unwrap();
    }
}

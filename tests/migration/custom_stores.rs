//! Checks that the name of a custom store works wherever a store is named. Runs whole nodes in virtual time.

use std::time::Duration;

use annulus::config::{Config, StoreKind, StoreName};
use annulus::http::types::{GuideOrder, Preflight};
use annulus::http::{Api, Caller};
use annulus::migration::Stage;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus::{Node, NodeBuilder};
use annulus_testkit::cluster::guided::wait_for;
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use http_body_util::{BodyExt as _, Empty};
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);

pub(super) fn name(text: &str) -> StoreName {
    text.parse().unwrap()
}

/// Returns a builder for nodes that have the backends `redis` and `postgres`, and migrate between `stores`.
pub(super) fn migrating(
    nodes: usize,
    [from, to]: [&'static str; 2],
    more: impl Fn(usize, &mut Config) + 'static,
) -> (ClusterBuilder, [MemoryBackend; 2]) {
    let [redis, postgres] = [(); 2].map(|()| MemoryBackend::default());
    let builder = Cluster::builder(nodes).backend("redis", redis.clone()).backend("postgres", postgres.clone());
    let builder = builder.configure(move |number, config| {
        config.kv.set_multi(name(from), name(to));
        config.migration.steady_for = 10 * SECOND;
        config.rings[0].num_tokens = 8;
        more(number, config);
    });
    (builder, [redis, postgres])
}

pub(super) fn get(cluster: &Cluster, path: &str, accept: &str) -> String {
    let request = hyper::Request::get(path).header("accept", accept);
    let loopback = [127, 0, 0, 1].into();
    let request = request.extension(Caller { peer: loopback, listener: loopback });
    let request = request.header("host", "localhost").body(Empty::<bytes::Bytes>::new()).unwrap();
    let body = cluster.run(async {
        let response = Api::new(cluster.node(0).clone()).handle(request).await;
        assert!(response.status().is_success(), "{path}: {}", response.status());
        response.into_body().collect().await.unwrap().to_bytes()
    });
    String::from_utf8(body.to_vec()).unwrap()
}

fn get_json(cluster: &Cluster, path: &str) -> Value {
    serde_json::from_str(&get(cluster, path, "application/json")).unwrap()
}

fn assert_no_placeholder(text: &str) {
    let mut words = text.split(|symbol: char| !symbol.is_alphanumeric() && !"._".contains(symbol));
    assert!(!words.any(|word| ["multi", "inmemory"].contains(&word.trim_end_matches('.'))), "{text}");
}

fn all_read(cluster: &Cluster, store: &str) -> bool {
    cluster.nodes().all(|node| node.primary_store() == name(store))
}

fn digest(node: &Node) -> u128 {
    node.ring(RING).unwrap().snapshot().digest()
}

#[test]
fn a_single_custom_store_is_named_in_status_metrics_and_errors() {
    let redis = MemoryBackend::default();
    let cluster = Cluster::builder(2).backend("redis", redis.clone()).start();
    let node = cluster.node(0);
    assert_eq!((node.primary_store(), node.store().name()), (name("redis"), name("redis")));
    assert!(node.migration().is_none() && node.members().list.is_empty());
    let status = get_json(&cluster, "/api/v1/migration");
    assert_eq!([&status["phase"], &status["store"], &status["store_name"]], ["solo", "redis", "redis"]);
    assert_eq!(get_json(&cluster, "/api/v1/summary")["store"], "redis");
    assert_eq!(get_json(&cluster, "/api/v1/fleet")["nodes"][0]["summary"]["store_name"], "redis");
    assert_eq!(get_json(&cluster, "/config")["kv"]["store"], "redis");
    assert!(get(&cluster, "/migration", "text/html").contains("redis"));
    let metrics = cluster.run(async { node.metrics() });
    assert!(metrics.contains("=\"redis\"") && !metrics.contains("=\"multi\""), "{metrics}");

    redis.set_available(false);
    let error = cluster.run(node.store().list_latest("")).unwrap_err().to_string();
    assert!(error.starts_with("redis "), "{error}");
    cluster.until("a problem names the store", || node.problems().iter().any(|it| it.to_string().contains("redis")));
    node.problems().iter().for_each(|problem| assert_no_placeholder(&problem.to_string()));
}

fn load(text: &str, custom: &[&str]) -> Result<Config, String> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("annulus.yaml");
    std::fs::write(&file, format!("node: {{ id: a }}\n{text}\n")).unwrap();
    let loaded = Config::loader().custom_stores(custom.iter().copied()).file(file).load();
    loaded.map(|loaded| loaded.config).map_err(|error| error.to_string())
}

#[test]
fn the_loader_accepts_only_declared_names_and_suggests_the_closest() {
    let both = ["redis", "postgres"];
    let mut config = load("kv: { store: multi, multi: { primary: redis, secondary: postgres } }", &both).unwrap();
    assert_eq!(config.kv.names(), both.map(name));
    assert_eq!(serde_json::from_value::<Config>(json!(config)).unwrap(), config);
    assert_eq!(Node::check(&config).unchecked.len(), 2);
    config.kv.multi.primary = StoreKind::Consul;
    assert_eq!(config.kv.names(), ["consul", "postgres"].map(name));
    let single = load("kv: { store: redis }", &both).unwrap().kv;
    assert_eq!((single.is_multi(), single.uses_gossip(), single.names()), (false, false, vec![name("redis")]));
    let unused = load("kv: { store: redis, multi: { primary: redis, secondary: postgres } }", &both).unwrap();
    assert!(unused.warnings().iter().any(|warning| warning.key == "kv.multi"), "{:?}", unused.warnings());

    for (text, custom, expected) in [
        ("kv: { store: redis }", &[][..], "one of memberlist, consul, etcd, inmemory, multi"),
        ("kv: { store: consol }", &[], "did you mean `consul`?"),
        ("kv: { multi: { secondary: postgress } }", &both, "did you mean `postgres`?"),
        ("kv: { store: multi, multi: { primary: redis, secondary: redis } }", &both, "is the same store"),
        ("", &["Redis"], "invalid store name"),
    ] {
        let error = load(text, custom).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn a_missing_or_misnamed_backend_fails_the_start() {
    for (registered, expected) in [
        (&[][..], "is redis, but no such store is registered"),
        (&["rediss"], "did you mean `rediss`?"),
        (&["redis", "redis"], "twice"),
        (&["redis", "consul"], "built-in store consul"),
        (&["redis", "My Store"], "invalid store name"),
    ] {
        let builder = Node::builder(Config::builder("a").store(name("redis")).build().unwrap());
        let register = |builder: NodeBuilder, name: &&str| builder.backend(*name, MemoryBackend::default());
        let error = registered.iter().fold(builder, register).start_blocking().err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_guided_migration_with_a_rollback_keeps_the_owners_and_uses_its_own_record() {
        for stores @ [from, to] in [["redis", "memberlist"], ["redis", "postgres"]] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().to_owned();
            let (builder, [redis, postgres]) = migrating(3, stores, move |number, config| {
                config.migration.enabled = true;
                config.node.data_dir = root.join(number.to_string()).display().to_string();
                config.rings[0].unregister_on_shutdown = false;
            });
            let mut cluster = builder.start();
            let before = digest(cluster.node(0));
            for (goal, back, reads) in [
                (Stage::Flipped, false, to),
                (Stage::Shadow, true, from),
                (Stage::Flipped, false, to),
                (Stage::Sealed, false, to),
                (Stage::Clean, false, to),
            ] {
                cluster.run(cluster.node(0).guide_strict(GuideOrder { back, ..GuideOrder::to(goal) })).unwrap();
                wait_for(&cluster, 0, goal);
                cluster.kill(2);
                cluster.restart(2);
                cluster.complete();
                assert!(all_read(&cluster, reads), "{from} to {to} at {goal}");
                assert!(cluster.nodes().all(|node| digest(node) == before), "{from} to {to} at {goal}");
            }
            let steps = cluster.node(0).guided_move().unwrap().next_steps;
            assert!(steps[0].contains(&format!("kv.store: {to} ")) && steps[0].contains(&format!("no use of {from} ")));
            let refused =
                cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Wired))).unwrap_err().to_string();
            assert!(refused.ends_with("no longer writes to redis"), "{refused}");
            assert_no_placeholder(&get(&cluster, "/migration", "text/html"));

            // The names of the keys and files identify the stores, because the decisions hold placeholders.
            let server = if to == "postgres" { &postgres } else { &redis };
            let keys = cluster.run(server.list("collectors/annulus-migration/", Consistency::Linearizable)).unwrap();
            let keys: Vec<_> = keys.into_iter().map(|(key, _)| key).collect();
            assert_eq!(
                keys,
                ["decisions", "record"].map(|name| format!("collectors/annulus-migration/{to}.redis/{name}"))
            );
            let is_saved = |file: &str| directory.path().join("0").join(file).exists();
            assert!(is_saved(&format!("migration.{to}.redis.json")) && !is_saved("migration.json"));
            let key = &keys[0];
            let stored = cluster.run(server.get(key, Consistency::Linearizable)).unwrap().unwrap().value;
            let saved = std::fs::read(directory.path().join(format!("0/migration.{to}.redis.json"))).unwrap();
            let saved: Value = serde_json::from_slice(&saved).unwrap();
            let expected = if to == "postgres" { ["inmemory", "multi"] } else { ["multi", "memberlist"] };
            assert_eq!([&saved["epoch"]["from"], &saved["epoch"]["to"]], expected);
            assert!(!stored.windows(from.len()).any(|bytes| bytes == from.as_bytes()), "{from} to {to}");
        }
    }

    #[test]
    fn the_runtime_file_and_its_saved_copy_select_between_two_custom_stores() {
        let file = RuntimeFile::new("multi_kv_config: { mirror_enabled: true }\n");
        let path = file.path();
        let directory = file.directory().to_owned();
        let (builder, [redis, postgres]) = migrating(3, ["postgres", "redis"], move |number, config| {
            config.runtime_config.file = vec![path.clone()];
            config.node.data_dir = directory.join(number.to_string()).display().to_string();
            config.rings[0].unregister_on_shutdown = false;
        });
        let mut cluster = builder.start();
        let before = digest(cluster.node(0));
        let preflight = || cluster.node(0).preflight().unwrap();
        cluster.until("the flip is safe", || preflight().safe);
        preflight().gates.iter().for_each(|gate| assert_no_placeholder(&gate.reason));

        redis.set_available(false);
        let is_queued = |node: &Node| node.problems().iter().any(|it| it.to_string().contains("queued for redis"));
        cluster.until("the mirror is behind", || is_queued(cluster.node(0)));
        preflight().gates.iter().for_each(|gate| assert_no_placeholder(&gate.reason));
        assert_no_placeholder(&get(&cluster, "/migration", "text/html"));
        redis.set_available(true);
        cluster.until("the flip is safe again", || preflight().safe);

        // The runtime file rejects stores that are not configured, including the kinds that stand in for custom stores.
        for wrong in ["inmemory", "multi", "mysql", "consul"] {
            file.write(&format!("multi_kv_config: {{ primary: {wrong} }}\n"));
            let error = || cluster.node(0).runtime_config().unwrap().last_error.clone().unwrap_or_default();
            cluster.until("the file is refused", || error().contains(&format!("no store `{wrong}`")));
            assert!(error().ends_with("postgres, redis") && all_read(&cluster, "postgres"), "{}", error());
        }

        file.write("multi_kv_config: { mirror_enabled: true, primary: redis }\n");
        cluster.until("all nodes have flipped", || all_read(&cluster, "redis"));
        let status = get_json(&cluster, "/api/v1/migration");
        assert_eq!([&status["primary_name"], &status["secondary_name"]], ["redis", "postgres"]);
        assert_eq!([&status["store"], &status["primary"], &status["secondary"]], ["multi", "redis", "postgres"]);
        let history = get(&cluster, "/api/v1/migration/history", "application/json");
        assert!(history.contains("flipped from postgres to redis"), "{history}");
        let metrics = cluster.run(async { cluster.node(0).metrics() });
        assert!(metrics.contains("store=\"redis\"} 1") && metrics.contains("store=\"postgres\"} 0"), "{metrics}");

        file.remove();
        postgres.set_available(false);
        cluster.kill(1);
        cluster.restart(1);
        cluster.complete();
        assert!(all_read(&cluster, "redis"));
        assert!(cluster.node(1).problems().iter().any(|problem| problem.to_string().contains("which names redis")));
        assert!(cluster.nodes().all(|node| digest(node) == before));
    }

    #[test]
    fn nodes_with_other_stores_block_a_guided_migration_and_the_verdict() {
        // Try both a built-in and a custom store. A node with only built-in stores keeps its decisions under
        // another key.
        for other in ["inmemory", "postgres"] {
            let file = RuntimeFile::new("multi_kv_config: { mirror_enabled: true, primary: memberlist }\n");
            let path = file.path();
            let (builder, _) = migrating(3, ["redis", "memberlist"], move |number, config| {
                config.migration.enabled = true;
                config.runtime_config.file = vec![path.clone()];
                if number == 2 {
                    config.kv.set_multi(name(other), StoreKind::Memberlist);
                }
            });
            let cluster = builder.start();
            for (leader, blocker) in [(0, "node-2"), (2, "node-0")] {
                let order = GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) };
                let refused = cluster.run(cluster.node(leader).guide_strict(order)).unwrap_err().to_string();
                assert!(refused.contains("have not reported") && refused.contains(blocker), "{refused}");
            }
            assert!(all_read(&cluster, "memberlist"));
            let nodes: Vec<_> = cluster.nodes().map(|node| node.preflight().unwrap()).collect();
            let blockers = Preflight::verdict(&nodes.iter().collect::<Vec<_>>(), &[]).blockers;
            assert!(
                blockers.iter().any(|it| it.to_string().contains("the nodes have different stores")),
                "{blockers:?}"
            );
        }
    }
}

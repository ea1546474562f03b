#![allow(clippy::unwrap_used)]

use super::*;

fn keys(config: &RunningConfig) -> Vec<&str> {
    config.process.rings.iter().map(|ring| ring.spec.key.as_str()).collect()
}

#[test]
fn pruning_does_not_change_the_result_for_any_target_of_cortex() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/cortex/config.yaml");
    let recorded = std::fs::read_to_string(file).unwrap().replace("sharding_enabled: false", "sharding_enabled: true");
    assert!(prune::relevant_lines(&recorded).len() * 5 < recorded.len());
    for target in ["all", "ingester", "querier", "compactor", "query-frontend"] {
        let body = recorded.replace("target: distributor,ingester,querier", &format!("target: {target}"));
        let whole = RunningConfig::from_settings(settings(&body).unwrap(), false).unwrap();
        assert_eq!(format!("{:?}", RunningConfig::parse(&body).unwrap()), format!("{whole:?}"));
    }
}

#[test]
fn each_program_is_recognised_and_its_metrics_are_matched_to_rings() {
    let store = "kvstore: { store: consul, prefix: p/, consul: { host: 'consul:8500' } }";
    let lifecycler = format!("ingester:\n  lifecycler:\n    id: a\n    ring:\n      {store}\n");
    let tempo = format!("GET /status/config\n---\ntarget: querier\n{lifecycler}  override_ring_key: traces\n");
    let tempo = RunningConfig::parse(&tempo).unwrap();
    assert_eq!((tempo.process.program, keys(&tempo)), (Program::Tempo, vec!["p/traces"]));
    assert_eq!(tempo.process.rings[0].instance_id, None);

    let scheduler = format!("query_scheduler:\n  use_scheduler_ring: true\n  scheduler_ring:\n    {store}\n");
    let limits = "limits_config:\n  ingestion_rate_strategy: local\n";
    let loki = RunningConfig::parse(&format!("target: read\n{lifecycler}{scheduler}{limits}")).unwrap();
    assert_eq!((loki.process.program, keys(&loki)), (Program::Loki, vec!["p/ring", "p/scheduler"]));
    assert_eq!(loki.ring_of_client("scheduler-ring-manager"), Some("p/scheduler"));

    let mimir = format!(
        "target: querier\ningest_storage:\n  enabled: true\ningester:\n  ring:\n    {store}\n  partition_ring:\n    \
         {store}\nstore_gateway:\n  sharding_ring:\n    {store}\n"
    );
    let mimir = RunningConfig::parse(&mimir).unwrap();
    let rings = ["ingester-ring", "ingester-partitions-watcher", "querier-store-gateway", "other"];
    let expected = [Some("p/ring"), Some("p/ingester-partitions"), Some("p/store-gateway"), None];
    assert_eq!(rings.map(|name| mimir.ring_of_client(name)), expected);
}

#[test]
fn rings_of_other_targets_are_kept_for_the_clients_in_the_metrics() {
    let store = "kvstore: { store: consul, prefix: p/, consul: { host: 'consul:8500' } }";
    let mimir = RunningConfig::parse(&format!("target: query-frontend\ningester:\n  ring:\n    {store}\n")).unwrap();
    assert!(keys(&mimir).is_empty() && mimir.process.roles == ["query-frontend"]);
    assert_eq!(mimir.ring_of_client("ingester-ring"), Some("p/ring"));
    let ring = &mimir.process.other_rings[0];
    assert_eq!((&*ring.prefix, &*ring.addresses.concat(), &ring.instance_id), ("p/", "consul:8500", &None));

    let limits = "limits_config:\n  ingestion_rate_strategy: local\n";
    for target in ["ingester", "bloom-gateway", "read"] {
        let body = format!("target: {target}\n{limits}index_gateway:\n  mode: ring\n  ring:\n    {store}\n");
        let loki = RunningConfig::parse(&body).unwrap();
        assert_eq!(
            (keys(&loki), loki.process.roles.contains(&"querier".to_owned())),
            (vec!["p/index-gateway"], target == "read")
        );
    }
}

fn recorded(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../tests/data/{name}.config.yaml", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn pruning_keeps_every_store_block_of_loki() {
    let body = recorded("loki/finished").replace("\ndataobj:", "\nunknown_section:");
    let whole = RunningConfig::from_settings(settings(&body).unwrap(), false).unwrap();
    assert_eq!(whole.process.blocks.len(), body.matches(" kvstore:").count());
    assert_eq!(format!("{:?}", RunningConfig::parse(&body).unwrap()), format!("{whole:?}"));
}

#[test]
fn optional_rings_are_joined_and_read_by_their_components() {
    let store = "kvstore: { store: consul }";
    let loki = recorded("loki/solo").replace("dataobj/\n  enabled: false", "dataobj/\n  enabled: true");
    let tempo = recorded("tempo/distributor").replace("target: distributor", "target: all");
    let mimir = format!(
        "target: all\ningester:\n  ring:\n    {store}\nusage_tracker:\n  enabled: true\n  instance_ring:\n    \
         instance_id: a\n    {store}\n  partition_ring:\n    {store}\n"
    );
    for (body, target, key, joins) in [
        (&loki, "query-frontend", "ui", Some(true)),
        (&loki, "ingest-limits", "ui", None),
        (&loki, "dataobj-consumer", "dataobj-consumer", Some(true)),
        (&loki, "write", "dataobj-consumer", Some(false)),
        (&loki, "write", "dataobj-consumer-partitions-key", Some(false)),
        (&tempo, "querier", "metrics-generator", Some(false)),
        (&tempo, "scalable-single-binary", "metrics-generator", Some(false)),
        (&tempo, "ingester", "metrics-generator", None),
        (&mimir, "usage-tracker", "usage-tracker-instances", Some(true)),
        (&mimir, "distributor", "usage-tracker-partitions", Some(false)),
    ] {
        let config = RunningConfig::parse(&body.replace("target: all", &format!("target: {target}"))).unwrap();
        let ring = config.process.rings.iter().find(|ring| ring.spec.key == format!("collectors/{key}"));
        assert_eq!(ring.map(|ring| ring.instance_id.is_some()), joins, "{key} of {target}");
    }
}

#[test]
fn tokens_are_kept_by_a_file_or_by_staying_in_the_ring() {
    let unset = |body: &str| RunningConfig::parse(body).unwrap().process.rings.remove(0).unset_tokens_file;
    let solo = recorded("loki/solo");
    assert_eq!(unset(&solo).as_deref(), Some("ingester.lifecycler.tokens_file_path"));
    assert_eq!(unset(&solo.replace("unregister_on_shutdown: true", "unregister_on_shutdown: false")), None);
    assert_eq!(unset(&recorded("loki/finished")), None);
}

fn mimir(target: &str, more: &str) -> Result<RunningConfig, String> {
    let store = "kvstore: { store: etcd, prefix: '' }";
    RunningConfig::parse(&format!(
        "target: {target}\ningest_storage:\n  enabled: true\ningester:\n  ring:\n    {store}\n  partition_ring:\n    \
         {store}\nstore_gateway:\n  sharding_ring:\n    {store}\n{more}"
    ))
}

#[test]
fn rings_that_a_remote_ruler_may_not_read_are_left_to_its_metrics() {
    let remote = "ruler:\n  query_frontend:\n    address: frontend:9095\n";
    let all = ["ring", "ingester-partitions", "store-gateway"];
    for (target, ruler, read) in [
        ("ruler", "ruler:\n  distributor:\n    address: distributor:9095\n".to_owned(), 3),
        ("ruler", remote.to_owned(), 2),
        ("ruler", format!("{remote}  distributor:\n    address: distributor:9095\n"), 0),
        ("ruler", format!("{remote}  rule_evaluation_write_enabled: false\n"), 0),
        ("ruler,querier", remote.to_owned(), 3),
    ] {
        let config = mimir(target, &ruler).unwrap();
        assert_eq!(keys(&config), all[..read], "{target} with {ruler}");
        assert_eq!(config.ring_of_client("querier-store-gateway"), Some("store-gateway"));
    }
}

#[test]
fn compactor_scheduler_has_no_ring_and_compartments_are_refused() {
    assert!(keys(&mimir("compactor-scheduler", "compartments:\n  enabled: false\n").unwrap()).is_empty());
    let refusal = mimir("querier", "compartments:\n  enabled: true\n").unwrap_err();
    assert!(refusal.contains("compartments.enabled"), "{refusal}");
}

#[test]
fn storage_is_read_only_for_the_roles_that_use_it() {
    let location = |body: &str| RunningConfig::parse(body).unwrap().process.storage.map(|storage| storage.location);
    let loki = recorded("loki/finished");
    assert_eq!(location(&loki).unwrap(), "filesystem:/var/loki/all/chunks");
    assert_eq!(location(&loki.replace("bucketnames: \"\"", "bucketnames: logs")).unwrap(), "aws:logs");
    let tempo = recorded("tempo/distributor");
    assert_eq!(location(&tempo), None);
    assert_eq!(location(&tempo.replace("target: distributor", "target: querier")).unwrap(), "local:/var/tempo/blocks");
    let mimir = "target: ingester\ningester: { ring: { kvstore: { store: memberlist } } }\nblocks_storage:\n  \
                 backend: gcs\n  storage_prefix: prod\n  s3:\n    bucket_name: old\n  gcs:\n    bucket_name: blocks\n";
    assert_eq!(location(mimir).unwrap(), "gcs:blocks/prod");
}

#[test]
fn endpoints_differ_only_by_host_and_port_and_are_not_kept() {
    let loki = recorded("loki/finished").replace("bucketnames: \"\"", "bucketnames: logs");
    let storage = |url: &str| {
        let config = RunningConfig::parse(&loki.replace("s3: \"\"", &format!("s3: {url}"))).unwrap();
        assert!(!format!("{config:?}").contains("minio"));
        config.process.storage.unwrap()
    };
    assert_eq!(storage("s3://key:se/cret@minio.prod:443/logs"), storage("https://MINIO.prod"));
    assert_ne!(storage("minio.prod:9000"), storage("minio.staging:9000"));
    assert_ne!(storage("minio.prod:9000"), storage("minio.prod:9001"));
}

/// Returns the configuration of a Tempo 2 that uses Kafka, with these further changes.
fn tempo_with_kafka(target: &str, changes: &[[&str; 2]]) -> RunningConfig {
    let mut body = recorded("tempo/distributor").replace("target: distributor", &format!("target: {target}"));
    for [old, new] in [["\ningest:\n    enabled: false", "\ningest:\n    enabled: true"]].iter().chain(changes) {
        assert!(body.contains(old), "{old}");
        body = body.replace(old, new);
    }
    RunningConfig::parse(&body).unwrap()
}

#[test]
fn tempo_2_may_run_live_stores_instead_of_ingesters_or_beside_them() {
    let partitions = ["\nserver:", "\npartition_ring_live_store: true\nserver:"];
    let writes = ["ingester_write_path_enabled: true", "ingester_write_path_enabled: false"];
    let queries = ["\nquerier:", "\nquerier:\n    query_live_store: true"];
    let all = [partitions, writes, queries];
    for (target, changes, expected) in [
        ("distributor", &all[..], &["live-store"][..]),
        ("querier", &all, &["live-store"]),
        ("compactor", &[], &[]),
        ("distributor", &[partitions], &["ingester", "live-store"]),
        ("distributor", &[writes], &["ingester"]),
        ("querier", &[partitions], &["ingester"]),
    ] {
        let roles = tempo_with_kafka(target, changes).process.required_roles;
        assert_eq!(roles[1..roles.len() - 1], *expected, "{target} with {changes:?}");
    }

    let distributor = tempo_with_kafka("distributor", &all);
    assert!(keys(&distributor).contains(&"collectors/livestore-partitions"));
    assert!(!keys(&distributor).contains(&"collectors/ingester-partitions"));
    assert!(keys(&tempo_with_kafka("ingester", &all)).contains(&"collectors/ingester-partitions"));
    let live_store = tempo_with_kafka("live-store", &all);
    assert_eq!(keys(&live_store), ["collectors/live-store", "collectors/livestore-partitions"]);
    assert_eq!(live_store.ring_of_client("ingester-ring"), Some("collectors/ring"));
}

#[test]
fn required_roles_follow_from_the_program_and_its_rings() {
    let roles = |body: &str| RunningConfig::parse(body).unwrap().process.required_roles;
    assert_eq!(roles(&recorded("tempo/distributor")), ["distributor", "ingester", "querier"]);
    assert_eq!(roles(&recorded("loki/finished")), ["distributor", "ingester", "querier", "query-frontend"]);
    let tempo_3 = "GET /status/config\ntarget: querier\nlive_store: { partition_ring: { kvstore: { store: consul } } }";
    assert_eq!(roles(tempo_3), ["distributor", "live-store", "querier"]);
}

#[test]
fn only_a_rejoin_interval_of_zero_means_never() {
    for interval in ["0s", "1m0s"] {
        let body = recorded("loki/finished").replace("rejoin_interval: 0s", &format!("rejoin_interval: {interval}"));
        assert_eq!(RunningConfig::parse(&body).unwrap().process.gossip.never_rejoins, interval == "0s");
    }
}

#![allow(clippy::unwrap_used)]

use super::*;

fn keys(config: &RunningConfig) -> Vec<&str> {
    config.process.rings.iter().map(|ring| ring.spec.key.as_str()).collect()
}

#[test]
fn pruning_does_not_change_the_result_for_any_target_of_cortex() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/cortex/config.yaml");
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
    assert!(keys(&mimir).is_empty() && !mimir.process.is_querier);
    assert_eq!(mimir.ring_of_client("ingester-ring"), Some("p/ring"));
    let ring = &mimir.process.other_rings[0];
    assert_eq!((&*ring.prefix, &*ring.addresses.concat(), &ring.instance_id), ("p/", "consul:8500", &None));

    let limits = "limits_config:\n  ingestion_rate_strategy: local\n";
    for target in ["ingester", "bloom-gateway", "read"] {
        let body = format!("target: {target}\n{limits}index_gateway:\n  mode: ring\n  ring:\n    {store}\n");
        let loki = RunningConfig::parse(&body).unwrap();
        assert_eq!((keys(&loki), loki.process.is_querier), (vec!["p/index-gateway"], target == "read"));
    }
}

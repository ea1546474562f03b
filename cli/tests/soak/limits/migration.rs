//! Migrates just under 100,000 keys from a real Consul and a real etcd to gossip, under writes.

use std::time::{Duration, Instant};

use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::checks::seeding::{seed_consul, seed_etcd};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;

use crate::agents::Agents;
use crate::sized;
use crate::writer::Writer;

/// Leaves room below `memberlist.max_keys` for the ring, the writer's key and the migration's records.
fn data_set() -> DataSet {
    DataSet::new(sized(2_000, 99_900), 100)
}

/// Migrates from the store `old`, which already has `data`, and checks every key after `stop_old`.
async fn migrate(data: &DataSet, old: &str, settings: &str, stop_old: impl FnOnce()) {
    let mut agents = Agents::for_large_stores();
    agents.more = format!(
        "kv: {{ store: multi, multi: {{ primary: {old}, secondary: memberlist }}, {old}: {{ {settings} }} }}\n\
         migration: {{ enabled: true, steady_for: 2s }}\n"
    );
    agents.fill(3).await;

    let writer = Writer::start(&agents, 2);
    let begun = Instant::now();
    for step in ["backfill", "flip", "seal", "finish"] {
        agents.list[0].migrate(env!("CARGO_BIN_EXE_annulus"), step, Duration::from_secs(sized(180, 900))).await;
        println!("{old}: {step} ended after {:.0?}", begun.elapsed());
        writer.wait_for_progress().await;
    }
    let took = begun.elapsed();

    stop_old();
    writer.wait_for_progress().await;
    let (written, refused) = writer.all_arrived(&agents).await;
    for agent in &agents.list {
        data.assert_values(agent).await;
    }
    assert_eq!(refused, 0, "ready nodes refused writes");
    agents.assert_none_was_suspected();
    println!(
        "SOAK limits: {data} migrated from a real {old} by 3 processes in {took:.0?}; {written} writes acknowledged \
         meanwhile; nothing lost, no node suspected"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_from_consul_near_the_key_limit_loses_nothing() {
    let Some(mut consul) = Consul::start() else { return };
    let data = data_set();
    seed_consul(&data, consul.addr()).await;
    let settings = format!("host: '{}'", consul.host());
    migrate(&data, "consul", &settings, || consul.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_from_etcd_near_the_key_limit_loses_nothing() {
    let Some(mut etcd) = Etcd::start() else { return };
    let data = data_set();
    seed_etcd(&data, &etcd);
    let settings = format!("endpoints: ['{}']", etcd.host());
    migrate(&data, "etcd", &settings, || etcd.stop()).await;
}

//! Upgrades five processes with leased shards from the last release and rolls them back, under load.
//! `scripts/soak upgrade` builds that release's service and passes it in `ANNULUS_COUNTER_BEFORE`.

use std::ops::Range;
use std::time::Duration;

use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::servers::postgres::Postgres;
use reqwest::Method;
use serde_json::{Value, json};

use super::{DEADLINE, Fleet, MAX_NODES, PROGRAM, assert_rising_epochs};

/// Longer than the lease (10 s) and the handoff timeout (30 s) together.
const MIXED_FOR: Duration = Duration::from_secs(45);
/// The number of nodes that have changed their release when a rollout pauses.
const HALF: usize = MAX_NODES / 2;
const MOVE_LEASES: &str = "shards/leases?to=etcd";

impl Fleet {
    /// Restarts nodes one at a time with another program.
    async fn roll_out(&mut self, nodes: Range<usize>, program: &str, arguments: &[&str]) {
        println!("restarting {nodes:?} as {program} {}", arguments[0]);
        self.program = program.to_owned();
        self.arguments = arguments.iter().map(ToString::to_string).collect();
        self.restart(nodes).await;
    }

    /// Checks that neither release takes shards from the other when the timeouts pass.
    async fn assert_shards_stay(&self) {
        let [runs, _] = assert_rising_epochs(&self.log());
        self.clients.progress_for(MIXED_FOR).await;
        assert_eq!(assert_rising_epochs(&self.log())[0], runs, "a shard restarted:\n{}", self.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release; run scripts/soak upgrade"]
async fn leased_shards_survive_an_upgrade_and_a_rollback() {
    let old = std::env::var("ANNULUS_COUNTER_BEFORE").expect("scripts/soak upgrade sets ANNULUS_COUNTER_BEFORE");
    let (Some(consul), Some(etcd), Some(postgres)) = (Consul::start(), Etcd::start(), Postgres::start().await) else {
        return;
    };
    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    let stores = format!("consul: {{ host: '{}' }}, etcd: {{ endpoints: ['{}'] }}", consul.host(), etcd.host());
    let kv = format!("{{ store: memberlist, lease_stores: [consul, etcd], {stores} }}");
    std::fs::write(&file, format!("rings: [{{ name: servers, replication_factor: 1 }}]\nkv: {kv}\n")).unwrap();
    let with_consul = ["--consul", &consul.host(), "--postgres", &postgres.url()];
    let with_etcd = ["--etcd", &etcd.host(), "--postgres", &postgres.url()];
    let with_both = ["--config", file.path().to_str().unwrap(), "--postgres", &postgres.url()];

    let mut fleet = Fleet::start(&old, &with_consul).await;
    fleet.add(&[3, 4]).await;
    let clients = fleet.clients.clone();
    let load = clients.start_load(DEADLINE);
    clients.progress(300).await;

    fleet.roll_out(0..HALF, PROGRAM, &with_both).await;
    fleet.assert_shards_stay().await;
    fleet.roll_out(HALF..MAX_NODES, PROGRAM, &with_both).await;
    fleet.roll_out(0..HALF, &old, &with_both).await;

    // Both releases take part in a lease move, and the old one must accept the table in the new store.
    clients.api(0, Method::PUT, MOVE_LEASES, None).await;
    let has_moved = |found: &Value| {
        let participants = found["tables"][0]["lease_stores"]["participants"].as_array().unwrap();
        participants.iter().all(|one| one["using"] == json!(["etcd"]))
    };
    fleet.wait_for("shards?table=counters", has_moved).await;
    fleet.assert_shards_stay().await;
    fleet.roll_out(0..MAX_NODES, &old, &with_etcd).await;
    clients.stop_load(load).await;

    let handoffs = fleet.assert_orderly_history().await;
    assert_rising_epochs(&fleet.log());
    println!("SOAK upgrade: {} requests and {handoffs} handoffs of leased shards", clients.history().len());
}

//! Upgrades a fleet from the previous version one process at a time and rolls it back, under continuous writes.
//! `scripts/soak upgrade` builds that version and passes it in `ANNULUS_VERSION_BEFORE`. The short version restarts
//! into the same build.

mod durable;

use std::path::PathBuf;
use std::time::Duration;

use annulus_testkit::cluster::fleet::{MIRROR, RING_KEY, RuntimeFile};
use annulus_testkit::servers::consul::Consul;
use serde_json::Value;

use crate::agents::Agents;
use crate::writer::Writer;
use crate::{is_whole, sized};

/// Returns the tokens of each instance, in the order of `agents.ids()`.
async fn tokens(agents: &Agents) -> Vec<Value> {
    let ring = agents.list[0].get_json(&format!("/api/v1/kv/{RING_KEY}")).await;
    let of = |id: &String| ring["value"]["instances"][id]["tokens"].clone();
    let tokens: Vec<Value> = agents.ids().iter().map(of).collect();
    assert!(tokens.iter().all(|tokens| tokens[0].is_number()), "{ring}");
    tokens
}

/// Starts a fleet on the previous version, with data directories.
async fn start(configure: impl FnOnce(&mut Agents)) -> Agents {
    let mut agents = Agents::new(Duration::from_secs(1));
    if let Some(before) = std::env::var_os("ANNULUS_VERSION_BEFORE") {
        agents.program = before.into();
    }
    agents.have_disks = true;
    configure(&mut agents);
    agents.fill(sized(3, 5)).await;
    agents
}

/// Upgrades and rolls back. Calls `is_well` whenever all agents run the same version.
async fn there_and_back(mut agents: Agents, store: &str, is_well: impl AsyncFn(&Agents)) {
    let ours = PathBuf::from(env!("CARGO_BIN_EXE_annulus"));
    let before = agents.program.clone();
    let all = agents.ids();
    let count = agents.list.len();
    let first = tokens(&agents).await;
    let writer = Writer::start(&agents, count - 1);
    for version in [&ours, &before] {
        agents.program.clone_from(version);
        for _ in 0..count {
            // The first agent restarts and moves to the end of the list. Write through the agent that restarts last.
            writer.write_to(&agents.list[count - 1]);
            agents.restart_first().await;
            agents.see(&all).await;
        }
        assert_eq!(tokens(&agents).await, first, "{}", version.display());
        is_well(&agents).await;
    }
    let (written, refused) = writer.all_arrived(&agents).await;
    println!(
        "SOAK upgrade: {count} processes in {store} upgraded one by one and set back, with the same tokens; {written} writes \
         acknowledged meanwhile, none lost, {refused} refused"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_and_downgrade_under_load_lose_nothing() {
    there_and_back(start(|_| {}).await, "gossip", async |_| {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_version_reads_the_others_consul_data_and_runtime_config_cache() {
    // Run only in the full soak. The short soak uses a single Annulus version, and other tests cover that case.
    let Some(consul) = is_whole().then(Consul::start).flatten() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let stores = format!("kv: {{ store: multi, consul: {{ host: '{}' }} }}", consul.host());
    let more = format!("{stores}\nruntime_config: {{ file: ['{}'] }}\n", runtime.path());
    let agents = start(|agents| agents.more = more).await;
    std::fs::remove_file(runtime.path()).unwrap();
    let all_mirror = async |agents: &Agents| {
        for agent in &agents.list {
            assert_eq!(agent.get_json("/api/v1/migration").await["mirror_enabled"], true, "{}", agent.log());
        }
    };
    there_and_back(agents, "Consul", all_mirror).await;
}

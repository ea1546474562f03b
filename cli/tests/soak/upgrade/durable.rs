//! Upgrades a fleet that keeps its values on disk.

use std::path::PathBuf;

use super::{start, there_and_back};
use crate::agents::Agents;

async fn assert_disks_were_accepted(agents: &Agents) {
    for agent in &agents.list {
        for code in ["disk_failed", "disk_outdated", "disk_set_aside", "values_lost"] {
            assert_eq!(agent.problem(code).await, None, "{}", agent.id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release; run scripts/soak upgrade"]
async fn a_rolling_upgrade_and_downgrade_keep_the_disks() {
    let agents = start(|agents| agents.durable = true).await;
    there_and_back(agents, "gossip with disks", assert_disks_were_accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the last release; run scripts/soak upgrade"]
async fn each_version_starts_from_the_disks_of_the_other() {
    let mut agents = start(|agents| agents.durable = true).await;
    let ids = agents.ids();
    let disks = ids.len().to_string();
    let versions = [PathBuf::from(env!("CARGO_BIN_EXE_annulus")), agents.program.clone()];
    for (round, next) in versions.into_iter().enumerate() {
        let kept = format!("annulus/kv/kept-{round}");
        let deleted = format!("annulus/kv/deleted-{round}");
        let writer = &agents.list[0];
        for key in [&kept, &deleted] {
            writer.text(&["kv", "put", key, r#"{"colour": "red"}"#, "--disks", &disks]);
        }
        writer.text(&["kv", "delete", &deleted, "--disks", &disks]);
        let saved = writer.text(&["kv", "export"]);
        assert!(saved.contains(&kept) && !saved.contains(&deleted), "{saved}");

        agents.kill(&ids);
        agents.program = next;
        agents.fill(ids.len()).await;
        assert_disks_were_accepted(&agents).await;
        for agent in &agents.list {
            assert_eq!(agent.text(&["kv", "export"]), saved, "{}", agent.id);
        }
    }
    println!("SOAK upgrade: after a kill of all {disks} processes, each version loaded the other's disks");
}

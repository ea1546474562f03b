//! Upgrades a fleet whose store exceeds one push/pull, from a release that cannot send it in pages.
//!
//! To run it on the test build, with a binary of 0.1.2:
//!
//! ```sh
//! ANNULUS_VERSION_BEFORE=/path/to/annulus cargo test --test soak -- large_store:: --ignored --test-threads=1
//! ```

use annulus_testkit::checks::data_set::DataSet;
use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::{metric_value, wait_until};

use crate::agents::{Agents, CATCH_UP_TIMEOUT};
use crate::writer::Writer;

/// Waits until the agent is ready, or returns the text of the problem that explains why it is not.
async fn stall(agent: &Agent) -> Option<String> {
    let mut problem = None;
    let has_ended = wait_until(CATCH_UP_TIMEOUT, async || {
        problem = agent.problem("catch_up_stalled").await;
        problem.is_some() || agent.is_ready().await
    });
    assert!(has_ended.await, "{} is neither ready nor stalled:\n{}", agent.id, agent.log());
    problem
}

/// Returns the ids of the agents that needed the operator's command.
async fn upgrade(data: DataSet) -> Vec<String> {
    let mut agents = Agents::for_large_stores();
    let before = std::env::var_os("ANNULUS_VERSION_BEFORE").expect("ANNULUS_VERSION_BEFORE names the older program");
    let current = std::mem::replace(&mut agents.program, before.into());
    for id in ["n001", "n002", "n003"] {
        agents.spawn(id, "export ANNULUS__HTTP__DRILLS_ENABLED=true;");
        agents.listening().await;
    }
    agents.see(&agents.ids()).await;

    data.write(&agents.list[0]).await;
    for agent in &agents.list {
        let has_all = wait_until(CATCH_UP_TIMEOUT, async || data.missing(agent).await == 0);
        assert!(has_all.await, "{} lacks keys before the upgrade", agent.id);
    }
    // Queued broadcasts would deliver keys that a settled fleet leaves to catch-up, and take many minutes to end. A
    // restart of the actor drops those that a node relays. The writer's queue ends with its process.
    for agent in &agents.list[1..] {
        let (status, body) = agent.request("POST", "/api/v1/drills/membership?fault=panic", "").await;
        assert!((200..300).contains(&status), "{body}");
        let is_quiet = wait_until(CATCH_UP_TIMEOUT, async || {
            metric_value(&agent.get("/metrics").await.1, "memberlist_client_messages_in_broadcast_queue_bytes") < 1e4
        });
        assert!(is_quiet.await, "{} keeps broadcasting", agent.id);
    }

    agents.program = current;
    let writer = Writer::start(&agents, 2);
    let mut helped = Vec::new();
    for _ in 0..3 {
        writer.write_to(&agents.list[2]);
        writer.wait_for_progress().await;
        agents.restart_first().await;

        let upgraded = &agents.list[2];
        if let Some(problem) = stall(upgraded).await {
            assert!(problem.contains("annulus kv catch-up --from"), "{problem}");
            assert!(!upgraded.is_ready().await, "{} is ready despite: {problem}", upgraded.id);
            upgraded.text(&["kv", "catch-up", "--from", &agents.list[0].url, "--node", &upgraded.url]);
            helped.push(upgraded.id.clone());
        }
        data.assert_keys(agents.newest_ready().await).await;
    }

    let (written, refused) = writer.all_arrived(&agents).await;
    for agent in &agents.list {
        data.assert_values(agent).await;
    }
    println!(
        "SOAK upgrade: {data} carried through an upgrade of 3 processes, of which {} needed `annulus kv catch-up`; \
         {written} writes acknowledged meanwhile, none lost, {refused} refused",
        helped.len()
    );
    helped
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of release 0.1.2; run scripts/soak upgrade"]
async fn a_thousand_large_values_survive_without_help() {
    assert_eq!(upgrade(DataSet::new(1_000, 50_000)).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of release 0.1.2; run scripts/soak upgrade"]
async fn ten_thousand_values_survive_with_at_most_one_command_on_the_first_node() {
    let helped = upgrade(DataSet::new(10_000, 10_000)).await;
    assert!(helped.iter().all(|id| id == "n001"), "{helped:?}");
}

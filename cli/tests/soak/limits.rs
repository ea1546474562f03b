//! Fills gossip to just under its default limits, and restarts three processes one by one under writes.

mod migration;

use std::time::{Duration, Instant};

use annulus_testkit::checks::data_set::DataSet;

use crate::agents::Agents;
use crate::sized;
use crate::writer::Writer;

/// Waits until the newest agent is ready, and requires it to have every key at that moment. Returns the waiting time.
async fn catch_up(agents: &Agents, data: &DataSet) -> Duration {
    let begun = Instant::now();
    let newest = agents.newest_ready().await;
    let took = begun.elapsed();
    data.assert_keys(newest).await;
    took
}

async fn rolling_restart(data: DataSet) {
    let mut agents = Agents::for_large_stores();
    // Writes are fastest while the node has no peers to send them to.
    agents.fill(1).await;
    data.write(&agents.list[0]).await;
    for id in ["n002", "n003"] {
        agents.spawn(id, "");
        agents.listening().await;
        catch_up(&agents, &data).await;
    }

    let writer = Writer::start(&agents, 2);
    let mut slowest = Duration::ZERO;
    for _ in 0..3 {
        writer.write_to(&agents.list[2]);
        writer.wait_for_progress().await;
        agents.restart_first().await;
        slowest = slowest.max(catch_up(&agents, &data).await);
    }

    agents.see(&agents.ids()).await;
    let (written, refused) = writer.all_arrived(&agents).await;
    assert_eq!(refused, 0, "ready nodes refused writes");
    for agent in &agents.list {
        data.assert_values(agent).await;
    }
    agents.assert_none_was_suspected();
    println!(
        "SOAK limits: {data} through a rolling restart of 3 processes, each ready within {slowest:.1?}; {written} writes \
         acknowledged meanwhile; nothing lost, no node suspected"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_near_the_key_limit_loses_nothing() {
    rolling_restart(DataSet::new(sized(1_000, 99_900), 100)).await;
}

/// The short version still exceeds the 20 MiB of one push/pull.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_near_the_size_limit_loses_nothing() {
    let mebibytes = sized(24, 510);
    rolling_restart(DataSet::new(mebibytes * 16, 64 << 10)).await;
}

//! A fleet of processes, of which three in ten are killed at the same moment.

use std::time::{Duration, Instant};

use crate::agents::Agents;
use crate::sized;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_when_thirty_percent_of_processes_are_killed_at_once() {
    let count = sized(7, 100);
    let mut agents = Agents::start(Duration::from_secs(sized(1, 5)), count).await;
    let all = agents.ids();
    // Pick from the end of the list, so that the seeds survive.
    let doomed: Vec<_> = all.iter().rev().step_by(2).take(count * 3 / 10).cloned().collect();
    let killed = Instant::now();
    agents.kill(&doomed);
    let left = agents.ids();
    assert_eq!(left.len(), count - doomed.len());
    agents.see(&left).await;
    let forgotten = killed.elapsed();
    // Restart the killed agents under the same names.
    for id in &doomed {
        agents.spawn(id, "");
        agents.listening().await;
    }
    agents.see(&all).await;
    println!(
        "SOAK processes: {count} processes, {} killed at once; nobody else was removed; the dead forgotten after {} s, all back",
        doomed.len(),
        forgotten.as_secs()
    );
}

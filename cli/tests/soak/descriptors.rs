//! Tests that a node stays in the ring and recovers when idle TCP connections exhaust its file descriptors.

use std::time::Duration;

use annulus_testkit::cluster::fleet::RING;
use tokio::net::TcpStream;

use crate::agents::Agents;
use crate::sized;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_recovers_from_file_descriptor_exhaustion() {
    let mut agents = Agents::new(Duration::from_secs(1));
    agents.spawn("poor", "ulimit -n 48;");
    agents.listening().await;
    agents.spawn("rich", "");
    agents.listening().await;
    let all = agents.ids();
    agents.see(&all).await;
    let rounds = sized(1, 50);
    for _ in 0..rounds {
        let mut taken = Vec::new();
        for _ in 0..100 {
            for address in [agents.list[0].gossip.as_deref().unwrap(), agents.list[0].http()] {
                // The kernel's backlog accepts connections even when the process cannot.
                let connected = tokio::time::timeout(Duration::from_secs(2), TcpStream::connect(address)).await;
                taken.extend(connected.ok().and_then(Result::ok));
            }
        }
        // Packets need no new descriptor, so the peer still sees the node as alive. The full soak holds the
        // connections for longer than the heartbeat timeout.
        let mut polls = tokio::time::interval(Duration::from_millis(200));
        for _ in 0..sized(1, 26) {
            polls.tick().await;
            assert_eq!(agents.list[1].active_instances(RING).await, all);
        }
        drop(taken);
        agents.see(&all).await;
    }
    println!("SOAK descriptors: {rounds} times 200 connections on 48 descriptors; the node was a member all the time");
}

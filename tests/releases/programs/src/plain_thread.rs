//! Runs a node and follows its events in a program without an async runtime.
//!
//! ```text
//! cargo run --example plain_thread
//! job-7 is for worker-1
//! now LEAVING
//! the node has left or was stopped
//! ```

#![allow(clippy::disallowed_methods, reason = "an application may start its own threads")]

use std::thread;
use std::time::Duration;

use annulus::config::{RingConfig, StoreKind};
use annulus::{Config, Node, NodeEvent, Operation, key_hash};

/// The timeout for each blocking call.
const PATIENCE: Duration = Duration::from_secs(30);

fn main() -> anyhow::Result<()> {
    let ring = RingConfig::named("jobs").with(|ring| ring.replication_factor = 1);
    let config =
        Config::builder("worker-1").store(StoreKind::InMemory).address("worker-1:80").ring_with(ring).build()?;
    let node = Node::builder(config).start_blocking()?;
    let ring = node.ring("jobs").expect("the ring is configured");
    ring.wait_for_instances_blocking(1, PATIENCE)?;
    println!("job-7 is for {}", ring.owner(key_hash("job-7"), Operation::Write).expect("one instance is active").id);

    let events = node.events_blocking();
    let told = thread::spawn(|| {
        for event in events {
            match event {
                NodeEvent::InstanceState { to, .. } => println!("now {to}"),
                NodeEvent::Ended { exit } => println!("{exit}"),
                _ => {}
            }
        }
    });
    anyhow::ensure!(node.leave_blocking(PATIENCE).is_some(), "timed out while leaving the ring");
    told.join().expect("the event thread does not panic");
    Ok(())
}

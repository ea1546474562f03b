//! Writes a batch of keys to a quorum of their replicas, while one of three instances fails.
//!
//! ```text
//! cargo run --example quorum_write
//! a has apple, pear, plum
//! c has apple, pear, plum
//! ```

use std::collections::BTreeMap;
use std::sync::Mutex;

use annulus::config::StoreKind;
use annulus::stores::memory::Memory;
use annulus::{Config, Node, Operation, key_hash};

const FRUIT: [&str; 3] = ["apple", "pear", "plum"];

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let memory = Memory::default();
    let mut nodes = Vec::new();
    for id in ["a", "b", "c"] {
        // The default replication factor is 3.
        let config =
            Config::builder(id).store(StoreKind::InMemory).address(format!("{id}:80")).ring("fruit").build()?;
        nodes.push(Node::builder(config).memory_store(memory.clone()).start().await?);
    }
    let ring = nodes[0].ring("fruit").expect("the ring is configured");
    ring.wait_for_instances(3).await?;

    let shelves = Mutex::new(BTreeMap::<String, Vec<&str>>::new());
    // Called once per instance, with the indices of its keys. A real server would send a request to `instance.addr`.
    let send = |instance: &annulus::ring::RingInstance, which: &[usize]| {
        let id = instance.id.to_string();
        let fruit = which.iter().map(|place| FRUIT[*place]).collect();
        async {
            if id == "b" {
                return Err("b is broken".to_owned());
            }
            shelves.lock().expect("the lock is not poisoned").insert(id, fruit);
            Ok(())
        }
    };
    let (written, rest) = ring.batch(Operation::Write, &FRUIT.map(key_hash), send).await;
    written?;
    rest.await; // Finishes the writes beyond the quorum. A real server would do this in the background.
    for (id, fruit) in shelves.lock().expect("the lock is not poisoned").iter() {
        println!("{id} has {}", fruit.join(", "));
    }
    Ok(())
}

//! Runs one actor for each shard that a node owns. The actors move as nodes join and leave.
//!
//! ```text
//! cargo run --example sharded_actors
//! nodes: 1, actors: 64
//! nodes: 2, actors: 64
//! nodes: 1, actors: 64
//! ```

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use annulus::sharding::{Sharding, StopShard};
use annulus::{Config, Node, config::StoreKind, stores::memory::Memory};
use anyhow::Context as _;

/// Does the work of one shard.
struct Worker {
    _counted: Arc<()>,
}

impl Actor for Worker {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Worker {
    type Result = ();

    /// Save the shard's state here. The next owner starts afterwards.
    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

async fn start(id: String, memory: &Memory, workers: &Arc<()>) -> anyhow::Result<Node> {
    let config = Config::builder(id).store(StoreKind::InMemory).address("127.0.0.1:80").ring("work").build()?;
    let node = Node::builder(config).memory_store(memory.clone()).start().await?;
    let (ring, workers) = (node.ring("work").expect("the ring is configured"), Arc::downgrade(workers));
    let load = move |_shard| {
        let worker = workers.upgrade().map(|counted| Worker { _counted: counted });
        async { worker.context("the program is ending") }
    };
    Sharding::builder(&ring, "workers", 64).start_actors(load).await?.settled().await?;
    Ok(node)
}

fn main() -> anyhow::Result<()> {
    actix::System::new().block_on(async {
        let (memory, workers, mut nodes) = (Memory::default(), Arc::new(()), Vec::new());
        for count in [1, 2, 1] {
            match nodes.len() < count {
                true => nodes.push(start(format!("node-{count}"), &memory, &workers).await?),
                false => drop(nodes.remove(0).leave().await),
            }
            // A shard has no actor while it moves.
            while Arc::strong_count(&workers) != 1 + 64 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            println!("nodes: {count}, actors: {}", Arc::strong_count(&workers) - 1);
        }
        Ok(())
    })
}

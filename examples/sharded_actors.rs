//! Runs one actor for each shard that a node owns. The actors move as nodes join and leave.
//!
//! ```text
//! cargo run --example sharded_actors
//! nodes: 1, actors: 64
//! nodes: 2, actors: 64
//! nodes: 1, actors: 64
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context};
use annulus::{Config, Node, config::StoreKind, stores::memory::Memory};
use futures_util::StreamExt;

/// Does the work of one shard. It stops when its address is dropped.
struct Worker {
    _counted: Arc<()>,
}

impl Actor for Worker {
    type Context = Context<Self>;
}

async fn start(id: String, memory: &Memory, workers: &Arc<()>) -> anyhow::Result<Node> {
    let config = Config::builder(id).store(StoreKind::InMemory).address("127.0.0.1:80").ring("work").build()?;
    let node = Node::builder(config).memory_store(memory.clone()).start().await?;
    let (mut shards, counted) =
        (node.ring("work").expect("the ring is configured").shards(64), Arc::downgrade(workers));
    actix_rt::spawn(async move {
        let mut workers = BTreeMap::new();
        while let Some(change) = shards.next().await {
            workers.retain(|shard, _| !change.stopped.contains(shard));
            let begin = |shard| Some((shard, Worker { _counted: counted.upgrade()? }.start()));
            workers.extend(change.started.into_iter().filter_map(begin));
        }
    });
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
            nodes[0]
                .ring("work")
                .expect("the ring is configured")
                .wait_until(|ring| ring.instances().len() == count)
                .await?;
            // Wait for exactly one actor per shard. While shards move, a shard may briefly run on two nodes or on none.
            while Arc::strong_count(&workers) != 1 + 64 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            println!("nodes: {count}, actors: {}", Arc::strong_count(&workers) - 1);
        }
        Ok(())
    })
}

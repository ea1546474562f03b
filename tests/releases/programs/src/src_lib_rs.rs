// src/lib.rs
fn snippet_1() {
    let _ = || {
        use annulus::{Config, Node, Operation, key_hash};

        #[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {
            let mut nodes = Vec::new();
            let mut seeds: Vec<String> = Vec::new();
            for number in 1..=3 {
                let config = Config::builder(format!("cache-{number}"))
                    .address(format!("127.0.0.1:900{number}")) // your service's address, which lookups return
                    .bind("127.0.0.1".parse()?, 0) // the gossip socket; port 0 picks a free port
                    .join_members(seeds.clone()) // gossip addresses of running nodes
                    .ring("cache") // three replicas per key by default
                    .build()?;
                let node = Node::builder(config).start().await?;
                seeds.push(node.gossip_addr().expect("gossip is the default store").to_string());
                nodes.push(node);
            }

            let ring = nodes[0].ring("cache").expect("the ring is configured");
            ring.wait_for_instances(3).await?;

            let replicas = ring.get(key_hash("tenant-7"), Operation::Write)?;
            assert_eq!(replicas.len(), 3);
            for instance in replicas.instances() {
                println!("write tenant-7 to {} at {}", instance.id, instance.addr);
            }

            for node in &nodes {
                node.leave().await;
            }
            Ok(())
        }
    };
}

// src/lib.rs
fn snippet_2() {
    let _ = || {
        use annulus::sharding::{Sharding, ShardingError};
        async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
            let jobs = Sharding::builder(&ring, "jobs", 64)
                .start(|shard| async move {
                    println!("shard {} runs on this node", shard.id());
                    shard.stopping().await;
                })
                .await?;
            Ok(())
        }
    };
}

// src/lib.rs
fn snippet_3() {
    let _ = || {
        use annulus::kv::{LwwMap, StoreError};
        async fn example(node: annulus::Node) -> Result<(), StoreError> {
            let limits = node.kv::<LwwMap<u32>>("limits/");
            limits
                .cas("tenant-7", |old| {
                    let mut map = old.unwrap_or_default();
                    map.insert(node.now(), "burst", 100);
                    Ok(Some(map))
                })
                .await?;
            Ok(())
        }
    };
}

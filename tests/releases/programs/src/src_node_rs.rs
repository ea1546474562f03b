// src/node.rs
fn snippet_1() {
    let _ = || {
        use annulus::config::{RingConfig, StoreKind};
        use annulus::{Config, Node, Operation};

        tokio::runtime::Runtime::new()?.block_on(async {
            let config = Config::builder("ingester-1")
                .address("10.0.0.5:9095")
                .store(StoreKind::InMemory)
                .ring_with(RingConfig::named("ingester").with(|ring| ring.replication_factor = 1))
                .build()?;

            let node = Node::builder(config).start().await?;
            let ring = node.ring("ingester").expect("it is in the configuration");
            ring.wait_for_instances(1).await?;
            let owners = ring.get(annulus::key_hash("tenant-7/series"), Operation::Write)?;
            assert_eq!(owners.ids().collect::<Vec<_>>(), ["ingester-1"]);
            node.leave().await;
            Ok::<(), Box<dyn std::error::Error>>(())
        })?;
        Ok::<(), Box<dyn std::error::Error>>(())
    };
}

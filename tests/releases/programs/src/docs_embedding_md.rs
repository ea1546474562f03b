// docs/embedding.md
fn snippet_1() {
    let _ = || {
        use annulus::{Config, Node, Operation, key_hash};
        use tokio::signal::unix::{SignalKind, signal};

        #[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {
            let config = Config::builder("ingester-1") // a unique instance id
                .address("10.0.0.5:9095") // your service's address, which lookups return
                .join_members(["10.0.0.6:7946"]) // the gossip address of another node (a seed)
                .encryption_key(std::env::var("GOSSIP_KEY")?) // the same on all nodes, from `annulus keygen`
                .ring("ingester")
                .build()?;
            let node = Node::builder(config).start().await?;

            let ring = node.ring("ingester").expect("the ring is configured");
            ring.wait_for_instances(2).await?; // a quorum of the default three replicas
            let owners = ring.get(key_hash("tenant-7"), Operation::Write)?;
            println!("{:?}", owners.ids().collect::<Vec<_>>());

            let mut sigterm = signal(SignalKind::terminate())?; // sent by Kubernetes, systemd and Docker
            let stop = async {
                tokio::select! {
                    _ = sigterm.recv() => {}
                    _ = tokio::signal::ctrl_c() => {}
                }
            };
            node.run_until(stop).await?;
            Ok(())
        }
    };
}

// README.md
fn snippet_1() {
    let _ = || {
        use annulus::{Config, Node, Operation, key_hash};

        #[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {
            let config = Config::builder("ingester-1")
                .join_members(["10.0.0.4:7946"]) // the gossip address of any member
                .encryption_key(std::env::var("GOSSIP_KEY")?) // the same on all members: openssl rand -base64 32
                .address("10.0.0.5:9095") // where peers reach your server
                .ring("ingester")
                .build()?;
            let node = Node::builder(config).start().await?;

            let ring = node.ring("ingester").expect("configured above");
            ring.wait_for_instances(3).await?;
            let owners = ring.get(key_hash("user-42"), Operation::Write)?; // no I/O, no lock
            println!("{:?}", owners.ids().collect::<Vec<_>>());

            node.leave().await;
            Ok(())
        }
    };
}

// README.md
fn snippet_2() {
    let _ = || {
        use crate::wordcount::Count;
        use annulus::{RingHandle, key_hash};

        // Call this on each node, inside an actix system.
        async fn run(ring: RingHandle) -> anyhow::Result<()> {
            let words = crate::wordcount::start(ring).await?; // runs this node's share of 64 shards
            let apples = words.ask(key_hash("apple"), Count("apple".into())).await?;
            println!("{apples}");
            Ok(())
        }
    };
}

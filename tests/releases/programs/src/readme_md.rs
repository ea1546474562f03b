// README.md
fn snippet_1() {
    let _ = || {
        use annulus::{Config, Node, Operation, key_hash};

        #[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {
            let config = Config::builder("ingester-1")
                .join_members(["10.0.0.4:7946"]) // the gossip address of any member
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
        use std::collections::HashMap;

        use crate::wordcount::Count;
        use actix::{Actor, Context, Handler};
        use annulus::sharding::{OwnedShard, Sharding, StopShard};
        use annulus::{RingHandle, key_hash};

        struct Words {
            shard: OwnedShard,
            counts: HashMap<String, u64>,
        }

        impl Actor for Words {
            type Context = Context<Self>;
        }

        impl Handler<Count> for Words {
            type Result = u64;

            fn handle(&mut self, Count(word): Count, _: &mut Context<Self>) -> u64 {
                *self.counts.entry(word).and_modify(|count| *count += 1).or_insert(1)
            }
        }

        impl Handler<StopShard> for Words {
            type Result = ();

            fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {
                let _ = self.shard.hand_over(&self.counts); // the node reports a failure
            }
        }

        async fn load(shard: OwnedShard) -> anyhow::Result<Words> {
            Ok(Words { counts: shard.take_state().unwrap_or_default(), shard })
        }

        // Call this on each node, inside an actix system.
        async fn run(ring: &RingHandle) -> anyhow::Result<()> {
            let words = Sharding::builder(ring, "words", 64).actors(load).handle::<Count>().start().await?;
            let apples = words.ask(key_hash("apple"), Count("apple".into())).await?;
            println!("{apples}");
            Ok(())
        }
    };
}

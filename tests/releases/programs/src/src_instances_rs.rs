// src/instances.rs
fn snippet_1() {
    let _ = || {
        use std::convert::Infallible;

        use actix::{Actor, Context, Handler, Message};
        use annulus::instances::InstanceActors;
        use annulus::sharding::ShardMessage;
        use annulus::{Config, Node, Operation, key_hash};
        use serde::{Deserialize, Serialize};

        #[derive(Default)]
        struct Ingester {
            lines: Vec<String>,
        }

        impl Actor for Ingester {
            type Context = Context<Self>;
        }

        #[derive(Serialize, Deserialize)]
        struct Push(Vec<String>);

        impl Message for Push {
            type Result = ();
        }

        impl ShardMessage for Push {
            const NAME: &'static str = "push";
        }

        impl Handler<Push> for Ingester {
            type Result = ();

            fn handle(&mut self, Push(lines): Push, _: &mut Context<Self>) {
                self.lines.extend(lines);
            }
        }

        async fn example(config: Config, lines: Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
            let node = Node::builder(config).instance_actor("logs", "ingester").start().await?;
            let ring = node.ring("logs").expect("the ring is configured");
            let ingesters = InstanceActors::builder(&ring, "ingester")
                .actor(|_| async { Ok::<_, Infallible>(Ingester::default()) })
                .handle::<Push>()
                .start()
                .await?;

            let keys: Vec<u32> = lines.iter().map(key_hash).collect();
            let push = |indices: &[usize]| Push(indices.iter().map(|index| lines[*index].clone()).collect());
            let (written, rest) =
                ring.batch(Operation::Write, &keys, |instance, indices| ingesters.ask(instance, push(indices))).await;
            // A quorum has each line. The remaining replicas get theirs in the background.
            tokio::spawn(rest);
            written?;
            Ok(())
        }
    };
}

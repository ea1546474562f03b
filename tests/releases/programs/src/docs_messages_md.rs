// docs/messages.md
fn snippet_1() {
    let _ = || {
        use crate::wordcount::Count;
        use annulus::key_hash;
        use annulus::sharding::{MessageError, ShardRouter};

        async fn count_twice(words: &ShardRouter, word: &str) -> Result<u64, MessageError> {
            words.tell(key_hash(word), Count(word.to_owned())).await?;
            words.ask(key_hash(word), Count(word.to_owned())).await
        }
    };
}

// docs/messages.md
fn snippet_2() {
    let _ = || {
        use actix::{Actor, ActorFutureExt, Context, Handler, Message, ResponseActFuture, WrapFuture};
        use annulus::sharding::ShardMessage;
        use serde::{Deserialize, Serialize};

        struct Documents {
            bytes_read: usize,
        }

        impl Actor for Documents {
            type Context = Context<Self>;
        }

        #[derive(Serialize, Deserialize)]
        struct Read(u64);

        impl Message for Read {
            // The reply may cross the network, so its error must implement Serde's traits too.
            type Result = Result<String, String>;
        }

        impl ShardMessage for Read {
            const NAME: &'static str = "read";
        }

        impl Handler<Read> for Documents {
            type Result = ResponseActFuture<Self, Result<String, String>>;

            fn handle(&mut self, Read(id): Read, _: &mut Context<Self>) -> Self::Result {
                let read = async move { tokio::fs::read_to_string(format!("documents/{id}.txt")).await };
                Box::pin(read.into_actor(self).map(|result, documents, _| {
                    let text = result.map_err(|error| error.to_string())?;
                    documents.bytes_read += text.len();
                    Ok(text)
                }))
            }
        }
    };
}

// docs/messages.md
fn snippet_3() {
    let _ = || {
        use std::convert::Infallible;
        use std::error::Error;

        use actix::{Actor, Context, Handler, Message};
        use annulus::instances::InstanceActors;
        use annulus::sharding::ShardMessage;
        use annulus::{Config, Node, Operation, key_hash};
        use serde::{Deserialize, Serialize};

        struct Ingester(Vec<String>);

        impl Actor for Ingester {
            type Context = Context<Self>;
        }

        #[derive(Serialize, Deserialize)]
        struct Push(String);

        impl Message for Push {
            type Result = ();
        }

        impl ShardMessage for Push {
            const NAME: &'static str = "push";
        }

        impl Handler<Push> for Ingester {
            type Result = ();

            fn handle(&mut self, Push(line): Push, _: &mut Context<Self>) {
                self.0.push(line);
            }
        }

        async fn start_and_write(config: Config, line: String) -> Result<Node, Box<dyn Error>> {
            let node = Node::builder(config).instance_actor("logs", "ingester").start().await?;
            let ring = node.ring("logs").ok_or("no such ring")?;
            let actor = InstanceActors::builder(&ring, "ingester")
                .actor(|_| async { Ok::<_, Infallible>(Ingester(Vec::new())) });
            let ingesters = actor.handle::<Push>().start().await?;
            ring.wait_for_instances(2).await?;

            let keys = [key_hash(&line)];
            let write = ring.batch(Operation::Write, &keys, |instance, _| ingesters.ask(instance, Push(line.clone())));
            let (written, rest) = write.await;
            tokio::spawn(rest); // the third replica
            written?;
            Ok(node)
        }
    };
}

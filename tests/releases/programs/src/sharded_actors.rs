//! A service that counts words in memory, with one actor per shard. Any instance accepts any word, and the counts
//! survive scaling and rolling restarts. See `docs/messages.md`.
//!
//! ```text
//! cargo run --features messages --example sharded_actors -- a 9001 7001                   # in one terminal
//! cargo run --features messages --example sharded_actors -- b 9002 7002 127.0.0.1:7001    # in another
//! echo apple | nc -N 127.0.0.1 9001    # 1 on a
//! echo apple | nc -N 127.0.0.1 9002    # 2 on b, after Ctrl-C in the first terminal
//! ```

use std::collections::HashMap;
use std::convert::Infallible;

use actix::{Actor, Context, Handler, Message};
use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, StopShard};
use annulus::{Config, Node, key_hash};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

struct Words {
    node: String,
    shard: OwnedShard,
    counts: HashMap<String, u64>,
}

impl Words {
    async fn load(node: String, shard: OwnedShard) -> Result<Self, Infallible> {
        // A new shard starts empty, and so does one whose owner has crashed. The node reports the latter as the
        // problem `shard_state_lost`.
        Ok(Self { counts: shard.take_state().unwrap_or_default(), node, shard })
    }
}

impl Actor for Words {
    type Context = Context<Self>;
}

#[derive(Serialize, Deserialize)]
struct Count(String);

impl Message for Count {
    type Result = String;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

impl Handler<Count> for Words {
    type Result = String;

    fn handle(&mut self, Count(word): Count, _: &mut Context<Self>) -> String {
        let count = self.counts.entry(word).or_default();
        *count += 1;
        format!("{count} on {}", self.node)
    }
}

impl Handler<StopShard> for Words {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {
        // The node reports a failure as the problem `shard_state_lost`.
        let _ = self.shard.hand_over(&self.counts);
    }
}

/// Responds to each of a client's lines with the line's count.
async fn serve(mut client: TcpStream, words: ShardRouter) -> std::io::Result<()> {
    let (input, mut output) = client.split();
    let mut lines = BufReader::new(input).lines();
    while let Some(word) = lines.next_line().await? {
        let reply = words.ask(key_hash(&word), Count(word)).await.unwrap_or_else(|error| format!("error: {error}"));
        output.write_all(format!("{reply}\n").as_bytes()).await?;
    }
    Ok(())
}

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, port, gossip_port, seeds @ ..] = &arguments[..] else {
        anyhow::bail!("usage: sharded_actors ID PORT GOSSIP_PORT [SEED…]");
    };
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    actix::System::new().block_on(async {
        let address = format!("127.0.0.1:{port}");
        let listener = TcpListener::bind(&address).await?;
        let config = Config::builder(id).bind("127.0.0.1".parse()?, gossip_port.parse()?).join_members(seeds);
        let node = Node::builder(config.address(&address).ring("servers").build()?).start().await?;

        let ring = node.ring("servers").expect("the ring is configured");
        let id = id.clone();
        let actors = Sharding::builder(&ring, "words", 64).actors(move |shard| Words::load(id.clone(), shard));
        let words = actors.handle::<Count>().threads(2).start().await?;
        actix::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                actix::spawn(serve(client, words.router()));
            }
        });

        // The node hands over its shards before it ends.
        let left = node.run_until(async { drop(tokio::signal::ctrl_c().await) }).await;
        let report = left.map_err(|exit| anyhow::anyhow!("{exit}"))?;
        anyhow::ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {:?}", report.unfinished);
        Ok(())
    })
}

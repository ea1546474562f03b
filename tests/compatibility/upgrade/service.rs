//! A service with values and sharded actors, which reads its configuration from the file that `SERVICE_CONFIG` names.
//! `scripts/soak upgrade` also compiles this file against the last release.
//!
//! It answers one line on each connection to its `node.address`: `count WORD`, `put KEY`, `keys` or `ready`.

use std::collections::HashMap;
use std::convert::Infallible;

use actix::{Actor, Context, Handler, Message};
use annulus::kv::LwwMap;
use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, StopShard};
use annulus::{Config, JSON_PREFIX, Node, key_hash};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

struct Words {
    shard: OwnedShard,
    counts: HashMap<String, u64>,
}

impl Words {
    async fn load(shard: OwnedShard) -> Result<Self, Infallible> {
        Ok(Self { counts: shard.take_state().unwrap_or_default(), shard })
    }
}

impl Actor for Words {
    type Context = Context<Self>;
}

#[derive(Serialize, Deserialize)]
struct Count(String);

impl Message for Count {
    type Result = u64;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

impl Handler<Count> for Words {
    type Result = u64;

    fn handle(&mut self, Count(word): Count, _: &mut Context<Self>) -> u64 {
        let count = self.counts.entry(word).or_default();
        *count += 1;
        *count
    }
}

impl Handler<StopShard> for Words {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {
        self.shard.hand_over(&self.counts).unwrap();
    }
}

async fn execute(request: &str, node: &Node, words: &ShardRouter) -> anyhow::Result<String> {
    let values = node.kv::<LwwMap<Value>>(JSON_PREFIX);
    match request.split_once(' ').unwrap_or((request, "")) {
        ("count", word) => Ok(words.ask(key_hash(word), Count(word.to_owned())).await?.to_string()),
        ("put", key) => {
            let change = |map: &mut LwwMap<Value>| {
                map.insert(node.now(), "written", Value::Bool(true));
                Ok::<_, Infallible>(())
            };
            values.update(key, change).await?;
            Ok(String::new())
        }
        ("keys", _) => Ok(values.list().await?.join(" ")),
        _ => {
            let shards = words.status().shards;
            let is_placed = shards.iter().all(|shard| shard.owner.is_some() && shard.owner == shard.target);
            anyhow::ensure!(node.ready().is_ok() && is_placed, "not ready: {:?}", node.problems());
            let mut owners: Vec<_> = shards.into_iter().filter_map(|shard| shard.owner).collect();
            owners.sort();
            owners.dedup();
            Ok(owners.join(" "))
        }
    }
}

async fn serve(mut client: TcpStream, node: Node, words: ShardRouter) -> std::io::Result<()> {
    let mut request = String::new();
    BufReader::new(&mut client).read_line(&mut request).await?;
    let response = match execute(request.trim(), &node, &words).await {
        Ok(result) => format!("ok {result}"),
        Err(error) => format!("error {error}"),
    };
    client.write_all(response.as_bytes()).await
}

pub(crate) fn main() -> anyhow::Result<()> {
    actix::System::new().block_on(async {
        let config = Config::load(std::env::var("SERVICE_CONFIG")?)?;
        let listener = TcpListener::bind(&config.node.address).await?;
        let node = Node::builder(config).start().await?;
        let ring = node.ring("servers").expect("the ring is configured");
        let words = Sharding::builder(&ring, "words", 64).actors(Words::load).handle::<Count>().start().await?;

        let server = node.clone();
        actix::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                actix::spawn(serve(client, server.clone(), words.router()));
            }
        });
        let left = node.run_until(async { drop(tokio::signal::ctrl_c().await) }).await;
        let report = left.map_err(|exit| anyhow::anyhow!("{exit}"))?;
        anyhow::ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {:?}", report.unfinished);
        Ok(())
    })
}

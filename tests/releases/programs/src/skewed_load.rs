//! Sends skewed load to three processes, and prints their shares until balancing has evened them out. The first shards
//! move after three minutes. See `docs/sharding.md`.
//!
//! ```text
//! cargo run -p annulus --features messages --example skewed_load
//! ```

#![allow(clippy::disallowed_methods, reason = "an application may start its own threads")]

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, ShardingBuilder};
use annulus::{Config, Node, key_hash};
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

const WORKERS: [&str; 3] = ["a", "b", "c"];
const SHARDS: u32 = 64;
const TENANTS: u32 = 30;

#[derive(Serialize, Deserialize)]
struct Request;

impl actix::Message for Request {
    type Result = ();
}

impl ShardMessage for Request {
    const NAME: &'static str = "request";
}

async fn start_node(id: &str, seeds: &[String]) -> anyhow::Result<Node> {
    let config = Config::builder(id).bind(Ipv4Addr::LOCALHOST.into(), 0).join_members(seeds);
    // Messages use only the host of this address.
    Ok(Node::builder(config.address("127.0.0.1:1").ring("servers").build()?).start().await?)
}

fn table(node: &Node) -> ShardingBuilder {
    Sharding::builder(&node.ring("servers").expect("the ring is configured"), "tenants", SHARDS).balance_by_load()
}

/// Runs shards until the gateway ends, which closes this process's standard input.
async fn worker(id: &str, seeds: &[String]) -> anyhow::Result<()> {
    let node = start_node(id, seeds).await?;
    let load = async |shard: OwnedShard| Ok::<_, Infallible>(((), async move { drop(shard.stopping().await) }));
    table(&node).tasks(load).handle(async |(), Request| {}).start().await?;
    tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await?;
    Ok(())
}

/// Sends one tenant's requests. The tenant of rank 1 sends the most.
async fn send_requests(router: ShardRouter, rank: u32) {
    let key = key_hash(format!("tenant-{rank}"));
    let mut ticks = tokio::time::interval(Duration::from_millis(30) * (rank + 1));
    loop {
        ticks.tick().await;
        if let Err(error) = router.ask(key, Request).await {
            eprintln!("a request failed: {error}");
        }
    }
}

/// Prints each worker's load. Returns the busiest one's load over the mean, unless a load is unknown.
fn print_balance(router: &ShardRouter, minute: u32) -> Option<f64> {
    let status = router.status();
    let loads: Vec<u64> = status.instances.iter().map(|instance| instance.load).collect::<Option<_>>()?;
    let mean = loads.iter().sum::<u64>() as f64 / loads.len() as f64;
    let busiest = *loads.iter().max()? as f64 / mean;
    let moved = status.shards.iter().filter(|shard| shard.moved_for_load).count();
    println!("minute {minute}: {loads:?} requests a minute; busiest over mean: {busiest:.2}; shards moved: {moved}");
    Some(busiest)
}

async fn gateway() -> anyhow::Result<()> {
    let node = start_node("gateway", &[]).await?;
    let seed = node.gossip_addr().context("the node does not gossip")?.to_string();
    let program = std::env::current_exe()?;
    let spawn = |id: &str| Command::new(&program).args([id, &seed]).stdin(Stdio::piped()).spawn();
    let _workers = WORKERS.into_iter().map(spawn).collect::<Result<Vec<_>, _>>()?;

    let router = table(&node).start_router().await?;
    tokio::time::timeout(Duration::from_secs(60), router.settled()).await.context("the workers did not start")??;
    println!("Sending the requests of {TENANTS} tenants to the workers {WORKERS:?}. This takes about four minutes.");
    for rank in 1..=TENANTS {
        tokio::spawn(send_requests(router.clone(), rank));
    }
    for minute in 1..=10 {
        tokio::time::sleep(Duration::from_secs(60)).await;
        if print_balance(&router, minute).is_some_and(|busiest| busiest <= 1.1) {
            return Ok(());
        }
    }
    anyhow::bail!("the load is still uneven after ten minutes")
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => gateway().await,
        [id, seeds @ ..] => worker(id, seeds).await,
    }
}

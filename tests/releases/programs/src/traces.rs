//! Prints one OpenTelemetry trace that crosses two processes. See `docs/messages.md`.
//!
//! ```text
//! cargo run -p traces
//! ```
//!
//! The program starts a copy of itself that owns the shards, and sends it one message.

mod telemetry;

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use actix::Message;
use annulus::sharding::{OwnedShard, ShardMessage, Sharding, ShardingBuilder};
use annulus::{Config, Node, key_hash};
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use tracing::Instrument as _;

#[derive(Serialize, Deserialize)]
struct Greet(String);

impl Message for Greet {
    type Result = String;
}

impl ShardMessage for Greet {
    const NAME: &'static str = "greet";
}

fn table(node: &Node) -> Result<ShardingBuilder> {
    let ring = node.ring("servers").context("the ring is not configured")?;
    Ok(Sharding::builder(&ring, "greetings", 4).trace_context(telemetry::write_context, telemetry::read_context))
}

/// `address` is where a real service would accept its clients. Nothing listens there.
async fn start(id: &'static str, address: &str, seeds: &[String]) -> Result<Node> {
    telemetry::install(id);
    let config = Config::builder(id).bind(Ipv4Addr::LOCALHOST.into(), 0).join_members(seeds);
    Ok(Node::builder(config.address(address).ring("servers").build()?).start().await?)
}

/// Runs the shards until the standard input closes.
async fn own_shards(seed: String) -> Result<()> {
    let node = start("owner", "127.0.0.1:9002", &[seed]).await?;
    let load = |shard: OwnedShard| async { Ok::<_, Infallible>(((), async move { drop(shard.stopping().await) })) };
    let greet = |(), Greet(name)| async move { tracing::info_span!("compose").in_scope(|| format!("Hello, {name}")) };
    table(&node)?.tasks(load).handle(greet).start().await?;

    tokio::task::spawn_blocking(|| io::read_to_string(io::stdin())).await??;
    Ok(())
}

async fn call() -> Result<()> {
    let node = start("caller", "127.0.0.1:9001", &[]).await?;
    let seed = node.gossip_addr().context("the node does not gossip")?;
    let mut owner = Command::new(std::env::current_exe()?).arg(seed.to_string()).stdin(Stdio::piped()).spawn()?;

    let greetings = table(&node)?.start_router().await?;
    let reply = greetings.ask_within(key_hash("world"), Greet("world".into()), Duration::from_secs(60));
    eprintln!("{}", reply.instrument(tracing::info_span!("request")).await?);

    // Waiting closes the owner's standard input.
    ensure!(tokio::task::spawn_blocking(move || owner.wait()).await??.success(), "the owner failed");
    Ok(())
}

fn main() -> Result<()> {
    let system = actix::System::new();
    match std::env::args().nth(1) {
        Some(seed) => system.block_on(own_shards(seed)),
        None => system.block_on(call()),
    }
}

//! The actor that is measured, and the nodes that run it.

use std::convert::Infallible;
use std::hint::black_box;

use actix::{Actor, Addr, Context, Handler, Message};
use annulus::config::{RingConfig, Secret};
use annulus::sharding::{ShardMessage, Sharding, StopShard};
use annulus::{Node, RingHandle};
use annulus_testkit::measure::fleet::node_config;
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

pub(crate) const TABLE: &str = "workers";
pub(crate) const SHARDS: u32 = 16;

/// The gossip key of the row that has one.
pub(crate) const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

pub(crate) struct Worker;

impl Actor for Worker {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Worker {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

/// Returns its text.
#[derive(Serialize, Deserialize)]
pub(crate) struct Echo(pub(crate) String);

impl Message for Echo {
    type Result = String;
}

impl ShardMessage for Echo {
    const NAME: &'static str = "echo";
}

impl Handler<Echo> for Worker {
    type Result = String;

    fn handle(&mut self, Echo(text): Echo, _: &mut Context<Self>) -> String {
        text
    }
}

/// Keeps a core busy for a fraction of a millisecond.
#[derive(Serialize, Deserialize)]
pub(crate) struct Compute;

impl Message for Compute {
    type Result = u64;
}

impl ShardMessage for Compute {
    const NAME: &'static str = "compute";
}

impl Handler<Compute> for Worker {
    type Result = u64;

    fn handle(&mut self, _: Compute, _: &mut Context<Self>) -> u64 {
        (0..black_box(200_000)).fold(1, |state: u64, step| state.wrapping_mul(state) ^ step)
    }
}

/// Starts the ring's only instance, or with a `seed`, a node that reads its ring.
pub(crate) async fn node(seed: Option<&str>, key: Option<&str>) -> Result<(Node, RingHandle)> {
    let mut config = node_config(if seed.is_some() { "caller" } else { "owner" }, seed.map(str::to_owned));
    config.node.address = "127.0.0.1:80".to_owned();
    config.memberlist.encryption_keys.extend(key.map(Secret::new));
    config.rings =
        vec![RingConfig::named("work").with(|ring| (ring.join, ring.replication_factor) = (seed.is_none(), 1))];
    let node = Node::builder(config).start().await?;
    let ring = node.ring("work").context("no ring")?;
    Ok((node, ring))
}

/// Starts a node with all actors, on their own `threads` or on the calling thread.
pub(crate) async fn owner(threads: Option<usize>, key: Option<&str>) -> Result<(Node, Sharding<Addr<Worker>>)> {
    let (node, ring) = node(None, key).await?;
    let actors = Sharding::builder(&ring, TABLE, SHARDS).actors(|_| async { Ok::<_, Infallible>(Worker) });
    let mut actors = actors.handle::<Echo>().handle::<Compute>();
    if let Some(threads) = threads {
        actors = actors.threads(threads);
    }
    let table = actors.start().await?;
    table.settled().await?;
    Ok((node, table))
}

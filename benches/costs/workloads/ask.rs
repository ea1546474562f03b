//! Requests to a sharded actor on the caller's node, and on another.

use std::convert::Infallible;

use actix::{Actor, Addr, Context, Handler, Message};
use annulus::RingHandle;
use annulus::sharding::{MessageError, ShardMessage, Sharding, StopShard};
use annulus::testing::{Cluster, ClusterBuilder, RING};
use annulus_costs::section;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

pub(super) const NAME: &str = "workers";
const SHARDS: u32 = 16;
const KEY: u32 = 7;

pub(super) struct Worker;

impl Actor for Worker {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Worker {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

#[derive(Serialize, Deserialize)]
pub(super) struct Echo {
    number: u32,
}

impl Message for Echo {
    type Result = u32;
}

impl ShardMessage for Echo {
    const NAME: &'static str = "echo";
}

impl Handler<Echo> for Worker {
    type Result = u32;

    fn handle(&mut self, echo: Echo, _: &mut Context<Self>) -> u32 {
        echo.number
    }
}

pub(super) fn local_asks(count: u32) -> Result<()> {
    let cluster = cluster(1).start();
    let table = start_table(&cluster)?;
    count_asks(&cluster, count, |echo| table.ask(KEY, echo))
}

pub(super) fn remote_asks(count: u32) -> Result<()> {
    let cluster = cluster(2).start();
    start_table(&cluster)?;
    let router = cluster.run(Sharding::builder(&ring(&cluster, 1)?, NAME, SHARDS).start_router())?;
    count_asks(&cluster, count, |echo| router.ask(KEY, echo))
}

fn start_table(cluster: &Cluster) -> Result<Sharding<Addr<Worker>>> {
    let ring = ring(cluster, 0)?;
    cluster.run(async {
        let actors = Sharding::builder(&ring, NAME, SHARDS).actors(|_| async { Ok::<_, Infallible>(Worker) });
        let table = actors.handle::<Echo>().start().await?;
        table.settled().await?;
        Ok(table)
    })
}

/// Returns a cluster whose only instance is node 0.
pub(super) fn cluster(nodes: usize) -> ClusterBuilder {
    Cluster::builder(nodes).configure(|number, config| {
        config.rings[0].join = number == 0;
        config.rings[0].replication_factor = 1;
    })
}

pub(super) fn ring(cluster: &Cluster, number: usize) -> Result<RingHandle> {
    cluster.node(number).ring(RING).context("the node has no ring")
}

/// Counts consecutive asks, after some that open the connection.
pub(super) fn count_asks<F>(cluster: &Cluster, count: u32, send: impl Fn(Echo) -> F) -> Result<()>
where
    F: Future<Output = Result<u32, MessageError>>,
{
    let ask = async |count: u32| {
        for number in 0..count {
            ensure!(send(Echo { number }).await? == number, "the actor returned another number");
        }
        Ok(())
    };
    cluster.run(ask(100))?;
    section(|| cluster.run(ask(count)))
}

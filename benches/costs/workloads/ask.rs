//! Requests to a sharded actor on the caller's node.

use std::convert::Infallible;

use actix::{Actor, Context, Handler, Message};
use annulus::sharding::{ShardMessage, Sharding, StopShard};
use annulus::testing::{Cluster, RING};
use annulus_costs::section;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

const SHARDS: u32 = 16;
const KEY: u32 = 7;

struct Worker;

impl Actor for Worker {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Worker {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

#[derive(Serialize, Deserialize)]
struct Echo {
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

pub(super) fn asks(count: u32) -> Result<()> {
    let cluster = Cluster::builder(1).configure(|_, config| config.rings[0].replication_factor = 1).start();
    let ring = cluster.node(0).ring(RING).context("the node has no ring")?;
    let table = cluster.run(async {
        let actors = Sharding::builder(&ring, "workers", SHARDS).actors(|_| async { Ok::<_, Infallible>(Worker) });
        let table = actors.handle::<Echo>().start().await?;
        table.settled().await?;
        anyhow::Ok(table)
    })?;
    let ask = async |count: u32| {
        for number in 0..count {
            ensure!(table.ask(KEY, Echo { number }).await? == number, "the actor returned another number");
        }
        Ok(())
    };
    cluster.run(ask(100))?;
    section(|| cluster.run(ask(count)))
}

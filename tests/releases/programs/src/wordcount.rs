//! Counts words, with one actor per shard.

use std::collections::HashMap;
use std::convert::Infallible;

use actix::{Actor, Context, Handler, Message};
use annulus::RingHandle;
use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, ShardingError, StopShard};
use serde::{Deserialize, Serialize};

/// Adds one to a word's count, and returns the new count.
#[derive(Serialize, Deserialize)]
pub struct Count(pub String);

impl Message for Count {
    type Result = u64;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

/// The counts of all words in one shard.
struct Words {
    shard: OwnedShard,
    counts: HashMap<String, u64>,
}

impl Words {
    async fn load(shard: OwnedShard) -> Result<Self, Infallible> {
        // A new shard starts empty, and so does one whose state was lost.
        let counts = shard.take_state().unwrap_or_default();
        Ok(Self { shard, counts })
    }
}

impl Actor for Words {
    type Context = Context<Self>;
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
        if let Err(error) = self.shard.hand_over(&self.counts) {
            eprintln!("shard {} lost its counts: {error}", self.shard.id());
        }
    }
}

/// Runs this node's share of the shards, and returns a router that reaches all of them.
pub async fn start(ring: RingHandle) -> Result<ShardRouter, ShardingError> {
    let table = Sharding::builder(&ring, "words", 64).actors(Words::load).handle::<Count>().start().await?;
    Ok(table.router())
}

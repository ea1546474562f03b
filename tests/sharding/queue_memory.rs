//! Checks that memory stays within the queue limits while senders outpace a stalled owner.

#![allow(clippy::unwrap_used)]

use std::alloc::System;
use std::future::pending;
use std::time::Duration;

use annulus::sharding::{ShardMessage, Sharding};
use annulus::testing::{Cluster, RING};
use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const LIMIT: usize = 2 << 20;
const SIZE: usize = 16 << 10;
const MESSAGES: usize = 4096;

#[derive(Serialize, Deserialize)]
struct Text(String);

impl actix::Message for Text {
    type Result = ();
}

impl ShardMessage for Text {
    const NAME: &'static str = "text";
}

fn bytes_in_use() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// Returns the peak growth of the heap while `sender` floods node 0, whose handler never ends.
fn growth(sender: usize, is_paused: bool, limit: usize) -> usize {
    let cluster = Cluster::new(2);
    let builder =
        |number| Sharding::builder(&cluster.node(number).ring(RING).unwrap(), "t", 1).max_queued(MESSAGES, limit);
    let tasks = builder(0).tasks(|_| async { Ok::<_, String>(((), pending::<()>())) });
    cluster.spawn(0, tasks.handle(|(), _: Text| pending::<()>()).start());
    cluster.spawn(1, builder(1).start_router());
    cluster.advance(Duration::from_secs(10));
    let table = cluster.node(sender).shard_tables().remove(0);
    cluster.run(table.tell(0, Text(String::new()))).unwrap();
    if is_paused {
        cluster.pause(0);
    }
    let before = bytes_in_use();
    let send = |_| {
        let table = table.clone();
        cluster.spawn(sender, async move { table.tell(0, Text("x".repeat(SIZE))).await });
        cluster.advance(Duration::from_millis(1));
        bytes_in_use().saturating_sub(before)
    };
    (0..MESSAGES).map(send).max().unwrap()
}

#[test]
fn a_stalled_owner_costs_no_more_than_the_queue_limits() {
    for (case, sender, is_paused) in [("local", 0, false), ("remote", 1, false), ("paused", 1, true)] {
        let [limited, unlimited] = [LIMIT, usize::MAX].map(|limit| growth(sender, is_paused, limit));
        println!("{case} owner: {limited} bytes with a limit of {LIMIT}, and {unlimited} without");
        assert!(limited < LIMIT + LIMIT / 2 && unlimited > 10 * LIMIT, "{case}");
    }
}

//! A firewall drops all packets to one node, which may also restart. Its connections still work.

use annulus::JSON_PREFIX;
use anyhow::{Result, ensure};
use rand::RngExt as _;

use crate::fleet::{NODES, Stores};
use crate::history::{Change, RECOVERY};
use crate::world::World;

pub(super) fn run(world: &mut World) -> Result<()> {
    let blocked = world.rng.random_range(0..NODES);
    world.note(format!("FAULT node-{blocked} receives no packets"));
    world.fleet.cluster.block_packets(blocked, true);

    // The rounds outlast the heartbeat timeout.
    for round in 0..3 {
        // Changes are late, as after any fault, but must arrive while the packets are still blocked.
        let now = world.now();
        world.oracle.lock().history.faults.push(now..now + RECOVERY);
        for writer in 0..NODES {
            let client = world.client(writer);
            let key = format!("{JSON_PREFIX}no-packets-{writer}");
            let change = match world.rng.random_range(0..4) {
                0 => Change::Delete,
                1 => Change::Remove("entry".to_owned()),
                _ => Change::Put("entry".to_owned(), round + 1),
            };
            world.ask(writer, async move { client.write(&key, change).await })?;
        }
        if round == 1 && world.rng.random() {
            world.redeploy(blocked, Stores::New)?;
        }

        world.pass(RECOVERY)?;
        ensure!(world.fleet.is_complete(), "a node is not ready, or sees an unhealthy instance");
        super::audit(world)?;
    }

    world.fleet.cluster.block_packets(blocked, false);
    world.pass(RECOVERY)
}

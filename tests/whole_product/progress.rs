//! Checks that a fleet makes progress: its steps end in time, and its lookups succeed.
//!
//! These checks hold once the faults have ended. Those of lookups and flips also hold while only a server is failing.

use std::collections::HashSet;
use std::time::Duration;

use annulus::Operation;
use annulus::kv::Writer;
use annulus::testing::RING;
use anyhow::{Result, bail};

use crate::fleet::Method;
use crate::world::World;

/// The longest time that any step takes after the last fault, if no key awaits the operator's decision.
pub(crate) const STEP_TIME: Duration = Duration::from_secs(150);

/// The longest time from the operator's order until all nodes read the old store.
pub(crate) const ROLLBACK_TIME: Duration = Duration::from_secs(15);

/// Returns the longest time that a flip without a canary takes if all gates were open. It counts from the command, or
/// from the moment at which the last node reads its file.
pub(crate) const fn flip_time(method: Method) -> Duration {
    match method {
        Method::Guided => Duration::from_secs(5),
        Method::File | Method::Preflight => Duration::from_secs(1),
    }
}

/// The processes that have read the ring. From then on, their lookups must succeed.
#[derive(Default)]
pub(crate) struct Lookups {
    serving: HashSet<Writer>,
}

/// Fails if a lookup does, unless a fault has recently harmed a process, gossip or stored data.
pub(crate) fn check_lookups(world: &mut World) -> Result<()> {
    let now = world.now();
    if world.oracle.lock().history.may_fail_lookups(now) {
        return Ok(());
    }

    for node in world.fleet.nodes() {
        let ring = node.ring(RING).unwrap();
        let key = (now.as_millis() as u32).wrapping_mul(0x9e37_79b9);
        match world.fleet.cluster.run(async { ring.get(key, Operation::Write) }) {
            Ok(_) => _ = world.lookups.serving.insert(node.writer().clone()),
            Err(error) if world.lookups.serving.contains(node.writer()) => {
                bail!("at {now:.1?}, a lookup on {} failed: {error}", node.id());
            }
            Err(_) => {}
        }
    }
    world.oracle.lock().count("checks of lookups");
    Ok(())
}

/// Describes what each node reads and waits for.
pub(crate) fn describe_waits(world: &World) -> String {
    let describe = |node: &annulus::Node| {
        let Some(status) = node.migration() else { return format!("{} has one store", node.id()) };
        let pending = status.pending_flip.as_ref().map(|flip| &flip.reason);
        let closed = status.gates.iter().filter(|gate| !gate.open);
        let closed: Vec<_> = closed.map(|gate| format!("{}: {}", gate.name, gate.reason)).collect();
        let guide = world.fleet.cluster.run(node.guide_status()).map(|status| status.waits).unwrap_or_default();
        format!("{} reads {}; flip {pending:?}; step {guide:?}; gates {closed:?}", node.id(), status.primary)
    };
    world.fleet.nodes().map(|node| format!("\n    {}", describe(node))).collect()
}

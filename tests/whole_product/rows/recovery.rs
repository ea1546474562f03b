//! Checks that the fleet recovers without an operator, once the episodes have ended.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use annulus::Operation;
use annulus::rows::{RowKey, RowsHealth, ShardSizes};

use super::fleet::{Fleet, GATEWAYS};
use super::world::{Service, number_of};
use crate::SECOND;

/// The time within which every node must report that the rows are healthy.
const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// The time within which every row must be in place. A sweep of slow stores takes minutes.
const IN_PLACE_WITHIN: Duration = Duration::from_secs(400);

/// The time within which every problem must end. Those of a killed actor stay for ten minutes.
const NO_PROBLEM_WITHIN: Duration = Duration::from_secs(660);

pub(super) fn check(fleet: &Fleet) -> Result<(), String> {
    fleet.world.note("the episodes have ended");
    wait(fleet, "the rows are not healthy", HEALTHY_WITHIN, check_status)?;
    fleet.world.has_load.set(false);
    wait(fleet, "a problem remains", NO_PROBLEM_WITHIN, check_problems)?;
    wait(fleet, "a row is not in place", IN_PLACE_WITHIN, check_places)?;
    wait(fleet, "the rows are not healthy", HEALTHY_WITHIN, check_status)
}

/// Runs the fleet until `check` succeeds.
pub(super) fn wait(
    fleet: &Fleet,
    what: &str,
    limit: Duration,
    check: impl Fn(&Fleet) -> Result<(), String>,
) -> Result<(), String> {
    let began = fleet.world.now();
    while let Err(reason) = check(fleet) {
        let waited = fleet.world.now() - began;
        if waited >= limit {
            fleet.world.violate(format!("{what} after {limit:?}: {reason}"));
        } else if waited.as_secs() % 30 == 29 {
            fleet.world.note(format!("{what}: {reason}"));
        }
        fleet.observe()?;
        fleet.advance(SECOND);
    }
    let waited = fleet.world.now() - began;
    fleet.world.count(&format!("virtual seconds while {what}"), waited.as_secs() as usize);
    fleet.world.count(&format!("times that {what} after a minute"), usize::from(waited > 60 * SECOND));
    fleet.observe()
}

/// Checks that every node is ready, and reports a healthy layout of all instances.
pub(super) fn check_status(fleet: &Fleet) -> Result<(), String> {
    let instances = BTreeSet::from_iter(fleet.world.instances());
    for number in fleet.world.numbers(|_| true) {
        let Service { node, rows, .. } = fleet.world.service(number).ok_or(format!("node-{number} has not started"))?;
        node.ready().map_err(|reasons| format!("node-{number} is not ready: {reasons:?}"))?;
        let status = rows.status();
        let members = BTreeSet::from_iter(status.members.iter().map(|member| number_of(&member.id)));
        if status.health != RowsHealth::Healthy || status.change.is_some() || members != instances {
            return Err(format!(
                "node-{number} has {members:?} of {instances:?}, {:?}: {}",
                status.change, status.summary
            ));
        }
    }
    Ok(())
}

fn check_problems(fleet: &Fleet) -> Result<(), String> {
    for Service { node, .. } in fleet.world.services() {
        if let Some(problem) = node.problems().first() {
            return Err(format!("{} has {problem}", node.id()));
        }
    }
    Ok(())
}

/// Checks that the replicas of each acknowledged row have it, and no other disk does.
fn check_places(fleet: &Fleet) -> Result<(), String> {
    let gateway = fleet.world.service(GATEWAYS[0]).unwrap();
    let sizes = gateway.rows.status().shard_sizes;
    let instances = fleet.world.instances();
    for (tenant, versions) in &fleet.world.ledger.borrow().acknowledged {
        for (key, version) in versions {
            let replicas = replicas(&gateway, &sizes, tenant, key)?;
            let is_right = |number: &usize| match fleet.world.machine(*number).disk.row(tenant, key) {
                Some(row) => replicas.contains(number) && row.version >= *version,
                None => !replicas.contains(number),
            };
            if replicas.len() != 3 || !instances.iter().all(is_right) {
                let copies = fleet.world.copies(tenant, key);
                return Err(format!("{replicas:?} should have version {version} of {tenant}/{key}, but {copies}"));
            }
        }
    }
    Ok(())
}

/// Returns the instances that the ring's own lookup gives a row.
fn replicas(gateway: &Service, sizes: &ShardSizes, tenant: &str, key: &RowKey) -> Result<Vec<usize>, String> {
    let ring_key = u32::from_be_bytes(*key.as_bytes().first_chunk().unwrap());
    let replicas = match sizes.tenants.get(tenant).copied().unwrap_or(sizes.default) {
        0 => gateway.ring.get(ring_key, Operation::WriteNoExtend),
        size => gateway.ring.shuffle_shard(tenant, size).get(ring_key, Operation::WriteNoExtend),
    };
    Ok(replicas.map_err(|error| error.to_string())?.ids().map(number_of).collect())
}

/// Describes each running node, for the journal of a seed that has failed.
pub(super) fn describe_nodes(fleet: &Fleet) -> String {
    let mut text = "the nodes:".to_owned();
    for Service { node, ring, rows, .. } in fleet.world.services() {
        let status = rows.status();
        let entries = ring.desc().instances;
        let entries =
            Vec::from_iter(entries.iter().map(|(id, entry)| format!("{id} {:?} {}", entry.state, entry.addr)));
        let lines = [
            format!("{} with the disk {:?}, at step {}", node.id(), rows.disk(), status.step),
            format!("    {}: {}; {:?}", status.health, status.summary, status.change),
            format!("    ready: {:?}", node.ready()),
            format!("    ring in {}: {entries:?}", node.primary_store()),
        ];
        write!(text, "\n{}", lines.join("\n")).unwrap();
        for problem in node.problems() {
            write!(text, "\n    {problem}").unwrap();
        }
    }
    text
}

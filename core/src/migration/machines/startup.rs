//! Finds the store that the fleet reads, for a node that starts during a migration.
//!
//! The runtime file shows only where the fleet is heading. Its flip, or its flip back, may still wait for a gate, and a
//! restart must not take a node past that gate. The file may also have lost its `primary` after the flip.
//!
//! The node first reads the migration record, which decides while nodes keep renewing it. Otherwise the record may stem
//! from an earlier attempt, or be missing because no node has mirrored. If anything then points to the new store, the
//! node also checks which store receives heartbeats and which holds data.

use std::sync::Arc;
use std::time::Instant;

use crate::clock::Now;
use crate::kv::{StoreError, Value};
use crate::migration::model::config::RuntimeMulti;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::shared::Shared;
use crate::migration::shared::requests::job::{Job, StartupJob};
use crate::ring::Desc;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Startup {
    sides: [Usage; 2],
    /// Whether the rings and keys have been requested.
    has_inspected: bool,
    /// When to begin again after [`Outcome::Unknown`].
    pub(crate) retry_at: Option<Instant>,
}

/// The signs that the fleet uses a store.
#[derive(Debug, Default)]
struct Usage {
    is_reachable: bool,
    has_keys: bool,
    /// Whether another node's instance has a recent heartbeat there.
    has_heartbeats: bool,
}

/// The result of a round of requests.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    /// More requests are running.
    Continues,
    /// Nothing names a primary, and neither store responds.
    Unknown,
    /// The fleet reads this store.
    Reads(Side),
}

impl Startup {
    /// Reads the record in both stores.
    pub(crate) fn begin(shared: &mut Shared, record_key: &Arc<str>) -> Self {
        for side in [Side::A, Side::B] {
            shared.requests.submit(Job::Startup(side, StartupJob::Record), side, Task::Get { key: record_key.clone() });
        }
        Self::default()
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        side: Side,
        job: &StartupJob,
        result: Result<TaskResult, StoreError>,
        now: Now,
    ) {
        let usage = &mut self.sides[side.index()];
        usage.is_reachable |= !result.as_ref().is_err_and(StoreError::is_outage);
        match (job, result) {
            (StartupJob::Record, Ok(TaskResult::Value(Some(record)))) => shared.durable.record.learn(&record, now),
            (StartupJob::Ring(_), Ok(TaskResult::Value(Some(ring)))) => {
                usage.has_heartbeats |= has_heartbeats(shared, &ring, now);
            }
            (StartupJob::Keys(_), Ok(TaskResult::Keys(keys))) => usage.has_keys |= !keys.is_empty(),
            _ => {}
        }
    }

    /// Evaluates the responses so far. Call this whenever all requests have ended.
    pub(crate) fn evaluate(&mut self, shared: &mut Shared, runtime: RuntimeMulti, now: Now) -> Outcome {
        let named = runtime.primary.and_then(|store| shared.config.side_of(store));
        let mirrors = runtime.mirror_enabled.unwrap_or(shared.durable.mirror);
        let recorded = recorded_side(shared, named, mirrors);
        if let Some(side) = recorded.filter(|_| shared.durable.record.known.is_current(now)) {
            return Outcome::Reads(side);
        }

        let claimed = named.or(shared.config.last_primary);
        if claimed.is_none() && !self.sides.iter().any(|usage| usage.is_reachable) {
            return Outcome::Unknown;
        }
        if claimed != Some(Side::B) && recorded != Some(Side::B) {
            return Outcome::Reads(Side::A);
        }
        if !std::mem::replace(&mut self.has_inspected, true) && self.inspect(shared) {
            return Outcome::Continues;
        }

        Outcome::Reads(self.only_side_with_heartbeats().or(recorded).unwrap_or_else(|| self.side_with_data(mirrors)))
    }

    /// Requests the rings and the keys of each reachable store. Returns whether there was anything to request.
    fn inspect(&self, shared: &mut Shared) -> bool {
        let mut has_requested = false;
        for side in [Side::A, Side::B].into_iter().filter(|side| self.sides[side.index()].is_reachable) {
            let rings = shared.config.rings.keys().map(|key| Arc::<str>::from(key.as_str()));
            let reads = rings.map(|key| (StartupJob::Ring(key.clone()), Task::Get { key }));
            let prefixes = shared.config.prefixes.iter().cloned();
            let listings = prefixes.map(|prefix| (StartupJob::Keys(prefix.clone()), Task::List { prefix }));
            for (job, task) in reads.chain(listings) {
                shared.requests.submit(Job::Startup(side, job), side, task);
                has_requested = true;
            }
        }
        has_requested
    }

    const fn only_side_with_heartbeats(&self) -> Option<Side> {
        match (self.sides[0].has_heartbeats, self.sides[1].has_heartbeats) {
            (true, false) => Some(Side::A),
            (false, true) => Some(Side::B),
            _ => None,
        }
    }

    /// Selects a store although no node has recorded a flip. A node that mirrors can safely wait for its gates on the
    /// old store. Without the mirror they never open, so it stays there only if the new store is empty.
    const fn side_with_data(&self, mirrors: bool) -> Side {
        let [old, new] = &self.sides;
        if old.has_keys && (mirrors || !new.has_keys) { Side::A } else { Side::B }
    }
}

/// Returns the store from which the fleet reads, according to the migration's record.
///
/// If the nodes read different stores, the first of these decides:
/// 1. The store that the runtime file names.
/// 2. On a node that mirrors, the store that it read before. The flipped nodes may be canaries with another file.
/// 3. The store in the latest report of any node.
fn recorded_side(shared: &Shared, named: Option<Side>, mirrors: bool) -> Option<Side> {
    let record = &shared.durable.record;
    let latest = shared.config.side_of(record.known.latest_primary()?)?;
    if record.shows_all_reading(shared.config.name(latest)) {
        return Some(latest);
    }

    let own = record.known.nodes.get(&shared.config.own).and_then(|report| shared.config.side_of(report.primary));
    Some(named.unwrap_or(if mirrors { own.unwrap_or(Side::A) } else { latest }))
}

fn has_heartbeats(shared: &Shared, ring: &Value, now: Now) -> bool {
    let timeout = shared.config.heartbeat_timeout.as_secs();
    let mut instances = ring.downcast_ref::<Desc>().into_iter().flat_map(Desc::live);
    instances.any(|(id, one)| **id != *shared.config.own && one.timestamp.abs_diff(now.unix_secs()) <= timeout)
}

//! A ring's health verdict: healthy, degraded or failing, with the cause and its effect on lookups.

mod summary;
#[cfg(test)]
mod tests;
mod unreachable;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use self::unreachable::Unreachable;
use super::sightings::{Failures, Sightings};
use crate::clock::Now;
use crate::cold::ColdSort as _;
use crate::ring::{Availability, Heartbeat, InstanceState, Operation, Placement, RingInstance, Snapshot};

/// Maximum entries in [`RingVerdict::dead`] and [`RingVerdict::unreachable`].
const MAX_LISTED_DEAD: usize = 100;

/// How long after gossip has declared a member dead no problem is raised about it. A crash is noticed before even a
/// prompt restart has finished.
pub const RESTART_GRACE: Duration = Duration::from_secs(3);

/// The availability of a ring that places no keys.
const NO_KEYS: Availability = Availability { unwritable: 0.0, unreadable: 0.0, at_risk: 0.0 };

/// The health of a ring or a node, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// Every key can be written and read, and no instance is dead.
    Healthy,
    /// An instance is dead or unreachable, redundancy is lower than configured, health cannot be checked, or the fleet
    /// is starting.
    Degraded,
    /// Some keys cannot be written or read, in the whole ring or in every tenant's shard.
    Failing,
}

impl Health {
    /// All values, from best to worst.
    pub const ALL: [Self; 3] = [Self::Healthy, Self::Degraded, Self::Failing];

    /// Returns the name used in JSON and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The health of one ring, as one node sees it. Shares of the key space range from 0 to 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RingVerdict {
    /// The ring's name.
    pub ring: String,
    /// The ring's health.
    pub health: Health,
    /// Whether the ring is only waiting for its instances to start. `health` is then [`Health::Degraded`].
    pub starting: bool,
    /// The cause and its effect, for people.
    pub summary: String,
    /// The number of instances.
    pub instances: usize,
    /// The number of instances without a recent heartbeat.
    pub dead_instances: usize,
    /// Up to 100 of the dead instances, most recent death first.
    pub dead: Vec<DeadInstance>,
    /// The ids of up to 100 instances that gossip has declared dead, but that lookups still use.
    #[serde(default)]
    pub unreachable: Vec<String>,
    /// The share of the key space that cannot be written.
    pub unwritable: f64,
    /// The share of the key space that cannot be read.
    pub unreadable: f64,
    /// The largest share that the failure of one more instance would add to `unwritable`. Instances with the same
    /// address fail together.
    pub at_risk: f64,
}

/// An instance without a recent heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadInstance {
    /// The instance's id.
    pub id: String,
    /// The instance's zone, or empty for none.
    pub zone: String,
    /// The instance's address.
    pub address: String,
    /// Seconds since the last heartbeat. `None` if its timestamp is missing or in the future.
    pub dead_for_s: Option<u64>,
}

/// A fault of a ring that a node reports as a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingFault {
    /// Instances are dead, but lookups find a quorum for every key.
    Degraded,
    /// Some keys have no quorum.
    Failing,
    /// No key can be written, because fewer instances are healthy than a quorum needs.
    TooFewInstances,
    /// The ring has too few zones to tolerate a failure.
    TooFewZones,
    /// Running instances have the same address.
    SharedAddress,
}

impl RingFault {
    /// All faults.
    pub const ALL: [Self; 5] =
        [Self::Degraded, Self::Failing, Self::TooFewInstances, Self::TooFewZones, Self::SharedAddress];
}

/// The first thing to check when instances look dead or are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// The instances themselves.
    Instances,
    /// The store, which delivers no heartbeats.
    Store,
    /// This node's advertised address, at which peers cannot reach it.
    OwnAddress,
    /// This node's network, which loses updates.
    OwnNetwork,
    /// This node's seeds, because the ring is in gossip and the node knows no other member.
    Seeds,
    /// The etcd endpoints, which belong to different clusters.
    EtcdEndpoints,
    /// The traffic to instances that only send.
    Inbound,
}

/// A state of the data on a ring that keeps the ring from being healthy, even if its lookups succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// The best health that the ring can have meanwhile.
    pub health: Health,
    /// Whether an orderly start passes through this state.
    pub is_part_of_start: bool,
    /// A sentence for the verdict.
    pub text: String,
}

/// Derives a ring's verdict from its snapshots. It remembers whether the ring is still starting.
#[derive(Debug)]
pub struct HealthMonitor {
    ring: String,
    key: String,
    /// The id of this node's instance, if it has one.
    own: Option<String>,
    started: Instant,
    /// The latest time that any caller has passed. A caller on another thread may have read its clock earlier.
    latest: Now,
    /// Whether the ring has ever been healthy. If so, it never counts as starting again.
    was_healthy: bool,
    /// Since when the ring has been failing or starting.
    failing_since: Option<Instant>,
    /// Whether the current failure is reported as a fault. Once set, this stays set until the ring recovers.
    failure_is_fault: bool,
    /// Since when the ring has had a dead instance.
    dead_since: Option<Instant>,
    /// Whether the dead instances are reported. Once set, this stays set until there are none.
    death_is_fault: bool,
    few_zones_since: Option<Instant>,
    /// The instances whose gossip members have failed.
    failures: Failures,
    /// The instances that share an address, each with the Unix time at which that was first seen.
    sharing_since: BTreeMap<Arc<str>, i64>,
    suspect: Suspect,
    /// The running instances whose heartbeats expire before the next one arrives.
    late: BTreeSet<Arc<str>>,
    /// Whether the ring's instances are the owners in a partition ring.
    owns_partitions: bool,
    concerns: Vec<Concern>,
}

impl HealthMonitor {
    /// Creates a monitor for the ring with this name and store key. `own` is the id of this node's instance.
    #[must_use]
    pub fn new(ring: String, key: String, own: Option<String>, now: Now) -> Self {
        Self {
            ring,
            key,
            own,
            started: now.mono,
            latest: now,
            was_healthy: false,
            failing_since: Some(now.mono),
            failure_is_fault: false,
            dead_since: None,
            death_is_fault: false,
            few_zones_since: None,
            failures: Failures::new(),
            sharing_since: BTreeMap::new(),
            suspect: Suspect::Instances,
            late: BTreeSet::new(),
            owns_partitions: false,
            concerns: Vec::new(),
        }
    }

    /// Records the instances that gossip has declared dead. Lookups may use them while they have a recent heartbeat,
    /// but the ring is not healthy meanwhile.
    pub fn set_failures(&mut self, sightings: &Sightings) {
        self.failures = sightings.failures();
    }

    /// Records a cause outside the ring that can make instances appear dead or missing.
    pub const fn set_suspect(&mut self, suspect: Suspect) {
        self.suspect = suspect;
    }

    /// Records the running instances whose heartbeats expire before the next one arrives. They do not count as crashed.
    pub fn set_late(&mut self, late: BTreeSet<Arc<str>>) {
        self.late = late;
    }

    /// Records whether the ring's instances are the owners in a partition ring.
    pub const fn set_owns_partitions(&mut self, owns_partitions: bool) {
        self.owns_partitions = owns_partitions;
    }

    /// Records the present concerns about the data on the ring.
    pub fn set_concerns(&mut self, concerns: Vec<Concern>) {
        self.concerns = concerns;
    }

    /// Returns whether the data on the ring affects its verdict.
    #[must_use]
    pub const fn has_concerns(&self) -> bool {
        !self.concerns.is_empty()
    }

    /// Returns whether the instances run without tokens because a partition ring places the keys, as Mimir's ingesters
    /// can. The ring then shows only which owners are alive.
    #[must_use]
    pub fn is_tokenless(&self, snapshot: &Snapshot) -> bool {
        self.owns_partitions && snapshot.counts().with_tokens == 0 && snapshot.healthy_count(Operation::Write) > 0
    }

    /// Returns whether two instances have sent heartbeats since they began to share an address. Until then, one may be
    /// a crashed instance whose address was reused.
    fn confirm_shared_address(&mut self, snapshot: &Snapshot, now: Now) -> bool {
        let known = std::mem::take(&mut self.sharing_since);
        let mut confirmed = false;
        for group in snapshot.shared_addresses() {
            let mut running = 0;
            for one in group {
                let last = snapshot.heartbeat(&one.id).map_or(0, |last| last.timestamp);
                let since = known.get(&one.id).copied().unwrap_or_else(|| now.unix_secs().max(last));
                self.sharing_since.insert(one.id.clone(), since);
                running += usize::from(last > since);
            }
            confirmed |= running > 1;
        }
        confirmed
    }

    /// Returns the ring's health verdict. Set `outage` if the store is delivering no heartbeats, in which case deaths
    /// go unnoticed.
    pub fn verdict(&mut self, snapshot: &Snapshot, outage: bool, now: Now) -> RingVerdict {
        let mut verdict = self.verdict_on_lookups(snapshot, outage, now);
        let is_new = now.mono.saturating_duration_since(self.started) <= snapshot.options().heartbeat_timeout;
        let are_starting = is_new && self.concerns.iter().all(|concern| concern.is_part_of_start);
        verdict.starting |= verdict.health == Health::Healthy && self.has_concerns() && are_starting;
        for concern in &self.concerns {
            verdict.health = if verdict.starting { Health::Degraded } else { verdict.health.max(concern.health) };
            verdict.summary = format!("{} {}", verdict.summary, concern.text);
        }
        verdict
    }

    /// Returns the verdict without the concerns, which have problems of their own.
    fn verdict_on_lookups(&mut self, snapshot: &Snapshot, outage: bool, now: Now) -> RingVerdict {
        let now = if now.mono < self.latest.mono { self.latest } else { now };
        self.latest = now;
        let shares = if self.is_tokenless(snapshot) { NO_KEYS } else { snapshot.availability() };
        let options = snapshot.options();
        let mut dead: Vec<_> = snapshot.heartbeats().filter(|(_, heartbeat)| !heartbeat.fresh).collect();
        dead.cold_sort_by_key(|(_, heartbeat)| Reverse(heartbeat.timestamp));
        // With one or two replicas, any failure stops some writes by design. That risk therefore counts as a lack of
        // redundancy only with three or more replicas.
        let lacks_redundancy = shares.at_risk > 0.0 && options.replication_factor > 2;
        let blocks_shards = shards_lack_quorum(snapshot);
        let unreachable = Unreachable::of(snapshot, &self.failures);
        let shares_address = !snapshot.shared_addresses().is_empty();
        let health = if shares.unwritable > 0.0 || shares.unreadable > 0.0 || blocks_shards {
            Health::Failing
        } else if outage || !dead.is_empty() || !unreachable.is_empty() || lacks_redundancy || shares_address {
            Health::Degraded
        } else {
            Health::Healthy
        };
        self.was_healthy |= health == Health::Healthy;

        // After a restart, the ring still has this node's old entry, and those of instances that stopped gracefully.
        let is_expected =
            |one: &RingInstance| one.state == InstanceState::Leaving || self.own.as_deref() == Some(&*one.id);
        let waited = now.mono.saturating_duration_since(self.started);
        let starting = !self.was_healthy
            && !outage
            && !blocks_shards
            && !shares_address
            && unreachable.is_empty()
            && waited <= options.heartbeat_timeout
            && dead.iter().all(|(one, _)| is_expected(one));
        let listed = unreachable.sending.iter().chain(&unreachable.silent).take(MAX_LISTED_DEAD);
        let mut verdict = RingVerdict {
            ring: self.ring.clone(),
            health: if starting { Health::Degraded } else { health },
            starting,
            summary: String::new(),
            instances: snapshot.instances().len(),
            dead_instances: dead.len(),
            dead: dead.iter().take(MAX_LISTED_DEAD).map(|(one, last)| dead_instance(one, *last, now)).collect(),
            unreachable: listed.map(|id| (*id).to_owned()).collect(),
            unwritable: shares.unwritable,
            unreadable: shares.unreadable,
            at_risk: shares.at_risk,
        };
        let impact = summary::impact(&verdict, snapshot, self.has_concerns());
        verdict.summary = match starting {
            true => summary::starting(snapshot, waited, impact),
            false => summary::running(&verdict, snapshot, &unreachable, &self.late, outage, now, impact),
        };
        verdict
    }

    /// Returns the faults to report, each with its effect and remedy. A starting ring has none.
    ///
    /// An expired heartbeat is a fault at once, and a death in gossip after [`RESTART_GRACE`]. Planned changes, such as
    /// a rolling restart or the shutdown of the fleet, get one heartbeat timeout to finish.
    pub fn faults(&mut self, snapshot: &Snapshot, outage: bool, now: Now) -> Vec<(RingFault, String)> {
        let verdict = self.verdict_on_lookups(snapshot, outage, now);
        let timeout = snapshot.options().heartbeat_timeout;
        let unreachable = Unreachable::of(snapshot, &self.failures);
        let has_crashed = |(one, last): (&RingInstance, Heartbeat)| {
            !last.fresh && !has_just_stopped(one, last, timeout, now) && !self.late.contains(&one.id)
        };
        let sees_dead = !unreachable.is_empty() || snapshot.heartbeats().any(has_crashed);
        let is_past_grace = has_held_for(&mut self.dead_since, sees_dead, RESTART_GRACE, now.mono);
        self.death_is_fault = sees_dead && (self.death_is_fault || is_past_grace || self.failures.is_empty());
        let has_dead = self.death_is_fault;
        let is_failing = verdict.starting || verdict.health == Health::Failing;
        let has_lasted = has_held_for(&mut self.failing_since, is_failing, timeout, now.mono);
        self.failure_is_fault = verdict.health == Health::Failing && (self.failure_is_fault || has_dead || has_lasted);
        let fault = match verdict.health {
            // A store outage is reported as a separate problem, which already explains why instances are missing.
            _ if verdict.starting || (outage && !has_dead) => None,
            Health::Failing if !self.failure_is_fault => None,
            Health::Failing if snapshot.healthy_count(Operation::Write) < majority(snapshot) => {
                Some(RingFault::TooFewInstances)
            }
            Health::Failing => Some(RingFault::Failing),
            Health::Degraded if has_dead => Some(RingFault::Degraded),
            Health::Degraded | Health::Healthy => None,
        };
        // Allow one heartbeat timeout for zones that start or restart one by one.
        let lacks_zones = has_too_few_zones(snapshot) && !self.is_tokenless(snapshot);
        let few_zones = has_held_for(&mut self.few_zones_since, lacks_zones, timeout, now.mono);
        let faults = fault.into_iter().chain(few_zones.then_some(RingFault::TooFewZones));
        let faults = faults.chain(self.confirm_shared_address(snapshot, now).then_some(RingFault::SharedAddress));
        let suspect = match self.suspect {
            Suspect::Instances | Suspect::Seeds if stopped_together(snapshot, now) => Suspect::Store,
            Suspect::Instances if !unreachable.sending.is_empty() => Suspect::Inbound,
            suspect => suspect,
        };
        faults
            .map(|fault| (fault, summary::problem(fault, &verdict, snapshot, &self.key, suspect, &self.late)))
            .collect()
    }
}

/// Returns whether a condition has held for `duration`. `holds` is its current value. Updates `since`, the time at
/// which it began to hold.
fn has_held_for(since: &mut Option<Instant>, holds: bool, duration: Duration, now: Instant) -> bool {
    *since = holds.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.saturating_duration_since(since) >= duration)
}

/// Returns whether a dead instance stopped gracefully within the heartbeat timeout, and so may be restarting.
fn has_just_stopped(one: &RingInstance, last: Heartbeat, timeout: Duration, now: Now) -> bool {
    one.state == InstanceState::Leaving && now.unix_secs().abs_diff(last.timestamp) <= timeout.as_secs()
}

/// Returns whether no heartbeats arrive, and those of several instances that are not LEAVING ended at about the same
/// time. This holds from the first expiry on, while the other instances still count as alive.
fn stopped_together(snapshot: &Snapshot, now: Now) -> bool {
    let window = i64::try_from(snapshot.options().heartbeat_timeout.as_secs() / 2).unwrap_or(i64::MAX);
    let valid = || snapshot.heartbeats().filter(|(_, last)| !last.dated_ahead);
    let Some(newest) = valid().map(|(_, last)| last.timestamp).max() else { return false };
    let staying = || valid().filter(|(one, _)| one.state != InstanceState::Leaving);
    let latest = || staying().filter(|(_, last)| newest.saturating_sub(last.timestamp) <= window);
    now.unix_secs().saturating_sub(newest) > window && latest().count() > 1 && latest().any(|(_, last)| !last.fresh)
}

fn dead_instance(one: &RingInstance, last: Heartbeat, now: Now) -> DeadInstance {
    let age = u64::try_from(now.unix_secs().saturating_sub(last.timestamp)).ok();
    DeadInstance {
        id: one.id.to_string(),
        zone: one.zone.to_string(),
        address: one.addr.to_string(),
        dead_for_s: age.filter(|_| last.timestamp > 0),
    }
}

fn replicas(snapshot: &Snapshot) -> usize {
    snapshot.options().replication_factor.max(1)
}

/// Returns the smallest quorum of any key.
fn majority(snapshot: &Snapshot) -> usize {
    replicas(snapshot) / 2 + 1
}

/// Returns whether a zone can hold only one replica of a key.
fn has_one_replica_per_zone(snapshot: &Snapshot) -> bool {
    snapshot.options().zone_awareness
        && (snapshot.placement() != Placement::Cortex || snapshot.zones() >= replicas(snapshot))
}

/// Returns whether a zone-aware ring has fewer zones than replicas, and so few that losing one would prevent a quorum.
fn has_too_few_zones(snapshot: &Snapshot) -> bool {
    let zones = snapshot.zones();
    has_one_replica_per_zone(snapshot)
        && (1..replicas(snapshot)).contains(&zones)
        && zones <= majority(snapshot)
        // Instances without a zone each count as a separate zone.
        && snapshot.instances().iter().all(|one| !one.zone.is_empty())
}

/// Returns whether so many instances are read-only that no tenant's shard has a write quorum.
fn shards_lack_quorum(snapshot: &Snapshot) -> bool {
    // Returns the maximum number of healthy replicas that a key can have. Each zone contributes one replica, and so
    // does each instance without a zone.
    let replicas = |with_read_only: bool| {
        let serves = |one: &&RingInstance| {
            (with_read_only || !one.read_only)
                && !one.tokens.is_empty()
                && snapshot.is_healthy(&one.id, Operation::Write)
        };
        let mut zones = BTreeSet::new();
        let zone_awareness = has_one_replica_per_zone(snapshot);
        let serving = snapshot.instances().iter().filter(serves);
        serving.filter(|one| !zone_awareness || one.zone.is_empty() || zones.insert(one.zone.clone())).count()
    };
    snapshot.instances().iter().any(|one| one.read_only)
        && replicas(false) < majority(snapshot)
        && replicas(true) >= majority(snapshot)
}

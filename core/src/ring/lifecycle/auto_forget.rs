//! Automatic removal of long-dead instances. A node that was suspended, had a clock jump or is isolated sees every
//! other instance as dead, so the local clock alone is not enough evidence.
//!
//! An instance that appears dead is removed only if one of these also holds:
//!
//! - Most of the ring, counting this instance, has recent heartbeats.
//! - Gossip reported its member as dead or departed.
//! - It sent no heartbeat during the whole period, while local heartbeats were succeeding.
//!
//! A central store refuses the writes of a node that is cut off, but gossip accepts them on both sides of a partition.
//! There, the instances that fell silent within a heartbeat timeout of each other are evaluated together, and are
//! removed only if at least as many were heard from later. The ring's own timestamps show that, so a restarted node
//! comes to the same result. An instance that left in order needs no such evidence.
//!
//! An instance that has stopped in order is no sign of a fault, so it counts neither among the silent instances nor
//! towards the size of the ring.
//!
//! No instance is removed while local heartbeats fail, or for a heartbeat timeout afterwards. Neither is one while no
//! heartbeat arrives although an instance's member may be alive, or while the node's network loses updates.

pub(super) mod evidence;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::merge::future_timestamps::{Horizon, MAX_CLOCK_SKEW};

/// Maximum number of ids listed in [`DeferredRemovals`].
const MAX_LISTED_IDS: usize = 8;

/// The criteria by which an [`Edit`](super::Edit) removes dead instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forget {
    /// An instance counts as long dead if its heartbeat is older than this.
    after: Duration,
    /// An instance counts as alive if its heartbeat is no older than this.
    timeout: Duration,
    /// An instance is known to be gone if this node has watched a longer silence.
    max_silence: Duration,
    observations: BTreeMap<Arc<str>, Observation>,
    is_in_gossip: bool,
    /// Whether this node receives no heartbeats, or was recently suspended or cut off from the store.
    lacks_contact: bool,
}

/// What this node has seen of an instance since its last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Observation {
    /// The heartbeat's timestamp. The observation does not apply to a later heartbeat.
    timestamp: i64,
    /// How long this node has watched for the next heartbeat.
    silence: Duration,
    departure: Option<Departure>,
}

/// How an instance's member has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    Failed,
    Left,
}

/// Long-dead instances that were not removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeferredRemovals {
    /// The ids of some of the instances that were not removed.
    pub dead: Vec<Arc<str>>,
    /// The total number.
    pub count: usize,
    /// The number of instances with a recent heartbeat, including this one.
    pub fresh: usize,
    /// The number of instances in the ring that have not stopped in order, including this one.
    pub all: usize,
    /// The reason. If the instances have different ones, this is the greatest.
    pub reason: Deferral,
}

/// The reason why a long-dead instance is not removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Deferral {
    /// Most of the ring appears dead, and neither gossip nor a long silence has confirmed the death yet.
    Unconfirmed,
    /// This node receives no heartbeats, or was recently suspended or cut off from the store.
    NoContact,
    /// The ring is in gossip, and more instances fell silent with this one than were heard from later.
    Outnumbered,
}

/// Another instance, as of one edit.
struct Other {
    id: Arc<str>,
    /// The seconds since its last heartbeat.
    age: i64,
    is_fresh: bool,
    is_long_dead: bool,
    /// Whether gossip or a long silence has confirmed its death.
    is_gone: bool,
    has_left: bool,
    /// Whether gossip or a heartbeat timeout of silence has confirmed that its leave has ended.
    has_stopped: bool,
}

impl Forget {
    /// Removes the long-dead instances that meet the criteria. Returns their ids, and the removals that were deferred.
    /// `clock` is in Unix seconds.
    pub(super) fn apply(&self, desc: &mut Desc, own: &str, clock: i64) -> (Vec<Arc<str>>, Option<DeferredRemovals>) {
        let horizon = Horizon::of(desc.live().map(|(_, entry)| entry), clock, MAX_CLOCK_SKEW);
        let entries = desc.live().filter(|(id, _)| ***id != *own);
        let mut others: Vec<Other> = entries.map(|(id, entry)| self.evaluate(id, entry, horizon, clock)).collect();
        others.sort_by_key(|other| other.age);
        let staying: Vec<&Other> = others.iter().filter(|other| !other.has_stopped).collect();
        let fresh = 1 + staying.iter().filter(|other| other.is_fresh).count();
        let all = 1 + staying.len();

        let mut forgotten = Vec::new();
        let mut held = BTreeMap::new();
        for other in others.iter().filter(|other| other.is_long_dead) {
            let deferral = if self.lacks_contact {
                Deferral::NoContact
            } else if self.is_in_gossip && !other.has_left && self.is_outnumbered_by(other, &others, &staying) {
                // The survivors may not have had time for a heartbeat that counts.
                if other.age <= secs(self.timeout).saturating_mul(2) {
                    continue;
                }
                Deferral::Outnumbered
            } else if fresh * 2 <= all && !other.is_gone {
                Deferral::Unconfirmed
            } else {
                desc.instances.remove(&other.id);
                forgotten.push(other.id.clone());
                continue;
            };
            held.insert(other.id.clone(), deferral);
        }
        let held_back = held.values().max().map(|reason| DeferredRemovals {
            dead: held.keys().take(MAX_LISTED_IDS).cloned().collect(),
            count: held.len(),
            fresh,
            all,
            reason: *reason,
        });
        (forgotten, held_back)
    }

    fn evaluate(&self, id: &Arc<str>, entry: &Instance, horizon: Horizon, clock: i64) -> Other {
        let seen = self.observations.get(id).filter(|seen| entry.timestamp <= seen.timestamp);
        let seen = seen.copied().unwrap_or_default();
        // A future timestamp does not show liveness, but one that stops changing shows that the instance is dead.
        let age = clock.saturating_sub(entry.timestamp).max(secs(seen.silence));
        let is_ahead = horizon.is_ahead(entry.timestamp);
        let is_gone = seen.departure.is_some() || seen.silence > self.max_silence;
        let has_left = match seen.departure {
            Some(departure) => departure == Departure::Left,
            None => entry.state == InstanceState::Leaving,
        };
        Other {
            id: id.clone(),
            age,
            is_fresh: !is_ahead && age <= secs(self.timeout),
            is_long_dead: age > secs(self.after) || (is_ahead && is_gone),
            is_gone,
            has_left,
            has_stopped: has_left && (seen.departure.is_some() || seen.silence > self.timeout),
        }
    }

    /// Returns whether more instances fell silent within a heartbeat timeout of `dead` than were heard from later,
    /// counting this one. Both lists are sorted by age.
    fn is_outnumbered_by(&self, dead: &Other, others: &[Other], staying: &[&Other]) -> bool {
        let youngest = dead.age.saturating_sub(secs(self.timeout));
        let oldest = dead.age.saturating_add(secs(self.timeout));
        let later = others.partition_point(|other| other.age < youngest);
        let first = staying.partition_point(|other| other.age < youngest);
        let end = staying.partition_point(|other| other.age <= oldest);
        end - first > later + 1
    }
}

fn secs(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

//! Compares two copies of a ring and measures how much of the token space would change owners.
//!
//! Before nodes switch to reading another store, its ring must be shown to match. Heartbeat differences and recent
//! writes that may still be in flight are ignored. The ownership figures predict the effect of the switch: the fraction
//! of the 2³² keys that would have different owners.
//!
//! The duration of a difference is tracked separately, because an entry's own timestamp is renewed by every heartbeat
//! and would always look like a write in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::desc::{Desc, Instance};
use super::lookup::options::RingOptions;
use super::lookup::snapshot::Snapshot;
use super::merge::future_timestamps::{Horizon, MAX_CLOCK_SKEW};
use crate::clock::Now;

/// Maximum number of ids listed per kind of difference. The counts are complete.
const MAX_LISTED: usize = 20;

/// The result of comparing a ring in two stores. The primary is the store that nodes read, and the secondary is the
/// other.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RingParity {
    /// The number of instances in each store, excluding tombstones.
    pub instances: Sides<usize>,
    /// The number of tombstones in each store.
    pub tombstones: Sides<usize>,
    /// Instances that only the primary has.
    pub only_primary: Ids,
    /// Instances that only the secondary has.
    pub only_secondary: Ids,
    /// Instances whose entries differ in more than the heartbeat.
    pub differing: Ids,
    /// Instances whose timestamp in either store is further in the future than the allowed clock skew. They are never
    /// copied to the other store, and are not counted as missing or differing.
    pub dated_ahead: Ids,
    /// The number of differing instances, by field.
    pub fields: Fields,
    /// The number of differences recent enough to be writes in flight. These instances are not counted as missing or
    /// differing.
    pub in_flight: usize,
    /// The gap between each instance's heartbeats in the two stores.
    pub heartbeats: Heartbeats,
    /// The hexadecimal digest of each ring, ignoring heartbeats; see [`Desc::digest`].
    pub digest: Sides<String>,
    /// The fraction of keys, from 0 to 1, whose first replica differs in the secondary.
    pub ownership_delta: f64,
    /// The fraction of keys whose replicas or replica order differ in the secondary.
    pub replica_set_delta: f64,
}

/// A value for each of the two stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sides<T> {
    /// The value for the store that nodes read.
    pub primary: T,
    /// The value for the other store.
    pub secondary: T,
}

/// A count of instances and the ids of the first twenty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ids {
    /// The total number of instances.
    pub count: usize,
    /// The first twenty ids, in order.
    pub ids: Vec<String>,
}

/// The number of instances that differ between two stores, by field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fields {
    /// Instances whose `addr` differs.
    pub addr: usize,
    /// Instances whose `state` differs.
    pub state: usize,
    /// Instances whose `tokens` differ.
    pub tokens: usize,
    /// Instances whose `zone` differs.
    pub zone: usize,
    /// Instances whose `registered_timestamp` differs.
    pub registered: usize,
    /// Instances whose `read_only` flag, its timestamp or `versions` differ.
    pub other: usize,
}

/// The distribution of heartbeat gaps between two stores, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Heartbeats {
    /// The median gap.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The largest gap.
    pub max: u64,
}

/// Tracks how long each instance has differed between two copies of a ring, across comparisons.
///
/// The entry's timestamp cannot tell how old a difference is: every heartbeat renews it, so the difference would always
/// look like a write in flight. A difference keeps its age as long as at least one of the two entries is unchanged.
#[derive(Clone, Debug, Default)]
pub struct Differences(BTreeMap<Arc<str>, Difference>);

#[derive(Clone, Debug)]
struct Difference {
    since: Instant,
    ours: Option<Instance>,
    theirs: Option<Instance>,
}

impl Differences {
    /// Records one comparison of two rings, without measuring ownership.
    pub fn update(&mut self, one: &Desc, other: &Desc, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        for (id, _) in one.live().chain(other.live().filter(|(id, _)| live(one, id).is_none())) {
            let (ours, theirs) = (live(one, id), live(other, id));
            if differ(ours, theirs) {
                self.0.insert(id.clone(), Difference::after(before.remove(id), ours, theirs, now));
            }
        }
    }

    /// Iterates over the instances that differed in the last comparison, with the time since which they have.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Instant)> {
        self.0.iter().map(|(id, difference)| (&**id, difference.since))
    }
}

impl Difference {
    /// Returns the difference between two entries. It continues `before` unless both entries have changed.
    fn after(before: Option<Self>, ours: Option<&Instance>, theirs: Option<&Instance>, now: Instant) -> Self {
        let same = before.filter(|same| !differ(same.ours.as_ref(), ours) || !differ(same.theirs.as_ref(), theirs));
        Self { since: same.map_or(now, |same| same.since), ours: ours.cloned(), theirs: theirs.cloned() }
    }
}

impl RingParity {
    /// Returns `true` if the rings are equal except for heartbeats and writes in flight.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.only_secondary.count == 0 && self.secondary_has_all()
    }

    /// Returns `true` if the secondary has a matching entry for every instance in the primary. It may have more.
    #[must_use]
    pub fn secondary_has_all(&self) -> bool {
        self.only_primary.count == 0 && self.differing.count == 0 && self.dated_ahead.count == 0
    }

    /// Compares the secondary with two reads of the primary, one taken before and one after the read of the secondary.
    ///
    /// A difference is reported only if both reads of the primary show it, and it is older than `in_flight`. It is that
    /// old if `dated` has tracked it for that long, or if the instance has not been written in either store for that
    /// long.
    #[doc(hidden)]
    #[must_use]
    pub fn compare(
        primary: [&Desc; 2],
        secondary: &Desc,
        options: &RingOptions,
        in_flight: Duration,
        now: Now,
        dated: &mut Differences,
    ) -> Self {
        let [first, last] = primary;
        let mono = now.mono;
        let now = now.unix;
        let mut before = std::mem::take(&mut dated.0);
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        // Give the range an upper bound, so that a future timestamp does not look like a write in flight for hours.
        let recent = seconds(now.saturating_sub(in_flight))..=seconds(now + in_flight);
        let mut parity = Self {
            instances: Sides { primary: last.live().count(), secondary: secondary.live().count() },
            digest: Sides { primary: hex(last.digest()), secondary: hex(secondary.digest()) },
            ..Self::default()
        };
        parity.tombstones = Sides {
            primary: last.instances.len() - parity.instances.primary,
            secondary: secondary.instances.len() - parity.instances.secondary,
        };
        let ids: BTreeSet<&Arc<str>> = last.live().chain(secondary.live()).map(|(id, _)| id).collect();
        let dates = ids.iter().flat_map(|id| live(last, id).or(live(secondary, id))).map(|one| one.timestamp);
        let horizon = Horizon::from_timestamps(dates, seconds(now), MAX_CLOCK_SKEW);
        let mut apart = Vec::new();
        for id in ids {
            let (ours, theirs) = (live(last, id), live(secondary, id));
            if ours.into_iter().chain(theirs).any(|one| horizon.is_ahead(one.timestamp)) {
                parity.dated_ahead.add(id);
                continue;
            }
            if let (Some(ours), Some(theirs)) = (ours, theirs) {
                apart.push(ours.timestamp.abs_diff(theirs.timestamp));
            }
            if !differ(ours, theirs) || !differ(live(first, id), theirs) {
                continue;
            }
            let difference = Difference::after(before.remove(id), ours, theirs, mono);
            let lasts = mono.saturating_duration_since(difference.since) >= in_flight;
            dated.0.insert(id.clone(), difference);
            let written = match (last.instances.get(id), secondary.instances.get(id)) {
                // A tombstone is newer than the entry that it removed.
                (Some(ours), Some(theirs)) => Some(ours.timestamp.max(theirs.timestamp)),
                // Only one store has the instance, so measure the difference's age from its registration. Measured from
                // its frequent heartbeats, the entry would look like a write in flight forever.
                (Some(one), None) | (None, Some(one)) if one.registered_timestamp > 0 => Some(one.registered_timestamp),
                (one, other) => one.or(other).map(|one| one.timestamp),
            };
            if !lasts && written.is_some_and(|at| recent.contains(&at)) {
                parity.in_flight += 1;
                continue;
            }
            match (ours, theirs) {
                (Some(_), None) => parity.only_primary.add(id),
                (None, Some(_)) => parity.only_secondary.add(id),
                (Some(ours), Some(theirs)) => {
                    parity.differing.add(id);
                    parity.fields.add(ours, theirs);
                }
                (None, None) => {}
            }
        }
        parity.heartbeats = Heartbeats::of(apart);
        if last.digest() != secondary.digest() {
            let moved = |replication_factor| {
                let options = RingOptions { replication_factor, ..options.clone() };
                let build = |desc| Snapshot::build(desc, &options, now);
                build(last).owners_changed(&build(secondary)) as f64 / 2_f64.powi(32)
            };
            parity.ownership_delta = moved(1);
            parity.replica_set_delta = moved(options.replication_factor.max(1));
        }
        parity
    }
}

fn live<'a>(desc: &'a Desc, id: &str) -> Option<&'a Instance> {
    desc.instances.get(id).filter(|instance| !instance.state.is_left())
}

fn differ(ours: Option<&Instance>, theirs: Option<&Instance>) -> bool {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) => !ours.same_content(theirs),
        (None, None) => false,
        _ => true,
    }
}

fn hex(digest: u128) -> String {
    format!("{digest:032x}")
}

impl Ids {
    /// Counts an instance, and lists its id if there is room.
    pub(crate) fn add(&mut self, id: &str) {
        self.count += 1;
        if self.ids.len() < MAX_LISTED {
            self.ids.push(id.to_owned());
        }
    }
}

impl Fields {
    fn add(&mut self, ours: &Instance, theirs: &Instance) {
        self.addr += usize::from(ours.addr != theirs.addr);
        self.state += usize::from(ours.state != theirs.state);
        self.tokens += usize::from(ours.tokens != theirs.tokens);
        self.zone += usize::from(ours.zone != theirs.zone);
        self.registered += usize::from(ours.registered_timestamp != theirs.registered_timestamp);
        self.other += usize::from(
            ours.read_only != theirs.read_only
                || ours.read_only_updated_timestamp != theirs.read_only_updated_timestamp
                || ours.application_versions().ne(theirs.application_versions()),
        );
    }
}

impl Heartbeats {
    fn of(mut apart: Vec<u64>) -> Self {
        apart.sort_unstable();
        let at = |share: usize| apart.get((apart.len() * share).div_ceil(100).saturating_sub(1)).copied().unwrap_or(0);
        Self { p50: at(50), p99: at(99), max: apart.last().copied().unwrap_or(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::InstanceState;

    const NOW: i64 = 1_000_000;
    const SETTLES: Duration = Duration::from_secs(10);

    fn instance(token: u32, timestamp: i64) -> Instance {
        Instance {
            addr: format!("10.0.0.{token}:1").into(),
            timestamp,
            state: InstanceState::Active,
            tokens: [token << 24].into(),
            ..Instance::default()
        }
    }

    /// Four instances that each own a quarter of the token space.
    fn ring() -> Desc {
        let one = |token: u32| (format!("i{token}").as_str().into(), instance(token, NOW - 60));
        Desc { instances: [64, 128, 192, 255].into_iter().map(one).collect(), ..Desc::default() }
    }

    fn compare(primary: [&Desc; 2], secondary: &Desc) -> RingParity {
        let options = RingOptions { replication_factor: 2, ..RingOptions::default() };
        let now = Now { unix: Duration::from_secs(NOW.unsigned_abs()), ..Now::read() };
        RingParity::compare(primary, secondary, &options, SETTLES, now, &mut Differences::default())
    }

    fn change(desc: &Desc, id: &str, change: impl Fn(&mut Instance)) -> Desc {
        let mut desc = desc.clone();
        desc.instances.get_mut(id).into_iter().for_each(|mut instance| change(&mut instance));
        desc
    }

    #[test]
    fn heartbeat_lag_is_measured_but_does_not_break_parity() {
        let ours = ring();
        let theirs = change(&ours, "i128", |one| one.timestamp -= 7);
        let parity = compare([&ours, &ours], &theirs);
        assert!(parity.is_equal());
        assert_eq!(parity.heartbeats, Heartbeats { p50: 0, p99: 7, max: 7 });
        assert_eq!(parity.digest.primary, parity.digest.secondary);
        assert_eq!((parity.ownership_delta, parity.replica_set_delta), (0.0, 0.0));
    }

    #[test]
    fn missing_instance_shows_in_ownership_and_replica_set_deltas() {
        let ours = ring();
        let mut theirs = ours.clone();
        theirs.instances.remove("i128");
        let parity = compare([&ours, &ours], &theirs);
        assert_eq!((parity.only_primary.count, parity.only_primary.ids.clone()), (1, vec!["i128".to_owned()]));
        assert!(!parity.is_equal() && !parity.secondary_has_all());
        assert!((parity.ownership_delta - 0.25).abs() < 0.01, "{}", parity.ownership_delta);
        // Half of the keys are affected: the instance's own quarter, and the previous quarter, for which it is the
        // second replica.
        assert!((parity.replica_set_delta - 0.5).abs() < 0.01, "{}", parity.replica_set_delta);

        let more = compare([&theirs, &theirs], &ours);
        assert_eq!(more.only_secondary.count, 1);
        assert!(more.secondary_has_all() && !more.is_equal());
    }

    #[test]
    fn recent_changes_count_as_in_flight_unless_timestamped_in_the_future() {
        let ours = ring();
        let joined = change(&ours, "i64", |one| {
            one.timestamp = NOW - 3;
            one.state = InstanceState::Leaving;
        });
        let parity = compare([&joined, &joined], &ours);
        assert!(parity.is_equal());
        assert_eq!(parity.in_flight, 1);
        let removed = change(&ours, "i64", |one| *one = one.tombstone(NOW));
        assert_eq!(compare([&removed, &removed], &ours).in_flight, 1);
        let by_a_fast_clock = change(&joined, "i64", |one| one.timestamp = NOW + 3600);
        // An entry beyond the allowed clock skew is not copied, and is reported.
        let named = compare([&by_a_fast_clock, &by_a_fast_clock], &ours).dated_ahead;
        assert_eq!((named.count, named.ids), (1, vec!["i64".to_owned()]));
        let both = compare([&by_a_fast_clock, &by_a_fast_clock], &by_a_fast_clock);
        assert!(both.dated_ahead.count == 1 && !both.is_equal() && !both.secondary_has_all());
        let by_a_clock_that_is_fast = change(&joined, "i64", |one| one.timestamp = NOW + 600);
        assert_eq!(compare([&by_a_clock_that_is_fast, &by_a_clock_that_is_fast], &ours).differing.count, 1);
    }

    #[test]
    fn missing_instance_is_a_difference_despite_fresh_heartbeats() {
        let alive = |registered: i64| {
            change(&ring(), "i64", |one| {
                one.timestamp = NOW - 1;
                one.registered_timestamp = registered;
            })
        };
        let mut without = ring();
        without.instances.remove("i64");
        let old = alive(NOW - 3600);
        assert_eq!(compare([&old, &old], &without).only_primary.count, 1);
        assert_eq!(compare([&without, &without], &old).only_secondary.count, 1);
        let new = alive(NOW - 3);
        let parity = compare([&new, &new], &without);
        assert_eq!((parity.only_primary.count, parity.in_flight), (0, 1), "the instance just registered");
    }

    /// Compares two rings every five seconds. Before each comparison, one instance writes a heartbeat to both, and
    /// `ours` and `theirs` modify its entry in the respective ring.
    fn goes_on(ours: impl Fn(i64, &mut Instance), theirs: impl Fn(i64, &mut Instance)) -> Vec<bool> {
        let start = Now::read();
        let mut dated = Differences::default();
        let options = RingOptions::default();
        let at = |second: i64, alter: &dyn Fn(i64, &mut Instance)| {
            change(&ring(), "i64", |one| {
                one.timestamp = NOW + second;
                alter(second, one);
            })
        };
        let seen = [0, 5, 10, 15].map(|second| {
            let (ours, theirs) = (at(second, &ours), at(second, &theirs));
            let now = start + Duration::from_secs(second.unsigned_abs());
            let now = Now { unix: Duration::from_secs((NOW + second).unsigned_abs()), ..now };
            let parity = RingParity::compare([&ours, &ours], &theirs, &options, SETTLES, now, &mut dated);
            assert!(parity.ownership_delta > 0.0 || parity.is_equal());
            parity.is_equal()
        });
        seen.to_vec()
    }

    #[test]
    fn persistent_difference_counts_after_ten_seconds_despite_fresh_heartbeats() {
        let without_tokens = |_: i64, one: &mut Instance| one.tokens = [].into();
        assert_eq!(goes_on(without_tokens, |_, _| {}), [true, true, false, false], "a difference after ten seconds");
        assert_eq!(goes_on(|_, _| {}, without_tokens), [true, true, false, false]);
    }

    #[test]
    fn difference_ages_when_one_side_is_static_but_not_when_both_change() {
        let moves = |second: i64, one: &mut Instance| one.tokens = [7 + u32::try_from(second).unwrap_or(0)].into();
        assert_eq!(goes_on(moves, |_, _| {}), [true, true, false, false]);
        let late = |second: i64, one: &mut Instance| moves(second - 1, one);
        assert_eq!(goes_on(|second, one| moves(second + 1, one), late), [true; 4], "the secondary follows with a lag");
    }

    #[test]
    fn difference_age_resets_when_the_stores_briefly_agree() {
        let now_and_then = |second: i64, one: &mut Instance| {
            if second != 5 {
                one.tokens = [].into();
            }
        };
        assert_eq!(goes_on(now_and_then, |_, _| {}), [true, true, true, true]);
    }

    #[test]
    fn difference_absent_from_either_primary_read_is_ignored() {
        let before = ring();
        let after = change(&ring(), "i64", |one| one.zone = "b".into());
        assert!(compare([&before, &after], &after).is_equal());
        assert!(compare([&after, &before], &after).is_equal());
        let parity = compare([&before, &before], &after);
        assert_eq!((parity.differing.count, parity.fields), (1, Fields { zone: 1, ..Fields::default() }));
    }

    #[test]
    fn a_tombstone_on_one_side_and_nothing_on_the_other_are_the_same() {
        let mut ours = ring();
        let theirs = change(&ours, "i255", |one| *one = one.tombstone(NOW - 100));
        ours.instances.remove("i255");
        let parity = compare([&ours, &ours], &theirs);
        assert!(parity.is_equal());
        assert_eq!(parity.tombstones, Sides { primary: 0, secondary: 1 });
    }

    #[test]
    fn every_difference_is_counted_and_the_first_are_named() {
        let ours = Desc::default();
        let mut theirs = Desc::default();
        for i in 0..100_u32 {
            theirs.instances.insert(format!("i{i:03}").as_str().into(), instance(i, NOW - 60));
        }
        let parity = compare([&ours, &ours], &theirs);
        assert_eq!((parity.only_secondary.count, parity.only_secondary.ids.len()), (100, MAX_LISTED));
        assert!((parity.ownership_delta - 1.0).abs() < 1e-9);
    }
}

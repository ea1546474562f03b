//! Measures gossip propagation delay. Nodes periodically write a timestamped beacon, and each receiver records its age
//! on arrival. The value, codec and rules match dskit's propagation delay tracker, so the two interoperate.
//!
//! A node writes a beacon only if it sees no recent one, so the whole cluster writes about one per interval.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde_json::json;

pub use super::codec::BEACONS_CODEC;
use super::codec::{Codec, CodecError};
use super::snappy;
use super::value::{Mergeable, Value};
use crate::clock::Now;

/// The key under which beacons are stored (dskit: `propagation_tracker.go`).
pub const BEACONS_KEY: &str = "memberlist-propagation-delay-tracker";

/// Maximum size of the value before compression, in bytes.
const MAX_DECLARED: usize = 1 << 20;

/// How far a beacon's clock may be ahead for the beacon to count as prompt, in milliseconds. A migration allows clocks
/// to differ by this much, and the node with the slowest clock receives no other beacons.
const MAX_AHEAD_MILLIS: i64 = 1000;

/// Number of recent beacons over which the worst delay is computed.
const RECENT_BEACONS: usize = 10;

/// A beacon. (dskit: `BeaconDesc`)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Beacon {
    /// The time of writing by the writer's clock, in milliseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub published_at: i64,
    /// The time of removal, or 0 if the beacon has not been removed.
    #[prost(int64, tag = "2")]
    pub deleted_at: i64,
    /// The name of the node that wrote the beacon.
    #[prost(string, tag = "3")]
    pub published_by: String,
}

/// All beacons, keyed by a random id. (dskit: `PropagationDelayTrackerDesc`)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Beacons {
    /// The beacons.
    #[prost(btree_map = "uint64, message", tag = "1")]
    pub beacons: BTreeMap<u64, Beacon>,
}

impl Mergeable for Beacons {
    /// The later `published_at` wins. On a tie, the later `deleted_at` wins.
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        let mut change = Self::default();
        for (id, theirs) in &other.beacons {
            let rank = |beacon: &Beacon| (beacon.published_at, beacon.deleted_at);
            if self.beacons.get(id).is_none_or(|ours| rank(ours) < rank(theirs)) {
                self.beacons.insert(*id, theirs.clone());
                change.beacons.insert(*id, theirs.clone());
            }
        }
        (!change.beacons.is_empty()).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let known = |id: &u64| base.and_then(|base| base.beacons.get(id));
        let written = self.beacons.iter().filter(|(id, beacon)| known(id) != Some(beacon));
        let mut delta = Self { beacons: written.map(|(id, beacon)| (*id, beacon.clone())).collect() };
        for (id, gone) in base.into_iter().flat_map(|base| &base.beacons) {
            if !self.beacons.contains_key(id) && gone.deleted_at == 0 {
                delta.beacons.insert(*id, Beacon { deleted_at: now.unix_millis(), ..gone.clone() });
            }
        }
        (!delta.beacons.is_empty()).then_some(delta)
    }

    fn content(&self) -> Vec<String> {
        self.beacons.keys().map(u64::to_string).collect()
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        let all = self.beacons.len();
        let before = before_unix_secs.map_or(i64::MAX, |secs| secs.saturating_mul(1000));
        self.beacons.retain(|_, beacon| beacon.deleted_at == 0 || beacon.deleted_at >= before);
        all - self.beacons.len()
    }

    fn is_empty(&self) -> bool {
        self.beacons.is_empty()
    }
}

/// The codec of [`Beacons`]: protobuf in one raw snappy block.
#[derive(Clone, Copy, Debug, Default)]
pub struct BeaconsCodec;

impl Codec for BeaconsCodec {
    fn id(&self) -> &str {
        BEACONS_CODEC
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        let beacons: &Beacons =
            value.downcast_ref().ok_or_else(|| codec_error("the value is not a set of propagation beacons"))?;
        let compressed = snap::raw::Encoder::new().compress_vec(&prost::Message::encode_to_vec(beacons));
        compressed.map_err(|error| codec_error(&error.to_string()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        let proto = snappy::unpack(bytes, MAX_DECLARED).map_err(|reason| codec_error(&reason))?;
        let beacons: Beacons = prost::Message::decode(&*proto).map_err(|error| codec_error(&error.to_string()))?;
        Ok(Value::new(beacons))
    }

    fn empty(&self) -> Option<Value> {
        Some(Value::new(Beacons::default()))
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        let beacons: &Beacons =
            value.downcast_ref().ok_or_else(|| codec_error("the value is not a set of propagation beacons"))?;
        let shown = beacons.beacons.iter().map(|(id, beacon)| {
            let Beacon { published_at, deleted_at, published_by } = beacon;
            let beacon = json!({"published_at": published_at, "deleted_at": deleted_at, "published_by": published_by});
            (id.to_string(), beacon)
        });
        Ok(json!({ "beacons": shown.collect::<serde_json::Map<_, _>>() }))
    }
}

fn codec_error(reason: &str) -> CodecError {
    CodecError::new(BEACONS_CODEC, reason)
}

/// Publishes beacons for one node and tracks the delay of those it receives.
#[derive(Debug)]
pub struct BeaconTracker {
    own: String,
    interval: Duration,
    lifetime: Duration,
    /// Start time of the tracker. Older beacons are ignored.
    begun: i64,
    seen: BTreeSet<u64>,
    latest: VecDeque<Duration>,
    /// When a beacon from another node last arrived.
    heard: Option<Now>,
}

/// A summary of recent gossip propagation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// The longest delay among the last ten beacons, or `None` before the first one.
    pub worst: Option<Duration>,
    /// Time since the last beacon arrived, or since the tracker started.
    pub silent: Duration,
    /// Whether `silent` exceeds ten beacon intervals.
    pub overdue: bool,
}

impl BeaconTracker {
    /// Creates a tracker for the node named `own`.
    #[must_use]
    pub fn new(own: &str, interval: Duration, lifetime: Duration, now: Now) -> Self {
        Self {
            own: own.to_owned(),
            interval,
            lifetime,
            begun: now.unix_millis(),
            seen: BTreeSet::new(),
            latest: VecDeque::new(),
            heard: None,
        }
    }

    /// Returns the value to write, or `None` if nothing changes. Removes expired beacons, and adds one with this `id`
    /// if no recent beacon exists.
    pub fn renew(&mut self, now: Now, known: &Beacons, id: u64) -> Option<Beacons> {
        let mut next = known.clone();
        let millis = now.unix_millis();
        let age = |beacon: &Beacon| {
            Duration::from_millis(u64::try_from(millis.saturating_sub(beacon.published_at)).unwrap_or_default())
        };
        for beacon in next.beacons.values_mut().filter(|beacon| beacon.deleted_at == 0) {
            if age(beacon) > self.lifetime {
                beacon.deleted_at = millis;
            }
        }
        // Use the absolute difference, so that a beacon from a clock hours ahead does not stay recent for hours.
        let is_young = |beacon: &Beacon| Duration::from_millis(millis.abs_diff(beacon.published_at)) < self.interval;
        if !next.beacons.values().any(|beacon| beacon.deleted_at == 0 && is_young(beacon)) {
            self.seen.insert(id);
            let beacon = Beacon { published_at: millis, deleted_at: 0, published_by: self.own.clone() };
            next.beacons.insert(id, beacon);
        }
        (next != *known).then_some(next)
    }

    /// Returns the delay of each newly received beacon. Beacons timestamped in the future are skipped, because the
    /// clock skew exceeds their delay.
    pub fn observe(&mut self, now: Now, known: &Beacons) -> Vec<Duration> {
        let mut delays = Vec::new();
        for (id, beacon) in &known.beacons {
            if beacon.deleted_at != 0 || beacon.published_at < self.begun || !self.seen.insert(*id) {
                continue;
            }
            self.heard = Some(now);
            let millis = now.unix_millis().saturating_sub(beacon.published_at);
            let delay = u64::try_from(millis).map(Duration::from_millis).ok();
            self.latest.extend(delay.or((millis > -MAX_AHEAD_MILLIS).then_some(Duration::ZERO)));
            delays.extend(delay);
        }
        self.seen.retain(|id| known.beacons.contains_key(id));

        while self.latest.len() > RECENT_BEACONS {
            self.latest.pop_front();
        }
        delays
    }

    /// Returns a summary of recent propagation to this node.
    #[must_use]
    pub fn arrival(&self, now: Now) -> Arrival {
        let since = self.heard.map_or(self.begun, |heard| heard.unix_millis());
        let silent = u64::try_from(now.unix_millis().saturating_sub(since)).unwrap_or_default();
        let silent = Duration::from_millis(silent);
        // Allow ten intervals of silence. This node's own beacons do not count as arrivals, and it may write several in
        // a row.
        Arrival { worst: self.latest.iter().max().copied(), silent, overdue: silent > self.interval * 10 }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn beacons_satisfy_the_merge_laws() {
        // Each id has a single writer.
        let samples = [(1, 1000, 0), (1, 1000, 2000), (1, 1000, 3000), (1, 1500, 0), (2, 1000, 0)];
        let samples = samples.map(|(id, published_at, deleted_at)| Beacons {
            beacons: [(id, Beacon { published_at, deleted_at, published_by: id.to_string() })].into(),
        });
        crate::kv::laws::check(&samples, Now::read()).unwrap();
    }

    #[test]
    fn beacon_encoding_matches_dskit() {
        let beacon = Beacon { published_at: 1000, deleted_at: 0, published_by: "n".to_owned() };
        let value = Value::new(Beacons { beacons: [(1, beacon)].into() });
        let golden = hex::decode("0c2c0a0a0801120608e8071a016e").unwrap();
        assert_eq!(BeaconsCodec.encode(&value).unwrap(), golden);
        let back = BeaconsCodec.decode(&golden).unwrap();
        assert_eq!(back.downcast_ref::<Beacons>(), value.downcast_ref());
        for bad in [&b"\xff\xff\xff\xff\x0f"[..], b"\x02\x04\x0a\x05", b""] {
            assert!(BeaconsCodec.decode(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn one_beacon_is_published_per_interval_and_peers_measure_its_delay() {
        let begin = Now::read();
        let mut nodes = ["a", "b"].map(|name| BeaconTracker::new(name, 10 * SECOND, 60 * SECOND, begin));
        let mut shared = Beacons::default();
        let mut ways = Vec::new();
        for second in 1..=100_u32 {
            let now = begin + second * SECOND;
            for (number, node) in nodes.iter_mut().enumerate() {
                if let Some(next) = node.renew(now, &shared, u64::from(second) * 2 + number as u64) {
                    shared = next;
                }
            }
            for node in &mut nodes {
                ways.extend(node.observe(now + 3 * SECOND, &shared));
            }
        }
        let there = shared.beacons.values().filter(|beacon| beacon.deleted_at == 0).count();
        assert!((6..=7).contains(&there), "{there} beacons younger than a minute");
        assert!((9..=11).contains(&ways.len()) && ways.iter().all(|way| *way == 3 * SECOND), "{ways:?}");
        let arrival = nodes[1].arrival(begin + 103 * SECOND);
        assert!(arrival.worst == Some(3 * SECOND) && arrival.silent < 15 * SECOND, "{arrival:?}");
        assert!(!arrival.overdue && nodes[1].arrival(begin + 300 * SECOND).overdue, "overdue without new beacons");
    }

    #[test]
    fn a_beacon_from_a_slightly_faster_clock_counts_as_prompt() {
        for (ahead, worst) in [(SECOND / 2, Some(Duration::ZERO)), (2 * SECOND, None)] {
            let now = Now::read();
            let [mut fast, mut slow] = ["a", "b"].map(|name| BeaconTracker::new(name, SECOND, 60 * SECOND, now));
            slow.observe(now, &fast.renew(now + ahead, &Beacons::default(), 1).unwrap());
            assert_eq!(slow.arrival(now).worst, worst);
        }
    }

    #[test]
    fn future_beacon_does_not_block_other_publishers() {
        let now = Now::read();
        let [mut fast, mut right] = ["a", "b"].map(|name| BeaconTracker::new(name, 10 * SECOND, 60 * SECOND, now));
        let ahead = fast.renew(now + 7200 * SECOND, &Beacons::default(), 1).unwrap();
        assert!(right.renew(now, &ahead, 2).unwrap().beacons.contains_key(&2));
    }

    #[test]
    fn beacon_tombstones_win_merges_and_expire() {
        let now = Now::read();
        let beacon = |deleted_at| Beacon { published_at: 5, deleted_at, published_by: String::new() };
        let mut one = Beacons { beacons: [(1, beacon(0))].into() };
        let other = Beacons { beacons: [(1, beacon(9000))].into() };
        assert_eq!(one.join(&other, now).as_ref(), Some(&other));
        assert_eq!(one.join(&Beacons { beacons: [(1, beacon(0))].into() }, now), None);
        assert_eq!((one.remove_tombstones(Some(9)), one.remove_tombstones(Some(10))), (0, 1));
    }
}

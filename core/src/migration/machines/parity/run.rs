//! One comparison of the rings, from its first request to its last response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cold::CollectMap as _;
use crate::kv::Value;
use crate::migration::machines::sweep::findings::Findings;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::Task;
use crate::migration::model::missing::has_live_entries;
use crate::migration::shared::Shared;
use crate::migration::shared::requests::Requests;
use crate::migration::shared::requests::job::{Job, Reading};
use crate::ring::Desc;

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct Run {
    /// The request IDs, if this is a thorough comparison.
    pub(super) thorough: Option<Vec<u64>>,
    pub(super) primary: Side,
    pub(super) keys: BTreeMap<Arc<str>, Readings>,
    pub(super) unreadable: BTreeSet<Arc<str>>,
}

/// The reads of one ring, in order: the primary (`first`), the secondary, and the primary again (`last`).
#[derive(Debug, Default)]
pub(super) struct Readings {
    pub(super) first: Option<Value>,
    pub(super) secondary: Option<Value>,
    pub(super) last: Option<Value>,
}

impl Readings {
    /// Returns whether only the primary has the ring. A ring without live entries counts as absent.
    pub(super) fn is_only_in_primary(&self) -> bool {
        self.secondary.is_none() && self.first.is_some() && has_live_entries(self.last.as_ref())
    }

    /// Returns whether only the secondary has the ring.
    pub(super) fn is_only_in_secondary(&self) -> bool {
        self.first.is_none() && self.last.is_none() && has_live_entries(self.secondary.as_ref())
    }
}

impl Run {
    /// Starts a thorough comparison, which reads every ring that the last sweep found in both stores.
    pub(super) fn thorough(requested: Vec<u64>, findings: &Findings, shared: &mut Shared) -> Self {
        let keys = findings.rings.iter().map(|key| (key.clone(), Readings::default())).collect_map();
        Self::start(Some(requested), keys, Reading::First, shared)
    }

    /// Starts comparing the secondary with the known rings, and with the rings that the primary lacks.
    pub(super) fn continuous(findings: &Findings, shared: &mut Shared) -> Self {
        let is_compared = |(key, value): &(&Arc<str>, &Value)| {
            value.is::<Desc>() && shared.config.prefixes.iter().any(|prefix| key.starts_with(prefix.as_str()))
        };
        let known = shared.durable.known.iter().filter(is_compared).map(|(key, ring)| {
            (key.clone(), Readings { first: Some(ring.clone()), secondary: None, last: Some(ring.clone()) })
        });
        let mut keys: BTreeMap<_, _> = known.collect();
        let lost = findings.rings.iter().filter(|key| findings.differing.contains_key(*key));
        keys.extend(lost.map(|key| (key.clone(), Readings::default())));
        Self::start(None, keys, Reading::Secondary, shared)
    }

    fn start(
        thorough: Option<Vec<u64>>,
        keys: BTreeMap<Arc<str>, Readings>,
        first: Reading,
        shared: &mut Shared,
    ) -> Self {
        let run = Self { thorough, primary: shared.durable.primary, keys, unreadable: BTreeSet::new() };
        run.keys.keys().for_each(|key| run.request_read(&mut shared.requests, key, first));
        run
    }

    fn request_read(&self, requests: &mut Requests, key: &Arc<str>, reading: Reading) {
        let side = if reading == Reading::Secondary { self.primary.other() } else { self.primary };
        requests.submit(Job::Parity(reading, key.clone()), side, Task::Get { key: key.clone() });
    }

    /// Excludes an unreadable ring, so that the others can still be compared.
    pub(super) fn unreadable(&mut self, key: Arc<str>) {
        self.keys.remove(&key);
        self.unreadable.insert(key);
    }

    pub(super) fn read(&mut self, requests: &mut Requests, key: &Arc<str>, reading: Reading, value: Option<Value>) {
        let Some(readings) = self.keys.get_mut(key) else { return };
        let next = match reading {
            Reading::First => {
                readings.first = value;
                Reading::Secondary
            }
            Reading::Secondary => {
                readings.secondary = value;
                Reading::Last
            }
            Reading::Last => return readings.last = value,
        };
        // A continuous comparison uses the known ring instead of reading the primary.
        if self.thorough.is_some() {
            self.request_read(requests, key, next);
        }
    }
}

//! Simulates mixed fleets on a real ring: wired nodes, plain Consul or etcd nodes, Go nodes and readers.
//!
//! Unlike `world`, which checks that no write is lost, this simulation runs the real [`Lifecycle`] of each instance and
//! checks the ring that each node shows.
//!
//! - this module: the fleet, virtual time and events
//! - `process`: starting and stopping nodes, and their instances
//! - `writes`: ring writes of each kind of node
//! - `wired`: the actors around a [`MultiCore`]
//! - `network`: access to the central store and gossip
//! - `churn`: random rollouts, scaling and faults
//! - `agreement`, `soundness`, `crash`: the properties
//!
//! [`Lifecycle`]: crate::ring::Lifecycle
//! [`MultiCore`]: crate::migration::MultiCore

mod agreement;
mod churn;
mod crash;
mod network;
mod process;
mod soundness;
mod wired;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use self::process::{Kind, Node, Process, Spec};
use super::stores::{Central, Keys, Replica, read};
use super::world::{RING, Stats, millis, secs};
use crate::clock::Now;
use crate::kv::StoreName;
use crate::migration::{RuntimeMulti, Side};
use crate::ring::{Desc, InstanceState};
use crate::test_support::seeds::{repetitions, replayed, seeds};

const HEARTBEAT_PERIOD: Duration = Duration::from_secs(4);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of recent rings, including the current one, that are kept for stale reads and snapshot restores.
const HISTORY: usize = 13;

type Event = Box<dyn FnOnce(&mut Fleet)>;

/// The state and tokens of each instance that a reader sees, by ID.
type Instances = BTreeMap<Arc<str>, (InstanceState, Arc<[u32]>)>;

struct Fleet {
    seed: u64,
    rng: SmallRng,
    start: Now,
    at: Duration,
    queue: BTreeMap<(Duration, u64), Event>,
    /// A counter for event order and for IDs.
    serial: u64,
    nodes: Vec<Node>,
    central: Central<Desc>,
    central_kind: StoreName,
    /// Whether some responses of the central store are late or stale.
    central_slow: bool,
    /// The instances that a wipe or restore removed, changed or brought back, in the store or as a watch saw it.
    set_back: BTreeSet<Arc<str>>,
    /// The runtime file that starting nodes read.
    file: RuntimeMulti,
    /// Whether Annulus nodes with both stores (`Kind::Wired`) write tombstones to the central store.
    keep_tombstones: bool,
    /// Whether planned faults, scaling and restarts are cancelled.
    frozen: bool,
    tally: Stats,
    /// If the run is traced, the last printed content of each store and reader.
    trace: Option<BTreeMap<String, String>>,
}

/// Checks a property on `short` seeds, or on 5,000 in a soak, and returns the totals. Fails on any violation.
fn check(name: &str, short: u64, property: impl Fn(u64, &mut Stats) -> Result<(), String>) -> Stats {
    let seeds: Vec<_> = seeds(0..repetitions(short, 5000)).collect();
    let mut tally = Stats::default();
    let count = seeds.len();
    let failed: Vec<_> = seeds
        .into_iter()
        .filter_map(|seed| property(seed, &mut tally).err().map(|why| format!("seed {seed}: {why}")))
        .collect();
    println!("{name}: {} of {count} seeds failed; {:#?}", failed.len(), tally.faults);
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    tally
}

fn instances(ring: Option<&Desc>) -> Instances {
    ring.into_iter().flat_map(Desc::live).map(|(id, one)| (id.clone(), (one.state, one.tokens.clone()))).collect()
}

/// Describes the entries in which two maps differ.
fn differences<T: PartialEq + std::fmt::Debug>(
    left: &BTreeMap<Arc<str>, T>,
    right: &BTreeMap<Arc<str>, T>,
) -> Vec<String> {
    let ids = left.keys().chain(right.keys().filter(|id| !left.contains_key(*id)));
    let differing = ids.filter(|id| left.get(*id) != right.get(*id));
    differing.map(|id| format!("{id}: {:?} and {:?}", left.get(id), right.get(id))).collect()
}

impl Fleet {
    fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let kind = if rng.random_bool(0.5) { StoreName::CONSUL } else { StoreName::ETCD };
        Self {
            seed,
            keep_tombstones: rng.random_bool(0.7),
            rng,
            start: Now { unix: secs(1_700_000_000), ..Now::read() },
            at: Duration::ZERO,
            queue: BTreeMap::new(),
            serial: 0,
            nodes: Vec::new(),
            central: Central::new(HISTORY),
            central_kind: kind,
            central_slow: false,
            set_back: BTreeSet::new(),
            file: RuntimeMulti::default(),
            frozen: false,
            tally: Stats::default(),
            trace: replayed().is_some_and(|seeds| seeds == (seed..seed + 1)).then(BTreeMap::new),
        }
    }

    /// Returns the time on node `n`'s clock.
    fn now(&self, n: usize) -> Now {
        let now = self.start + self.at;
        Now { unix: now.unix + self.nodes[n].clock_ahead, ..now }
    }

    /// Returns a random duration in a range of milliseconds.
    fn delay(&mut self, ms: Range<u64>) -> Duration {
        millis(self.rng.random_range(ms))
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn after(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + 'static) {
        let serial = self.next_serial();
        self.queue.insert((self.at + delay, serial), Box::new(event));
    }

    /// Schedules an event that is dropped if node `n`'s current process has ended by then.
    fn in_process(&mut self, n: usize, delay: Duration, event: impl FnOnce(&mut Self) + 'static) {
        let starts = self.nodes[n].starts;
        self.after(delay, move |fleet| {
            if fleet.nodes[n].starts == starts && fleet.nodes[n].process.is_some() {
                event(fleet);
            }
        });
    }

    /// Schedules a fault or a membership change, which is dropped if the fleet is frozen by then.
    fn plan(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + 'static) {
        self.after(delay, |fleet| {
            if !fleet.frozen {
                event(fleet);
            }
        });
    }

    fn run(&mut self, duration: Duration) {
        let end = self.at + duration;
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.at = at;
            event(self);
            self.trace_rings();
        }
        self.at = end;
    }

    /// Prints the entries that have changed in any store or reader, if the run is traced.
    fn trace_rings(&mut self) {
        let Some(mut printed) = self.trace.take() else { return };
        let mut rings = vec![("central".to_owned(), self.central.keys.get(RING))];
        for (n, process) in self.running() {
            rings.push((format!("gossip of {n}"), self.stored(n, Side::B)));
            let name = format!("watch of {n}");
            rings.extend(process.wired.as_ref().map(|wired| (name, wired.shown.as_ref())));
        }
        for ((name, ring), node) in rings.iter().flat_map(|ring| self.nodes.iter().map(move |node| (ring, node))) {
            let entry = ring.and_then(|ring| ring.instances.get(&node.id)).map_or_else(String::new, |one| {
                format!("{} at {} {:?}", one.state, one.timestamp - self.start.unix_secs(), one.tokens)
            });
            let place = format!("{} in {name}", node.id);
            if printed.insert(place.clone(), entry.clone()).unwrap_or_default() != entry {
                println!("{:>8.3}   {place}: {entry}", self.at.as_secs_f64());
            }
        }
        self.trace = Some(printed);
    }

    /// Counts an action of the scenario, and prints it if the run is traced.
    fn note(&mut self, action: &'static str, n: Option<usize>) {
        self.tally.fault(action);
        if self.trace.is_some() {
            let node = n.map(|n| (&self.nodes[n].id, self.nodes[n].spec));
            println!("{:>8.3} {action} {node:?}", self.at.as_secs_f64());
        }
    }

    fn process(&mut self, n: usize) -> &mut Process {
        self.nodes[n].process.as_mut().unwrap()
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(n, node)| Some((n, node.process.as_ref()?)))
    }

    /// Returns the ring that node `n` would read from `side`.
    fn stored(&self, n: usize, side: Side) -> Option<&Desc> {
        self.contents(n, side).get(RING).filter(|_| side == Side::A || self.nodes[n].process.is_some())
    }

    fn contents(&self, n: usize, side: Side) -> &Keys<Desc> {
        if side == Side::A { &self.central.keys } else { &self.nodes[n].replica.keys }
    }

    /// Returns the ring that node `n` uses for lookups.
    fn shown(&self, n: usize) -> Option<&Desc> {
        let process = self.nodes[n].process.as_ref()?;
        match &process.wired {
            Some(wired) => wired.shown.as_ref(),
            None => self.stored(n, process.primary),
        }
    }

    /// Changes the runtime file. Each running node reloads it within `skew` milliseconds.
    fn set_file(&mut self, primary: Side, mirror: bool, skew: u64) {
        let kind = if primary == Side::A { self.central_kind } else { StoreName::MEMBERLIST };
        self.file = RuntimeMulti { primary: Some(kind), mirror_enabled: Some(mirror) };
        let action = match (primary, mirror) {
            (Side::A, false) => "runtime file: central store",
            (Side::A, true) => "runtime file: central store, mirrored",
            (Side::B, true) => "runtime file: gossip, mirrored",
            (Side::B, false) => "runtime file: gossip",
        };
        self.note(action, None);
        for n in 0..self.nodes.len() {
            let delay = self.delay(0..skew);
            self.in_process(n, delay, move |fleet| fleet.reload(n));
        }
    }
}

//! Two clusters from one template swap addresses through crashes, restarts and partitions. Their labels and node names
//! are equal. Nothing may cross over, and each cluster must heal.
//!
//! Each slot of the test cluster is an address, at which a process of either cluster can start. Even seeds use the
//! transport `udp`, and odd ones `tcp`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use annulus::config::{Config, Secret, TransportKind};
use annulus::swim::MemberState;
use annulus::testing::{Cluster, RING};
use annulus::{Node, Operation};
use annulus_testkit::checks::json_map::{Map, values};
use anyhow::{Result, bail, ensure};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use crate::SECOND;
use crate::batch::{self, Outcome, is_only_seed};

const CLUSTERS: [&str; 2] = ["shop", "logs"];
const ENCRYPTION_KEYS: [&str; 2] = ["AAECAwQFBgcICQoLDA0ODw==", "EBESExQVFhcYGRobHB0eHw=="];

/// The nodes of each cluster.
const SIZE: usize = 4;

/// The nodes of each cluster whose first addresses are its seeds.
const SEEDS: usize = 2;

/// The number of addresses. Two are spare.
const SLOTS: usize = 2 * SIZE + 2;

const STEPS: usize = 12;

/// The map that both clusters write. Each entry's name starts with its cluster's.
const KEY: &str = "customers";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    /// The keys are equal. Seeds keep their addresses, and a new process reaches one.
    CurrentSeeds,
    /// The keys differ. Any process starts anywhere, at any time.
    StaleSeeds,
    /// Like `CurrentSeeds`, but the nodes announce no tags.
    WithoutTags,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    cluster: usize,
    number: usize,
}

impl Identity {
    fn all() -> impl Iterator<Item = Self> {
        (0..CLUSTERS.len()).flat_map(|cluster| (0..SIZE).map(move |number| Self { cluster, number }))
    }

    const fn first_slot(self) -> usize {
        self.cluster * SIZE + self.number
    }

    const fn is_seed(self) -> bool {
        self.number < SEEDS
    }

    const fn namesake(self) -> Self {
        Self { cluster: 1 - self.cluster, ..self }
    }

    fn seeds(self) -> impl Iterator<Item = Self> {
        Self::all().filter(move |other| other.cluster == self.cluster && other.is_seed())
    }
}

fn configure(config: &mut Config, identity: Identity, rules: Rules, seed: u64) {
    config.node.id = format!("node-{}", identity.number);
    // The zone shows which cluster wrote an instance.
    CLUSTERS[identity.cluster].clone_into(&mut config.node.zone);
    config.rings[0].num_tokens = 4;

    let memberlist = &mut config.memberlist;
    let key = ENCRYPTION_KEYS[if rules == Rules::StaleSeeds { identity.cluster } else { 0 }];
    memberlist.encryption_keys = vec![Secret::new(key)];
    "template".clone_into(&mut memberlist.cluster_label);
    memberlist.join_members =
        identity.seeds().map(|one| Cluster::gossip_address(one.first_slot()).to_string()).collect();
    memberlist.transport = if seed.is_multiple_of(2) { TransportKind::Udp } else { TransportKind::Tcp };
    if rules == Rules::WithoutTags {
        memberlist.compact_gossip = false;
        memberlist.own_types_to_all = true;
    }
}

struct Neighbours {
    network: Cluster,
    rules: Rules,
    rng: SmallRng,
    /// The identity of the process that starts next.
    starting: Rc<Cell<Identity>>,
    /// The slot of each running process.
    running: BTreeMap<Identity, usize>,
    /// The process that ran last in each slot.
    last_in: BTreeMap<usize, Identity>,
    /// The slots on one side of the current partition.
    cut_off: Vec<usize>,
    counts: BTreeMap<String, usize>,
}

impl Neighbours {
    fn new(rules: Rules, seed: u64) -> Self {
        let starting = Rc::new(Cell::new(Identity::default()));
        let configured = starting.clone();
        let built = starting.clone();
        let mut network = Cluster::builder(0)
            .seed(seed)
            .without_sockets()
            .configure(move |_, config| configure(config, configured.get(), rules, seed))
            .build_with(move |_, node| node.meta(CLUSTERS[built.get().cluster]))
            .start();

        let mut running = BTreeMap::new();
        for identity in Identity::all() {
            starting.set(identity);
            running.insert(identity, network.add());
        }
        // A slot is created by starting a process in it, which no other may notice.
        for spare in running.len()..SLOTS {
            network.cut(&[spare], &Vec::from_iter(0..spare));
            network.add();
            network.kill(spare);
        }
        network.heal();
        let last_in = running.iter().map(|(identity, slot)| (*slot, *identity)).collect();
        let rng = SmallRng::seed_from_u64(seed);
        Self { network, rules, rng, starting, running, last_in, cut_off: Vec::new(), counts: BTreeMap::new() }
    }

    fn run(&mut self) -> Result<()> {
        self.settle("first")?;
        for step in 0..STEPS {
            self.disturb()?;
            self.write(&step.to_string());
            let longest = *[1, 5, 45].choose(&mut self.rng).unwrap();
            self.pause_up_to(longest * SECOND)?;
        }

        self.heal();
        self.restore_seeds()?;
        for identity in Identity::all() {
            self.start_anywhere(identity)?;
        }
        self.settle("last")
    }

    fn disturb(&mut self) -> Result<()> {
        let identity = Identity::all().choose(&mut self.rng).unwrap();
        match self.rng.random_range(0..8) {
            0..=2 => {
                let number = self.movable_number();
                self.swap(Identity { number, ..identity })
            }
            3 | 4 => {
                self.stop(identity);
                self.pause_up_to(2 * SECOND)?;
                self.start_anywhere(identity)
            }
            5 => {
                self.stop(identity);
                Ok(())
            }
            6 => Identity::all().try_for_each(|identity| self.start_anywhere(identity)),
            _ if self.cut_off.is_empty() => {
                let (some, others): (Vec<_>, Vec<_>) = (0..SLOTS).partition(|_| self.rng.random_bool(0.4));
                self.log(format_args!("slots {some:?} are cut off"));
                self.network.cut(&some, &others);
                self.cut_off = some;
                self.count("partitions");
                Ok(())
            }
            _ => {
                self.heal();
                Ok(())
            }
        }
    }

    fn movable_number(&mut self) -> usize {
        let first = if self.rules == Rules::StaleSeeds { 0 } else { SEEDS };
        self.rng.random_range(first..SIZE)
    }

    /// Stops the two processes that have this name, and starts each at the other's address.
    fn swap(&mut self, one: Identity) -> Result<()> {
        let other = one.namesake();
        let moves = [(other, self.stop(one)), (one, self.stop(other))];
        // The successor may arrive while its predecessor counts as alive, as dead, or is already forgotten.
        let longest = *[1, 15, 60].choose(&mut self.rng).unwrap();
        self.pause_up_to(longest * SECOND)?;
        for (identity, slot) in moves {
            if let Some(slot) = slot {
                self.start(identity, slot)?;
            }
        }
        Ok(())
    }

    /// Crashes a process or lets it leave, and returns its slot. Keeps a seed running if the rules need one.
    fn stop(&mut self, identity: Identity) -> Option<usize> {
        let has_other_seed = identity.seeds().any(|seed| seed != identity && self.running.contains_key(&seed));
        if self.rules != Rules::StaleSeeds && !has_other_seed {
            return None;
        }
        let slot = self.running.remove(&identity)?;
        if self.rng.random_bool(0.25) {
            self.log(format_args!("{identity:?} leaves slot {slot}"));
            self.network.leave(slot);
        } else {
            self.log(format_args!("{identity:?} crashes in slot {slot}"));
            self.network.kill(slot);
        }
        Some(slot)
    }

    /// Starts a process in a free slot that the rules allow, unless it is running.
    fn start_anywhere(&mut self, identity: Identity) -> Result<()> {
        if self.running.contains_key(&identity) {
            return Ok(());
        }
        let is_allowed = |slot: &usize| match self.rules {
            Rules::StaleSeeds => true,
            _ if identity.is_seed() => *slot == identity.first_slot(),
            _ => !Identity::all().any(|seed| seed.is_seed() && seed.first_slot() == *slot),
        };
        let free = (0..SLOTS).filter(|slot| self.running.values().all(|used| used != slot));
        let allowed: Vec<usize> = free.filter(is_allowed).collect();
        let slot = *allowed.choose(&mut self.rng).unwrap();
        self.start(identity, slot)
    }

    fn start(&mut self, identity: Identity, slot: usize) -> Result<()> {
        let is_same_side = |other: &usize| self.cut_off.contains(other) == self.cut_off.contains(&slot);
        let reaches_seed = identity.seeds().filter_map(|seed| self.running.get(&seed)).any(is_same_side);
        if self.rules != Rules::StaleSeeds && !reaches_seed {
            self.heal();
        }

        self.log(format_args!("{identity:?} starts in slot {slot}"));
        self.starting.set(identity);
        self.network.restart(slot);
        self.running.insert(identity, slot);
        match self.last_in.insert(slot, identity) {
            Some(last) if last == identity => self.count("restarts at the same address"),
            Some(last) if last == identity.namesake() => self.count("addresses taken from a namesake"),
            Some(last) if last.cluster != identity.cluster => self.count("other addresses taken from the neighbour"),
            _ => {}
        }
        // Let the process join before its seed can be stopped or cut off.
        self.pause(SECOND / 10)
    }

    /// Returns the seeds to their addresses. A cluster whose seeds are all stale cannot take in a moved node.
    fn restore_seeds(&mut self) -> Result<()> {
        for seed in Identity::all().filter(|identity| identity.is_seed()) {
            let home = seed.first_slot();
            if self.running.get(&seed) == Some(&home) {
                continue;
            }
            let occupant = self.running.iter().find(|(_, slot)| **slot == home).map(|(identity, _)| *identity);
            for identity in occupant.into_iter().chain([seed]) {
                self.stop(identity);
            }
            self.start(seed, home)?;
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.log(format_args!("the network heals"));
        self.network.heal();
        self.cut_off.clear();
    }

    /// Writes an entry through every node. A node that is cut off may refuse it.
    fn write(&self, name: &str) {
        for (identity, slot) in &self.running {
            let node = self.network.node(*slot).clone();
            let entry = format!("{}-{name}", CLUSTERS[identity.cluster]);
            self.network.spawn(*slot, async move {
                let now = node.now();
                let insert = move |old: Option<Map>| {
                    let mut map = old.unwrap_or_default();
                    map.insert(now, entry.as_str(), serde_json::Value::Null);
                    Ok(Some(map))
                };
                let _ = values(&node).cas(KEY, insert).await;
            });
        }
    }

    /// Returns the names of a node's entries, or none while the node does not serve values.
    fn entries(&self, node: &Node) -> Vec<String> {
        let store = values(node);
        let read = self.network.run(async { tokio::time::timeout(Duration::from_millis(1), store.get(KEY)).await });
        let map = read.ok().and_then(Result::ok).flatten().unwrap_or_default();
        map.iter().map(|(name, _)| name.to_string()).collect()
    }

    fn pause_up_to(&mut self, longest: Duration) -> Result<()> {
        let time = longest.mul_f64(self.rng.random());
        self.pause(time)
    }

    /// Lets time pass, and checks every second that nothing has crossed over.
    fn pause(&self, mut time: Duration) -> Result<()> {
        while !time.is_zero() {
            let part = time.min(SECOND);
            self.network.advance(part);
            time -= part;
            self.running.iter().try_for_each(|(identity, slot)| self.check_apart(*identity, *slot))?;
        }
        Ok(())
    }

    fn check_apart(&self, identity: Identity, slot: usize) -> Result<()> {
        let own = CLUSTERS[identity.cluster];
        let node = self.network.node(slot);
        for member in node.members().list.iter() {
            ensure!(member.meta == own, "crossed over: {identity:?} has the member {member:?}");
        }
        for instance in node.ring(RING).unwrap().snapshot().instances() {
            ensure!(instance.zone.starts_with(own), "crossed over: {identity:?} has the instance {instance:?}");
        }
        for entry in self.entries(node) {
            ensure!(entry.starts_with(own), "crossed over: {identity:?} has the entry {entry}");
        }
        Ok(())
    }

    /// Waits until both clusters are whole, and then until they agree on their values, including a new entry.
    fn settle(&self, entry: &str) -> Result<()> {
        self.wait_for(|identity, node| self.check_whole(identity, node))?;
        self.wait_for(|identity, node| {
            let entries = self.entries(node);
            if !entries.iter().any(|name| name.ends_with(entry)) {
                self.write(entry);
                bail!("the entry {entry} is not among {entries:?}");
            }
            let first = self.network.node(self.running[&Identity { number: 0, ..identity }]);
            ensure!(entries == self.entries(first), "{entries:?}");
            Ok(())
        })
    }

    fn check_whole(&self, identity: Identity, node: &Node) -> Result<()> {
        let members = node.members();
        let ring = node.ring(RING).unwrap().snapshot();
        for (peer, slot) in self.running.iter().filter(|(peer, _)| peer.cluster == identity.cluster) {
            let name = format!("node-{}", peer.number);
            let member = members.list.iter().find(|member| member.name.as_str() == name);
            let address = Some(Cluster::gossip_address(*slot));
            let is_current = member.is_some_and(|one| one.state == MemberState::Alive && one.socket_addr() == address);
            ensure!(is_current, "{name} is {member:?}");
        }
        ensure!(ring.healthy_count(Operation::WriteNoExtend) == SIZE, "the ring is {:?}", ring.desc());
        Ok(())
    }

    fn wait_for(&self, check: impl Fn(Identity, &Node) -> Result<()>) -> Result<()> {
        let deadline = self.network.elapsed() + 300 * SECOND;
        for (identity, slot) in &self.running {
            while let Err(error) = check(*identity, self.network.node(*slot)) {
                if self.network.elapsed() > deadline {
                    bail!("{identity:?} has not healed: {error}");
                }
                self.pause(SECOND)?;
            }
        }
        Ok(())
    }

    fn count(&mut self, what: &str) {
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        if is_only_seed() {
            println!("{:.1?}: {event}", self.network.elapsed());
        }
    }
}

fn run(rules: Rules, seed: u64) -> Outcome {
    let mut neighbours = Neighbours::new(rules, seed);
    let result = neighbours.run().inspect_err(|error| println!("seed {seed}: {error}"));
    Outcome { passed: result.is_ok(), counts: neighbours.counts }
}

#[test]
fn without_tags_the_clusters_merge() {
    for seed in 0..2 {
        let error = Neighbours::new(Rules::WithoutTags, seed).run().unwrap_err();
        assert!(error.to_string().starts_with("crossed over"), "seed {seed}: {error}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn clusters_with_equal_keys_stay_apart_and_heal() {
        batch::check(0..10, |seed| run(Rules::CurrentSeeds, seed));
    }

    #[test]
    fn clusters_with_stale_seeds_and_different_keys_stay_apart_and_heal() {
        batch::check(0..10, |seed| run(Rules::StaleSeeds, seed));
    }
}

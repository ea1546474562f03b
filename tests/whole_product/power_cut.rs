//! Kills all nodes at once, just after confirmed changes, and starts them again in any order.
//!
//! In gossip, the power fails within a commit, sometimes after a failed sync. One disk stays intact, and the others may
//! return empty, damaged or old. An old disk may be from before a rollback of the flip, or a time without disks and
//! without a removal window. `ledger` has the rules for the values that the nodes then read.
//!
//! One more incident may follow: a restore from a backup and then an old volume, full disks, a disk that peers
//! repair, or the loss of most volumes. All nodes must report the same doubts, also after a deploy, and export only if there are none.

mod doubts;
mod ledger;
mod volumes;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use annulus::kv::StoreKind;
use annulus::node::Concern;
use annulus::testing::{Cluster, RING};
use annulus::{Node, Operation, ProblemCode};
use anyhow::{Result, anyhow, ensure};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use self::ledger::{Disk, Evidence, Ledger, Version};
use crate::SECOND;
use crate::fleet::{Identity, NODES, Persistence, TOMBSTONE_LIFETIME};
use crate::history::{Change, RECOVERY, TRANSIT};
use crate::values::{COUNTER, Entries, REGISTER, TYPES, type_of};
use crate::world::{PATIENCE, World};

const ONLY_COPY: &str = "app/map/only-copy";
const LAST_CHANGED: &str = "app/map/power-0";

/// More than `memberlist.max_clock_skew`.
const HOUR_MILLIS: i64 = 3600 * 1000;

/// Longer than the removal window.
const MONTH_MILLIS: i64 = 30 * 24 * 3600 * 1000;

/// A node's file of values, as a crash at that moment would have left it.
#[derive(Clone)]
pub(crate) struct Image {
    disk: Disk,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Image {
    pub(crate) fn of(world: &World, slot: usize) -> Result<Self> {
        let node = world.node(slot);
        let path = PathBuf::from(&node.config().node.data_dir).join("values.redb");
        Ok(Self { disk: Disk { node: node.id().to_owned(), time: world.now() }, bytes: fs::read(&path)?, path })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Intact,
    Empty,
    Damaged,
    Old,
    FromBeforeRollback,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Roster {
    Whole,
    /// Some disks are gone. Whether they are too many depends on which ones counted when the power failed.
    Thinned,
    /// Half or more are gone, so exports must fail.
    Lost,
}

struct PowerCut<'a> {
    world: &'a mut World,
    /// The slots of all nodes, in a random order.
    slots: Vec<usize>,
    running: Vec<usize>,
    ledger: Ledger,
    /// The disks that have missed a break in the removal window.
    outdated: Vec<Disk>,
    /// What has become of the disks that count, since the operator last accepted a loss.
    roster: Roster,
    round: u32,
}

/// Runs the power cut on these nodes, given by slot.
pub(crate) fn run(world: &mut World, mut nodes: BTreeMap<usize, Identity>) -> Result<()> {
    let mut slots: Vec<usize> = nodes.keys().copied().collect();
    nodes.values_mut().for_each(|identity| identity.seeds.clone_from(&slots));
    world.fleet.deployment.replacements.replace(nodes);
    for table in slots.iter().flat_map(|slot| world.node(*slot).shard_tables()) {
        world.fleet.cluster.run(table.stop())?;
    }

    slots.shuffle(&mut world.rng);
    let uses_gossip = world.setup.new == StoreKind::Memberlist;
    let mut cut = PowerCut {
        world,
        running: slots.clone(),
        slots,
        ledger: Ledger::default(),
        outdated: Vec::new(),
        roster: Roster::Whole,
        round: 0,
    };
    let result = if uses_gossip { cut.in_gossip() } else { cut.beside_a_server() };
    result.map_err(|error| anyhow!("in the power cut, {error}"))
}

impl PowerCut<'_> {
    fn beside_a_server(&mut self) -> Result<()> {
        let before = self.read_all()?;
        self.kill_all();
        self.start_all()?;
        ensure!(self.read_all()? == before, "the values in the server have changed");
        Ok(())
    }

    fn in_gossip(&mut self) -> Result<()> {
        if self.world.fleet.deployment.persistence.get() != Persistence::Durable {
            self.record("durability is turned on after the migration");
            self.roll_out(Persistence::Durable);
        }
        for _ in 0..2 {
            self.change_keys(&self.running.clone())?;
            self.settle()?;
        }

        if self.world.oracle.lock().counts.get("restart: new id") >= Some(&2) {
            self.roster = Roster::Thinned;
        }
        self.expect_doubts(&[])?;
        self.accept_doubts()?;
        let mut old = self.images()?;
        if self.world.setup.seed % 5 == 1 {
            self.run_without_window(&mut old)?;
        }
        if self.world.rng.random() {
            self.record("a sync fails");
            self.world.fleet.device.fail_sync_after(self.world.rng.random_range(0..4));
            self.cluster().advance(RECOVERY);
        }
        self.change_keys(&self.running.clone())?;
        self.cluster().advance(RECOVERY);

        // In a partition, the last changes reach only some disks.
        let mut writers = self.running.clone();
        writers.shuffle(&mut self.world.rng);
        let others = writers.split_off(self.world.rng.random_range(1..=self.running.len()));
        self.cluster().cut(&writers, &others);
        self.change_keys(&writers)?;

        let mut last = old.clone();
        last.extend(self.cut_power(writers[0])?);
        self.cluster().heal();
        self.recover(&old, &last)?;
        self.incident()
    }

    /// Cuts the power while the nodes save one more change. Returns what remains of their disks.
    fn cut_power(&mut self, writer: usize) -> Result<BTreeMap<usize, Image>> {
        let device = self.world.fleet.device.clone();
        device.cut_power_after(self.world.rng.random_range(0..40));
        self.round += 1;
        let version = self.change_key(writer, LAST_CHANGED, 0)?;
        self.ledger.push(LAST_CHANGED, version);
        self.cluster().advance(SECOND);
        device.cut_power_after(0);

        let mut images = self.images()?;
        self.kill_all();
        device.reboot();
        for image in images.values_mut() {
            image.bytes = fs::read(&image.path)?;
        }
        Ok(images)
    }

    /// Kills a node that has the only copy of a change, and updates its image. The others run without disks and
    /// without a removal window until their tombstones have expired.
    fn run_without_window(&mut self, images: &mut BTreeMap<usize, Image>) -> Result<()> {
        self.record("no removal window while a disk is offline");
        let offline = self.running.pop().unwrap();
        self.cluster().cut(&[offline], &self.running);
        let only_copy = self.change_key(offline, ONLY_COPY, 1)?;
        images.insert(offline, Image::of(self.world, offline)?);
        self.world.fleet.cluster.kill(offline);
        self.cluster().heal();
        self.outdated.extend(images.values().map(|image| image.disk.clone()));

        self.roll_out(Persistence::NoWindow);
        self.change_keys(&self.running.clone())?;
        self.settle()?;
        self.cluster().advance(3 * TOMBSTONE_LIFETIME);

        self.roll_out(Persistence::Durable);
        self.check(self.running_disks())?;
        self.settle()?;
        self.ledger.push(ONLY_COPY, only_copy);
        Ok(())
    }

    /// Selects each node's disk, starts the nodes, and checks their values and problems.
    fn recover(&mut self, old: &BTreeMap<usize, Image>, last: &BTreeMap<usize, Image>) -> Result<()> {
        let mut surviving = Vec::new();
        let mut damaged = Vec::new();
        let mut are_intact = true;
        for (index, slot) in self.slots.clone().into_iter().enumerate() {
            let fate = match index {
                0 => Fate::Intact,
                _ if self.world.before_rollback.is_some() => Fate::FromBeforeRollback,
                _ => *[Fate::Intact, Fate::Empty, Fate::Damaged, Fate::Old].choose(&mut self.world.rng).unwrap(),
            };
            self.world.note(format!("the next disk is that of {}", last[&slot].disk.node));
            self.record(&format!("a disk is {fate:?}"));
            are_intact &= fate == Fate::Intact;
            surviving.extend(self.apply(fate, &old[&slot], &last[&slot])?);
            damaged.extend((fate == Fate::Damaged).then(|| last[&slot].path.display().to_string()));
        }
        let offset = *[0, 0, MONTH_MILLIS, -HOUR_MILLIS].choose(&mut self.world.rng).unwrap();
        if offset != 0 {
            self.record(if offset > 0 { "the fleet is off for a month" } else { "the clocks are an hour behind" });
            self.slots.iter().for_each(|slot| self.cluster().skew(*slot, offset));
        }

        self.start_all()?;
        if offset < 0 {
            self.record("the clocks are corrected");
            self.slots.iter().for_each(|slot| self.cluster().skew(*slot, 0));
            self.cluster().advance(2 * RECOVERY);
        }
        self.roster = match surviving.len() {
            _ if are_intact => Roster::Whole,
            1 => Roster::Lost,
            _ => Roster::Thinned,
        };
        // The changes that only an outdated disk has confirmed are lost if a problem names its file.
        let mut set_aside = self.subjects(ProblemCode::DiskSetAside);
        for image in last.values().filter(|image| self.outdated.iter().any(|disk| disk.node == image.disk.node)) {
            let path = image.path.display().to_string();
            if set_aside.contains(&path) && !damaged.contains(&path) {
                set_aside.retain(|other| *other != path);
                surviving.retain(|disk| disk.node != image.disk.node);
            }
        }
        self.check(surviving)?;

        damaged.sort();
        ensure!(set_aside == damaged, "the disks {damaged:?} are damaged, but problems name {set_aside:?}");
        let named = self.subjects(ProblemCode::DiskOutdated);
        ensure!(named.is_empty() || !self.outdated.is_empty(), "no disk is outdated, but problems name {named:?}");
        self.world.check_false_alarms()
    }

    /// Prepares a stopped node's file, and returns the disk if it is readable.
    fn apply(&mut self, fate: Fate, old: &Image, last: &Image) -> Result<Option<Disk>> {
        let image = match fate {
            Fate::Empty => return Ok(fs::remove_file(&last.path).map(|()| None)?),
            Fate::Damaged => return Ok(fs::write(&last.path, &last.bytes[..1000]).map(|()| None)?),
            Fate::Intact => last.clone(),
            Fate::Old => old.clone(),
            Fate::FromBeforeRollback => {
                let image = self.world.before_rollback.take().unwrap();
                self.outdated.push(Disk { node: last.disk.node.clone(), time: image.disk.time });
                image
            }
        };
        fs::write(&last.path, image.bytes)?;
        Ok(Some(image.disk))
    }

    fn kill_all(&mut self) {
        self.record("all nodes are killed");
        self.running.drain(..).for_each(|slot| self.world.fleet.cluster.kill(slot));
    }

    fn start_all(&mut self) -> Result<()> {
        self.running.clone_from(&self.slots);
        self.running.shuffle(&mut self.world.rng);
        for slot in self.running.clone() {
            let delay = SECOND * *[0, 0, 2, 20, 90].choose(&mut self.world.rng).unwrap();
            self.cluster().advance(delay);
            self.world.fleet.cluster.restart(slot);
            self.world.note(format!("{} starts", self.world.node(slot).id()));
        }

        let healthy = |node: &Node| node.ring(RING).unwrap().snapshot().healthy_count(Operation::WriteNoExtend);
        let is_behind = |node: &&Node| node.ready().is_err() || healthy(node) != NODES;
        let end = self.world.now() + PATIENCE;
        while let Some(node) = self.cluster().run(async { self.nodes().find(is_behind) }) {
            ensure!(self.world.now() < end, "{} does not recover: {:?}", node.id(), node.problems());
            self.cluster().advance(SECOND);
        }
        self.cluster().advance(RECOVERY);
        Ok(())
    }

    fn roll_out(&mut self, persistence: Persistence) {
        self.world.fleet.deployment.persistence.set(persistence);
        for &slot in &self.running {
            self.world.note(format!("{} restarts as {persistence:?}", self.world.node(slot).id()));
            self.world.fleet.cluster.leave(slot);
            self.world.fleet.cluster.restart(slot);
            self.world.fleet.cluster.advance(RECOVERY);
        }
    }

    /// Changes two keys of each type through `writers`. Most changes wait for some of their disks.
    fn change_keys(&mut self, writers: &[usize]) -> Result<()> {
        self.round += 1;
        self.cluster().advance(TRANSIT);
        for key in TYPES.into_iter().flat_map(|one| [0, 1].map(|number| format!("{}power-{number}", one.prefix()))) {
            let writer = *writers.choose(&mut self.world.rng).unwrap();
            let disks = self.world.rng.random_range(0..=writers.len());
            let version = self.change_key(writer, &key, disks)?;
            self.ledger.push(&key, version);
        }
        Ok(())
    }

    fn change_key(&mut self, writer: usize, key: &str, disks: usize) -> Result<Version> {
        let client = self.world.client(writer);
        let before = self.read(&client.node, key)?;
        let change = self.choose_change(key, &before);
        self.cluster().run(client.write(key, change));
        let entries = self.read(&client.node, key)?;
        ensure!(entries != before, "{} did not change {key}", client.node.id());

        let mut confirmed = Vec::new();
        if disks > 0 && client.node.config().memberlist.durable {
            let names = self.cluster().run(client.node.confirm_on_disks(key, Concern::Nodes(disks), RECOVERY))?;
            ensure!(names.len() >= disks, "only {names:?} confirmed {key}, instead of {disks} disks");
            confirmed.extend(names.into_iter().map(|node| Disk { node, time: self.world.now() }));
        }
        Ok(Version { entries, confirmed })
    }

    fn choose_change(&mut self, key: &str, entries: &Entries) -> Change {
        match (entries.keys().next(), self.world.rng.random_range(0..4)) {
            (Some(_), 0) => Change::Delete,
            (Some(name), 1) if !key.starts_with(COUNTER) => Change::Remove(name.clone()),
            _ if key.starts_with(REGISTER) => Change::Put("a".to_owned(), self.round.into()),
            _ => Change::Put(self.round.to_string(), 1),
        }
    }

    /// Waits until every running node must have saved every key, even without a confirmation.
    fn settle(&mut self) -> Result<()> {
        self.cluster().advance(RECOVERY);
        for (key, entries) in self.read_all()? {
            let version = Version { entries, confirmed: self.running_disks() };
            self.ledger.push(&key, version);
        }
        Ok(())
    }

    fn check(&self, surviving: Vec<Disk>) -> Result<()> {
        let named = self.subjects(ProblemCode::DiskOutdated);
        let outdated = self.outdated.iter().filter(|disk| named.contains(&disk.node)).cloned().collect();
        let evidence = Evidence { surviving, outdated };
        let values = self.read_all()?;
        values.iter().try_for_each(|(key, seen)| self.ledger.check(&mut self.world.oracle.lock(), &evidence, key, seen))
    }

    /// Reads every key of the whole run. Fails unless all running nodes agree.
    fn read_all(&self) -> Result<BTreeMap<String, Entries>> {
        let keys: Vec<_> = self.world.oracle.lock().history.writes.keys().cloned().collect();
        let mut values = BTreeMap::new();
        for key in keys {
            let mut copies = self.nodes().map(|node| self.read(node, &key)).collect::<Result<Vec<_>>>()?;
            ensure!(copies.iter().all(|copy| *copy == copies[0]), "the nodes disagree on {key}: {copies:?}");
            values.insert(key, copies.remove(0));
        }
        Ok(values)
    }

    fn read(&self, node: &Node, key: &str) -> Result<Entries> {
        Ok(self.cluster().run(type_of(key).get(node, key))?)
    }

    /// Returns the sorted subjects of a problem on all running nodes.
    fn subjects(&self, code: ProblemCode) -> Vec<String> {
        let problems: Vec<_> = self.cluster().run(async { self.nodes().flat_map(Node::problems).collect() });
        let raised = problems.into_iter().filter(|problem| problem.code == code.as_str());
        let mut subjects: Vec<_> = raised.map(|problem| problem.subject).collect();
        subjects.sort();
        subjects.dedup();
        subjects
    }

    fn images(&self) -> Result<BTreeMap<usize, Image>> {
        self.running.iter().map(|&slot| Ok((slot, Image::of(self.world, slot)?))).collect()
    }

    fn running_disks(&self) -> Vec<Disk> {
        let time = self.world.now();
        self.nodes().map(|node| Disk { node: node.id().to_owned(), time }).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.iter().map(|slot| self.world.node(*slot))
    }

    fn cluster(&self) -> &Cluster {
        &self.world.fleet.cluster
    }

    fn record(&self, what: &str) {
        self.world.note(format!("POWER CUT {what}"));
        self.world.oracle.lock().count(format!("power cut: {what}"));
    }
}

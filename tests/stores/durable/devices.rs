//! Power cuts, failed syncs, full disks and damaged bytes, on a simulated device.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use annulus_core::test_support::seeds::{repetitions, seeds};
use annulus_testkit::faults::device::flip_bits;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const CUTS_PER_SEED: u64 = 10;

/// One node, and the entries that each of its keys may have.
struct Client {
    fleet: Fleet,
    rng: StdRng,
    /// The last confirmed entry of each key, followed by later ones. `None` stands for a deleted key.
    allowed: BTreeMap<String, Vec<Option<String>>>,
}

impl Client {
    fn new(seed: u64) -> Self {
        let fleet = Fleet::on(SimulatedDevice::with(FileSystem::of_seed(seed), seed), 1, |_, config| {
            config.rings[0].min_ready_duration = Duration::ZERO;
        });
        Self { fleet, rng: StdRng::seed_from_u64(seed), allowed: BTreeMap::new() }
    }

    /// Replaces or deletes a key, and returns whether the disk confirmed that. Large entries make the file grow.
    fn change(&mut self) -> bool {
        let key = self.rng.random_range(0..12).to_string();
        let size = *[0, 10, 10, 10, 3000, 3000, 40_000, 150_000].choose(&mut self.rng).unwrap();
        let entry = (size > 0).then(|| format!("{:x}{}", self.rng.random::<u64>(), "x".repeat(size)));
        let now = self.fleet.node(0).now();
        match &entry {
            None => self.fleet.run(self.fleet.kv(0).delete(&key)).unwrap(),
            Some(entry) => self.fleet.update(0, &key, |map| {
                *map = Map::new();
                map.insert(now, entry, 1);
            }),
        }

        let is_confirmed = self.fleet.confirm(0, &key, 1).is_ok();
        let allowed = self.allowed.entry(key).or_insert_with(|| vec![None]);
        if is_confirmed {
            allowed.clear();
        }
        allowed.push(entry);
        is_confirmed
    }

    fn change_until_confirmed(&mut self) {
        assert!((0..50).any(|_| self.change()), "{}", self.fleet.findings(""));
    }

    /// Restarts the node, and returns the keys that have lost a confirmed change.
    fn restart(&mut self) -> Vec<String> {
        self.fleet.cluster.restart(0);
        let mut lost = Vec::new();
        for (key, allowed) in &self.allowed {
            let map = self.fleet.run(self.fleet.kv(0).get(key)).unwrap();
            let entry = map.and_then(|map| Some(map.iter().next()?.0.to_owned()));
            lost.extend((!allowed.contains(&entry)).then(|| key.clone()));
        }
        lost
    }

    /// Makes changes until the power fails, and returns the keys that lost a confirmed one.
    fn cut_power(&mut self) -> Vec<String> {
        self.fleet.device.cut_power_after(self.rng.random_range(0..60));
        while self.fleet.device.has_power() {
            self.change();
        }
        self.fleet.kill(&[0]);
        self.fleet.device.reboot();
        self.restart()
    }

    /// Fails a sync, and sometimes restarts the process before the node has recovered.
    fn fail_sync(&mut self) {
        self.fleet.device.fail_sync_after(self.rng.random_range(0..4));
        while self.change() {}
        if self.rng.random() {
            self.fleet.kill(&[0]);
            assert_eq!(self.restart(), [""; 0]);
        }
        self.fleet.advance(3 * SECOND);
    }
}

#[test]
fn power_cuts_lose_no_confirmed_change() {
    let mut cuts = 0;
    for seed in seeds(0..repetitions(15, 1000)) {
        let mut client = Client::new(seed);
        for _ in 0..CUTS_PER_SEED {
            match client.rng.random_range(0..5) {
                0 => client.fail_sync(),
                1 => {
                    client.fleet.device.set_full(true);
                    (0..3).for_each(|_| _ = client.change());
                    client.fleet.device.set_full(false);
                    client.fleet.advance(10 * SECOND);
                }
                2 => {
                    client.change_until_confirmed();
                    assert!(!client.fleet.device.has_unsynced_data());
                }
                _ => {}
            }
            assert_eq!(client.cut_power(), [""; 0]);
            assert_eq!(client.fleet.files_set_aside(0), [] as [PathBuf; 0]);
            cuts += 1;
        }
    }
    println!("SOAK power-cuts: no confirmed change was lost in {cuts} power cuts");
}

#[test]
fn the_device_detects_missing_syncs() {
    let loses_changes = |seed| {
        let mut client = Client::new(seed);
        client.fleet.device.ignore_syncs();
        (0..5).for_each(|_| client.change_until_confirmed());
        assert!(client.fleet.device.has_unsynced_data());
        !client.cut_power().is_empty()
    };
    assert!((0..10).any(loses_changes));
}

#[test]
fn after_a_failed_sync_a_full_disk_confirms_nothing_and_keeps_its_file() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    let late = |fleet: &Fleet| fleet.node(0).kv::<Map>("late/");
    let mut map = Map::new();
    map.insert(fleet.node(0).now(), "entry", 7);
    fleet.run(late(&fleet).cas("key", |_| Ok(Some(map.clone())))).unwrap();
    fleet.cluster.leave(0);
    fleet.start(&[0]);

    fleet.device.fail_sync_after(0);
    assert!(fleet.confirm(0, "one", 1).is_err());
    fleet.device.set_full(true);
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
    assert!(fleet.confirm(0, "one", 1).is_err());

    fleet.device.set_full(false);
    fleet.until("the disk works", || fleet.findings("disk_failed").is_empty());
    fleet.confirm(0, "one", 1).unwrap();
    fleet.device.cut_power_after(0);
    fleet.kill(&[0]);
    fleet.device.reboot();
    assert_eq!(keys_in(&fleet.file(0)), ["app/one", "app/two", "late/key"]);
}

#[test]
fn a_file_system_that_cannot_sync_directories_confirms_changes() {
    let mut fleet = Fleet::on_file_system(FileSystem::SharedFolder, 1);
    for key in ["in a new file", "in an existing file"] {
        fleet.add(0, key, key);
        fleet.confirm(0, key, 1).unwrap();
        assert_eq!(fleet.findings("disk_failed"), "");
        fleet.kill(&[0]);
        fleet.start(&[0]);
    }
    fleet.assert_entries(&["in a new file", "in an existing file"]);
}

#[test]
fn the_next_process_learns_of_a_failed_sync_on_a_volume_that_refuses_new_files() {
    let mut fleet = Fleet::on_file_system(FileSystem::CopyOnWrite, 1);
    fleet.fill();
    let original = fs::File::open(fleet.file(0)).unwrap();
    fleet.device.fill_at_next_sync();
    fleet.add(0, "one", "late");
    assert!(fleet.confirm(0, "one", 1).is_err());
    fleet.kill(&[0]);
    assert!(!fleet.file(0).with_extension("unsynced").exists());

    fleet.device.set_full(false);
    fleet.start(&[0]);
    assert_eq!(original.metadata().unwrap().nlink(), 0, "the node still uses the file whose sync failed");
    let copy = fs::File::open(fleet.file(0)).unwrap();
    fleet.deploy(&[0]);
    assert_eq!(copy.metadata().unwrap().nlink(), 1, "the node has copied the file again");
}

#[test]
fn a_disk_that_stays_full_is_tried_less_and_less_often() {
    let fleet = Fleet::new(1);
    fleet.fill();
    fleet.device.set_full(true);
    fleet.add(0, "large", &"x".repeat(1 << 20));
    fleet.advance(5 * MINUTE);
    assert!((5..20).contains(&fleet.device.refused_writes()), "{}", fleet.device.refused_writes());
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    /// In stored data of format 5, a new length may not have been synced before the commit that needed it.
    #[test]
    fn a_file_that_is_too_short_for_its_last_commit_keeps_the_earlier_ones() {
        let with_short_file = |operations| {
            let mut fleet = Fleet::new(1);
            fleet.fill();
            let len = fs::metadata(fleet.file(0)).unwrap().len();
            fleet.device.cut_power_after(operations);
            fleet.add(0, "large", &"x".repeat(1 << 20));
            fleet.advance(SECOND);
            fleet.kill(&[0]);
            let has_commit = keys_in(&fleet.file(0)).len() == 3;
            fs::File::options().write(true).open(fleet.file(0)).unwrap().set_len(len).unwrap();
            has_commit.then_some(fleet)
        };
        let mut fleet = (0..50).find_map(with_short_file).unwrap();
        assert_eq!(keys_in(&fleet.file(0)), ["app/one", "app/two"]);

        let short = fs::read(fleet.file(0)).unwrap();
        fleet.device.reboot();
        fleet.device.set_file_system(FileSystem::CopyOnWrite);
        for is_full in [true, false] {
            fleet.device.set_full(is_full);
            fs::write(fleet.file(0), &short).unwrap();
            fleet.start(&[0]);
            fleet.assert_entries(FILLED);
            assert_eq!(fleet.confirm(0, "one", 1).is_err(), is_full);
            fleet.kill(&[0]);
        }
    }

    #[test]
    fn a_damaged_byte_loses_nothing_or_is_reported() {
        for is_orderly in [false, true] {
            let mut fleet = Fleet::new(1);
            fleet.add(0, "one", "first");
            fleet.confirm(0, "one", 1).unwrap();
            fleet.add(0, "two", "last");
            fleet.confirm(0, "two", 1).unwrap();
            if !is_orderly {
                fleet.device.cut_power_after(0);
            }
            fleet.kill(&[0]);

            let intact = fs::read(fleet.file(0)).unwrap();
            let copy = fleet.file(0).with_extension("copy");
            let in_header = (0..320).flat_map(|offset| [0x01, 0xf8].map(|mask| (offset, mask)));
            let used = (320..intact.len()).filter(|offset| intact[*offset] != 0);
            for (offset, mask) in in_header.chain(used.step_by(repetitions(7, 1) as usize).map(|offset| (offset, 0x80)))
            {
                fs::write(&copy, &intact).unwrap();
                flip_bits(&copy, offset as u64, mask);
                let mut keys = Vec::new();
                let result = annulus::internal::read_disk(&copy, &mut |pair| {
                    keys.push(pair.key);
                    Ok(())
                });
                assert!(result.is_err() || keys == ["app/one", "app/two"], "byte {offset}, mask {mask}: {keys:?}");
            }
        }
    }
}

//! Random histories of three stores with unequal clocks, whose only repair is to pull when checksums differ.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::removals::{HOUR, Nested, checksum, keeping, node, read, sweep, update};
use super::*;
use crate::test_support::seeds::seeds;

const KEYS: [&str; 2] = ["nested/one", "nested/two"];

struct History {
    stores: [GossipStore; 3],
    fleet: Fleet,
    now: Now,
    rng: StdRng,
    seed: u64,
    /// The members of all sets as `key/entry/member`, if no changes were concurrent.
    expected: BTreeSet<String>,
}

impl History {
    fn new(seed: u64, configs: [GossipConfig; 3]) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self { stores: configs.map(node), fleet: Fleet::default(), now: start(), rng, seed, expected: BTreeSet::new() }
    }

    fn clock(&self, number: usize) -> Now {
        Now { unix: self.now.unix + Duration::from_secs(7 * number as u64), ..self.now }
    }

    /// Lets some time pass, and makes a random change.
    fn change(&mut self, number: usize) {
        self.now = self.now + MINUTE * [1, 2, 5, 40][self.rng.random_range(0..4)];
        let now = self.clock(number);
        let store = &mut self.stores[number];
        sweep(store, now);

        let key = KEYS[self.rng.random_range(0..2)];
        let [name, member] = [(); 2].map(|()| ["a", "b"][self.rng.random_range(0..2)]);
        let path = format!("{key}/{name}/{member}");
        match self.rng.random_range(0..10) {
            0 => {
                store.delete(now, key).unwrap();
                self.expected.retain(|path| !path.starts_with(key));
            }
            1..4 => {
                update(store, now, key, |map| _ = map.remove(now, name));
                self.expected.retain(|path| !path.starts_with(&format!("{key}/{name}")));
            }
            _ if self.expected.remove(&path) => {
                update(store, now, key, |map| map.update(name, |set| _ = set.remove(now, member)));
            }
            _ => {
                update(store, now, key, |map| map.update(name, |set| set.insert(now, member)));
                self.expected.insert(path);
            }
        }
    }

    fn pull(&mut self, to: usize, from: usize) {
        let now = self.clock(to);
        let bytes = self.stores[from].local_state();
        let store = &mut self.stores[to];
        store.handle(now, Input::RemoteState { bytes, join: false });
        while let Some(output) = store.poll_output() {
            if let Output::DeleteHorizon { unix_secs } = output {
                self.fleet.delete_horizons.insert(unix_secs);
            }
        }
        store.set_fleet(now, self.fleet.clone());
        sweep(store, now);
        assert_eq!(store.stats().invalid(), 0, "seed {}", self.seed);
    }

    fn repair(&mut self, among: &[usize]) {
        for round in 0..12 {
            // A removal that the others have dropped stays on a node until its timeout and its next sweep.
            if round == 6 {
                self.now = self.now + 7 * MINUTE;
            }
            let sums: BTreeSet<_> = among.iter().map(|number| checksum(&mut self.stores[*number])).collect();
            if sums.len() == 1 {
                return;
            }
            among.iter().zip(among.iter().cycle().skip(1)).for_each(|(to, from)| self.pull(*to, *from));
        }
        panic!("seed {}: repair does not end", self.seed);
    }

    fn seen(&self, number: usize) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for key in KEYS {
            let map: Nested = read(&self.stores[number], key);
            for (name, set) in map.iter() {
                paths.extend(set.iter().map(|member| format!("{key}/{name}/{member}")));
            }
        }
        paths
    }
}

fn window(hours: u32) -> GossipConfig {
    GossipConfig { removal_window: hours * HOUR, ..keeping() }
}

#[test]
fn absences_within_the_shortest_window_change_no_result() {
    for seed in seeds(0..30) {
        let mut history = History::new(seed, [4, 5, 100].map(window));
        for _ in 0..20 {
            let away = history.rng.random_range(0..3);
            let present = [(away + 1) % 3, (away + 2) % 3];
            for _ in 0..5 {
                let writer = present[history.rng.random_range(0..2)];
                history.change(writer);
                history.repair(&present);
            }
            if history.rng.random_bool(0.3) {
                history.stores[present[0]] = node(history.stores[present[0]].config.clone());
            }
            history.repair(&[0, 1, 2]);
            (0..3).for_each(|number| assert_eq!(history.seen(number), history.expected, "seed {seed}"));
        }
    }
}

#[test]
fn repair_ends_after_concurrent_changes_full_budgets_and_breaks_of_the_window() {
    for seed in seeds(0..30) {
        let mut history = History::new(seed, [window(1), GossipConfig { max_bytes: 1600, ..keeping() }, keeping()]);
        for _ in 0..10 {
            for _ in 0..10 {
                let [writer, to, from] = [(); 3].map(|()| history.rng.random_range(0..3));
                history.fleet.lacks_window = history.rng.random_bool(0.1);
                history.change(writer);
                history.pull(to, from);
            }
            history.fleet.lacks_window = false;
            (0..3).for_each(|number| history.pull(number, number));
            history.repair(&[0, 1, 2]);
            (1..3).for_each(|number| assert_eq!(history.seen(number), history.seen(0), "seed {seed}"));
        }
    }
}

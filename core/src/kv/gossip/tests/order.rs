//! Random plain changes through stores whose broadcasts are delayed and reordered. The last change must win.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::test_support::seeds::{repetitions, seeds};

const NODES: usize = 4;

struct Network {
    stores: Vec<GossipStore>,
    in_flight: Vec<(usize, Bytes)>,
    rng: StdRng,
    now: Now,
}

impl Network {
    fn collect(&mut self, from: usize) {
        while let Some(output) = self.stores[from].poll_output() {
            if let Output::Broadcast(broadcast) = output {
                self.in_flight.extend((0..NODES).filter(|to| *to != from).map(|to| (to, broadcast.payload.clone())));
            }
        }
    }

    fn deliver_one(&mut self) {
        if !self.in_flight.is_empty() {
            let (to, bytes) = self.in_flight.swap_remove(self.rng.random_range(0..self.in_flight.len()));
            self.stores[to].handle(self.now, Input::UserMessage(bytes));
            self.collect(to);
        }
    }
}

#[test]
fn the_last_plain_change_wins() {
    check_histories(seeds(0..repetitions(3000, 300_000)));
}

#[test]
fn a_removal_survives_two_earlier_deletes_that_arrive_after_it() {
    check_histories([67_463]);
}

fn check_histories(seeds: impl IntoIterator<Item = u64>) {
    for seed in seeds {
        let stores = (0..NODES).map(|_| store()).collect();
        let mut network = Network { stores, in_flight: Vec::new(), rng: StdRng::seed_from_u64(seed), now: start() };
        let mut expected = BTreeMap::new();
        let mut may_exist = false;
        let mut log = Vec::new();
        let longest_pause = [200, 3000, 500_000][seed as usize % 3];

        for number in 0..network.rng.random_range(2..10) {
            network.now = network.now + Duration::from_micros(network.rng.random_range(20..longest_pause));
            let now = network.now;
            let node = network.rng.random_range(0..NODES);
            let name = *["a", "b"].choose(&mut network.rng).unwrap();
            let store = &mut network.stores[node];
            let kind = *["insert", "insert", "remove", "delete"].choose(&mut network.rng).unwrap();
            match kind {
                "insert" => {
                    insert(store, now, KEY, name, number);
                    expected.insert(name.to_owned(), number);
                    may_exist = true;
                }
                "remove" => {
                    let remove = &mut |old: Option<&Value>| {
                        let mut map = old.map(|old| old.downcast_ref::<Map>().unwrap().clone()).unwrap_or_default();
                        map.remove(now, name);
                        CasAction::Write(Value::new(map))
                    };
                    store.cas(now, KEY, remove).unwrap();
                    expected.remove(name);
                }
                _ => {
                    store.delete(now, KEY).unwrap();
                    expected.clear();
                    may_exist = false;
                }
            }
            log.push(format!("{:?}: {kind} {name} through {node}", now.unix));
            network.collect(node);
            (0..network.rng.random_range(0..8)).for_each(|_| network.deliver_one());
        }

        while !network.in_flight.is_empty() {
            network.deliver_one();
        }
        for store in &network.stores {
            let found = entries(store, KEY);
            assert!(may_exist || found.is_none(), "{found:?} after {log:#?}");
            assert_eq!(BTreeMap::from_iter(found.unwrap_or_default()), expected, "{log:#?}");
        }
    }
}

//! Checks the [rules for order](crate::migration::order) on three nodes that flip back and forth.
//!
//! One client changes one key through any node, and waits for each response. The nodes run the real cores, procedures
//! and gossip stores. Every request and every broadcast takes its own random time.

mod fleet;
mod races;
mod storage;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;

use self::fleet::{Change, Fleet};
use crate::kv::StoreName;
use crate::migration::order::OrderRule;
use crate::test_support::seeds::{repetitions, replayed, seeds};

const CHANGES: u8 = 8;

/// Idle times between two changes. After the first, a delete takes the other store's entries for leftovers. After the
/// second, the last flip no longer counts as recent.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(11)];

/// Returns a description of the first copy that lacks the last change of an entry, or has outlived the last delete.
fn run(seed: u64, second: StoreName, without: Option<OrderRule>) -> Result<(), String> {
    let mut fleet = Fleet::new(seed, second, without);
    let mut expected = BTreeMap::new();
    let mut is_deleted = true;
    for number in 0..CHANGES {
        if number > 0 && fleet.random(|rng| rng.random_bool(0.05)) {
            fleet.settle();
            let pause = PAUSES[fleet.random(|rng| rng.random_range(0..PAUSES.len()))];
            fleet.wait(pause);
        }
        if number == 0 || fleet.random(|rng| rng.random_bool(0.2)) {
            fleet.flip_any();
        }
        let name = if fleet.random(|rng| rng.random_bool(0.7)) { "a" } else { "b" };
        let change = match fleet.random(|rng| rng.random_range(0..4)) {
            0 => Change::Delete,
            1 => Change::Remove(name),
            _ => Change::Put(name, number),
        };
        match change {
            Change::Put(name, number) => _ = expected.insert(name.to_owned(), number),
            Change::Remove(name) => _ = expected.remove(name),
            Change::Delete => expected.clear(),
        }
        is_deleted = matches!(change, Change::Delete) || (is_deleted && matches!(change, Change::Remove(_)));
        fleet.request(change);
    }

    fleet.settle();
    fleet.wait(PAUSES[1]);
    fleet.settle();
    for (copy, found) in fleet.copies() {
        if found.clone().unwrap_or_default() != expected || (is_deleted && found.is_some()) {
            return Err(format!("{copy} has {found:?} instead of {expected:?}\n{}", fleet.log()));
        }
    }
    Ok(())
}

#[test]
fn the_later_of_two_plain_changes_wins_in_both_stores() {
    for seed in seeds(0..repetitions(60, 100_000)) {
        for second in [StoreName::MEMBERLIST, StoreName::ETCD] {
            run(seed, second, None).unwrap_or_else(|fault| panic!("with {second}, {fault}"));
        }
    }
}

#[test]
fn a_removal_wins_although_gossip_brings_it_before_the_report_of_the_flip() {
    run(672, StoreName::MEMBERLIST, None).unwrap();
}

#[test]
fn a_slow_update_of_the_record_does_not_hide_a_later_flip() {
    run(5715, StoreName::ETCD, None).unwrap();
}

#[test]
fn each_rule_is_needed() {
    let rules = [
        (OrderRule::MirrorAbsent, StoreName::MEMBERLIST),
        (OrderRule::MirrorAbsent, StoreName::ETCD),
        (OrderRule::OriginalTime, StoreName::MEMBERLIST),
        (OrderRule::OriginalTime, StoreName::ETCD),
        (OrderRule::WriterRetracts, StoreName::MEMBERLIST),
        (OrderRule::WriterRetracts, StoreName::ETCD),
        (OrderRule::RemoverRetracts, StoreName::ETCD),
    ];
    for (rule, second) in rules.into_iter().filter(|_| replayed().is_none()) {
        assert!((0..2000).any(|seed| run(seed, second, Some(rule)).is_err()), "{rule:?} is not needed with {second}");
    }
}

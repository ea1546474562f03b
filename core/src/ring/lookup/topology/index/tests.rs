//! Compares index lookups with a token-by-token walk.

#![allow(clippy::unwrap_used)]

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::ring::lookup::instance_table::InstanceTable;
use crate::ring::lookup::topology::Topology;
use crate::ring::{Desc, Instance, RingOptions};

fn options(replication_factor: usize, zone_awareness: bool) -> RingOptions {
    RingOptions { replication_factor, zone_awareness, ..RingOptions::default() }
}

/// Instances in three zones, with the tokens of each.
fn table_of(tokens: &[Vec<u32>], before: &InstanceTable) -> InstanceTable {
    let entry = |(number, tokens): (usize, &Vec<u32>)| -> (Arc<str>, Instance) {
        let zone = ["a", "b", "c"][number % 3].into();
        let mut one = Instance { zone, tokens: tokens.as_slice().into(), ..Instance::default() };
        one.normalize();
        (format!("i{number}").into(), one)
    };
    let instances = tokens.iter().enumerate().map(entry).collect();
    InstanceTable::of(&Desc { instances, ..Desc::default() }, &RingOptions::default(), before)
}

fn ring_of(tokens: &[Vec<u32>], options: &RingOptions) -> Topology {
    Topology::build(&table_of(tokens, &InstanceTable::default()), options, None)
}

fn random(rng: &mut SmallRng, count: usize, below: u32) -> Vec<u32> {
    (0..count).map(|_| rng.random_range(0..below)).collect()
}

/// Returns the index's resolution: the distance, in keys, within which a line may be unable to tell a key from a token.
fn step(index: &Index) -> u32 {
    (1 << 17) / index.lines as u32 + 1
}

/// Returns keys at several distances on both sides of each token and of each boundary between lines.
fn edges(ring: &Topology) -> Vec<u32> {
    let index = ring.index.as_ref().unwrap();
    let step = step(index);
    let beside = |token: u32| [token.wrapping_sub(step), token.wrapping_sub(1), token, token.wrapping_add(step)];
    let tokens = ring.tokens_from(0).flat_map(|(token, _)| beside(*token));
    let borders = (0..index.lines).filter_map(|line| index.first_key(line)).flat_map(|key| [key.wrapping_sub(1), key]);
    tokens.chain(borders).collect()
}

/// Checks the index against a walk for these keys. Returns the number of keys that the index resolved.
fn known(ring: &Topology, keys: &[u32]) -> usize {
    let index = ring.index.as_ref().unwrap();
    let settled = ring.stable_ring();
    let mut known = 0;
    for key in keys {
        let walked = settled.replicas(*key);
        if let Some(found) = index.replicas(*key) {
            assert_eq!(found, walked, "key {key}");
            known += 1;
        }
        assert_eq!(ring.settled(*key), walked, "key {key}");
    }
    known
}

#[test]
fn index_matches_a_token_walk_and_resolves_nearly_all_keys() {
    let mut rng = SmallRng::seed_from_u64(3);
    for (instances, each) in [(1, 1), (2, 3), (5, 40), (100, 32)] {
        for (factor, aware) in [(1, false), (2, true), (3, false), (3, true), (4, false), (5, true), (16, false)] {
            let tokens: Vec<Vec<u32>> = (0..instances).map(|_| random(&mut rng, each, u32::MAX)).collect();
            let ring = ring_of(&tokens, &options(factor, aware));
            known(&ring, &edges(&ring));
            let known = known(&ring, &random(&mut rng, 2000, u32::MAX));
            assert!(known > 1950, "{known} of 2000 keys: {instances} instances, {factor} replicas");
        }
    }
}

#[test]
fn the_first_and_the_last_key_may_be_tokens() {
    for factor in [1, 3, 4] {
        let tokens = [vec![0, 7], vec![u32::MAX, 1 << 31], vec![1, u32::MAX - 1], vec![0, u32::MAX], vec![5]];
        let ring = ring_of(&tokens, &options(factor, false));
        known(&ring, &edges(&ring));
        known(&ring, &[0, 1, 2, u32::MAX - 2, u32::MAX - 1, u32::MAX]);
    }
}

#[test]
fn overfull_index_line_resolves_keys_only_if_replicas_fit_inline() {
    let token = |number: u32| (number + 1) << 20;
    let tokens: Vec<Vec<u32>> = (0..20).map(|number| vec![token(number)]).collect();
    for factor in [1, 3, 5] {
        let ring = ring_of(&tokens, &options(factor, false));
        known(&ring, &edges(&ring));
        // All tokens are in the first line of the smallest index.
        assert_eq!(ring.index.as_ref().unwrap().lines, LINES);
        for passed in 0..=20 {
            let between = token(passed) - (1 << 19);
            let is_known = factor <= INLINE || (passed as usize) < TOKENS;
            assert_eq!(known(&ring, &[between]), usize::from(is_known), "behind {passed} tokens");
        }
    }
}

#[test]
fn index_widens_beyond_65536_instances() {
    for (count, is_wide) in [(1 << 16, false), ((1 << 16) + 1, true)] {
        let tokens: Vec<Vec<u32>> = (0..count).map(|number| vec![number * 65_521]).collect();
        let ring = ring_of(&tokens, &options(3, false));
        let index = ring.index.as_ref().unwrap();
        assert_eq!(index.is_wide, is_wide);
        let (token, last) = ring.tokens_from(1).find(|(_, owner)| **owner == count - 1).unwrap();
        assert_eq!(index.replicas(token - step(index)).unwrap()[0], *last);
        let keys: Vec<u32> = (0..1000).map(|number| number * 4_294_967).collect();
        assert!(known(&ring, &keys) > 900);
    }
}

/// The tokens cover only half of the token space, so many lines overflow.
#[test]
fn incrementally_built_index_matches_a_token_walk() {
    let mut rng = SmallRng::seed_from_u64(9);
    for (factor, aware) in [(2, false), (3, true), (5, false)] {
        let options = options(factor, aware);
        let mut tokens: Vec<Vec<u32>> = (0..64).map(|_| random(&mut rng, 32, 1 << 31)).collect();
        let mut table = table_of(&tokens, &InstanceTable::default());
        let mut ring = Topology::build(&table, &options, None);
        for step in 0..10 {
            match step % 2 {
                0 => tokens.push(random(&mut rng, 32, 1 << 31)),
                _ => tokens[step].clear(),
            }
            let now = table_of(&tokens, &table);
            let next = Topology::build(&now, &options, Some((&ring, &table)));
            known(&next, &edges(&next));
            ring = next;
            table = now;
        }
    }
}

//! Generates tokens that keep ownership even, with few tokens and changing membership. A joining instance takes its
//! fair share from the instances with the largest share per token.
//!
//! Unlike [`spread`](super::spread), this works from the current ring, so instances need no numbers. Token counts act
//! as weights: twice the tokens gives twice the share.

use std::collections::{BTreeSet, BinaryHeap};

use rand::{Rng, RngExt};

/// The width cut from another instance's range is reduced at random by up to `1 / JITTER_DIVISOR`, so that instances
/// joining at the same time choose different tokens.
const JITTER_DIVISOR: u64 = 32;

/// An owned range, as its width and start.
type Range = (u64, u32);

struct Donor {
    ranges: BinaryHeap<Range>,
    share: u64,
    weight: u64,
}

/// Returns `count` additional tokens, sorted and not in `taken`, for an instance whose current tokens are `own`.
/// `others` holds the tokens of the instances to balance against, without duplicates.
pub fn balanced_tokens<'a>(
    count: usize,
    own: &[u32],
    others: impl IntoIterator<Item = &'a [u32]>,
    taken: &BTreeSet<u32>,
    rng: &mut impl Rng,
) -> Vec<u32> {
    let (mut donors, mut share) = donors(own, others);
    let weight = (own.len() + count) as u64;
    let all = weight + donors.iter().map(|donor| donor.weight).sum::<u64>();
    let due = ((1_u128 << 32) * u128::from(weight) / u128::from(all.max(1))) as u64;
    if donors.is_empty() {
        return evenly_spaced(count, own, taken, rng);
    }
    let excess = |donor: &Donor| (donor.share << 16) / donor.weight;
    let mut most: BinaryHeap<(u64, usize)> =
        donors.iter().enumerate().map(|(place, one)| (excess(one), place)).collect();
    let mut chosen = BTreeSet::new();
    while chosen.len() < count
        && let Some((_, place)) = most.pop()
    {
        let left = (count - chosen.len()) as u64;
        let wanted = due.saturating_sub(share) / left;
        let donor = &mut donors[place];
        // If the widest range cannot be split, none of this donor's ranges can.
        let Some((width, start)) = donor.ranges.pop().filter(|(width, _)| *width > 1) else { continue };
        // If the range is narrower than wanted, take as much as possible. Later tokens make up the difference.
        let cut = wanted.clamp(1, width - 1);
        let cut = cut - rng.random_range(0..=cut / JITTER_DIVISOR);
        // The new token owns the keys before it.
        let token = next_free(start.wrapping_add(cut as u32), taken, &chosen);
        chosen.insert(token);
        donor.ranges.push((width - cut, start.wrapping_add(cut as u32)));
        donor.share -= cut;
        share += cut;
        most.push((excess(donor), place));
    }
    chosen.into_iter().collect()
}

/// Returns the instances that can give up ranges, and the share of the token space that the tokens in `own` currently
/// cover.
fn donors<'a>(own: &[u32], others: impl IntoIterator<Item = &'a [u32]>) -> (Vec<Donor>, u64) {
    let others = others.into_iter().filter(|tokens| !tokens.is_empty());
    let mut donors = Vec::new();
    let mut circle: Vec<(u32, Option<usize>)> = own.iter().map(|token| (*token, None)).collect();
    for (place, tokens) in others.enumerate() {
        circle.extend(tokens.iter().map(|token| (*token, Some(place))));
        donors.push(Donor { ranges: BinaryHeap::new(), share: 0, weight: tokens.len() as u64 });
    }
    circle.sort_unstable();
    let mut share = 0;
    let mut before = circle.last().map_or(0, |(token, _)| *token);
    for (token, owner) in &circle {
        let width = match token.wrapping_sub(before) {
            0 if circle.len() == 1 => 1 << 32,
            width => u64::from(width),
        };
        match owner {
            Some(owner) => {
                donors[*owner].ranges.push((width, before));
                donors[*owner].share += width;
            }
            None => share += width,
        }
        before = *token;
    }
    (donors, share)
}

/// Returns evenly spaced tokens from a random start, for the first instance of a ring.
fn evenly_spaced(count: usize, own: &[u32], taken: &BTreeSet<u32>, rng: &mut impl Rng) -> Vec<u32> {
    let start = rng.random::<u32>();
    let mut chosen: BTreeSet<u32> = own.iter().copied().collect();
    for place in 0..count as u64 {
        let token = start.wrapping_add((place * (1 << 32) / count as u64) as u32);
        chosen.insert(next_free(token, taken, &chosen));
    }
    chosen.into_iter().filter(|token| own.binary_search(token).is_err()).collect()
}

/// Returns the first free token at or after `token`.
fn next_free(mut token: u32, taken: &BTreeSet<u32>, chosen: &BTreeSet<u32>) -> u32 {
    while taken.contains(&token) || chosen.contains(&token) {
        token = token.wrapping_add(1);
    }
    token
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    /// Returns the smallest and largest share per token, where 1 is the fair share.
    fn spread(instances: &[Vec<u32>]) -> (f64, f64) {
        let (donors, _) = donors(&[], instances.iter().map(Vec::as_slice));
        let tokens: u64 = donors.iter().map(|donor| donor.weight).sum();
        let due = 2_f64.powi(32) / tokens as f64;
        let shares = donors.iter().map(|donor| donor.share as f64 / donor.weight as f64 / due);
        shares.fold((f64::MAX, 0.0), |(least, most), share| (share.min(least), share.max(most)))
    }

    fn join(instances: &[Vec<u32>], count: usize, rng: &mut SmallRng) -> Vec<u32> {
        let taken = instances.iter().flatten().copied().collect();
        let tokens = balanced_tokens(count, &[], instances.iter().map(Vec::as_slice), &taken, rng);
        assert_eq!(tokens.len(), count);
        assert!(tokens.is_sorted_by(|one, next| one < next) && tokens.iter().all(|token| !taken.contains(token)));
        tokens
    }

    #[test]
    fn ownership_is_proportional_to_token_count_and_a_join_reduces_imbalance() {
        let mut rng = SmallRng::seed_from_u64(2);
        let mut instances = Vec::new();
        for count in [64, 128, 256, 64, 128, 256, 64, 128, 256] {
            let newcomer = join(&instances, count, &mut rng);
            instances.push(newcomer);
        }
        let (least, most) = spread(&instances);
        assert!(least > 0.8 && most < 1.2, "{least:.3} to {most:.3}");
        // An instance leaves and its neighbours inherit its ranges. The next to join takes its share from them.
        instances.remove(5);
        let (_, uneven) = spread(&instances);
        let newcomer = join(&instances, 256, &mut rng);
        instances.push(newcomer);
        let (_, most) = spread(&instances);
        assert!(most < uneven && most < 1.25, "{uneven:.3}, then {most:.3}");
    }

    #[test]
    fn additional_tokens_are_distinct_from_existing_ones() {
        let mut rng = SmallRng::seed_from_u64(3);
        let first = join(&[], 8, &mut rng);
        let more = balanced_tokens(8, &first, [], &first.iter().copied().collect(), &mut rng);
        assert_eq!(more.len(), 8);
        assert!(more.iter().all(|token| !first.contains(token)));
        let both: Vec<u32> = first.iter().chain(&more).copied().collect();
        assert_eq!(both.iter().collect::<BTreeSet<_>>().len(), 16);
        assert!(balanced_tokens(0, &first, [], &BTreeSet::new(), &mut rng).is_empty());
    }

    #[test]
    fn generation_handles_densely_packed_tokens_and_a_single_token() {
        let mut rng = SmallRng::seed_from_u64(4);
        let others: Vec<u32> = (100..200).collect();
        let taken = others.iter().copied().collect();
        let tokens = balanced_tokens(50, &[], [&others[..], &[7]], &taken, &mut rng);
        assert_eq!(tokens.len(), 50);
        assert_eq!(balanced_tokens(1, &[], [&[7_u32][..]], &[7].into(), &mut rng).len(), 1);
    }

    mod slow {
        use super::*;

        #[test]
        fn ownership_stays_balanced_from_3_to_300_instances() {
            for (tokens, within) in [(32, 0.2), (128, 0.1)] {
                let mut rng = SmallRng::seed_from_u64(1);
                let mut instances = Vec::new();
                for count in 1..=300 {
                    let newcomer = join(&instances, tokens, &mut rng);
                    instances.push(newcomer);
                    if [3, 10, 30, 100, 300].contains(&count) {
                        let (least, most) = spread(&instances);
                        assert!(
                            1.0 - least < within && most - 1.0 < within,
                            "{count} of {tokens}: {least:.3} to {most:.3}"
                        );
                    }
                }
            }
        }
    }
}

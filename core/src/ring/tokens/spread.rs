//! dskit's spread-minimizing tokens: each instance works out its own from its number alone, and all those from 0 on
//! share the circle evenly.
//!
//! Instance 0 has [`SPREAD_TOKENS`] tokens at equal distances. Each further one takes as much as is its due, in equal
//! pieces, always from the widest range of whoever has most. In the second zone all tokens are one higher than in the
//! first, and so on, which is why they are multiples of eight to begin with.
//! (`ring/spread_minimizing_token_generator.go` of dskit.)
//!
//! Source: dskit de1ec7541c44, ring/spread_minimizing_token_generator.go, `GenerateTokens`.

use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// How many tokens an instance has.
pub const SPREAD_TOKENS: usize = 512;

/// Most zones.
pub const SPREAD_ZONES: u32 = 8;

/// The tokens of the instances before an instance have to be worked out as well: so many take a second. Greater numbers
/// have none.
pub const SPREAD_INSTANCES: u32 = 10_000;

/// The tokens of an instance, sorted; none for a number from [`SPREAD_INSTANCES`] on, or a zone from [`SPREAD_ZONES`]
/// on.
///
/// Takes time in proportion to the instance's number: 0.1 ms for each.
#[must_use]
pub fn spread_tokens(instance: u32, zone: u32) -> Vec<u32> {
    if instance >= SPREAD_INSTANCES || zone >= SPREAD_ZONES {
        return Vec::new();
    }
    let mut tokens = spread_circle().nth(instance as usize).unwrap_or_default();
    tokens.iter_mut().for_each(|token| *token += zone);
    tokens
}

/// The tokens of the instances from 0 on, one after the other, in the first zone.
pub fn spread_circle() -> impl Iterator<Item = Vec<u32>> {
    let mut circle = None;
    (0..SPREAD_INSTANCES).map(move |instance| match &mut circle {
        None => {
            circle = Some(Circle::new());
            (0..SPREAD_TOKENS as u32).map(|place| place * DISTANCE).collect()
        }
        Some(circle) => {
            let mut tokens = circle.add(instance);
            tokens.sort_unstable();
            tokens
        }
    })
}

/// Between two tokens of instance 0.
const DISTANCE: u32 = 1 << 23;

/// A range is told by its width and the token at its end. The greater one comes first, and of equally wide ones the one
/// with the greater token.
const fn range(width: u32, token: u32) -> u64 {
    (width as u64) << 32 | token as u64
}

/// Who has what, after so many instances.
struct Circle {
    /// By instance.
    ranges: Vec<BinaryHeap<u64>>,
    /// How much each instance has, with its number.
    shares: BinaryHeap<(u64, u32)>,
}

impl Circle {
    fn new() -> Self {
        let first = (0..SPREAD_TOKENS as u32).map(|place| range(DISTANCE, place * DISTANCE)).collect();
        Self { ranges: vec![first], shares: [(1 << 32, 0)].into() }
    }

    /// Gives the next instance its share. Returns its tokens.
    fn add(&mut self, newcomer: u32) -> Vec<u32> {
        // As dskit reckons it: the rest is cut off before it is divided.
        let due = 2_f64.powi(32) / f64::from(newcomer + 1);
        let (mut share, mut tokens) = (0_u64, Vec::with_capacity(SPREAD_TOKENS));
        let (mut own, mut passed_over) = (Vec::with_capacity(SPREAD_TOKENS), Vec::new());
        for left in (1..=SPREAD_TOKENS as u32).rev() {
            let wanted = (due - share as f64) as u32 / left / 8 * 8;
            while let Some(mut most) = self.shares.peek_mut() {
                let donor = &mut self.ranges[most.1 as usize];
                let widest = donor.peek_mut().filter(|widest| (**widest >> 32) as u32 > wanted);
                let Some(mut widest) = widest else {
                    // All that it has is too narrow. It may give to the next instance.
                    passed_over.push(PeekMut::pop(most));
                    continue;
                };
                let (width, end) = ((*widest >> 32) as u32, *widest as u32);
                *widest = range(width - wanted, end);
                most.0 -= u64::from(wanted);
                let token = end.wrapping_sub(width).wrapping_add(wanted);
                own.push(range(wanted, token));
                tokens.push(token);
                share += u64::from(wanted);
                break;
            }
        }
        self.shares.extend(passed_over);
        self.shares.push((share, newcomer));
        self.ranges.push(own.into());
        tokens
    }
}

//! Set reconciliation for digests. The traffic grows with the number of differences, not with the size of the sets.
//!
//! Each digest is added to the first symbol, and to later symbols with decreasing probability. Subtracting two
//! sketches gives a sketch of the differences. A symbol that holds a single digest reveals it, and removing that
//! digest from the other symbols reveals more. About 1.4 to 1.7 symbols per difference are enough. A node that
//! received too few requests more, so the number of differences need not be known in advance.
//!
//! Source: Yang, Gilad, Alizadeh: Practical Rateless Set Reconciliation, SIGCOMM 2024, §4 and §5.

use crate::wire::compact::Symbol;

/// Number of symbols in the first sketch sent to a peer. Such a sketch fits in a packet and resolves about forty
/// differences.
pub(crate) const FIRST_SYMBOLS: usize = 64;

/// Maximum sketch size that a peer may request.
pub(crate) const MAX_SYMBOLS: usize = 4096;

/// A compact summary of a set of digests. Comparing two sketches reveals the digests that only one set has.
#[derive(Clone, Debug)]
pub(crate) struct Sketch(Vec<Symbol>);

impl Sketch {
    /// Creates a sketch of the empty set.
    pub(crate) fn new(symbols: usize) -> Self {
        Self(vec![Symbol::default(); symbols])
    }

    pub(crate) fn symbols(&self) -> &[Symbol] {
        &self.0
    }

    /// Adds or removes a digest.
    pub(crate) fn toggle(&mut self, digest: u64, is_added: bool) {
        let check = check(digest);
        let one = if is_added { 1 } else { -1 };
        for place in symbol_indices(digest, self.0.len()) {
            let Some(symbol) = self.0.get_mut(place) else { continue };
            symbol.sum ^= digest;
            symbol.check ^= check;
            symbol.count = symbol.count.wrapping_add(one);
        }
    }

    /// Returns the digests only in this sketch and those only in `other`, or `None` if there are too many to
    /// resolve. Uses as many symbols as the shorter sketch has.
    pub(crate) fn differences(&self, other: &[Symbol]) -> Option<(Vec<u64>, Vec<u64>)> {
        let minus = |(ours, theirs): (&Symbol, &Symbol)| Symbol {
            sum: ours.sum ^ theirs.sum,
            check: ours.check ^ theirs.check,
            count: ours.count.wrapping_sub(theirs.count),
        };
        let mut left = Self(self.0.iter().zip(other).map(minus).collect());
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        let mut to_look_at: Vec<usize> = (0..left.0.len()).collect();
        while let Some(place) = to_look_at.pop() {
            let Some(&Symbol { sum, check: sums, count }) = left.0.get(place) else { continue };
            if !matches!(count, 1 | -1) || check(sum) != sums {
                continue;
            }
            // Stop once there are as many differences as symbols. A forged sketch could otherwise keep this loop
            // running forever.
            if ours.len() + theirs.len() >= left.0.len() {
                return None;
            }
            left.toggle(sum, count != 1);
            to_look_at.extend(symbol_indices(sum, left.0.len()));
            if count == 1 { ours.push(sum) } else { theirs.push(sum) }
        }
        left.0.iter().all(|symbol| *symbol == Symbol::default()).then_some((ours, theirs))
    }
}

/// A checksum that distinguishes a single digest from the XOR of several.
fn check(digest: u64) -> u32 {
    (mix_bits(digest ^ 0x6a09_e667_f3bc_c909) >> 32) as u32
}

/// Iterates over the indices of the symbols that contain a digest. Index 0 always does, and a later index `i` does
/// with a probability of about `1 / (1 + i / 2)`.
fn symbol_indices(digest: u64, symbols: usize) -> impl Iterator<Item = usize> {
    let mut state = mix_bits(digest) | 1;
    let mut place = 0_usize;
    std::iter::from_fn(move || {
        let now = place;
        state = state.wrapping_mul(0xda94_2042_e4dd_58b5);
        // Floating-point square roots and products are identical on every CPU (IEEE 754), so all nodes compute the same
        // indices.
        let step = ((now as f64 + 1.5) * (4_294_967_296.0 / (state as f64 + 1.0).sqrt() - 1.0)).ceil();
        place = now.saturating_add((step as usize).max(1));
        (now < symbols).then_some(now)
    })
}

/// Mixes the bits so that each input bit affects every output bit (MurmurHash3's finaliser).
const fn mix_bits(mut number: u64) -> u64 {
    number ^= number >> 33;
    number = number.wrapping_mul(0xff51_afd7_ed55_8ccd);
    number ^= number >> 33;
    number = number.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    number ^ number >> 33
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn of(digests: &[u64], symbols: usize) -> Sketch {
        let mut sketch = Sketch::new(symbols);
        digests.iter().for_each(|digest| sketch.toggle(*digest, true));
        sketch
    }

    /// Returns two sets with the given numbers of common and exclusive digests.
    fn sets(rng: &mut StdRng, common: usize, [ours, theirs]: [usize; 2]) -> [Vec<u64>; 2] {
        let common: Vec<u64> = (0..common).map(|_| rng.random()).collect();
        [ours, theirs].map(|alone| common.iter().copied().chain((0..alone).map(|_| rng.random())).collect())
    }

    #[test]
    fn initial_sketch_decodes_up_to_36_differences_regardless_of_set_size() {
        let mut rng = StdRng::seed_from_u64(1);
        for (common, alone, at_least) in
            [(0, [1, 0], 200), (1000, [0, 1], 200), (1000, [10, 10], 195), (50, [18, 18], 180)]
        {
            let mut found = 0;
            for _ in 0..200 {
                let [ours, theirs] = sets(&mut rng, common, alone);
                let difference = of(&ours, FIRST_SYMBOLS).differences(of(&theirs, FIRST_SYMBOLS).symbols());
                let Some((annulus_only, only_theirs)) = difference else { continue };
                let sorted = |digests: &[u64]| digests.iter().copied().collect::<BTreeSet<_>>();
                assert_eq!(sorted(&annulus_only), sorted(&ours[common..]));
                assert_eq!(sorted(&only_theirs), sorted(&theirs[common..]));
                found += 1;
            }
            assert!(found >= at_least, "{found} of 200 with {alone:?}");
        }
    }

    #[test]
    fn larger_sketch_decodes_more_differences() {
        let mut rng = StdRng::seed_from_u64(2);
        let [ours, theirs] = sets(&mut rng, 2000, [500, 300]);
        let tells = |symbols| of(&ours, symbols).differences(of(&theirs, symbols).symbols()).is_some();
        assert_eq!([64, 256, 2048].map(tells), [false, false, true]);
        let mut same = of(&ours, 64);
        ours.iter().for_each(|digest| same.toggle(*digest, false));
        assert!(same.symbols().iter().all(|symbol| *symbol == Symbol::default()));
    }

    #[test]
    fn decoding_forged_symbols_terminates() {
        let mut rng = StdRng::seed_from_u64(3);
        for _ in 0..2000 {
            let count = rng.random_range(-1..=1);
            let forged: Vec<Symbol> = (0..FIRST_SYMBOLS)
                .map(|_| {
                    let sum = rng.random();
                    Symbol { sum, check: check(sum), count }
                })
                .collect();
            let _ = Sketch::new(FIRST_SYMBOLS).differences(&forged);
        }
    }
}

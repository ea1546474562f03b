//! Random strings and bytes that simulate a broken or unexpected server in tests.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Number of cases per test.
const CASES: usize = 256;

/// Returns up to 100 random bytes.
pub(super) fn bytes(rng: &mut StdRng) -> Vec<u8> {
    (0..rng.random_range(0..=100)).map(|_| rng.random()).collect()
}

/// Returns up to 100 random characters, about half of them ASCII.
pub(super) fn text(rng: &mut StdRng) -> String {
    let length = rng.random_range(0..=100);
    (0..length).map(|_| if rng.random() { char::from(rng.random_range(0..128_u8)) } else { rng.random() }).collect()
}

/// Returns up to 80 random characters from `alphabet`.
pub(super) fn text_of(alphabet: &str, rng: &mut StdRng) -> String {
    let alphabet: Vec<char> = alphabet.chars().collect();
    (0..rng.random_range(0..=80)).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect()
}

/// Calls `test` with a seeded generator for each case. The cases are the same in every run.
pub(super) fn each(mut test: impl FnMut(&mut StdRng)) {
    (0..CASES as u64).for_each(|seed| test(&mut StdRng::seed_from_u64(seed)));
}

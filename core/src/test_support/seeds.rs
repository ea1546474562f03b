//! The seeds of randomised tests. `ANNULUS_SEED` replaces them with one seed, or with a range such as `100..200`.

use std::ops::Range;

/// Returns the seeds that `ANNULUS_SEED` selects, if it is set.
///
/// # Panics
/// If the value selects no seed.
#[must_use]
pub fn replayed() -> Option<Range<u64>> {
    let text = std::env::var("ANNULUS_SEED").ok()?;
    let seeds = parse(&text);
    assert!(seeds.is_some(), "ANNULUS_SEED is {text:?}; set it to a seed such as 57, or a range such as 100..200");
    seeds
}

fn parse(text: &str) -> Option<Range<u64>> {
    let seeds = match text.split_once("..") {
        Some((first, end)) => first.parse().ok()?..end.parse().ok()?,
        None => text.parse().map(|seed: u64| seed..seed.saturating_add(1)).ok()?,
    };
    (!seeds.is_empty()).then_some(seeds)
}

/// Iterates over the [replayed] seeds, or else over `default`. Prints the current seed if the loop panics.
pub fn seeds(default: Range<u64>) -> impl Iterator<Item = u64> {
    let mut current = Current(None);
    replayed().unwrap_or(default).inspect(move |seed| current.set(*seed))
}

/// Selects a number of seeds or repetitions: `soak` under `scripts/soak`, and otherwise `short`.
#[must_use]
pub fn repetitions(short: u64, soak: u64) -> u64 {
    if std::env::var_os("ANNULUS_SOAK").is_some() { soak } else { short }
}

struct Current(Option<u64>);

impl Current {
    const fn set(&mut self, seed: u64) {
        self.0 = Some(seed);
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        if let Some(seed) = self.0.filter(|_| std::thread::panicking()) {
            eprintln!("replay this failure with ANNULUS_SEED={seed}");
        }
    }
}

/// Asserts a threshold that only the default seeds together must reach. Does nothing in a replay.
#[macro_export]
macro_rules! assert_total {
    ($($arguments:tt)+) => {
        if $crate::test_support::seeds::replayed().is_none() {
            assert!($($arguments)+);
        }
    };
}
pub use assert_total;

#[cfg(test)]
mod tests {
    #[test]
    fn a_selection_has_at_least_one_seed() {
        assert_eq!(["57", "3..9", "9..3", "", "x"].map(super::parse), [Some(57..58), Some(3..9), None, None, None]);
    }
}

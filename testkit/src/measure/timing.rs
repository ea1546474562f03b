//! Times operations for comparative benchmarks. `interop/measure` times the Go side in the same way.

use std::hint::black_box;
use std::time::{Duration, Instant};

use super::samples::Samples;

/// How many batches an operation is timed in.
pub const SAMPLES: usize = 11;

/// How long a batch should take.
const BATCH_DURATION: Duration = Duration::from_millis(20);

/// The maximum batch size. All inputs of a batch are in memory at once.
const MAX_BATCH_SIZE: usize = 1000;

/// Returns the nanoseconds per `run`, as the median over batches. Creating and dropping the input from `prepare` is not
/// timed. Dropping the result is timed, because a real program pays for it too.
pub fn nanos<T, R>(prepare: impl FnMut() -> T, run: impl FnMut(&mut T) -> R) -> f64 {
    batches(prepare, run).median().unwrap_or_default()
}

/// Like [`nanos`], but returns the result of each batch.
pub fn batches<T, R>(mut prepare: impl FnMut() -> T, mut run: impl FnMut(&mut T) -> R) -> Samples {
    let mut batch = |count: usize| {
        let mut given: Vec<T> = (0..count).map(|_| prepare()).collect();
        let began = Instant::now();
        for one in &mut given {
            drop(black_box(run(one)));
        }
        began.elapsed().as_nanos() as f64 / count as f64
    };
    let first = batch(1);
    let count = ((BATCH_DURATION.as_nanos() as f64 / first.max(1.0)) as usize).clamp(1, MAX_BATCH_SIZE);
    (0..SAMPLES).map(|_| batch(count)).collect()
}

/// Returns the median, or 0 if there are no values.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    quantile(&mut values.collect::<Vec<_>>(), 0.5)
}

/// Sorts the values and returns the `share` quantile, or 0 if there are none.
pub fn quantile(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let index = ((values.len() as f64 * share) as usize).min(values.len().saturating_sub(1));
    values.get(index).copied().unwrap_or(0.0)
}

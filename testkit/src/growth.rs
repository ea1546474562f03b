//! How the cost of something grows with its size, measured so that a busy machine does not change the answer much:
//! every size several times, in turns, and of each the quickest run, less the time that it waited for a processor.

// Unit tests of the crate use it as well.
#![allow(dead_code, unreachable_pub)]

use std::time::{Duration, Instant};

/// Above this the cost does not grow like `n log n`. Of what is quadratic it is 2.
const MOST: f64 = 1.7;

/// Runs in turns at first, and in all when the first were not good enough.
const RUNS: (usize, usize) = (3, 40);

/// Measures what `prepare` returns for each size, prints a line of a table, and fails when the cost grows faster than
/// the size does, roughly.
///
/// # Panics
/// When it does.
pub fn assert_near_linear(what: &str, sizes: [usize; 3], mut prepare: impl FnMut(usize) -> Box<dyn FnOnce()>) {
    let mut quickest = [Duration::MAX; 3];
    let mut exponent = f64::INFINITY;
    for run in 1..=RUNS.1 {
        for (size, quickest) in sizes.into_iter().zip(&mut quickest) {
            let work = prepare(size);
            let (started, before) = (Instant::now(), waited());
            work();
            let waited = waited().saturating_sub(before);
            *quickest = started.elapsed().saturating_sub(waited).min(*quickest);
        }
        if run >= RUNS.0 {
            exponent = fit(sizes, quickest);
            if exponent < MOST {
                break;
            }
        }
    }
    let shown = sizes.iter().zip(quickest).map(|(size, time)| format!("{size}: {:.2} ms", time.as_secs_f64() * 1e3));
    println!("| {what} | {} | n^{exponent:.2} |", shown.collect::<Vec<_>>().join(", "));
    assert!(exponent < MOST, "{what} grows like n^{exponent:.2}");
}

/// For how long this thread has waited for a processor so far, where the system says that.
fn waited() -> Duration {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(figures.split(' ').nth(1).and_then(|nanos| nanos.parse().ok()).unwrap_or_default())
}

/// The exponent of the power of the size that fits the times best.
fn fit(sizes: [usize; 3], times: [Duration; 3]) -> f64 {
    let points =
        sizes.into_iter().zip(times).map(|(size, time)| ((size as f64).ln(), time.as_secs_f64().max(1e-7).ln()));
    let (count, x, y) = points.clone().fold((0.0, 0.0, 0.0), |(n, a, b), (x, y)| (n + 1.0, a + x, b + y));
    let (mean_x, mean_y) = (x / count, y / count);
    let (up, down) = points
        .fold((0.0, 0.0), |(up, down), (x, y)| (up + (x - mean_x) * (y - mean_y), down + (x - mean_x) * (x - mean_x)));
    up / down
}

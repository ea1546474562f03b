//! Measures the computation of a ring's availability, which the health verdict repeats whenever health or topology
//! changes. The aim is at most 10 ms.
//!
//! ```text
//! cargo bench --bench verdict
//! ```

use std::time::Instant;

use annulus::clock::Now;
use annulus::ring::{Instance, InstanceState, RingOptions, Snapshot};
use annulus_testkit::measure::{large_ring, timing};

const INSTANCES: usize = 1000;
const TOKENS: usize = 128;
const ROUNDS: usize = 21;
const AIM_MS: f64 = 10.0;

/// A function that modifies an instance, given its index.
type Change = fn(usize, &mut Instance);

const CASES: [(&str, Change); 5] = [
    ("all healthy", |_, _| ()),
    ("one dead", |index, one| one.timestamp *= i64::from(index != 0)),
    ("half dead", |index, one| one.timestamp *= i64::from(index.is_multiple_of(2))),
    ("one zone leaving", |index, one| set_state(one, index.is_multiple_of(3), InstanceState::Leaving)),
    ("99 % joining", |index, one| set_state(one, index >= INSTANCES / 100, InstanceState::Joining)),
];

fn set_state(one: &mut Instance, applies: bool, state: InstanceState) {
    if applies {
        one.state = state;
    }
}

/// Returns the median time in milliseconds.
fn measure(change: Change, zone_awareness: bool) -> f64 {
    let mut desc = large_ring::desc(INSTANCES, TOKENS);
    for index in 0..INSTANCES {
        if let Some(mut one) = desc.instances.get_mut(&large_ring::id(index)) {
            change(index, &mut one);
        }
    }
    let options = RingOptions { zone_awareness, ..RingOptions::default() };
    timing::median((0..ROUNDS).map(|_| {
        // A snapshot caches the result, so each round needs a new one.
        let snapshot = Snapshot::build(&desc, &options, Now::read().unix);
        let began = Instant::now();
        std::hint::black_box(snapshot.availability());
        began.elapsed().as_secs_f64() * 1000.0
    }))
}

fn main() {
    println!("| {INSTANCES} instances with {TOKENS} tokens | without zones, ms | three zones, ms |");
    println!("|---|--:|--:|");
    let mut slowest = 0.0_f64;
    for (name, change) in CASES {
        let [plain, zoned] = [false, true].map(|zone_awareness| measure(change, zone_awareness));
        println!("| {name} | {plain:.2} | {zoned:.2} |");
        slowest = slowest.max(plain).max(zoned);
    }
    println!("\nThe slowest case took {slowest:.1} ms. The aim is {AIM_MS} ms.");
}

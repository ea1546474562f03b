//! Measures the computation of a ring's availability, which the health verdict repeats whenever health or topology
//! changes. The aim is at most 10 ms.
//!
//! ```text
//! cargo bench --bench verdict
//! ```

use std::time::Instant;

use annulus::clock::Now;
use annulus::ring::{InstanceState, RingOptions, Snapshot};
use annulus_core::ring::Instance;
use annulus_testkit::measure::large_ring;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;

const INSTANCES: usize = 1000;
const TOKENS: usize = 128;
const ROUNDS: usize = 21;

/// A function that modifies an instance, given its index.
type Change = fn(usize, &mut Instance);

const CASES: [(&str, Change); 5] = [
    ("All healthy", |_, _| ()),
    ("One dead", |index, one| one.timestamp *= i64::from(index != 0)),
    ("Half dead", |index, one| one.timestamp *= i64::from(index.is_multiple_of(2))),
    ("A third leaving (one zone)", |index, one| set_state(one, index.is_multiple_of(3), InstanceState::Leaving)),
    ("99 % joining", |index, one| set_state(one, index >= INSTANCES / 100, InstanceState::Joining)),
];

fn set_state(one: &mut Instance, applies: bool, state: InstanceState) {
    if applies {
        one.state = state;
    }
}

/// Returns the nanoseconds of each round.
fn measure(change: Change, zone_awareness: bool) -> Samples {
    let mut desc = large_ring::desc(INSTANCES, TOKENS);
    for index in 0..INSTANCES {
        if let Some(mut one) = desc.instances.get_mut(&large_ring::id(index)) {
            change(index, &mut one);
        }
    }
    let options = RingOptions { zone_awareness, ..RingOptions::default() };
    let round = |_| {
        // A snapshot caches the result, so each round needs a new one.
        let snapshot = Snapshot::build(&desc, &options, Now::read().unix);
        let began = Instant::now();
        std::hint::black_box(snapshot.availability());
        began.elapsed().as_nanos() as f64
    };
    (0..ROUNDS).map(round).collect()
}

fn main() {
    let mut table = Table::new("verdict", ["Instances", "Without zones", "Three zones"]);
    for (name, change) in CASES {
        table.row(name, [false, true].map(|zone_awareness| measure(change, zone_awareness).time()));
    }
    table.print(&format!("Median (range) of {ROUNDS} rounds"));
}

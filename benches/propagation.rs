//! How long an update takes to reach every node, in virtual time.
//!
//! ```text
//! cargo bench --bench propagation
//! ```

use annulus_testkit::measure::propagation::measure;

fn main() {
    println!("| nodes | lost | one node: p50, ms | p99 | all nodes: p50, ms | p99 | slowest of 1000 |");
    println!("|---|---|---|---|---|---|---|");
    for nodes in [20, 50] {
        for loss in [0.0, 0.1] {
            let took = measure(nodes, 1000, loss, 3);
            println!(
                "| {nodes} | {:.0} % | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} |",
                100.0 * loss,
                took.one_p50,
                took.one_p99,
                took.all_p50,
                took.all_p99,
                took.all_max,
            );
        }
    }
}

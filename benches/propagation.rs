//! How long an update takes to reach every node, in virtual time.
//!
//! ```text
//! cargo bench --bench propagation
//! ```

use annulus_testkit::measure::propagation::measure;
use annulus_testkit::measure::table::Table;

const UPDATES: usize = 1000;

fn main() {
    // `--quick` only checks that the benchmark works.
    let updates = if std::env::args().any(|argument| argument == "--quick") { 10 } else { UPDATES };
    let heads = ["One node, p50", "One node, p99", "All nodes, p50", "All nodes, p99", "Slowest update"];
    let mut table = Table::new("propagation", ["Nodes", "Packet loss"].into_iter().chain(heads));
    for nodes in [20, 50] {
        for loss in [0.0, 0.1] {
            let took = measure(nodes, updates, loss, 3);
            let millis = [took.one_p50, took.one_p99, took.all_p50, took.all_p99, took.all_max];
            let cells = millis.map(|millis| format!("{millis:.0}"));
            table.row(nodes, [format!("{:.0} %", 100.0 * loss)].into_iter().chain(cells));
        }
    }
    table.print(&format!("Percentiles of {updates} updates, in milliseconds of simulated time"));
}

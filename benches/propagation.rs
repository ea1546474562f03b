//! How long an update takes to reach every node, and how many copies of it are sent, in virtual time.
//!
//! ```text
//! cargo bench --bench propagation
//! ```

use annulus_testkit::measure::propagation;
use annulus_testkit::measure::spread::{self, Setup, Spread};
use annulus_testkit::measure::table::Table;

const UPDATES: usize = 1000;

/// The number of updates among 1,000 nodes, and of the largest size.
const COSTLY_UPDATES: usize = 200;

fn main() {
    // `--quick` only checks that the benchmark works.
    let is_quick = std::env::args().any(|argument| argument == "--quick");
    small_updates(if is_quick { 10 } else { UPDATES });
    sizes(is_quick);
}

fn small_updates(updates: usize) {
    let heads = ["One node, p50", "One node, p99", "All nodes, p50", "All nodes, p99", "Slowest update"];
    let mut table = Table::simulated("propagation", ["Nodes", "Packet loss"].into_iter().chain(heads));
    for nodes in [20, 50] {
        for loss in [0.0, 0.1] {
            let took = propagation::measure(nodes, updates, loss, 3);
            let millis = [took.one_p50, took.one_p99, took.all_p50, took.all_p99, took.all_max];
            let cells = millis.map(|millis| format!("{millis:.0}"));
            table.row(nodes, [percent(loss)].into_iter().chain(cells));
        }
    }
    table.print(&format!("Percentiles of {updates} updates, in milliseconds of simulated time"));
}

fn sizes(is_quick: bool) {
    let heads = ["Nodes", "Bytes", "Packet loss", "Copies per peer", "Streams", "All nodes, p50", "All nodes, p99"];
    let mut table = Table::simulated("propagation-sizes", heads);
    let cases = [
        Setup { nodes: 30, size: 800, loss: 0.0, updates: UPDATES },
        Setup { nodes: 30, size: 2000, loss: 0.0, updates: UPDATES },
        Setup { nodes: 30, size: 100_000, loss: 0.0, updates: COSTLY_UPDATES },
        Setup { nodes: 1000, size: 800, loss: 0.0, updates: COSTLY_UPDATES },
    ];
    for case in cases.into_iter().filter(|case| !is_quick || case.nodes < 100) {
        for loss in [0.0, 0.1, 0.3] {
            let setup = Setup { loss, updates: if is_quick { 2 } else { case.updates }, ..case };
            let announced = spread::measure(setup, true);
            let whole = spread::measure(setup, false);
            let cell = |text: fn(Spread) -> String| format!("{} ({})", text(announced), text(whole));
            let cells = [
                setup.size.to_string(),
                percent(loss),
                cell(|spread| format!("{:.1}", spread.copies)),
                cell(|spread| format!("{:.0}", spread.streams)),
                cell(|spread| spread.p50.as_millis().to_string()),
                cell(|spread| spread.p99.as_millis().to_string()),
            ];
            table.row(setup.nodes, cells);
        }
    }
    table.print(&format!(
        "With announcements (and with whole updates), in milliseconds of simulated time. {UPDATES} updates, or \
         {COSTLY_UPDATES} of the largest size and among the most nodes"
    ));
}

fn percent(part: f64) -> String {
    format!("{:.0} %", 100.0 * part)
}

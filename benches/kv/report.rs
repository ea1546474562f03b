//! Prints the results of each side and ring size, and the ratio of the compared side to Annulus.

use annulus_testkit::measure::samples::{Samples, for_equal_work};
use annulus_testkit::measure::table::Table;
use serde_json::Value;

use crate::{Options, Side};

/// The results of one side with one ring size.
pub(crate) struct Run {
    pub(crate) instances: usize,
    pub(crate) side: Side,
    /// One JSON object per window.
    pub(crate) windows: Vec<Value>,
}

impl Run {
    /// Returns the sum of the windows' heartbeat rates.
    fn work(&self) -> f64 {
        self.windows.iter().filter_map(|window| window["writes_per_s"].as_f64()).sum()
    }
}

/// Each column's title and JSON field. The first [`COSTS`] columns have ratios.
const COLUMNS: [(&str, &str); 7] = [
    ("CPU per node, ms/s", "cpu_ms_per_s"),
    ("Memory per node, MiB", "rss_mb"),
    ("Traffic per node, KB/s", "kb_per_s"),
    ("CAS time p99, ms", "cas_p99_ms"),
    ("Heartbeat age p99, s", "age_p99_s"),
    ("Heartbeats/s", "writes_per_s"),
    ("Failed heartbeats", "failed"),
];
const COSTS: usize = 3;

/// The ring size of the README's figures.
const HEADLINE_INSTANCES: usize = 300;

pub(crate) fn print(runs: &[Run], options: &Options) {
    let heads = ["Instances", "Implementation"].into_iter().chain(COLUMNS.map(|(title, _)| title));
    let compared = if options.side.contains(&Side::Tombstones) { Side::Tombstones } else { Side::Dskit };
    let name = match compared {
        Side::Tombstones => "tombstones",
        _ if options.fleet.rings => "node",
        _ => "kv",
    };
    let mut table = Table::new(name, heads).label_columns(2);
    let columns = |run: &Run| COLUMNS.map(|(_, field)| Samples::field(&run.windows, field));
    for runs in runs.chunk_by(|one, next| one.instances == next.instances) {
        for run in runs {
            let cells = columns(run).map(|samples| samples.plain());
            if name == "node" && run.instances == HEADLINE_INSTANCES && run.side != Side::Whole {
                let side = run.side.title().to_lowercase();
                table.headline(&format!("node-cpu-{side}"), &cells[0]);
                table.headline(&format!("node-memory-{side}"), &cells[1]);
            }
            table.row(run.instances, [run.side.title().to_owned()].into_iter().chain(cells));
        }
        let Some(other) = runs.iter().find(|run| run.side == compared) else { continue };
        for run in runs.iter().filter(|run| run.side != compared) {
            let work = run.work() / other.work();
            let costs = columns(other).into_iter().zip(columns(run)).take(COSTS);
            let ratios = costs.map(|(other, annulus)| for_equal_work(other.ratio_to(&annulus), work));
            let cells = [format!("{} ÷ {}", compared.title(), run.side.title())].into_iter().chain(ratios);
            table.row(run.instances, cells.chain(vec![String::new(); COLUMNS.len() - COSTS]));
        }
    }
    if options.mixed || ![Side::Annulus, compared].iter().all(|side| options.side.contains(side)) {
        table.incomplete("the sides did not both run alone");
    }
    table.print(&format!("Median (range) of {} windows of {} s", options.fleet.windows, options.fleet.seconds));
}

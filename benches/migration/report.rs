//! Prints the tables for the manual.

use std::collections::BTreeMap;

use annulus_testkit::measure::samples::{NOT_MEASURED, Samples, digits, for_equal_work};
use annulus_testkit::measure::table::Table;
use serde_json::Value;

/// The results of all windows, by ring size.
#[derive(Default)]
pub(crate) struct Report {
    results: BTreeMap<u64, Vec<Value>>,
}

/// Each program's name in the results, and its title.
const PROGRAMS: [(&str, &str); 2] = [("annulus", "Annulus"), ("dskit", "dskit")];

const PHASES: [(&str, &str); 3] = [("before", "Mirror off"), ("mirror", "Mirror on"), ("after", "After the flip")];

/// Each measure of load: its title, its JSON field, and whether the table shows its ratio.
const LOAD: [(&str, &str, bool); 5] = [
    ("Requests/s", "consul_requests_per_s", true),
    ("Traffic, MB/s", "consul_mb_per_s", true),
    ("Consul's CPU, % of a core", "consul_cpu_percent", true),
    ("Applied writes/s", "consul_applied_per_s", false),
    ("Conflicting writes/s", "consul_conflicts_per_s", false),
];

/// Each row about lookups and heartbeats: its title, phase, JSON field, and the factor that converts to its unit.
const LATENCY: &[(&str, &str, &str, f64)] = &[
    ("Lookup while mirroring, p50, µs", "mirror", "lookup_p50_ns", 1e-3),
    ("Lookup while mirroring, p99.9, µs", "mirror", "lookup_p999_ns", 1e-3),
    ("Lookup during the flip, p50, µs", "flip", "lookup_p50_ns", 1e-3),
    ("Lookup during the flip, p99.9, µs", "flip", "lookup_p999_ns", 1e-3),
    ("Lookup during the flip, maximum, ms", "flip", "lookup_max_ns", 1e-6),
    ("Failed lookups during the flip", "flip", "lookups_failed", 1.0),
    ("Keys whose owners changed", "flip", "owners_moved", 1.0),
    ("Time until the last node flips, s", "flip", "flip_ms", 1e-3),
    ("Heartbeat, mirror off, p50, ms", "before", "cas_p50_ms", 1.0),
    ("Heartbeat, mirror off, p99, ms", "before", "cas_p99_ms", 1.0),
    ("Heartbeat, mirror on, p50, ms", "mirror", "cas_p50_ms", 1.0),
    ("Heartbeat, mirror on, p99, ms", "mirror", "cas_p99_ms", 1.0),
    ("Heartbeat, after the flip, p50, ms", "after", "cas_p50_ms", 1.0),
    ("Heartbeat, after the flip, p99, ms", "after", "cas_p99_ms", 1.0),
    ("Failed heartbeats per window, mirror on", "mirror", "cas_failed", 1.0),
];

impl Report {
    pub(crate) fn add(&mut self, result: Value) {
        self.results.entry(result["instances"].as_u64().unwrap_or_default()).or_default().push(result);
    }

    /// Prints both tables. Each phase was measured in `windows` windows of `seconds` each.
    pub(crate) fn print(&self, windows: usize, seconds: u64) {
        let method = format!("Median (range) of {windows} windows of {seconds} s");
        self.load().print(&format!("{method}; a ratio is Annulus's total over all windows divided by dskit's"));
        self.latency().print(&format!("{method}; each fleet flips once"));
    }

    fn load(&self) -> Table {
        let mut table = self.table("migration-consul", &["Phase", "Measurement"], Some("Ratio"));
        for (phase, phase_title) in PHASES {
            for (row, (title, field, has_ratio)) in LOAD.into_iter().enumerate() {
                let mut cells = vec![title.to_owned()];
                for size in self.results.keys() {
                    let windows = PROGRAMS.map(|(program, _)| self.windows(*size, program, phase));
                    cells.extend(windows.iter().map(|windows| Samples::field(windows.iter().copied(), field).plain()));
                    cells.push(if has_ratio { ratio(&windows, field) } else { String::new() });
                }
                table.row(if row == 0 { phase_title } else { "" }, cells);
            }
        }
        table
    }

    fn latency(&self) -> Table {
        let mut table = self.table("migration", &["Measurement"], None);
        for &(title, phase, field, factor) in LATENCY {
            let cell = |size, program| Samples::field(self.windows(size, program, phase), field).scaled(factor).plain();
            table.row(title, self.results.keys().flat_map(|size| PROGRAMS.map(|(program, _)| cell(*size, program))));
        }
        let heartbeat = "Heartbeat, mirror on, p50, ms";
        table.headline_cell("mirrored-heartbeat-annulus", heartbeat, "Annulus, 100 instances");
        table.headline_cell("mirrored-heartbeat-dskit", heartbeat, "dskit, 100 instances");
        table
    }

    /// Creates a table with the columns `labels`, and for each ring size one column per program and the column `extra`.
    fn table(&self, name: &str, labels: &[&str], extra: Option<&str>) -> Table {
        let mut heads: Vec<String> = labels.iter().map(|&label| label.to_owned()).collect();
        for size in self.results.keys() {
            heads.extend(PROGRAMS.map(|(_, title)| format!("{title}, {size} instances")));
            heads.extend(extra.map(str::to_owned));
        }
        let mut table = Table::new(name, heads).label_columns(labels.len());
        if self.results.keys().any(|size| self.windows(*size, "dskit", "after").is_empty()) {
            table.incomplete("dskit was not measured");
        }
        table
    }

    fn windows(&self, size: u64, program: &str, phase: &str) -> Vec<&Value> {
        let results = self.results.get(&size).into_iter().flatten();
        results.filter(|result| result["program"] == program && result["phase"] == phase).collect()
    }
}

/// Divides Annulus's total of `field` by dskit's, provided that Consul applied as many writes for both. A median would
/// hide periodic work that falls into a single window.
fn ratio(windows: &[Vec<&Value>; 2], field: &str) -> String {
    let quotient = |field: &str| {
        let total = |side: &[&Value]| side.iter().filter_map(|window| window[field].as_f64()).sum::<f64>();
        total(&windows[0]) / total(&windows[1])
    };
    if windows.iter().any(Vec::is_empty) {
        NOT_MEASURED.to_owned()
    } else {
        for_equal_work(digits(quotient(field)), quotient("consul_applied_per_s"))
    }
}

//! Prints each side's medians over all rounds.

use std::collections::BTreeMap;

use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use serde_json::{Value, json};

use crate::Options;

/// The results of all rounds, by scenario and profile, and then by cluster size and side.
pub(crate) struct Report {
    json: bool,
    results: BTreeMap<(Scene, String), Columns>,
}

type Columns = BTreeMap<(u64, &'static str), Vec<Value>>;

/// A scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scene {
    /// All phases.
    All,
    /// Only the join.
    Storm,
    /// Only the join phase, while a compiler loads the CPU.
    Busy,
}

/// A row's title, and the function that extracts its figure from a result.
type Row = (&'static str, fn(&Value) -> Option<f64>);

const JOIN: &[Row] = &[
    ("Join: until all nodes know all members, s", |result| last(&result["joined_ms"])),
    ("Join: traffic, MB", |result| result["join_mb"].as_f64()),
    ("Join: total CPU, including polling, s", |result| result["join_cpu_s"].as_f64()),
];

const REST: &[Row] = &[
    ("All nodes see that a node has left, s", |result| last(&result["left_ms"])),
    ("Idle: bytes/s per node", |result| result["idle_bytes_per_s"].as_f64()),
    ("Idle: CPU per node, ms/s", |result| result["idle_cpu_ms_per_s"].as_f64()),
    ("Resident memory per node, KiB", |result| result["rss_kb"].as_f64()),
];

/// Each headline's name, row and cluster size.
const HEADLINES: [(&str, &str, u64); 5] = [
    ("join", "Join: until all nodes know all members, s", 100),
    ("join-traffic", "Join: traffic, MB", 20),
    ("idle-cpu", "Idle: CPU per node, ms/s", 20),
    ("idle-traffic", "Idle: bytes/s per node", 20),
    ("idle-memory", "Resident memory per node, KiB", 20),
];

impl Report {
    pub(crate) fn new(json: bool) -> Self {
        Self { json, results: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, scene: Scene, mut result: Value) {
        if self.json {
            result["scene"] = json!(format!("{scene:?}").to_lowercase());
            println!("{result}");
        }
        let profile = result["profile"].as_str().unwrap_or_default().to_owned();
        let side = if result["program"] == "annulus" { "Annulus" } else { "memberlist" };
        let column = (result["nodes"].as_u64().unwrap_or_default(), side);
        self.results.entry((scene, profile)).or_default().entry(column).or_default().push(result);
    }

    pub(crate) fn print(&self, options: &Options) {
        if self.json {
            return;
        }
        for ((scene, profile), columns) in &self.results {
            let (name, rest, load) = match scene {
                Scene::All => ("membership", REST, ""),
                Scene::Storm => ("join-storm", &[][..], ""),
                Scene::Busy => ("join-storm", &[][..], ", beside a compiler"),
            };
            let heads = columns.keys().map(|(nodes, side)| format!("{side}, {nodes} nodes"));
            let mut table = Table::new(name, ["Measurement".to_owned()].into_iter().chain(heads));
            for (title, read) in JOIN.iter().chain(rest) {
                let cell = |rounds: &Vec<Value>| rounds.iter().filter_map(read).collect::<Samples>().plain();
                table.row(title, columns.values().map(cell));
            }
            for (name, label, nodes) in HEADLINES {
                table.headline_cell(&format!("{name}-annulus"), label, &format!("Annulus, {nodes} nodes"));
                table.headline_cell(&format!("{name}-memberlist"), label, &format!("memberlist, {nodes} nodes"));
            }
            if options.no_go {
                table.incomplete("memberlist did not run");
            } else if options.idle.is_some() {
                table.incomplete("--idle leaves out periodic work");
            }
            table.print(&format!("Median (range) of {} clusters, profile `{profile}`{load}", options.rounds));
        }
    }
}

/// Returns the seconds until all nodes saw the event, or infinity if one never did. In `millis`, zero marks such a node.
fn last(millis: &Value) -> Option<f64> {
    let seconds = |millis: f64| if millis > 0.0 { millis / 1e3 } else { f64::INFINITY };
    millis.as_array()?.iter().filter_map(Value::as_f64).map(seconds).reduce(f64::max)
}

//! Prints the Annulus and dskit results for each ring size, and the ratio of dskit to Annulus.

use std::collections::BTreeMap;

use annulus_testkit::measure::comparison::{digits, ratio};
use serde_json::Value;

/// The results, keyed by ring size and then by implementation.
#[derive(Default)]
pub(crate) struct Report(BTreeMap<usize, BTreeMap<&'static str, Value>>);

/// Each column's title and JSON field.
const COLUMNS: &[(&str, &str)] = &[
    ("CPU, cores in all", "cpu_cores"),
    ("CAS p50, ms", "cas_p50_ms"),
    ("p99, ms", "cas_p99_ms"),
    ("KB/s a node", "kb_per_s"),
    ("RSS a node, MB", "rss_mb"),
    ("heartbeats written", "written"),
    ("failed", "failed"),
    ("their age where they are read: p50, s", "age_p50_s"),
    ("p99, s", "age_p99_s"),
    ("oldest, s", "age_max_s"),
];

impl Report {
    pub(crate) fn add(&mut self, instances: usize, side: &'static str, result: Value) {
        self.0.entry(instances).or_default().insert(side, result);
    }

    pub(crate) fn print(&self) {
        let heads: Vec<&str> = COLUMNS.iter().map(|(head, _)| *head).collect();
        println!("| instances | | {} |\n|---|---|{}", heads.join(" | "), "---|".repeat(heads.len()));
        for (instances, sides) in &self.0 {
            let figure = |side: &str, name: &str| sides.get(side)?[name].as_f64();
            for side in sides.keys() {
                let cells = COLUMNS.iter().map(|(_, name)| figure(side, name).map_or_else(|| "–".to_owned(), digits));
                println!("| {instances} | {side} | {} |", cells.collect::<Vec<_>>().join(" | "));
            }
            if sides.len() > 1 {
                let cells = COLUMNS.iter().map(|(_, name)| ratio(figure("Annulus", name), figure("dskit", name)));
                println!("| {instances} | dskit : Annulus | {} |", cells.collect::<Vec<_>>().join(" | "));
            }
        }
    }
}

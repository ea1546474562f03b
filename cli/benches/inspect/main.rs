//! Measures `annulus inspect` on a fleet of 1,000 instances that mirrors to gossip. The aims are at most 2 s beyond the
//! observation window, and at most 100 MB of resident memory.
//!
//! ```text
//! cargo bench --bench inspect
//! ```
//!
//! The command and Consul are real processes. The fleet is simulated in this process, by [`fleet`].

mod fleet;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use self::fleet::{Fleet, INSTANCES};

const ROUNDS: usize = if cfg!(debug_assertions) { 1 } else { 5 };

/// The cost of one inspection.
struct Cost {
    seconds_beyond_window: f64,
    peak_megabytes: f64,
}

/// Runs one inspection, and checks that it covered the whole ring and found the flip safe.
fn inspect(urls: &[String], flags: &[&str]) -> Result<Cost> {
    let mut command = clean_command(env!("CARGO_BIN_EXE_annulus"));
    // With `--watch`, the process still exists after its report, so its peak memory can be read.
    command.args(["inspect", "--output=json", "--watch=1h"]).args(flags).args(urls);
    let log = tempfile::NamedTempFile::new()?;
    command.stdout(Stdio::piped()).stderr(log.reopen()?);
    let began = Instant::now();
    let mut child = ChildGuard::from(command.spawn()?);
    let mut output = BufReader::new(child.stdout.take().context("the command has no output")?);
    let mut line = String::new();
    output.read_line(&mut line)?;
    let elapsed = began.elapsed().as_secs_f64();
    ensure!(!line.is_empty(), "the command printed no report: {}", std::fs::read_to_string(log.path())?);

    let report: Value = serde_json::from_str(&line)?;
    ensure!(report["verdict"] == "safe" && report["step"] == "flip", "the flip is not safe: {}", report["gates"]);
    ensure!(report["rings"][0]["instances"] == INSTANCES, "instances are missing: {}", report["rings"]);
    ensure!(report["processes"].as_array().map(Vec::len) == Some(urls.len()), "processes are missing");
    let window = report["window_ms"].as_f64().context("the report has no window_ms")? / 1000.0;

    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("/proc has no VmHWM")?;
    let peak_kibibytes: f64 = peak.trim_end_matches("kB").trim().parse()?;
    Ok(Cost { seconds_beyond_window: elapsed - window, peak_megabytes: peak_kibibytes * 1024.0 / 1e6 })
}

fn main() -> Result<()> {
    let Some(fleet) = Fleet::start()? else { return Ok(()) };
    let urls = fleet.urls();
    let cases: [(&str, &[String], &[&str]); 2] = [
        ("Both stores and one process", &urls[..1], &["--override", "others=only one process is queried"]),
        ("Both stores and all 1,000 processes", &urls, &[]),
    ];
    let mut table = Table::new("inspect", ["Sources", "Time beyond the window", "Peak resident memory"]);
    for (name, urls, flags) in cases {
        let costs = (0..ROUNDS).map(|_| inspect(urls, flags)).collect::<Result<Vec<_>>>()?;
        let time: Samples = costs.iter().map(|cost| cost.seconds_beyond_window).collect();
        let memory: Samples = costs.iter().map(|cost| cost.peak_megabytes).collect();
        table.row(name, [time.with_unit("s"), memory.with_unit("MB")]);
    }
    table.print(&format!("Median (range) of {ROUNDS} runs"));
    Ok(())
}

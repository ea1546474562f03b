//! Runs a seed in two processes, and compares their traces.
//!
//! A trace has every log event and span of the nodes and the test, at all levels, in order and with its virtual time.

use std::fmt;
use std::process::Command;
use std::sync::OnceLock;

use annulus_core::test_support::seeds::{repetitions, seeds};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::Level;
use tracing_subscriber::fmt::format::{FmtSpan, Writer};
use tracing_subscriber::fmt::time::FormatTime;

/// Makes a child process trace this seed.
const TRACED_SEED: &str = "ANNULUS_TRACED_SEED";

/// Checks that `run` depends only on its seed. The child processes run the calling test again.
pub(crate) fn check(run: impl FnOnce(u64)) {
    if let Ok(seed) = std::env::var(TRACED_SEED) {
        let log = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_span_events(FmtSpan::NEW);
        log.with_timer(VirtualTime::default()).with_ansi(false).with_writer(std::io::stderr).init();
        return run(seed.parse().unwrap());
    }
    // Odd seeds have the most faults.
    for seed in seeds(1..1 + repetitions(1, 20)) {
        let first = trace(seed);
        let second = trace(seed);
        assert!(first.len() > 100, "the trace has only {} lines", first.len());
        for (number, (one, other)) in first.iter().zip(&second).enumerate() {
            let before = &first[number.saturating_sub(10)..number];
            assert_eq!(one, other, "seed {seed} diverges in line {number}, after:\n{}", before.join("\n"));
        }
        assert_eq!(first.len(), second.len());
        println!("seed {seed}: {} identical lines", first.len());
    }
}

fn trace(seed: u64) -> Vec<String> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(TRACED_SEED, seed.to_string());
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).lines().map(without_temporary_names).collect()
}

/// Removes the names of temporary directories, such as `/.tmpA1b2C3`, and the hash that covers a runtime file's path.
fn without_temporary_names(line: &str) -> String {
    let line = line.split_once("runtime_config_changed").map_or(line, |(before_hash, _)| before_hash);
    let Some((before, rest)) = line.split_once("/.tmp") else { return line.to_owned() };
    before.to_owned() + &without_temporary_names(rest.trim_start_matches(char::is_alphanumeric))
}

#[derive(Default)]
struct VirtualTime {
    first_event: OnceLock<Instant>,
}

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        // Outside the cluster's runtime, tokio reads the real clock.
        if Handle::try_current().is_err() {
            return Ok(());
        }
        write!(line, "{:?}", self.first_event.get_or_init(Instant::now).elapsed())
    }
}

//! Runs a seed in two processes, and compares their traces.
//!
//! A trace has every log event and span of the nodes and the test, at all levels, in order and with its virtual time.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use annulus_core::test_support::seeds::{repetitions, seeds};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::Level;
use tracing_subscriber::fmt::format::{FmtSpan, Writer};
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::call_offs::CallOffs;

/// Makes a child process trace this seed.
const TRACED_SEED: &str = "ANNULUS_TRACED_SEED";

/// Checks that `run` depends only on its seed. The child processes run the calling test again.
pub(crate) fn check(run: impl FnOnce(u64)) {
    if let Ok(seed) = std::env::var(TRACED_SEED) {
        let log = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_span_events(FmtSpan::NEW);
        let log = log.with_timer(VirtualTime::default()).with_ansi(false).with_writer(std::io::stderr);
        log.finish().with(CallOffs).init();
        return run(seed.parse().unwrap());
    }
    // Odd seeds have the most faults.
    for seed in seeds(1..1 + repetitions(1, 20)) {
        let root = tempfile::tempdir().unwrap();
        let first = trace(seed, root.path());
        let second = trace(seed, root.path());
        assert!(first.len() > 100, "the trace has only {} lines", first.len());
        for (number, (one, other)) in first.iter().zip(&second).enumerate() {
            let before = &first[number.saturating_sub(10)..number];
            assert_eq!(one, other, "seed {seed} diverges in line {number}, after:\n{}", before.join("\n"));
        }
        assert_eq!(first.len(), second.len());
        println!("seed {seed}: {} identical lines", first.len());
    }
}

/// Returns a directory for a fleet's files. Paths are a part of the configuration, so a replay must use the same ones.
pub(crate) fn directory() -> TempDir {
    static CREATED: AtomicUsize = AtomicUsize::new(0);
    if std::env::var_os(TRACED_SEED).is_none() {
        return tempfile::tempdir().unwrap();
    }
    let name = format!("fleet-{}", CREATED.fetch_add(1, Ordering::Relaxed));
    tempfile::Builder::new().prefix(&name).rand_bytes(0).tempdir().unwrap()
}

fn trace(seed: u64, root: &Path) -> Vec<String> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]);
    child.env(TRACED_SEED, seed.to_string()).env("TMPDIR", root);
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).lines().map(str::to_owned).collect()
}

#[derive(Default)]
pub(crate) struct VirtualTime {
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

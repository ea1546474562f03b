//! Process statistics from Linux, and network namespaces for measuring one process's traffic.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

/// A process whose statistics are read from `/proc`.
pub struct Process(PathBuf);

impl Process {
    #[must_use]
    pub fn with_id(id: u32) -> Self {
        Self(format!("/proc/{id}").into())
    }

    /// Returns the CPU time that all threads have used, in seconds.
    ///
    /// Sums each thread's `schedstat`, which counts nanoseconds. The ticks in `stat` are too coarse for a few idle
    /// nodes. Threads that have exited are not counted, so compare two results only if the same threads were running.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let mut nanos = 0;
        for thread in fs::read_dir(self.0.join("task"))? {
            // A thread may end between listing and reading.
            let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else { continue };
            nanos += text.split_whitespace().next().context("an empty schedstat")?.parse::<u64>()?;
        }
        Ok(nanos as f64 / 1e9)
    }

    /// Returns the resident memory.
    pub fn memory(&self) -> Result<Memory> {
        let status = fs::read_to_string(self.0.join("status"))?;
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            let line = line.with_context(|| format!("no {name} in the process's status"))?;
            anyhow::Ok(line.trim().trim_end_matches("kB").trim().parse()?)
        };
        Ok(Memory { resident: field("VmRSS")?, peak: field("VmHWM")?, anonymous: field("RssAnon")? })
    }

    /// Returns the bytes and packets that the loopback interface of the process's network namespace has carried.
    pub fn loopback(&self) -> Result<(f64, f64)> {
        let devices = fs::read_to_string(self.0.join("net/dev"))?;
        let line = devices.lines().find_map(|line| line.trim().strip_prefix("lo:")).context("no loopback interface")?;
        let mut counts = line.split_whitespace();
        let mut next = || anyhow::Ok(counts.next().context("a short line in /proc/net/dev")?.parse::<f64>()?);
        Ok((next()?, next()?))
    }
}

/// Returns [`Process::cpu_seconds`] for this process.
pub fn cpu_seconds() -> Result<f64> {
    Process("/proc/self".into()).cpu_seconds()
}

/// The resident memory of a process, in KiB.
#[derive(Clone, Copy)]
pub struct Memory {
    /// The total, including mapped pages of the executable.
    pub resident: f64,
    /// The highest total so far.
    pub peak: f64,
    /// Anonymous memory: heap and stacks.
    pub anonymous: f64,
}

impl Memory {
    pub fn now() -> Result<Self> {
        Process("/proc/self".into()).memory()
    }
}

/// Returns [`Process::loopback`] for this process.
pub fn loopback() -> Result<(f64, f64)> {
    Process("/proc/self".into()).loopback()
}

/// Runs a program in a network namespace of its own, in which loopback is up.
#[must_use]
pub fn in_namespace(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--", "sh", "-c", r#"ip link set lo up && exec "$0" "$@""#]).arg(program);
    command
}

/// Returns whether [`in_namespace`] works here. If not, prints how that affects the figures.
#[must_use]
pub fn has_namespaces() -> bool {
    let probe = in_namespace(Path::new("true")).stderr(Stdio::null()).status();
    let works = probe.is_ok_and(|status| status.success());
    if !works {
        eprintln!("no network namespaces here (they need root): bytes and packets include all else on loopback");
    }
    works
}

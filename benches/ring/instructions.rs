//! Counts the instructions of each call under valgrind, which needs no hardware counters. Unlike times, the counts do
//! not depend on the machine's load. They include the loop that generates the keys.

use std::collections::BTreeMap;
use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::Size;
use crate::calls::{CALLS, Call};
use crate::subject::Subject;

/// The number of calls over which instructions are averaged.
const COUNTED_CALLS: u32 = 20_000;

/// The number of distinct tenants, as in `dskit-ring-bench -only`. Indexing all tenants' shards is slow under valgrind.
const COUNTED_TENANTS: usize = 16;

/// The calls that `dskit-ring-bench -only` can make.
const DSKIT_CALLS: [&str; 6] =
    ["get", "shard_known", "tenant_get", "shard_get", "partition_get", "partition_shard_known"];

/// Instructions per call, by the name of the call's figure. Empty if they were not measured.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) rust: BTreeMap<&'static str, f64>,
    pub(crate) dskit: BTreeMap<&'static str, f64>,
}

/// Makes each call `count` times, after a warm-up.
pub(crate) fn run_calls(mut subject: Subject, count: u32) {
    subject.tenants = subject.tenants[..COUNTED_TENANTS].iter().cycle().take(subject.tenants.len()).cloned().collect();
    for (_, call) in CALLS {
        call(&subject, COUNTED_CALLS);
        counted(&subject, *call, count);
    }
}

/// Callgrind counts only inside this function, and writes one file each time that it returns.
#[inline(never)]
fn counted(subject: &Subject, call: Call, count: u32) {
    call(subject, count);
    // Prevents a tail call.
    black_box(());
}

/// Counts instructions in a ring of this size, if valgrind is installed.
pub(crate) fn count(size: Size, dskit: Option<&Path>) -> Result<Counts> {
    let mut counts = Counts::default();
    if Command::new("valgrind").arg("--version").output().is_err() {
        eprintln!("valgrind is not installed, so instructions are not measured");
        return Ok(counts);
    }
    eprintln!("{size}: counting instructions");
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("counts").display().to_string();

    let function = std::any::type_name_of_val(&counted);
    run(Command::new("valgrind")
        .args(["--tool=callgrind", &format!("--callgrind-out-file={file}")])
        .args([format!("--toggle-collect={function}"), format!("--dump-after={function}")])
        .arg(std::env::current_exe()?)
        .args([format!("--sizes={size}"), format!("--lookups={COUNTED_CALLS}")]))?;
    for (number, (name, _)) in (1..).zip(CALLS) {
        counts.rust.insert(name, total(&format!("{file}.{number}"))? / f64::from(COUNTED_CALLS));
    }

    // Callgrind cannot follow Go's stacks, so count whole runs and subtract one that only sets up.
    let Some(program) = dskit else { return Ok(counts) };
    let whole_run = |name: &str, count: u32| {
        run(Command::new("valgrind")
            .args(["--tool=cachegrind", "--cache-sim=no", &format!("--cachegrind-out-file={file}")])
            .envs([("GODEBUG", "asyncpreemptoff=1"), ("GOGC", "off"), ("GOMAXPROCS", "1")])
            .arg(program)
            .args(size.go_arguments())
            .args([format!("-only={name}"), format!("-count={count}")]))?;
        total(&file)
    };
    let setup = whole_run("get", 0)?;
    for name in DSKIT_CALLS {
        counts.dskit.insert(name, (whole_run(name, COUNTED_CALLS)? - setup) / f64::from(COUNTED_CALLS));
    }
    Ok(counts)
}

fn run(valgrind: &mut Command) -> Result<()> {
    let done = valgrind.output()?;
    let errors = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "valgrind ended with {}; try --no-instructions\n{errors}", done.status);
    Ok(())
}

/// Reads the number of instructions from an output file of callgrind or cachegrind.
fn total(file: &str) -> Result<f64> {
    let text = fs::read_to_string(file).with_context(|| format!("valgrind did not write {file}"))?;
    let total = text.lines().find_map(|line| line.strip_prefix("summary:")?.trim().parse::<f64>().ok());
    total.filter(|total| *total > 0.0).with_context(|| format!("{file} has no instruction count"))
}

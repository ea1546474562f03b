//! Counts the instructions of each call under valgrind. The counts include the loop that generates the keys.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use annulus_costs::{count_process, count_sections, section};
use anyhow::{Context, Result, ensure};

use crate::Size;
use crate::calls::CALLS;
use crate::subject::Subject;

/// The number of calls over which instructions are averaged.
const COUNTED_CALLS: u32 = 20_000;

/// The number of distinct tenants, as in `dskit-ring-bench -only`.
const COUNTED_TENANTS: usize = 16;

/// The calls that `dskit-ring-bench -only` can make.
const DSKIT_CALLS: [&str; 6] =
    ["get", "shard_known", "tenant_get", "shard_get", "partition_get", "partition_shard_known"];

const FAILURE: &str = "cannot count instructions; try --no-instructions";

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
        section(|| call(&subject, count));
    }
}

/// Counts instructions in a ring of this size, if valgrind is installed.
pub(crate) fn count(size: Size, dskit: Option<&Path>) -> Result<Counts> {
    let mut counts = Counts::default();
    if Command::new("valgrind").arg("--version").output().is_err() {
        eprintln!("valgrind is not installed, so instructions are not measured");
        return Ok(counts);
    }
    eprintln!("{size}: counting instructions");

    let arguments = [format!("--sizes={size}"), format!("--lookups={COUNTED_CALLS}")];
    let sections = count_sections(Command::new(std::env::current_exe()?).args(arguments)).context(FAILURE)?;
    ensure!(sections.len() == CALLS.len(), "valgrind counted {} of {} calls", sections.len(), CALLS.len());
    for ((name, _), instructions) in CALLS.iter().zip(sections) {
        counts.rust.insert(name, instructions / f64::from(COUNTED_CALLS));
    }

    // Callgrind cannot follow Go's stacks, so count whole runs and subtract one that only sets up.
    let Some(program) = dskit else { return Ok(counts) };
    let whole_run = |name: &str, count: u32| {
        let mut command = Command::new(program);
        command.envs([("GODEBUG", "asyncpreemptoff=1"), ("GOGC", "off"), ("GOMAXPROCS", "1")]);
        command.args(size.go_arguments()).args([format!("-only={name}"), format!("-count={count}")]);
        count_process(&command).context(FAILURE)
    };
    let setup = whole_run("get", 0)?;
    for name in DSKIT_CALLS {
        counts.dskit.insert(name, (whole_run(name, COUNTED_CALLS)? - setup) / f64::from(COUNTED_CALLS));
    }
    Ok(counts)
}

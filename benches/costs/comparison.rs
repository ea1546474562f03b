//! Counts each workload in both builds, and prints the table.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, ExitCode};

use annulus_costs::count_sections;
use anyhow::{Result, bail, ensure};

use crate::workloads::{BOUNDS, Bound, WORKLOADS, Workload};

/// The largest increase that passes, in percent.
const LIMIT: f64 = 3.0;

/// Compares this program with its build against `commit`. Returns a failure code if an increase exceeds the limit, or a
/// workload exceeds its bound.
pub(crate) fn compare(commit: &str, earlier_program: &Path) -> Result<ExitCode> {
    let own_program = std::env::current_exe()?;
    let earlier_workloads = list(earlier_program)?;
    let mut counts = BTreeMap::new();
    let mut failures = Vec::new();
    println!("{:<20}{commit:>14}{:>14}{:>11}", "Instructions", "Working tree", "Change");
    for workload in WORKLOADS {
        let name = workload.name;
        let own = per_operation(&own_program, workload)?;
        counts.insert(name, own);
        if !earlier_workloads.lines().any(|line| line == name) {
            println!("{name:<20}{:>14}{own:>14.0}", "–");
            continue;
        }
        let earlier = per_operation(earlier_program, workload)?;
        let change = (own / earlier - 1.0) * 100.0;
        println!("{name:<20}{earlier:>14.0}{own:>14.0}{change:>+9.2} %");
        if change > LIMIT {
            failures.push(format!("{name}: over {LIMIT} % more instructions than in {commit}"));
        }
    }
    for Bound { workload, at_most } in BOUNDS {
        if counts[workload] > counts[at_most] {
            failures.push(format!("{workload}: more instructions than {at_most}"));
        }
    }
    failures.iter().for_each(|failure| eprintln!("{failure}"));
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the names of a build's workloads, one on each line.
fn list(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("list").output()?;
    ensure!(output.status.success(), "{} could not list its workloads", program.display());
    Ok(String::from_utf8(output.stdout)?)
}

fn per_operation(program: &Path, workload: &Workload) -> Result<f64> {
    let sections = count_sections(Command::new(program).args(["run", workload.name]))?;
    let instructions = match sections[..] {
        [work] => work,
        [baseline, work] if work > baseline => work - baseline,
        _ => bail!("{}: expected one count, or a baseline and a larger count, but got {sections:?}", workload.name),
    };
    Ok(instructions / f64::from(workload.operations))
}

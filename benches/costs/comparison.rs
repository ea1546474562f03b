//! Counts each workload in both builds, and prints the table.

use std::path::Path;
use std::process::{Command, ExitCode};

use annulus_costs::count_sections;
use anyhow::{Result, bail};

use crate::workloads::{WORKLOADS, Workload};

/// The largest increase that passes, in percent.
const LIMIT: f64 = 3.0;

/// Compares this program with its build against `commit`. Returns a failure code if an increase exceeds the limit.
pub(crate) fn compare(commit: &str, earlier_program: &Path) -> Result<ExitCode> {
    let own_program = std::env::current_exe()?;
    let mut regressions = Vec::new();
    println!("{:<12}{commit:>14}{:>14}{:>11}", "Instructions", "Working tree", "Change");
    for workload in WORKLOADS {
        let earlier = per_operation(earlier_program, workload)?;
        let own = per_operation(&own_program, workload)?;
        let change = (own / earlier - 1.0) * 100.0;
        println!("{:<12}{earlier:>14.0}{own:>14.0}{change:>+9.2} %", workload.name);
        if change > LIMIT {
            regressions.push(workload.name);
        }
    }
    if regressions.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("over {LIMIT} % more instructions than in {commit}: {}", regressions.join(", "));
    Ok(ExitCode::FAILURE)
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

//! Compares the instructions of common operations in two builds of this program. Run it with `scripts/costs`.

mod comparison;
mod workloads;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};

use self::workloads::WORKLOADS;

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("{error:#}");
        ExitCode::from(2)
    })
}

fn run() -> Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [command, commit, program] if command == "compare" => comparison::compare(commit, Path::new(program)),
        [command, name] if command == "run" => {
            let workload = WORKLOADS.iter().find(|workload| workload.name == name);
            let workload = workload.with_context(|| format!("there is no workload {name:?}"))?;
            (workload.run)(workload.operations)?;
            Ok(ExitCode::SUCCESS)
        }
        [command] if command == "list" => {
            WORKLOADS.iter().for_each(|workload| println!("{}", workload.name));
            Ok(ExitCode::SUCCESS)
        }
        _ => bail!("usage: costs compare COMMIT PROGRAM, costs run WORKLOAD, or costs list"),
    }
}

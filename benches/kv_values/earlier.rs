//! Compares this benchmark with its build in a checkout of an earlier release. The two executables take turns.

use std::path::Path;
use std::process::{Command, Stdio};

use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Map, Value};

use crate::{reads, received};

/// Small differences need many rounds.
const ROUNDS: usize = 7;

/// Prints the nanoseconds of one round, by the title of the row.
pub(crate) fn print_round() -> Result<()> {
    let mut rows = Map::new();
    received::measure(&mut rows)?;
    reads::measure(&mut rows)?;
    println!("{}", Value::from(rows));
    Ok(())
}

fn round(program: &Path) -> Result<Value> {
    let done = Command::new(program).arg("--round").stderr(Stdio::inherit()).output()?;
    ensure!(done.status.success(), "{} ended with {}", program.display(), done.status);
    Ok(serde_json::from_slice(&done.stdout)?)
}

pub(crate) fn compare() -> Result<()> {
    let own_program = std::env::current_exe()?;
    let earlier_program = std::env::var("ANNULUS_VALUES_BEFORE")
        .context("set ANNULUS_VALUES_BEFORE to this benchmark's executable from an earlier release")?;

    let mut own = Vec::new();
    let mut earlier = Vec::new();
    for _ in 0..ROUNDS {
        own.push(round(&own_program)?);
        earlier.push(round(Path::new(&earlier_program))?);
    }

    let mut table = Table::new("operations", ["Operation", "This release", "Earlier release", "Ratio"]);
    for title in own[0].as_object().context("a round printed no figures")?.keys() {
        let own = Samples::field(&own, title);
        let earlier = Samples::field(&earlier, title);
        table.row(title, [own.time(), earlier.time(), own.ratio_to(&earlier)]);
    }
    table.print(&format!("Median (range) of {ROUNDS} rounds"));
    Ok(())
}

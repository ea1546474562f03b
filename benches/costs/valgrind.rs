//! Counts instructions under valgrind, which needs no hardware counters. Unlike times, the counts do not depend on the
//! machine's load.

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Runs `work` as a section that [`count_sections`] counts. Other threads are not counted.
pub fn section<T>(work: impl FnOnce() -> T) -> T {
    let mut work = Some(work);
    let mut result = None;
    counted(&mut || result = work.take().map(|work| work()));
    result.expect("the work has run")
}

/// Callgrind counts only inside this function, and writes one file each time that it returns.
#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call.
    black_box(());
}

/// Runs a program, and returns the instructions of each [`section`] in order.
pub fn count_sections(program: &Command) -> Result<Vec<f64>> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("counts");
    let function = std::any::type_name_of_val(&counted);
    let output = format!("--callgrind-out-file={}", file.display());
    let collect = format!("--toggle-collect={function}");
    let dump = format!("--dump-after={function}");
    run(&["--tool=callgrind", &output, &collect, &dump], program)?;

    let files = (1..).map(|number| file.with_extension(number.to_string())).take_while(|file| file.exists());
    let counts = files.map(|file| total(&file)).collect::<Result<Vec<_>>>()?;
    ensure!(!counts.is_empty(), "valgrind saw no call of {function}; do not strip the program's symbols");
    Ok(counts)
}

/// Runs a program, and returns the instructions of the whole process.
pub fn count_process(program: &Command) -> Result<f64> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("counts");
    let output = format!("--cachegrind-out-file={}", file.display());
    run(&["--tool=cachegrind", "--cache-sim=no", &output], program)?;
    total(&file)
}

fn run(options: &[&str], program: &Command) -> Result<()> {
    let done = Command::new("valgrind")
        .arg("--quiet")
        .args(options)
        .arg(program.get_program())
        .args(program.get_args())
        .envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .output()
        .context("cannot run valgrind")?;
    let errors = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{program:?} ended with {} under valgrind\n{errors}", done.status);
    Ok(())
}

/// Reads the number of instructions from an output file of callgrind or cachegrind.
fn total(file: &Path) -> Result<f64> {
    let text = fs::read_to_string(file).with_context(|| format!("valgrind did not write {}", file.display()))?;
    let total = text.lines().find_map(|line| line.strip_prefix("summary:")?.trim().parse::<f64>().ok());
    total.filter(|total| *total > 0.0).with_context(|| format!("{} has no instruction count", file.display()))
}

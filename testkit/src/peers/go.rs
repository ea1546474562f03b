//! Builds the Go programs in `interop/`.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

/// Builds `interop/PACKAGE` as `target/peers/go/NAME` and returns that path, or `None` if Go is not installed. Go's
/// cache makes repeated builds fast.
///
/// # Panics
/// When it does not build.
pub fn build(name: &str, package: &str, options: &[&str]) -> Option<PathBuf> {
    let root = crate::root();
    let directory = root.join("target/peers/go");
    fs::create_dir_all(&directory).unwrap();
    let program = directory.join(name);

    // nextest starts a process for each test, and Go needs over a second to find a program up to date.
    let run = std::env::var("NEXTEST_RUN_ID").ok();
    let built_in = directory.join(format!(".{name}.run"));
    let is_current = || run.is_some() && fs::read_to_string(&built_in).ok() == run;
    if is_current() {
        return Some(program);
    }

    // Test binaries may run concurrently, and a running executable cannot be overwritten.
    let lock = File::create(directory.join(".lock")).unwrap();
    lock.lock().unwrap();
    if is_current() {
        return Some(program);
    }

    // A package that needs different dependency versions is a separate module.
    let own = root.join("interop").join(package);
    let (folder, package) = match own.join("go.mod").exists() {
        true => (own, ".".to_owned()),
        false => (root.join("interop"), format!("./{package}")),
    };
    let fresh = directory.join(format!(".{name}.new"));
    // Give the output path a link to the previous build. If that is up to date, Go skips linking, which takes seconds.
    // Otherwise Go replaces the file.
    let _ = fs::hard_link(&program, &fresh);
    let built = Command::new("go")
        // Omit debug information, which takes much of the compile and link time.
        .args(["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w", "-o"])
        .arg(&fresh)
        .args(options)
        .arg(package)
        .current_dir(folder)
        .output();
    let built = match built {
        Ok(built) => built,
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => panic!("go: {error}"),
    };
    assert!(built.status.success(), "{name} does not build: {}", String::from_utf8_lossy(&built.stderr));
    fs::rename(fresh, &program).unwrap();
    fs::write(built_in, run.unwrap_or_default()).unwrap();
    Some(program)
}

//! Programs in Go that tests build from `interop/` and run.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

/// Builds `interop/PACKAGE` as `target/peers/go/NAME`, and says where that is; `None` without Go. Go's own cache makes
/// it quick when nothing changed.
///
/// # Panics
/// When it does not build.
pub fn build(name: &str, package: &str, options: &[&str]) -> Option<PathBuf> {
    let root = crate::root();
    let directory = root.join("target/peers/go");
    fs::create_dir_all(&directory).unwrap();
    // Test binaries may run side by side, and a program that runs cannot be written.
    let lock = File::create(directory.join(".lock")).unwrap();
    lock.lock().unwrap();
    // What needs other versions of what the others need is a module of its own.
    let own = root.join("interop").join(package);
    let (folder, package) = match own.join("go.mod").exists() {
        true => (own, ".".to_owned()),
        false => (root.join("interop"), format!("./{package}")),
    };
    let (program, fresh) = (directory.join(name), directory.join(format!(".{name}.new")));
    // Go does not link again, which takes seconds, where it finds the program up to date; else it replaces the file.
    let _ = fs::hard_link(&program, &fresh);
    let built = Command::new("go")
        // Nobody debugs them, and what a debugger reads takes a good part of the time to compile and link.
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
    Some(program)
}

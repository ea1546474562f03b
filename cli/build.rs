//! Determines the commit being built, for `annulus --version` and the metric `annulus_build_info`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let commit = named().or_else(packaged).or_else(of_repository).unwrap_or_default();
    println!("cargo::rustc-env=ANNULUS_REVISION={commit}");
    let commit = if commit.is_empty() { commit } else { format!(" ({commit})") };
    println!("cargo::rustc-env=ANNULUS_VERSION={version}{commit}");
}

/// Reads the commit from `ANNULUS_COMMIT`. The Docker build needs this: it has no repository and no package metadata.
fn named() -> Option<String> {
    println!("cargo::rerun-if-env-changed=ANNULUS_COMMIT");
    let commit = std::env::var("ANNULUS_COMMIT").ok()?;
    let is_commit = commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    commit.get(..12).filter(|_| is_commit).map(str::to_owned)
}

/// Reads the commit that Cargo records in a packaged crate.
fn packaged() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = text.split('"').find(|part| part.len() == 40 && part.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    commit.get(..12).map(str::to_owned)
}

/// Reads the checked-out commit, unless the source is vendored into another repository.
fn of_repository() -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    if git(&["rev-parse", "--show-prefix"])? != "cli/" {
        return None;
    }
    // The reflog changes with every commit and checkout. Watch it only if it exists: a missing file would make Cargo
    // rerun this script on every build.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists());
    log.iter().for_each(|log| println!("cargo::rerun-if-changed={log}"));
    git(&["rev-parse", "--short=12", "HEAD"])
}

//! Runs a compiler next to the nodes, to simulate a busy workstation or CI runner.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

/// Time for the build to get a compiler running on every core.
const WARM_UP: Duration = Duration::from_secs(5);

/// A running `cargo build` of this crate and its dependencies into an empty directory, with one job per core. The build
/// takes minutes. Dropping this value terminates it.
pub(crate) struct Compiler {
    cargo: Child,
    _target: TempDir,
}

impl Compiler {
    pub(crate) fn start() -> Result<Self> {
        let target = tempfile::tempdir()?;
        let cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args(["build", "--offline", "--quiet", "--manifest-path"])
            .arg(annulus_testkit::root().join("Cargo.toml"))
            .arg("--target-dir")
            .arg(target.path())
            .process_group(0)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cargo cannot be started")?;
        std::thread::sleep(WARM_UP);
        Ok(Self { cargo, _target: target })
    }
}

impl Drop for Compiler {
    fn drop(&mut self) {
        // Signal the process group, to include the compilers that cargo started.
        let _ = Command::new("kill").args(["-TERM", "--", &format!("-{}", self.cargo.id())]).status();
        let _ = self.cargo.wait();
    }
}

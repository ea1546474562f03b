//! Locates a real browser and the packages that automate it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

/// Where the browser is, and the folder with the packages that drive it.
#[derive(Debug)]
pub struct Browser {
    program: PathBuf,
    packages: PathBuf,
}

/// The npm packages for browser automation and accessibility checks. They are installed on demand.
const PACKAGES: [&str; 2] = ["playwright-core@1", "axe-core@4"];

impl Browser {
    /// Finds Chromium (`ANNULUS_CHROMIUM`, fetched, or on the path) and Node.js with npm. Reports a skip and returns
    /// `None` if one is missing.
    ///
    /// # Panics
    /// If one is missing and `ANNULUS_TEST_REQUIRE` is `all`.
    pub fn find() -> Option<Self> {
        let found = Self::get();
        if let Err(reason) = &found {
            crate::skip_or_fail(&format!("no browser: {reason}"));
        }
        found.ok()
    }

    /// Returns the command that runs a script in `interop/browser`. Its argument is `given`, with the browser's path
    /// added as the field `browser`.
    pub fn script(&self, name: &str, mut given: serde_json::Value) -> Command {
        given["browser"] = serde_json::json!(self.program);
        let mut command = Command::new("node");
        command.arg(crate::root().join("interop/browser").join(name));
        command.arg(given.to_string());
        command.env("NODE_PATH", self.packages.join("node_modules"));
        command
    }

    fn get() -> Result<Self, String> {
        let given = std::env::var_os("ANNULUS_CHROMIUM").map(PathBuf::from);
        let paths: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
        let on_path = |name: &str| paths.iter().map(|path| path.join(name)).find(|program| program.is_file());
        let fetched = Some(crate::root().join("target/peers/chromium/run")).filter(|program| program.exists());
        let program = given.or(fetched).or_else(|| on_path("chromium"));
        let program = program.ok_or("chromium is missing; run scripts/fetch-peers")?;
        let packages = crate::root().join("target/peers/browser");
        fs::create_dir_all(&packages).unwrap();
        let lock = File::create(packages.join(".lock")).unwrap();
        lock.lock().unwrap();
        if !packages.join("node_modules/axe-core").is_dir() {
            let installed = Command::new("npm")
                .args(["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix"])
                .arg(&packages)
                .args(PACKAGES)
                .output();
            let installed = installed.map_err(|error| format!("npm: {error}"))?;
            if !installed.status.success() {
                return Err(format!("npm: {}", String::from_utf8_lossy(&installed.stderr)));
            }
        }
        Ok(Self { program, packages })
    }
}

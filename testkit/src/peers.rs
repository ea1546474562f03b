//! Shared fixtures of the interop tests: real programs as peers, and Annulus nodes to run next to them.
//!
//! Each peer has its own loopback address ([`loopback`]), so it can use its default ports without colliding with other
//! tests. Each result goes into the table in `tests/interop/results.md` ([`matrix`]).

pub mod alertmanager;
pub mod core_node;
pub mod dskit;
pub mod dskit_fleet;
pub mod failure_detection;
pub mod go;
pub mod loopback;
pub mod matrix;
pub mod memberlist;
pub mod process;
pub mod refutation;
pub mod release;
pub mod serf;

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::skip_or_fail;

/// Generates each test once per peer version: `for_each_version! { [module: version, …] { test … } }`. Each test is a
/// function in the calling module that takes the version as its argument.
#[macro_export]
macro_rules! for_each_version {
    ([$($module:ident: $version:expr),*] $tests:tt) => {
        $($crate::for_each_version! { @ $module, $version, $tests })*
    };
    (@ $module:ident, $version:expr, { $($test:ident)* }) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() {
                super::$test($version).await;
            })*
        }
    };
}
pub use for_each_version;

/// A timeout that only a hang reaches, even on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until the condition holds, and returns the elapsed time. On timeout, fails the test and prints the last value.
///
/// Polls less often than [`crate::wait_until`], because each poll often starts a process.
pub async fn until<T: Debug>(what: &str, seen: impl AsyncFn() -> T, mut holds: impl FnMut(&T) -> bool) -> Duration {
    let begin = Instant::now();
    loop {
        let now = seen().await;
        if holds(&now) {
            return begin.elapsed();
        }
        assert!(
            begin.elapsed() < WAIT_TIMEOUT,
            "timed out after {WAIT_TIMEOUT:?} waiting until {what}; last seen: {now:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Finds a program by its name in `scripts/fetch-peers`: through its environment variable, or under `target/peers`.
/// Reports a skip and returns `None` if it is missing.
///
/// # Panics
/// If it is missing and `ANNULUS_TEST_REQUIRE` is `all`.
pub fn fetched(name: &str, program: &str) -> Option<PathBuf> {
    let variable = format!("ANNULUS_{}", name.to_uppercase().replace(['-', '.'], "_"));
    let path = match std::env::var_os(variable) {
        Some(path) => path.into(),
        None => peers().join(name).join("usr/bin").join(program),
    };
    if path.is_file() {
        return Some(path);
    }
    skip_or_fail(&format!("{name} is missing; run scripts/fetch-peers"));
    None
}

/// Returns the upstream version of a fetched program's package, such as `0.10.1`, without the Debian suffix.
pub fn package_version(name: &str) -> String {
    let text = std::fs::read_to_string(peers().join(name).join("package-version")).unwrap_or_default();
    let version = text.trim().split(['-', '+', '~']).next().unwrap_or_default().to_owned();
    if version.is_empty() { "unknown".to_owned() } else { version }
}

/// Returns the directory of the downloaded peer programs.
pub fn peers() -> PathBuf {
    crate::root().join("target/peers")
}

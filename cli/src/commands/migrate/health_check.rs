//! A user-supplied health check that monitors a flip: a shell command or a PromQL query.

use std::process::Stdio;
use std::time::{Duration, Instant};

use annulus::internal::parse_duration;
use annulus_core::wording::shorten;
use tokio::process::Command;
use tokio::time::timeout;

use super::promql::{Query, QueryArgs};
use crate::output::escape;

/// Interval between runs of the check, and the timeout of each run.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Consecutive failures that trigger a rollback. A single failure may be noise.
const MAX_FAILURES: u32 = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// Shell command that checks your service's health and exits with 0 if it is healthy. It runs on this machine: once
    /// before the flip, which does not start if it fails, then every 5 seconds. Three consecutive failures roll the
    /// fleet back.
    #[arg(long, value_name = "COMMAND", group = "checks")]
    check: Option<String>,
    #[command(flatten)]
    query: QueryArgs,
    /// How long to keep running the check after all nodes have flipped.
    #[arg(long, default_value = "5m", value_parser = parse_duration, requires = "checks")]
    check_for: Duration,
}

/// The kind of check.
enum Probe {
    Command(String),
    Query(Box<Query>),
}

/// A check and its recent results.
pub(crate) struct Check {
    probe: Probe,
    duration: Duration,
    /// When the fleet reached the target stage.
    flipped_at: Option<Instant>,
    last: Option<Instant>,
    failures: u32,
}

impl CheckArgs {
    pub(crate) fn into_check(self) -> anyhow::Result<Option<Check>> {
        let probe = self.query.query()?.map(Box::new).map(Probe::Query).or(self.check.map(Probe::Command));
        Ok(probe.map(|probe| Check { probe, duration: self.check_for, flipped_at: None, last: None, failures: 0 }))
    }
}

impl Probe {
    async fn run_once(&self) -> Result<(), String> {
        let answer = match self {
            Self::Command(command) => timeout(CHECK_INTERVAL, run(command)).await,
            Self::Query(query) => timeout(CHECK_INTERVAL, query.run()).await,
        };
        let answer = answer.map_err(|_| format!("timed out after {}", humantime::format_duration(CHECK_INTERVAL)))?;
        // Truncate the reason, because it becomes part of a migration decision, which every node stores.
        answer.map_err(|reason| shorten(&reason, 240))
    }
}

impl Check {
    /// Runs the check once before the flip. A check that can never pass (it has a typo, or there is no shell, as in the
    /// container image) would otherwise cause a flip and an immediate rollback.
    pub(crate) async fn verify(&self) -> anyhow::Result<()> {
        let tried = self.probe.run_once().await;
        tried.map_err(|reason| anyhow::anyhow!("nothing was changed: the check already fails: {}", escape(&reason)))
    }

    /// Runs the check if it is due.
    ///
    /// # Errors
    /// Returns the latest failure once the check has failed `MAX_FAILURES` times in a row.
    pub(crate) async fn poll(&mut self) -> Result<(), String> {
        if self.last.is_some_and(|last| last.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        let outcome = self.probe.run_once().await;
        self.last = Some(Instant::now());
        let Err(reason) = outcome else {
            self.failures = 0;
            return Ok(());
        };
        self.failures += 1;
        if self.failures < MAX_FAILURES { Ok(()) } else { Err(reason) }
    }

    /// Returns the remaining monitoring time. The first call starts the clock, so call it once the fleet has flipped.
    pub(crate) fn remaining(&mut self) -> Duration {
        self.duration.saturating_sub(self.flipped_at.get_or_insert_with(Instant::now).elapsed())
    }
}

async fn run(command: &str) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).kill_on_drop(true);
    let output = shell.output().await.map_err(|error| format!("cannot start the shell `sh`: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let said = [output.stderr, output.stdout].map(|text| String::from_utf8_lossy(&text).trim().to_owned());
    let last = said.iter().find_map(|text| text.lines().last()).unwrap_or_default();
    Err(if last.is_empty() { output.status.to_string() } else { format!("{}: {last}", output.status) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn check_command_succeeds_or_returns_its_exit_status_and_message() {
        assert_eq!(run("true").await, Ok(()));
        assert_eq!(run("echo all; echo 5 % errors >&2; exit 3").await, Err("exit status: 3: 5 % errors".to_owned()));
    }
}

//! A check of the operator's own, which watches over a flip: a command, or a query in PromQL.

use std::process::Stdio;
use std::time::{Duration, Instant};

use annulus::config::parse_duration;
use tokio::process::Command;
use tokio::time::timeout;

use crate::output::escape;
use crate::promql::{Query, QueryArgs};

/// How often it is run, and how long it may take.
const PERIOD: Duration = Duration::from_secs(5);

/// After so many failures in a row the fleet goes back. One may be chance.
const FAILURES: u32 = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// A command for the shell here that ends with 0 while all is well, such as a query for your error rate. It is run
    /// before the flip, which does not begin when it fails, and every five seconds during it and after it. When it
    /// fails three times in a row, the fleet goes back.
    #[arg(long, value_name = "COMMAND", group = "checks")]
    check: Option<String>,
    #[command(flatten)]
    query: QueryArgs,
    /// How long the check goes on after all nodes have flipped.
    #[arg(long, default_value = "5m", value_parser = parse_duration, requires = "checks")]
    check_for: Duration,
}

/// What is asked.
enum Hook {
    Command(String),
    Query(Box<Query>),
}

/// How it went so far.
pub(crate) struct Check {
    hook: Hook,
    lasts: Duration,
    /// Since when the fleet is where it is to be.
    arrived: Option<Instant>,
    last: Option<Instant>,
    failures: u32,
}

impl CheckArgs {
    pub(crate) fn begin(self) -> anyhow::Result<Option<Check>> {
        let hook = self.query.query()?.map(Box::new).map(Hook::Query).or(self.check.map(Hook::Command));
        Ok(hook.map(|hook| Check { hook, lasts: self.check_for, arrived: None, last: None, failures: 0 }))
    }
}

impl Hook {
    async fn ask(&self) -> Result<(), String> {
        let answer = match self {
            Self::Command(command) => timeout(PERIOD, run(command)).await,
            Self::Query(query) => timeout(PERIOD, query.run()).await,
        };
        let answer = answer.map_err(|_| format!("it gave no answer within {}", humantime::format_duration(PERIOD)))?;
        // It goes into a decision, which all nodes keep.
        answer.map_err(|reason| reason.chars().take(240).collect())
    }
}

impl Check {
    /// Runs it before anything has begun. One that fails then, for a mistake in it or for want of a shell, as in
    /// the container image, would have the fleet go there and back.
    pub(crate) async fn try_out(&self) -> anyhow::Result<()> {
        let tried = self.hook.ask().await;
        tried.map_err(|reason| anyhow::anyhow!("nothing was changed: the check fails already: {}", escape(&reason)))
    }

    /// Runs it when it is time.
    ///
    /// # Errors
    /// What it said when it had failed too often.
    pub(crate) async fn look(&mut self) -> Result<(), String> {
        if self.last.is_some_and(|last| last.elapsed() < PERIOD) {
            return Ok(());
        }
        let outcome = self.hook.ask().await;
        self.last = Some(Instant::now());
        let Err(reason) = outcome else {
            self.failures = 0;
            return Ok(());
        };
        self.failures += 1;
        if self.failures < FAILURES { Ok(()) } else { Err(reason) }
    }

    /// The fleet is where it is to be. How much longer it is watched.
    pub(crate) fn left(&mut self) -> Duration {
        self.lasts.saturating_sub(self.arrived.get_or_insert_with(Instant::now).elapsed())
    }
}

async fn run(command: &str) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).kill_on_drop(true);
    let output = shell.output().await.map_err(|error| format!("there is no shell to run it: {error}"))?;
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
    async fn a_command_is_well_or_says_why_not() {
        assert_eq!(run("true").await, Ok(()));
        assert_eq!(run("echo all; echo 5 % errors >&2; exit 3").await, Err("exit status: 3: 5 % errors".to_owned()));
    }
}

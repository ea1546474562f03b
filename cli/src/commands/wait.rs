//! `annulus wait`: blocks until nodes meet the given conditions.

use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use annulus::config::{StoreKind, StoreName};
use annulus::http::types::{MemberState, MembershipStatus, Summary};
use annulus::internal::parse_duration;
use annulus_core::migration::gate_table::blocks_flip;
use clap::Args;
use serde::Serialize;

use crate::client::discovery::Selection;
use crate::client::{ApiResponse, Client, NodeArgs};
use crate::output::log::print_stderr;
use crate::output::{Format, escape};

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  annulus wait --for ready,instances=ingester:3 --timeout 2m")]
pub(crate) struct Wait {
    /// Comma-separated conditions that must all hold: `ready`, `fine` (no known problems), `members=N` (at least N live
    /// members), `instances=RING:N` (at least N healthy instances), `flip-safe` (all migration gates are open),
    /// `primary=STORE` (the node reads from STORE).
    #[arg(long = "for", required = true, value_name = "CONDITION", value_delimiter = ',')]
    conditions: Vec<Condition>,

    /// Maximum time to wait.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    timeout: Duration,
}

/// A condition of `--for`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Ready,
    Fine,
    Members(usize),
    Instances(String, usize),
    FlipSafe,
    Primary(StoreName),
}

impl FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let count = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a number"));
        Ok(match text.split_once('=') {
            None if text == "ready" => Self::Ready,
            None if text == "fine" => Self::Fine,
            None if text == "flip-safe" => Self::FlipSafe,
            Some(("members", number)) => Self::Members(count(number)?),
            Some(("instances", wanted)) => {
                let (ring, number) = wanted.rsplit_once(':').ok_or("expected instances=RING:N")?;
                Self::Instances(ring.to_owned(), count(number)?)
            }
            Some(("primary", store)) => Self::Primary(store.parse().map_err(|error| format!("{error}"))?),
            _ => return Err("expected ready, fine, members=N, instances=RING:N, flip-safe or primary=STORE".to_owned()),
        })
    }
}

impl Condition {
    /// Returns the reason that the condition does not hold, or `None` if it holds.
    fn missing(&self, node: &ApiResponse<Summary>, members: &MembershipStatus) -> Option<String> {
        let count =
            |have: usize, wanted: usize, what: &str| (have < wanted).then(|| format!("{have} of {wanted} {what}"));
        match self {
            Self::Ready => (node.state != "ready").then(|| node.state.clone()),
            Self::Fine => node.problems.first().map(ToString::to_string),
            Self::Members(wanted) => {
                let live = members.members.iter().filter(|member| member.state == MemberState::Alive);
                count(live.count(), *wanted, "members")
            }
            Self::Instances(ring, wanted) => match node.rings.iter().find(|one| one.name == *ring) {
                None => Some(format!("the node has no ring {ring}")),
                Some(one) => count(one.healthy, *wanted, &format!("instances in ring {ring}")),
            },
            Self::FlipSafe => match &node.preflight {
                None => Some("the node has no second store to flip to".to_owned()),
                Some(preflight) => {
                    preflight.gates.iter().find(|gate| blocks_flip(gate)).map(|gate| gate.reason.clone())
                }
            },
            Self::Primary(wanted) => {
                let primary = node.preflight.as_ref().map_or(node.store, |preflight| preflight.primary);
                (primary != *wanted).then(|| format!("it reads {primary}"))
            }
        }
    }
}

/// The output of `wait`.
#[derive(Serialize)]
struct Outcome {
    met: bool,
    missing: Vec<String>,
    waited_ms: u128,
}

impl Wait {
    /// Waits, and exits with 1 on a timeout. Prints unmet conditions to standard error when they change.
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        // Fail at once on invalid options. Unreachable nodes are retried below.
        target.named_clients()?;
        let began = Instant::now();
        let mut told = Vec::new();
        loop {
            let missing = match target.select().await {
                Ok(Selection { clients, unreached }) => {
                    self.check_custom_stores(&clients).await?;
                    let mut missing = self.missing(&clients).await;
                    missing.extend(unreached.iter().map(ToString::to_string));
                    missing
                }
                Err(error) => vec![format!("{error:#}")],
            };
            let met = missing.is_empty();
            let waited = began.elapsed();
            if met || waited >= self.timeout {
                let outcome = Outcome { met, missing, waited_ms: waited.as_millis() };
                output.print(&outcome, || text(&outcome))?;
                return Ok(if met { ExitCode::SUCCESS } else { ExitCode::FAILURE });
            }
            if missing != told {
                missing.iter().for_each(|line| print_stderr(&format!("annulus: waiting: {}", escape(line))));
                told = missing;
            }
            tokio::time::sleep(POLL_INTERVAL.min(self.timeout - waited)).await;
        }
    }

    /// Fails if a `primary=STORE` condition names an unknown store. The store must be built in, or be a custom store on
    /// every node that responds.
    async fn check_custom_stores(&self, clients: &[Client]) -> anyhow::Result<()> {
        for condition in &self.conditions {
            let Condition::Primary(wanted) = condition else { continue };
            let Err(unknown) = wanted.as_str().parse::<StoreKind>() else { continue };
            for client in clients {
                let Ok(node) = client.get::<Summary>("/api/v1/summary").await else { continue };
                let stores = node.stores();
                let custom: String =
                    stores.iter().filter(|name| name.is_custom()).map(|name| format!(", {name}")).collect();
                let is_known = stores.contains(wanted);
                anyhow::ensure!(is_known, "{}: {unknown}{custom}", escape(&node.node));
            }
        }
        Ok(())
    }

    /// Returns the unmet conditions of all nodes, as one message each.
    async fn missing(&self, clients: &[Client]) -> Vec<String> {
        let mut found = Vec::new();
        for client in clients {
            match self.missing_at(client).await {
                Ok(missing) => found.extend(missing),
                Err(error) => found.push(format!("{error:#}")),
            }
        }
        found
    }

    async fn missing_at(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let node = client.get::<Summary>("/api/v1/summary").await?;
        let members = client.get::<MembershipStatus>("/api/v1/members").await?;
        let missing = self.conditions.iter().filter_map(|condition| condition.missing(&node, &members));
        Ok(missing.map(|missing| format!("{}: {missing}", node.node)).collect())
    }
}

fn text(outcome: &Outcome) -> String {
    match outcome.met {
        true => "all conditions are met\n".to_owned(),
        false => outcome.missing.iter().map(|line| format!("timed out: {}\n", escape(line))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_conditions_parse_in_the_documented_syntax() {
        assert_eq!("members=3".parse(), Ok(Condition::Members(3)));
        assert_eq!("instances=a:b:3".parse(), Ok(Condition::Instances("a:b".to_owned(), 3)));
        assert_eq!("primary=memberlist".parse(), Ok(Condition::Primary(StoreKind::Memberlist.into())));
        for wrong in ["", "redy", "members=x", "members", "instances=3", "primary=Redis", "ready=1"] {
            assert!(wrong.parse::<Condition>().is_err(), "{wrong}");
        }
    }
}

//! Guided migration commands (`annulus migrate mirror`, `flip` and so on): send an order to one node, which leads the
//! fleet, and show its progress.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use annulus::config::{format_duration, parse_duration};
use annulus::http::types::{GuideOrder, GuideStatus, Rings};
use annulus::migration::{Epoch, Stage, Step};
use anyhow::Context as _;
use hyper::Method;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::canary::{Pick, pick};
use crate::check::Check;
use crate::client::{Answer, Client, NodeArgs};
use crate::log::complain;
use crate::outlook::{Outlook, by_hand, reached};
use crate::output::{Format, cell, escape, say};
use crate::table::Table;

const PATH: &str = "/api/v1/migration/guide";

/// Interval between progress requests.
const LOOK: Duration = Duration::from_millis(500);

/// Consecutive polls without a leader after which the leader is considered gone.
const LEADERLESS: u32 = 30;

/// How long to keep retrying a node that stops responding. It may be busy with its own flip and still be leading.
const SILENT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(crate) struct LeadArgs {
    /// Reason to record in the migration log.
    #[arg(long, default_value = "")]
    reason: String,
    /// Treat a closed gate as open and record why, for example 'size=the large value is unused'. May be repeated.
    #[arg(long = "override", value_name = "GATE=REASON", value_parser = gate)]
    overrides: Vec<(String, String)>,
    /// Show the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Wait until this time before starting, for example 2027-01-31T02:00:00Z. The command must keep running.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_rfc3339)]
    at: Option<SystemTime>,
    /// Return as soon as the node accepts the order, without waiting for the fleet.
    #[arg(long)]
    no_wait: bool,
}

/// Canary options of `migrate flip`.
#[derive(Debug, clap::Args)]
pub(crate) struct CanaryArgs {
    /// Flip these nodes first and monitor them before the rest follow. A comma-separated list of node ids, `zone=NAME`,
    /// or a percentage such as `5%`. The fleet rolls back if a canary stays unready or its two stores diverge.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    canary: Vec<Pick>,
    /// How long to monitor the canaries. Default: 30s.
    #[arg(long, value_name = "DURATION", requires = "canary", value_parser = parse_duration)]
    soak: Option<Duration>,
}

fn gate(text: &str) -> Result<(String, String), String> {
    let (gate, reason) = text.split_once('=').ok_or("expected GATE=REASON")?;
    if reason.trim().is_empty() {
        Err("the reason must not be empty".to_owned())
    } else {
        Ok((gate.to_owned(), reason.to_owned()))
    }
}

impl LeadArgs {
    /// Moves the fleet to a stage and shows its progress. Exits with 1 if the fleet does not reach the stage.
    pub(crate) async fn run(
        self,
        target: &NodeArgs,
        direction: (Stage, bool),
        output: Format,
    ) -> anyhow::Result<ExitCode> {
        self.lead(target, direction, None, None, output).await
    }

    /// Flips the fleet to the new store, canaries first, and rolls back if `check` fails.
    pub(crate) async fn flip(
        self,
        target: &NodeArgs,
        canary: CanaryArgs,
        check: Option<Check>,
        output: Format,
    ) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(
            !(self.no_wait && check.is_some()),
            "--no-wait cannot be used with --check or --check-query: the command must keep running to run the check"
        );
        if let Some(check) = check.as_ref().filter(|_| !self.dry_run) {
            check.try_out().await?;
        }
        self.lead(target, (Stage::Flipped, false), Some(canary), check, output).await
    }

    async fn lead(
        self,
        target: &NodeArgs,
        (goal, back): (Stage, bool),
        canary: Option<CanaryArgs>,
        check: Option<Check>,
        output: Format,
    ) -> anyhow::Result<ExitCode> {
        let client = target.client()?;
        if goal >= Stage::Sealed {
            let status: Answer<GuideStatus> = client.get(PATH).await?;
            has_come_to(goal, reached(&status))?;
        }
        let (picks, soak_ms) = canary.map(|canary| (canary.canary, canary.soak)).unwrap_or_default();
        let mut order = GuideOrder {
            back,
            reason: self.reason,
            canary: first(&client, &picks).await?,
            soak_ms: soak_ms.map(|soak| soak.as_millis() as u64),
            overrides: self.overrides.into_iter().collect(),
            ..GuideOrder::to(goal)
        };
        if self.dry_run {
            let checked = check.map_or(Duration::ZERO, |mut check| check.left());
            return Outlook::ask(&client, order, checked).await?.print(output);
        }
        if let Some(at) = self.at {
            let wait = at
                .duration_since(SystemTime::now())
                .ok()
                .context("the time given with --at is in the past; omit --at to start now")?;
            // Validate the order now, while the operator is still at the terminal.
            give(&client, &GuideOrder { check_only: true, ..order.clone() }).await?;
            complain(&format!("annulus: begins in {}", format_duration(Duration::from_secs(wait.as_secs()))));
            tokio::time::sleep(wait).await;
            // Membership may have changed during the wait.
            order.canary = first(&client, &picks).await?;
        }
        let status = give(&client, &order).await?;
        if self.no_wait {
            output.print(&status, || text(&status))?;
            return Ok(ExitCode::SUCCESS);
        }
        follow(&client, Some(goal), check, output).await
    }
}

/// Rejects a premature `seal` or `finish`. Sealing is irreversible, so it must not implicitly run the earlier steps,
/// which the operator should monitor and can still undo.
fn has_come_to(goal: Stage, stage: Stage) -> anyhow::Result<()> {
    anyhow::ensure!(
        goal != Stage::Clean || stage >= Stage::Sealed,
        "the fleet is at {stage} and still uses the old store. Run `annulus migrate seal` first, which cannot be undone"
    );
    anyhow::ensure!(
        stage >= Stage::Flipped,
        "the fleet is at {stage} and still reads the old store. Run `annulus migrate flip` first, which can be rolled \
         back"
    );
    Ok(())
}

/// Resolves `--canary` to node ids.
async fn first(client: &Client, picks: &[Pick]) -> anyhow::Result<BTreeSet<String>> {
    if picks.is_empty() {
        return Ok(BTreeSet::new());
    }
    let status: Answer<GuideStatus> = client.get(PATH).await?;
    let rings: Answer<Rings> = client.get("/api/v1/rings").await?;
    let instances = rings.rings.iter().flat_map(|ring| &ring.instances);
    let zones = instances.map(|instance| (instance.id.clone(), instance.zone.clone())).collect();
    let nodes: Vec<&str> = status.fleet.nodes.keys().map(String::as_str).collect();
    let picked = pick(picks, &nodes, &status.node, &zones).map_err(anyhow::Error::msg)?;
    if picked.contains(&status.node) && picked.len() < nodes.len() {
        complain(&format!(
            "annulus: {} is both the leader and a canary. If the flip crashes that node, no node will roll the \
             fleet back. Choose another leader with --node",
            escape(&status.node)
        ));
    }
    Ok(picked)
}

async fn give(client: &Client, order: &GuideOrder) -> anyhow::Result<Answer<GuideStatus>> {
    client.ask(Method::POST, PATH, Some(serde_json::to_string(order)?)).await
}

/// A command's JSON output, extended with the suggested next commands.
#[derive(Serialize)]
pub(crate) struct WithNextSteps<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    next_steps: Vec<String>,
}

/// Adds the next steps to JSON output. The list is empty if the node has no guided migration. Text output does not use
/// the list, so the request is skipped.
pub(crate) async fn with_next_steps<'a, T>(client: &Client, answer: &'a T, output: Format) -> WithNextSteps<'a, T> {
    let status = match output {
        Format::Json => client.get::<GuideStatus>(PATH).await.ok(),
        Format::Text => None,
    };
    WithNextSteps { answer, next_steps: status.map(|status| status.next_steps.clone()).unwrap_or_default() }
}

/// Shows the fleet's progress until no node is leading.
pub(crate) async fn watch(client: &Client, output: Format) -> anyhow::Result<ExitCode> {
    follow(client, None, None, output).await
}

async fn follow(
    client: &Client,
    mut goal: Option<Stage>,
    mut check: Option<Check>,
    output: Format,
) -> anyhow::Result<ExitCode> {
    let (mut shown, mut alone, mut called_back, mut heard) = (String::new(), 0, false, None);
    let bar = bar(output);
    loop {
        let failed = match &mut check {
            Some(check) => check.look().await.err(),
            None => None,
        };
        if let Some(reason) = failed {
            complain(&format!("annulus: the check failed, rolling back: {}", escape(&reason)));
            let ordered = call_back(client, &reason).await;
            let stage = ordered
                .context("the rollback could not be started; run `annulus migrate rollback` against another node")?;
            (check, called_back, goal) = (None, true, Some(stage));
        }
        let status: Answer<GuideStatus> = match client.get(PATH).await {
            // Retry, so that the check keeps running.
            Err(_) if heard.is_some_and(|heard: Instant| heard.elapsed() < SILENT) => {
                tokio::time::sleep(LOOK).await;
                continue;
            }
            answer => answer?,
        };
        heard = Some(Instant::now());
        let line = progress(&status);
        // JSON output has only the final status.
        if matches!(output, Format::Text) && line != shown {
            bar.suspend(|| say(&escape(&line)))?;
            shown = line;
        }
        show_progress(&bar, &status);
        let is_at_goal = |epoch: &Epoch| epoch.step == Step::Rest && epoch.stage == epoch.goal;
        let is_over = !status.leads && status.epoch.as_ref().is_none_or(is_at_goal);
        let leads = status.leads || status.fleet.nodes.values().flatten().any(|ack| ack.leads);
        alone = if leads { 0 } else { alone + 1 };
        anyhow::ensure!(
            is_over || alone < LEADERLESS,
            "the migration has no leader. Run the command again against any node; `annulus migrate log` shows the \
             decisions so far"
        );
        let is_there = status.epoch.as_ref().is_some_and(|epoch| goal.is_none_or(|goal| epoch.stage == goal));
        let is_watched = is_over && is_there && check.as_mut().is_some_and(|check| !check.left().is_zero());
        if is_over && !is_watched {
            bar.finish_and_clear();
            output.print(&status, || text(&status))?;
            return Ok(if is_there && !called_back { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Orders a rollback from any point of the flip and returns the target stage. Retries, so that one lost response does
/// not leave an unhealthy fleet on the new store.
async fn call_back(client: &Client, reason: &str) -> anyhow::Result<Stage> {
    let begun = Instant::now();
    loop {
        match order_back(client, reason).await {
            Err(_) if begun.elapsed() < SILENT => tokio::time::sleep(LOOK).await,
            ordered => return ordered,
        }
    }
}

async fn order_back(client: &Client, reason: &str) -> anyhow::Result<Stage> {
    let status: Answer<GuideStatus> = client.get(PATH).await?;
    // A fleet that has not reached Shadow stays at its stage. A rollback to a later stage would be rejected, and the
    // flip would continue.
    let goal = status.epoch.as_ref().map_or(Stage::Shadow, |epoch| epoch.stage.min(Stage::Shadow));
    let reason = format!("the check failed: {reason}");
    give(client, &GuideOrder { back: true, reason, ..GuideOrder::to(goal) }).await?;
    Ok(goal)
}

/// Returns a progress bar that is visible only on a terminal.
fn bar(output: Format) -> ProgressBar {
    if matches!(output, Format::Json) {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {bar:24} {msg} ({elapsed})");
    ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Updates the bar with the number of nodes that have reached the next stage.
fn show_progress(bar: &ProgressBar, status: &GuideStatus) {
    let Some(epoch) = &status.epoch else { return };
    let next = match &epoch.step {
        Step::Prepare { next } | Step::Commit { next, .. } => *next,
        Step::Rest | Step::Return => epoch.stage,
    };
    let there = status.fleet.nodes.values().flatten().filter(|ack| ack.stage == next).count();
    bar.set_length(status.fleet.nodes.len() as u64);
    bar.set_position(there as u64);
    bar.set_message(format!("{there} of {} nodes at stage {next}, target {}", status.fleet.nodes.len(), epoch.goal));
}

/// Describes the fleet's current step in one line.
fn progress(status: &GuideStatus) -> String {
    let Some(epoch) = &status.epoch else { return "no decisions yet".to_owned() };
    let what = match &epoch.step {
        Step::Rest => format!("all nodes are at {}", epoch.stage),
        Step::Prepare { next } => format!("{} → {next}: checking gates", epoch.stage),
        Step::Commit { next, only: Some(only) } => {
            format!("{} → {next}: {} first", epoch.stage, only.iter().cloned().collect::<Vec<_>>().join(", "))
        }
        Step::Commit { next, only: None } => format!("{} → {next}: switching all nodes", epoch.stage),
        Step::Return => format!("rolling back to {}", epoch.stage),
    };
    let waits = status.waits.iter().take(3).cloned().collect::<Vec<_>>().join("; ");
    if waits.is_empty() { what } else { format!("{what}; waiting for {waits}") }
}

fn text(status: &GuideStatus) -> String {
    let mut table = Table::new(&["NODE", "STAGE", "GATES CLOSED"]);
    for (node, ack) in &status.fleet.nodes {
        let closed = ack.as_ref().map(|ack| ack.closed.keys().cloned().collect::<Vec<_>>().join(", "));
        let at = ack.as_ref().map_or("no response", |ack| ack.stage.as_str());
        table.row([cell(node), cell(at), cell(closed.unwrap_or_default())]);
    }
    for node in &status.fleet.gone {
        table.row([cell(node), cell("not seen"), cell("")]);
    }
    let mut text = table.into_text();
    if let Some(epoch) = &status.epoch {
        text += &by_hand(status, (epoch.from, epoch.to), epoch.stage);
        if epoch.stage != epoch.goal || !epoch.reason.is_empty() {
            text += &format!("{}: {}\n", escape(&epoch.issuer), escape(&epoch.reason));
        }
    }
    for (step, word) in status.next_steps.iter().zip(["next"].into_iter().chain(std::iter::repeat("or"))) {
        text += &format!("{word}: {}\n", escape(step));
    }
    text
}

/// Prints the plan for reaching `goal`.
pub(crate) async fn plan(client: &Client, goal: Stage, output: Format) -> anyhow::Result<ExitCode> {
    let status: Answer<GuideStatus> = client.get(PATH).await?;
    let order = GuideOrder { back: goal < reached(&status), ..GuideOrder::to(goal) };
    Outlook::ask(client, order, Duration::ZERO).await?.print(output)
}

//! Guided migration commands (`annulus migrate mirror`, `flip` and so on): send an order to one node, which leads the
//! fleet, and show its progress.

use std::collections::BTreeSet;
use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use annulus::http::types::{GuideOrder, GuideStatus, Rings};
use annulus::internal::{format_duration, parse_duration};
use annulus::migration::{Countdown, Epoch, Stage, Step};
use annulus_core::cold::CollectMap as _;
use annulus_core::guide::check_sequence;
use annulus_core::wording::list_with;
use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressStyle};
use reqwest::Method;

use super::canary::{CanarySelector, select};
use super::confirm::{confirm, is_interactive};
use super::health_check::Check;
use super::next_steps::GUIDE_PATH;
use super::plan::{MigrationPlan, manual_steps};
use super::position::Position;
use super::preflight::gate_warnings;
use super::retirement::{self, WithRetirement};
use crate::client::{ApiResponse, Client, NodeArgs};
use crate::output::log::print_stderr;
use crate::output::table::Table;
use crate::output::{Format, cell, escape, print_text, whole_seconds};

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which an unchanged progress line is printed again with the time left.
const REPRINT_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum interval between progress lines that differ only in their numbers.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// Consecutive polls without a leader after which the leader is considered gone.
const MAX_LEADERLESS_POLLS: u32 = 30;

/// How long to keep retrying a node that stops responding. It may be busy with its own flip and still be leading.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(15);

const NODE_STOPPED: &str = "the node stopped responding in the middle of the migration. Repeat this command on another \
                            node, with --node URL, and it continues from the last decision";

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
    /// Make the dry run exit with 1 if its first step is blocked, or the data does not fit the new store.
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Wait until this time before starting, for example 2027-01-31T02:00:00Z. The command must keep running.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_rfc3339)]
    at: Option<SystemTime>,
    /// Return as soon as the node accepts the order, without waiting for the fleet.
    #[arg(long)]
    no_wait: bool,
    /// Whether the operator must confirm the seal.
    #[arg(skip)]
    confirms: bool,
}

/// Canary options of `migrate flip`.
#[derive(Debug, clap::Args)]
pub(crate) struct CanaryArgs {
    /// Flip these nodes first and monitor them before the rest follow. A comma-separated list of node ids, `zone=NAME`,
    /// or a percentage such as `5%`. The fleet rolls back if a canary stays unready or its two stores diverge.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    canary: Vec<CanarySelector>,
    /// How long to monitor the canaries. Default: 30s.
    #[arg(long, value_name = "DURATION", requires = "canary", value_parser = parse_duration)]
    soak: Option<Duration>,
}

pub(crate) fn gate(text: &str) -> Result<(String, String), String> {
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

    /// Seals the migration. On a terminal, asks for confirmation first unless `yes` is set.
    pub(crate) async fn seal(self, target: &NodeArgs, yes: bool, output: Format) -> anyhow::Result<ExitCode> {
        let confirms = !yes && is_interactive();
        Self { confirms, ..self }.run(target, (Stage::Sealed, false), output).await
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
            check.verify().await?;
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
            let status: ApiResponse<GuideStatus> = client.get(GUIDE_PATH).await?;
            let stage = Position::read(&client, &status, goal).await?.stage;
            // The node checks this too, but only after the question, and not in a dry run.
            check_sequence(stage, goal).map_err(anyhow::Error::msg)?;

            let asks = self.confirms && !self.dry_run && stage < Stage::Sealed;
            // The final report has the warning too, but it comes after the question, and never with `--no-wait`.
            if let Some(epoch) = status.epoch.as_ref().filter(|_| asks || self.no_wait)
                && let Some(warning) = retirement::warning(&retirement::fetch(&client, epoch.from).await)
            {
                print_stderr(&warning);
            }
            if asks {
                let warning = "Sealing stops all writes to the old store and cannot be undone.";
                confirm("the seal", warning, io::stdin().lock())?;
                // The answer may come after a rollback and another flip, which the operator has not observed.
                let now: ApiResponse<GuideStatus> = client.get(GUIDE_PATH).await?;
                anyhow::ensure!(
                    now.epoch == status.epoch,
                    "nothing was changed: the migration has moved on since the question. Check `annulus migrate log`, \
                     then repeat the command"
                );
            }
        }
        let (selectors, soak_ms) = canary.map(|canary| (canary.canary, canary.soak)).unwrap_or_default();
        let mut order = GuideOrder {
            back,
            reason: self.reason,
            canary: first(&client, &selectors).await?,
            soak_ms: soak_ms.map(|soak| soak.as_millis() as u64),
            overrides: self.overrides.into_iter().collect_map(),
            ..GuideOrder::to(goal)
        };
        if self.dry_run {
            let checked = check.map_or(Duration::ZERO, |mut check| check.remaining());
            let plan = MigrationPlan::build(&client, order, checked).await?;
            let code = plan.print(output)?;
            return Ok(if self.exit_code && !plan.safe { ExitCode::FAILURE } else { code });
        }
        if let Some(at) = self.at {
            let wait = at
                .duration_since(SystemTime::now())
                .ok()
                .context("the time given with --at is in the past; omit --at to start now")?;
            // Validate the order now, while the operator is still at the terminal.
            send_order(&client, &GuideOrder { check_only: true, ..order.clone() }).await?;
            print_stderr(&format!("annulus: begins in {}", format_duration(Duration::from_secs(wait.as_secs()))));
            tokio::time::sleep(wait).await;
            let gone = "the node stopped responding before the time in --at, so nothing has begun. Repeat this command \
                        on another node, with --node URL";
            client.get::<GuideStatus>(GUIDE_PATH).await.context(gone)?;
            // Membership may have changed during the wait.
            order.canary = first(&client, &selectors).await?;
        }
        let status = send_order(&client, &order).await?;
        if self.no_wait {
            output.print(&status, || text(&status))?;
            return Ok(ExitCode::SUCCESS);
        }
        follow(&client, Some(goal), check, output).await
    }
}

/// Resolves `--canary` to node ids.
async fn first(client: &Client, selectors: &[CanarySelector]) -> anyhow::Result<BTreeSet<String>> {
    if selectors.is_empty() {
        return Ok(BTreeSet::new());
    }
    let status: ApiResponse<GuideStatus> = client.get(GUIDE_PATH).await?;
    let rings: ApiResponse<Rings> = client.get("/api/v1/rings").await?;
    let instances = rings.rings.iter().flat_map(|ring| &ring.instances);
    let zones = instances.map(|instance| (instance.id.clone(), instance.zone.clone())).collect_map();
    let nodes: Vec<&str> = status.fleet.nodes.keys().map(String::as_str).collect();
    let picked = select(selectors, &nodes, &status.node, &zones).map_err(anyhow::Error::msg)?;
    if picked.contains(&status.node) && picked.len() < nodes.len() {
        print_stderr(&format!(
            "annulus: {} is both the leader and a canary. If the flip crashes that node, no node will roll the \
             fleet back. Choose another leader with --node",
            escape(&status.node)
        ));
    }
    Ok(picked)
}

async fn send_order(client: &Client, order: &GuideOrder) -> anyhow::Result<ApiResponse<GuideStatus>> {
    client.request(Method::POST, GUIDE_PATH, Some(serde_json::to_string(order)?)).await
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
    let mut has_warned = false;
    let mut shown = String::new();
    let mut alone = 0;
    let mut called_back = false;
    let mut heard = None;
    let bar = bar(output);
    let mut shown_at = Instant::now();
    loop {
        let failed = match &mut check {
            Some(check) => check.poll().await.err(),
            None => None,
        };
        if let Some(reason) = failed {
            print_stderr(&format!("annulus: the check failed, rolling back: {}", escape(&reason)));
            let ordered = roll_back(client, &reason).await;
            let stage = ordered
                .context("the rollback could not be started; run `annulus migrate rollback` against another node")?;
            check = None;
            called_back = true;
            goal = Some(stage);
        }
        let status: ApiResponse<GuideStatus> = match client.get(GUIDE_PATH).await {
            // Tolerate a briefly unresponsive node, so that the health check keeps running.
            Err(_) if heard.is_some_and(|heard: Instant| heard.elapsed() < UNRESPONSIVE_TIMEOUT) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            // A failure of the first request of `watch` is no sign that the node has stopped.
            answer if goal.is_none() && heard.is_none() => answer?,
            answer => answer.context(NODE_STOPPED)?,
        };
        heard = Some(Instant::now());
        // Some warnings arise during the backfill and end with the flip.
        let is_at_shadow = status.epoch.as_ref().is_some_and(|epoch| epoch.stage == Stage::Shadow);
        if goal == Some(Stage::Flipped) && is_at_shadow && !has_warned {
            for warning in gate_warnings(client).await.unwrap_or_default() {
                bar.suspend(|| print_stderr(&format!("annulus: warning: {}", escape(&warning))));
                has_warned = true;
            }
        }
        let line = progress(&status);
        let left = status.countdown.filter(|_| !status.waits.is_empty()).map(time_left).unwrap_or_default();
        // Without a terminal there is no bar to show the countdown, so the line is repeated.
        let repeats = bar.is_hidden() && !left.is_empty() && shown_at.elapsed() >= REPRINT_INTERVAL;
        let words = |line: &str| line.replace(char::is_numeric, "");
        let is_new = line != shown && (words(&line) != words(&shown) || shown_at.elapsed() >= COUNT_INTERVAL);
        // JSON output has only the final status.
        if matches!(output, Format::Text) && (is_new || repeats) {
            bar.suspend(|| print_text(&format!("{}{left}", escape(&line))))?;
            shown = line;
            shown_at = Instant::now();
        }
        let is_over = !status.leads && status.epoch.as_ref().is_none_or(Epoch::is_at_goal);
        let leads = status.leads || status.fleet.nodes.values().flatten().any(|ack| ack.leads);
        alone = if leads { 0 } else { alone + 1 };
        anyhow::ensure!(
            is_over || alone < MAX_LEADERLESS_POLLS,
            "the migration has no leader. Run the command again against any node; `annulus migrate log` shows the \
             decisions so far"
        );
        let is_there = status.epoch.as_ref().is_some_and(|epoch| goal.is_none_or(|goal| epoch.stage == goal));
        let checked =
            check.as_mut().filter(|_| is_over && is_there).map(Check::remaining).filter(|left| !left.is_zero());
        let checking = checked.map(|left| format!("; the check ends in {}", whole_seconds(left.as_millis() as u64)));
        show_progress(&bar, &status, &checking.unwrap_or(left));
        if is_over && checked.is_none() {
            bar.finish_and_clear();
            let retirement = match status.epoch.as_ref().filter(|epoch| epoch.stage >= Stage::Sealed) {
                Some(epoch) => Some(retirement::fetch(client, epoch.from).await),
                None => None,
            };
            let uses = retirement.as_ref().map(retirement::text).unwrap_or_default();
            let json = WithRetirement { output: &status, retirement: retirement.as_ref() };
            output.print(&json, || text(&status) + &uses)?;
            return Ok(if is_there && !called_back { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Orders a rollback from any point of the flip and returns the target stage. Retries, so that one lost response does
/// not leave an unhealthy fleet on the new store.
async fn roll_back(client: &Client, reason: &str) -> anyhow::Result<Stage> {
    let begun = Instant::now();
    loop {
        match send_rollback(client, reason).await {
            Err(_) if begun.elapsed() < UNRESPONSIVE_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            ordered => return ordered,
        }
    }
}

async fn send_rollback(client: &Client, reason: &str) -> anyhow::Result<Stage> {
    let status: ApiResponse<GuideStatus> = client.get(GUIDE_PATH).await?;
    // Roll back to Shadow, or keep the current stage if the fleet has not reached Shadow yet. The node would reject a
    // rollback to a later stage, and the flip would continue.
    let goal = status.epoch.as_ref().map_or(Stage::Shadow, |epoch| epoch.stage.min(Stage::Shadow));
    let reason = format!("the check failed: {reason}");
    send_order(client, &GuideOrder { back: true, reason, ..GuideOrder::to(goal) }).await?;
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

/// Formats a countdown as the end of a progress line.
fn time_left(countdown: Countdown) -> String {
    let seconds = |ms: u64| whole_seconds(ms.saturating_add(999));
    let timeout = seconds(countdown.timeout_ms);
    match (countdown.soak_ms, countdown.steady_ms) {
        (Some(soak), _) => format!("; the soak ends in {}", seconds(soak)),
        (None, Some(steady)) => format!("; the ring is steady in {}, the step times out in {timeout}", seconds(steady)),
        (None, None) => format!("; the step times out in {timeout} without progress"),
    }
}

/// Updates the bar with the number of nodes that have reached the next stage, and the time left.
fn show_progress(bar: &ProgressBar, status: &GuideStatus, left: &str) {
    let Some(epoch) = &status.epoch else { return };
    let next = match &epoch.step {
        Step::Prepare { next } | Step::Commit { next, .. } => *next,
        Step::Rest | Step::Return => epoch.stage,
    };
    let there = status.fleet.nodes.values().flatten().filter(|ack| ack.stage == next).count();
    bar.set_length(status.fleet.nodes.len() as u64);
    bar.set_position(there as u64);
    let nodes = status.fleet.nodes.len();
    bar.set_message(format!("{there} of {nodes} nodes at stage {next}, target {}{left}", epoch.goal));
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
    let waits = list_with("; ", status.fleet.group_waits(&status.waits), 3);
    if waits.is_empty() { what } else { format!("{what}; waiting for {waits}") }
}

fn text(status: &GuideStatus) -> String {
    let mut table = Table::new(&["NODE", "STAGE", "GATES NOT OPEN"]);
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
        text += &manual_steps(status, (epoch.from, epoch.to), epoch.stage);
        if epoch.stage != epoch.goal || !epoch.reason.is_empty() {
            text += &format!("reason from {}: {}\n", escape(&epoch.issuer), escape(&epoch.reason));
        }
    }
    for (step, word) in status.next_steps.iter().zip(["next"].into_iter().chain(std::iter::repeat("or"))) {
        text += &format!("{word}: {}\n", escape(step));
    }
    text
}

/// Prints the plan for reaching `goal`.
pub(crate) async fn plan(client: &Client, goal: Stage, output: Format) -> anyhow::Result<ExitCode> {
    let status: ApiResponse<GuideStatus> = client.get(GUIDE_PATH).await?;
    let stage = Position::read(client, &status, goal).await?.stage;
    let order = GuideOrder { back: goal < stage, ..GuideOrder::to(goal) };
    MigrationPlan::build(client, order, Duration::ZERO).await?.print(output)
}

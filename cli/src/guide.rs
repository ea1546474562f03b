//! `annulus migrate mirror`, `flip` and the like: one node leads the whole fleet, and this shows how it gets on.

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

/// How often the node is asked how it gets on.
const LOOK: Duration = Duration::from_millis(500);

/// After so many looks at a fleet that nobody leads, whoever did is gone.
const LEADERLESS: u32 = 30;

/// How long a node that answered before may be silent. It may be busy with its own flip, and leads on.
const SILENT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(crate) struct LeadArgs {
    /// Why; it stands in the log.
    #[arg(long, default_value = "")]
    reason: String,
    /// Let a gate count as open, with the reason: `size=one value, which nobody needs`. May be given several times.
    #[arg(long = "override", value_name = "GATE=REASON", value_parser = gate)]
    overrides: Vec<(String, String)>,
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
    /// Give the order at this time, for example 2027-01-31T02:00:00Z, and wait here until then.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_rfc3339)]
    at: Option<SystemTime>,
    /// Return when it is decided, and do not wait for the fleet.
    #[arg(long)]
    no_wait: bool,
}

/// Who flips before all others.
#[derive(Debug, clap::Args)]
pub(crate) struct CanaryArgs {
    /// Who flips first, and is watched before the others follow: ids of nodes, `zone=NAME`, or a share such as `5%`;
    /// separated by commas. When one of them is not ready for a while, or the two stores no longer agree there, all go
    /// back.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    canary: Vec<Pick>,
    /// How long those are watched. Default: half a minute.
    #[arg(long, value_name = "DURATION", requires = "canary", value_parser = parse_duration)]
    soak: Option<Duration>,
}

fn gate(text: &str) -> Result<(String, String), String> {
    let (gate, reason) = text.split_once('=').ok_or("write it as gate=reason")?;
    if reason.trim().is_empty() { Err("say why".to_owned()) } else { Ok((gate.to_owned(), reason.to_owned())) }
}

impl LeadArgs {
    /// Has the fleet go to a stage, and shows how it gets there. Exits with 1 when it does not.
    pub(crate) async fn run(
        self,
        target: &NodeArgs,
        direction: (Stage, bool),
        output: Format,
    ) -> anyhow::Result<ExitCode> {
        self.lead(target, direction, None, None, output).await
    }

    /// Has the fleet read the new store: some nodes first, and all only while a check says that they are well.
    pub(crate) async fn flip(
        self,
        target: &NodeArgs,
        canary: CanaryArgs,
        check: Option<Check>,
        output: Format,
    ) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(
            !(self.no_wait && check.is_some()),
            "--check watches over the flip, and --no-wait does not stay"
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
                .context("the time of --at is over: leave it out to begin now")?;
            // What is wrong with the order is said while somebody is there.
            give(&client, &GuideOrder { check_only: true, ..order.clone() }).await?;
            complain(&format!("annulus: begins in {}", format_duration(Duration::from_secs(wait.as_secs()))));
            tokio::time::sleep(wait).await;
            // Nodes may have come and gone.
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

/// Nobody gives the old store up by a command that was given too early: what leads there is watched, and can be undone.
fn has_come_to(goal: Stage, stage: Stage) -> anyhow::Result<()> {
    anyhow::ensure!(
        goal != Stage::Clean || stage >= Stage::Sealed,
        "the fleet is at {stage}, where the old store is still in use: `annulus migrate seal` gives it up first, \
         without a way back"
    );
    anyhow::ensure!(
        stage >= Stage::Flipped,
        "the fleet is at {stage}, where the old store is still read: `annulus migrate flip` has it read the new one \
         first, with a way back"
    );
    Ok(())
}

/// The nodes that are to flip first.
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
            "annulus: {} leads and goes first: if it dies of the flip, nobody sends the fleet back. Better name another \
             one with --node",
            escape(&status.node)
        ));
    }
    Ok(picked)
}

async fn give(client: &Client, order: &GuideOrder) -> anyhow::Result<Answer<GuideStatus>> {
    client.ask(Method::POST, PATH, Some(serde_json::to_string(order)?)).await
}

/// What a command prints as JSON, with the commands that make sense now.
#[derive(Serialize)]
pub(crate) struct WithNextSteps<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    next_steps: Vec<String>,
}

/// Adds the next steps to an answer: none where the node is not guided, and text is not worth the question.
pub(crate) async fn with_next_steps<'a, T>(client: &Client, answer: &'a T, output: Format) -> WithNextSteps<'a, T> {
    let status = match output {
        Format::Json => client.get::<GuideStatus>(PATH).await.ok(),
        Format::Text => None,
    };
    WithNextSteps { answer, next_steps: status.map(|status| status.next_steps.clone()).unwrap_or_default() }
}

/// Shows how the fleet gets on, until nobody leads any more.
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
            complain(&format!("annulus: the check failed, so the fleet goes back: {}", escape(&reason)));
            let ordered = call_back(client, &reason).await;
            let stage = ordered
                .context("the fleet is not led back yet; have another node do it: `annulus migrate rollback`")?;
            (check, called_back, goal) = (None, true, Some(stage));
        }
        let status: Answer<GuideStatus> = match client.get(PATH).await {
            // A check goes on watching.
            Err(_) if heard.is_some_and(|heard: Instant| heard.elapsed() < SILENT) => {
                tokio::time::sleep(LOOK).await;
                continue;
            }
            answer => answer?,
        };
        heard = Some(Instant::now());
        let line = progress(&status);
        // Programs are told of the end alone.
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
            "nobody leads the fleet any more: give the command again, to any node; `annulus migrate log` has what was decided"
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

/// Has the fleet read the old store again, wherever it is in its flip. Returns the stage that it goes to. It is tried
/// more than once: one lost answer must not leave the fleet where it fares badly.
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
    // Before Shadow it stays where it is: an order to go back to what is ahead is refused, and the flip would go on.
    let goal = status.epoch.as_ref().map_or(Stage::Shadow, |epoch| epoch.stage.min(Stage::Shadow));
    let reason = format!("the check failed: {reason}");
    give(client, &GuideOrder { back: true, reason, ..GuideOrder::to(goal) }).await?;
    Ok(goal)
}

/// On a terminal a bar below the lines; elsewhere it is not seen.
fn bar(output: Format) -> ProgressBar {
    if matches!(output, Format::Json) {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {bar:24} {msg} ({elapsed})");
    ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// How many nodes are where the fleet goes.
fn show_progress(bar: &ProgressBar, status: &GuideStatus) {
    let Some(epoch) = &status.epoch else { return };
    let next = match &epoch.step {
        Step::Prepare { next } | Step::Commit { next, .. } => *next,
        Step::Rest | Step::Return => epoch.stage,
    };
    let there = status.fleet.nodes.values().flatten().filter(|ack| ack.stage == next).count();
    bar.set_length(status.fleet.nodes.len() as u64);
    bar.set_position(there as u64);
    bar.set_message(format!("{there} of {} at {next}, to {}", status.fleet.nodes.len(), epoch.goal));
}

/// What the fleet does now, in one line.
fn progress(status: &GuideStatus) -> String {
    let Some(epoch) = &status.epoch else { return "nothing was decided yet".to_owned() };
    let what = match &epoch.step {
        Step::Rest => format!("all are at {}", epoch.stage),
        Step::Prepare { next } => format!("{} → {next}: every node is asked", epoch.stage),
        Step::Commit { next, only: Some(only) } => {
            format!("{} → {next}: {} first", epoch.stage, only.iter().cloned().collect::<Vec<_>>().join(", "))
        }
        Step::Commit { next, only: None } => format!("{} → {next}: all go", epoch.stage),
        Step::Return => format!("back to {}", epoch.stage),
    };
    let waits = status.waits.iter().take(3).cloned().collect::<Vec<_>>().join("; ");
    if waits.is_empty() { what } else { format!("{what}; waits for {waits}") }
}

fn text(status: &GuideStatus) -> String {
    let mut table = Table::new(&["NODE", "AT", "GATES CLOSED"]);
    for (node, ack) in &status.fleet.nodes {
        let closed = ack.as_ref().map(|ack| ack.closed.keys().cloned().collect::<Vec<_>>().join(", "));
        let at = ack.as_ref().map_or("not heard of", |ack| ack.stage.as_str());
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

/// What an order would do.
pub(crate) async fn plan(client: &Client, goal: Stage, output: Format) -> anyhow::Result<ExitCode> {
    let status: Answer<GuideStatus> = client.get(PATH).await?;
    let order = GuideOrder { back: goal < reached(&status), ..GuideOrder::to(goal) };
    Outlook::ask(client, order, Duration::ZERO).await?.print(output)
}

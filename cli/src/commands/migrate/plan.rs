//! The plan of a guided migration, for `migrate plan` and `--dry-run`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use annulus::config::{StoreKind, StoreName, TokenStrategy};
use annulus::http::types::{GuideLog, GuideOrder, GuideStatus, Preflight, Rings, StoreKeys};
use annulus::internal::{format_duration, parse_duration};
use annulus::migration::{Blocker, FlipVerdict, Objection, ParityReport, Retirement, Stage};
use annulus_core::guide::{LastCheck, StepCheck, check_not_rolling_back, retarget};
use annulus_core::migration::gate_table::{PARITY, RESPONSE, ROLLBACK, STEADY};
use annulus_core::wording::{list, percent};
use serde::{Deserialize, Serialize};

use super::estimate::Estimate;
use super::position::Position;
use super::waits::{Timing, UsualWaits};
use super::{preflight, progress, retirement};
use crate::client::{ApiResponse, Client};
use crate::output::{Format, escape};

/// Encoded size of a token, as a varint.
const TOKEN_BYTES: u64 = 5;

/// Approximate encoded size of an instance without its tokens: names, address and timestamps.
const INSTANCE_BYTES: u64 = 80;

/// A preview of how the fleet would carry out a migration order.
#[derive(Debug, Serialize)]
pub(crate) struct MigrationPlan {
    /// The stages from the current one to the goal.
    way: Vec<Stage>,
    /// Whether the goal can be reached from the current stage.
    possible: bool,
    /// Whether the goal is possible, nothing blocks the first step, and the data is not known to be too large.
    pub(super) safe: bool,
    /// The reason why the node would refuse the order while another is in progress.
    refusal: Option<String>,
    #[serde(flatten)]
    estimate: Estimate,
    #[serde(flatten)]
    verdict: FlipVerdict,
    /// The error of the final comparison, if it failed without blocking the step.
    parity_error: Option<String>,
    /// The warnings of the queried node's gates.
    warnings: Vec<String>,
    /// The nodes that must agree to each step.
    nodes: BTreeSet<String>,
    /// The nodes that would flip first.
    canary: BTreeSet<String>,
    /// Members that do not take part in guided migrations, and so must be reconfigured manually.
    others: BTreeSet<String>,
    /// Each node's closed gates, with the reasons.
    objections: BTreeMap<String, BTreeMap<String, Objection>>,
    /// Nodes that have not responded and would block the migration.
    silent: BTreeSet<String>,
    /// An error message if the node sees at most half of the fleet, and so cannot lead the migration.
    minority: Option<String>,
    /// Number of keys that the backfill copies.
    keys: usize,
    /// Estimated size of all rings, in bytes.
    bytes: u64,
    /// Estimated extra heartbeat traffic while both stores are written, in bytes per second.
    bytes_per_s: u64,
    /// Fraction of keys (0 to 1) whose first owner would change at the flip. Known only while both stores are written.
    owners_moved: Option<f64>,
    /// The final runtime file setting for the members in `others`.
    by_hand: Option<String>,
    /// Estimated duration of the command in seconds, including the usual waits for gates, the soak and the check.
    takes_s: u64,
    /// How long the ring must be unchanged before the flip, if the plan includes one.
    steady_for: Option<String>,
    /// Rings in which the node would generate new tokens at the restart that ends the migration.
    new_tokens_at_restart: Vec<String>,
    /// A warning about application keys, if the migration leads to gossip.
    #[serde(skip_serializing_if = "Option::is_none")]
    cas_warning: Option<String>,
    /// The current uses of the old store, unless the plan returns to it or reverses a finished migration.
    #[serde(skip_serializing_if = "Option::is_none")]
    retirement: Option<Retirement>,
    /// Suggested next commands.
    next_steps: Vec<String>,
}

/// Returns instructions for editing the runtime file of members that do not take part in guided migrations, or an empty
/// string if there are no such members.
pub(crate) fn manual_steps(status: &GuideStatus, (from, to): (StoreName, StoreName), stage: Stage) -> String {
    if status.fleet.others.is_empty() {
        return String::new();
    }
    let runtime = stage.runtime(from, to);
    let others = status.fleet.others.iter().cloned().collect::<Vec<_>>().join(", ");
    format!(
        "edit the runtime file of {} by hand to contain multi_kv_config: {{ mirror_enabled: {}, primary: {} }}\n",
        escape(&others),
        runtime.mirror_enabled.unwrap_or_default(),
        runtime.primary.unwrap_or(from),
    )
}

/// Returns the objections behind those blockers that the nodes reported.
fn objections(guide: &GuideStatus, blockers: &[Blocker]) -> BTreeMap<String, BTreeMap<String, Objection>> {
    let mut found = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (node, gate) in blockers.iter().filter_map(|blocker| Some((blocker.node.as_ref()?, &blocker.gate))) {
        let reported = guide.fleet.nodes.get(node).and_then(|ack| ack.as_ref()?.closed.get(gate).cloned());
        if let Some(objection) = reported.or((gate == ROLLBACK).then_some(Objection::NoWayBack { age_ms: None })) {
            found.entry(node.clone()).or_default().insert(gate.clone(), objection);
        }
    }
    found
}

/// Returns a warning that `cas` is not a lock in gossip, unless the node's store is known to have no application keys.
async fn cas_warning(client: &Client) -> Option<String> {
    /// The plan must not wait long for a store that is down.
    const TIMEOUT: Duration = Duration::from_secs(3);
    const MAX_LISTED_KEYS: usize = 5;
    let listed = tokio::time::timeout(TIMEOUT, client.get::<StoreKeys>("/api/v1/kv?application=true")).await;
    let finding = match listed {
        Ok(Ok(listed)) if listed.keys.is_empty() => return None,
        Ok(Ok(listed)) => {
            format!("the fleet has application keys ({})", list(&listed.keys, MAX_LISTED_KEYS))
        }
        Ok(Err(error)) => format!("could not check for application keys ({error})"),
        Err(_) => "could not check for application keys (the request timed out)".to_owned(),
    };
    Some(format!(
        "{finding}. In gossip, compare-and-swap is not a lock: several nodes can succeed on the same key. Locks, \
         leader election and unique counters need leases, or a separate Consul or etcd client"
    ))
}

/// The parts of a node's configuration that the plan needs.
#[derive(Deserialize)]
struct Settings {
    rings: Vec<RingSettings>,
    migration: MigrationSettings,
}

#[derive(Deserialize)]
struct MigrationSettings {
    steady_for: String,
}

#[derive(Deserialize)]
struct RingSettings {
    name: String,
    join: bool,
    heartbeat_period: String,
    tokens_file_path: String,
    unregister_on_shutdown: bool,
    token_generation_strategy: TokenStrategy,
}

impl Settings {
    fn timing(&self) -> Timing {
        Timing {
            heartbeat_period: self.rings.iter().map(RingSettings::period).max().unwrap_or_default(),
            steady_for: parse_duration(&self.migration.steady_for).unwrap_or_default(),
        }
    }
}

impl RingSettings {
    fn period(&self) -> Duration {
        parse_duration(&self.heartbeat_period).unwrap_or_default()
    }

    fn regenerates_tokens(&self) -> bool {
        let are_kept = !self.tokens_file_path.is_empty() || !self.unregister_on_shutdown;
        self.join && !are_kept && self.token_generation_strategy == TokenStrategy::Balanced
    }
}

impl MigrationPlan {
    /// Builds the plan from a node's state. `checked` is how long the user's health check would run after the last
    /// step.
    pub(crate) async fn build(client: &Client, order: GuideOrder, checked: Duration) -> anyhow::Result<Self> {
        let goal = order.goal;
        let guide: ApiResponse<GuideStatus> = client.get("/api/v1/migration/guide").await?;
        if let Some(reason) = guide.fleet.misnamed(&order.canary, &order.overrides) {
            anyhow::bail!("{}", escape(&reason));
        }
        let Position { stage, stores, running, status } = Position::read(client, &guide, goal).await?;
        let rings: ApiResponse<Rings> = client.get("/api/v1/rings").await?;
        let settings: ApiResponse<Settings> = client.get("/config").await?;
        let mut at = stage;
        let mut way = vec![at];
        while let Some(next) = at.toward(goal).filter(|next| order.back == (*next < at)) {
            way.push(next);
            at = next;
        }
        let size = |tokens: usize| INSTANCE_BYTES + TOKEN_BYTES * tokens as u64;
        let sizes = rings.rings.iter().map(|ring| ring.instances.iter().map(|one| size(one.tokens)).sum::<u64>());
        let sizes: Vec<u64> = sizes.collect();
        let rates =
            sizes.iter().zip(&settings.rings).map(|(size, ring)| *size as f64 / ring.period().as_secs_f64().max(1.0));
        let by_hand = Some(manual_steps(&guide, stores, at)).filter(|text| !text.is_empty());
        let check = StepCheck { fleet: &guide.fleet, stores, overrides: &order.overrides };
        let mut verdict = check.preview(running.as_ref(), &way);
        let mut parity_error = None;
        let log: ApiResponse<GuideLog> = client.get("/api/v1/migration/log").await?;
        let mut comparison_took = None;
        // Compare the stores once nothing else blocks. The leader of a flip relies on the nodes' last comparisons.
        let has_last_check = LastCheck::of(&log.epochs.clone().into(), &way, &order.overrides).is_some();
        let checks_parity = way.starts_with(&[Stage::Shadow, Stage::Flipped]) && !order.overrides.contains_key(PARITY);
        if (has_last_check || checks_parity) && verdict.is_safe() {
            let started = Instant::now();
            let compared = progress::get::<ParityReport>(client, super::PARITY).await;
            comparison_took = Some(started.elapsed());
            let unfinished = compared.as_ref().err().and_then(preflight::unfinished_comparison);
            let compared = compared.map_err(|error| format!("{error:#}"));
            let blocker = if has_last_check {
                LastCheck::blocker(compared.as_deref().map_err(String::as_str))
            } else {
                let node: ApiResponse<Preflight> = client.get(preflight::PATH).await?;
                let closed = node.gates.iter().find(|gate| gate.name == PARITY && !gate.open);
                closed.map(|gate| Blocker::of_fleet(PARITY, gate.state(), gate.reason.clone()))
            };
            verdict.blockers.extend(blocker.or(unfinished));
            parity_error = compared.err().filter(|_| verdict.is_safe());
        }

        let measures = !order.back && stage < Stage::Flipped;
        let estimate = if measures { Estimate::fetch(client).await } else { Estimate::default() };
        let waits = UsualWaits::of(&guide, stage, &order, &settings.timing());
        let takes = estimate.duration(&way[1..], &order, &waits, comparison_took, status.backfill.verified);
        let refusal = running.as_ref().and_then(|latest| {
            retarget((&latest.id(), latest), goal).and_then(|_| check_not_rolling_back(latest, goal)).err()
        });

        let flips = !order.back && way[1..].contains(&Stage::Flipped) && !order.overrides.contains_key(STEADY);
        let draw_anew = settings.rings.iter().filter(|ring| !order.back && ring.regenerates_tokens());
        let to_gossip = !order.back && stores.1 == StoreKind::Memberlist;
        // Until the way back has begun, the node reports on the finished migration, whose old store is now the target.
        let old = stores.0;
        let retirement = if order.back { None } else { Some(retirement::fetch(client, old).await) };
        let follows_another = running.is_none() && guide.epoch.as_ref().is_some_and(|last| last.stage == Stage::Clean);
        Ok(Self {
            retirement: retirement.filter(|retirement| retirement.store == old),
            cas_warning: if to_gossip { cas_warning(client).await } else { None },
            steady_for: flips.then(|| settings.migration.steady_for.clone()),
            new_tokens_at_restart: draw_anew.map(|ring| ring.name.clone()).collect(),
            takes_s: takes.saturating_add(checked).as_secs_f64().round() as u64,
            next_steps: if follows_another && stage == Stage::Wired {
                vec!["annulus migrate mirror".to_owned()]
            } else {
                guide.next_steps.clone()
            },
            possible: at == goal,
            safe: at == goal && refusal.is_none() && verdict.is_safe() && !estimate.is_too_large(),
            refusal,
            nodes: guide.fleet.nodes.keys().cloned().collect(),
            others: guide.fleet.others.clone(),
            objections: objections(&guide, &verdict.blockers),
            verdict,
            parity_error,
            warnings: preflight::gate_warnings(client).await?,
            silent: guide.fleet.nodes.iter().filter(|(_, ack)| ack.is_none()).map(|(node, _)| node.clone()).collect(),
            minority: guide.fleet.minority(&order.overrides),
            keys: estimate.inventory.as_ref().map_or(status.backfill.keys, |inventory| inventory.keys),
            estimate,
            bytes: sizes.iter().sum(),
            bytes_per_s: rates.sum::<f64>() as u64,
            owners_moved: status.parity.map(|parity| parity.ownership_delta),
            way,
            canary: order.canary,
            by_hand,
        })
    }

    /// Prints the plan. Exits with 1 if the goal cannot be reached. Blockers do not change the exit code.
    pub(crate) fn print(&self, output: Format) -> anyhow::Result<ExitCode> {
        output.print(self, || self.text())?;
        Ok(if self.possible { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn text(&self) -> String {
        let way = self.way.iter().map(|stage| stage.as_str()).collect::<Vec<_>>().join(" → ");
        let nodes = self.nodes.iter().cloned().collect::<Vec<_>>().join(", ");
        let mut text = format!("stages: {way}\nnodes that must agree to each step: {}\n", escape(&nodes));
        if !self.possible {
            text += "the target stage cannot be reached from the current stage\n";
        }
        if let Some(refusal) = &self.refusal {
            text += &format!("{}\n", escape(refusal));
        }
        for stage in self.way.iter().skip(1) {
            text += &format!("  {stage:<8} {}\n", self.describe_stage(*stage));
        }
        text += &self.estimate.text();
        if !self.canary.is_empty() {
            let first = self.canary.iter().cloned().collect::<Vec<_>>().join(", ");
            text += &format!("canaries, which flip first: {}\n", escape(&first));
        }
        for Blocker { node, gate, state, reason, .. } in &self.verdict.blockers {
            let line = match (node.as_deref().unwrap_or("the fleet"), gate.as_str()) {
                (node, RESPONSE) => format!("{node} {reason}; check that it has migration.enabled and the same stores"),
                (node, _) => format!("{node} is blocked: {reason}"),
            };
            text += &format!("{} [{}: {state}]\n", escape(&line), escape(gate));
        }
        if let [_, next, _, ..] = self.way[..] {
            text += &format!("the nodes' gates were checked only for the step to {next}\n");
        }
        if let Some(error) = &self.parity_error {
            text += &format!("warning: {}: {}\n", preflight::EARLIER_COMPARISON, escape(error));
        }
        if let Some(by_hand) = &self.by_hand {
            text += by_hand;
        }
        for ring in &self.new_tokens_at_restart {
            text += &format!(
                "warning: ring {}: nodes generate new tokens when they restart, so the restart after the migration \
                 would move keys to other owners. Set rings[].tokens_file_path\n",
                escape(ring)
            );
        }
        for warning in self.warnings.iter().chain(&self.cas_warning) {
            text += &format!("warning: {}\n", escape(warning));
        }
        if let Some(steady_for) = &self.steady_for {
            text += &format!("the flip waits until the ring has not changed for {}\n", escape(steady_for));
        }
        text.extend(self.retirement.as_ref().map(retirement::text));
        if !self.possible {
            return text;
        }

        let unmeasured =
            if self.estimate.inventory_error.is_some() { ", plus an unknown time for the data" } else { "" };
        let limits = annulus_core::guide::Patience::default();
        let has_final_step = self.way.last().is_some_and(|goal| *goal >= Stage::Sealed);
        let exception = if has_final_step { ". A seal that all have agreed to is never rolled back" } else { "" };
        text + &format!(
            "would take about {} with the usual waits for gates{unmeasured}\n\
             a step is rolled back unless all nodes agree to it within {} of its last progress, and complete it \
             within {}{exception}\n",
            format_duration(Duration::from_secs(self.takes_s)),
            format_duration(limits.prepare),
            format_duration(limits.commit)
        )
    }

    /// Describes what happens at a stage.
    fn describe_stage(&self, stage: Stage) -> String {
        let comes_from_ahead = self.way.first().is_some_and(|first| *first > stage);
        match stage {
            Stage::Wired => stage.about().to_owned(),
            Stage::Dual if comes_from_ahead => stage.about().to_owned(),
            Stage::Dual => format!(
                "both stores are written: rings of about {} KB are copied, and heartbeats add about {} KB/s in total",
                self.bytes.div_ceil(1000),
                self.bytes_per_s.div_ceil(1000)
            ),
            Stage::Shadow if comes_from_ahead => "the old store is read again".to_owned(),
            Stage::Shadow => "every node confirms that the new store has all data".to_owned(),
            Stage::Flipped => match self.owners_moved {
                None => {
                    "the new store is read; once mirroring is on, this plan shows how many keys would change owners"
                        .to_owned()
                }
                Some(share) => format!("the new store is read: {} of the keys change owners", percent(share)),
            },
            Stage::Sealed => {
                "rings and values are no longer written to the old store; this cannot be undone".to_owned()
            }
            Stage::Clean => stage.about().to_owned(),
        }
    }
}

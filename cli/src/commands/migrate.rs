//! `annulus migrate`: runs and inspects a migration between stores.

pub(crate) mod canary;
pub(super) mod confirm;
mod estimate;
mod forget;
pub(crate) mod guided;
pub(crate) mod health_check;
pub(crate) mod log;
pub(crate) mod next_steps;
mod override_gates;
mod plan;
mod position;
pub(crate) mod preflight;
mod progress;
pub(crate) mod promql;
pub(crate) mod resolve;
mod retirement;
mod waits;

use std::fmt::Display;
use std::process::ExitCode;

use annulus::http::types::{GuidedMove, Migration, Progress, RestoreBegun, ShadowStatus};
use annulus::internal::MigrationProgress;
use annulus::kv::StoreName;
use annulus::migration::{BackfillStatus, LargeValue, MigrationStatus, ParityReport, PendingFlip, Stage};
use annulus::migration::{Fields, Heartbeats, Ids, Retirement, RingParity, Sides};
use annulus_core::migration::gate_table;
use annulus_core::wording::{and_more, percent, rounded_millis};
use clap::Subcommand;
use reqwest::Method;

use self::guided::{CanaryArgs, LeadArgs};
use self::health_check::CheckArgs;
use self::next_steps::with_next_steps;
use self::resolve::ResolveArgs;
use self::retirement::WithRetirement;
use crate::client::{ApiResponse, FleetArgs, NodeArgs};
use crate::output::table::Table;
use crate::output::{Format, cell, date, millis, rollback};
use annulus_core::plural::count;

const PARITY: &str = "/api/v1/migration/parity";

#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Show the migration stage, the primary store, the mirror lag, and whether a rollback is safe.
    ///
    /// After `seal` or `finish`, shows when that happened and which steps remain.
    #[command(after_help = "Example:\n  annulus migrate status")]
    Status,
    /// Read both stores and compare them. Exits with 1 if they differ, or if some keys could not be compared.
    #[command(after_help = "Example:\n  annulus migrate parity")]
    Parity,
    /// Show the steps of a guided migration and anything that blocks it, without changing anything.
    #[command(after_help = "Example:\n  annulus migrate plan flipped")]
    Plan {
        /// The target stage: wired, dual, shadow, flipped, sealed or finished.
        #[arg(default_value = "flipped")]
        goal: Stage,
    },
    /// Make every node write to both stores (stage `dual`).
    #[command(after_help = "Example:\n  annulus migrate mirror --token-file admin.token")]
    Mirror(LeadArgs),
    /// Wait until the new store has all data and every node is ready to flip (stage `shadow`).
    #[command(after_help = "Example:\n  annulus migrate backfill --token-file admin.token")]
    Backfill(LeadArgs),
    /// Make every node read from the new store (stage `flipped`).
    ///
    /// Runs `mirror` and `backfill` first if needed. Nodes still write to both stores, so `rollback` can undo it.
    #[command(after_help = "Example:\n  annulus migrate flip --canary 5% --soak 2m --token-file admin.token")]
    Flip {
        #[command(flatten)]
        canary: CanaryArgs,
        #[command(flatten)]
        check: CheckArgs,
        #[command(flatten)]
        lead: LeadArgs,
    },
    /// Undo the flip: make every node read from the old store again (stage `shadow`).
    #[command(after_help = "Example:\n  annulus migrate rollback --reason 'error rate rose' --token-file admin.token")]
    Rollback(LeadArgs),
    /// Stop writing to the old store (stage `sealed`). This cannot be undone.
    ///
    /// The fleet must have flipped. On a terminal, the command asks for confirmation.
    #[command(after_help = "Example:\n  annulus migrate seal --token-file admin.token")]
    Seal {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        lead: LeadArgs,
    },
    /// Mark the migration as complete (stage `finished`). List the remaining uses of the old store.
    #[command(after_help = "Example:\n  annulus migrate finish --token-file admin.token")]
    Finish(LeadArgs),
    /// Cancel the migration: return to the old store alone (stage `wired`). The runtime file then applies again.
    #[command(after_help = "Example:\n  annulus migrate abort --reason postponed --token-file admin.token")]
    Abort(LeadArgs),
    /// Follow the progress of a guided migration until the current command completes.
    #[command(after_help = "Example:\n  annulus migrate watch")]
    Watch,
    /// List the steps of a guided migration with their time, leader and outcome.
    ///
    /// JSON output lists the individual decisions that make up each step.
    #[command(after_help = "Example:\n  annulus migrate log --verify")]
    Log {
        /// Exit with 1 if a decision does not follow from the previous one.
        #[arg(long)]
        verify: bool,
    },
    /// Copy data that exists only in the secondary store into the primary store. Deletes nothing.
    ///
    /// First make sure that the data belongs to this cluster: `annulus migrate parity` lists it.
    #[command(after_help = "Example:\n  annulus migrate restore --token-file admin.token")]
    Restore,
    /// List the keys that differ between the stores, and keep one store's version of them or discard them.
    ///
    /// Without --keep or --discard, only lists the keys, and exits with 1 if there are any. To change keys, name them,
    /// or use --all for every key that differs, except rings and shard tables. A key on which the stores agree is left
    /// alone. On a terminal, the command asks for confirmation.
    ///
    /// First make sure that the keys belong to this cluster: removed entries cannot be recovered.
    #[command(after_help = "Examples:\n  annulus migrate resolve\n  \
        annulus migrate resolve --all --keep consul --dry-run --token-file admin.token\n  \
        annulus migrate resolve annulus/kv/limits --discard --token-file admin.token")]
    Resolve(ResolveArgs),
    /// Declare that a node that vanished after its flip has stopped for good, so that repair can resume.
    ///
    /// The problem `flipped_node_missing` names such nodes. The command changes no value and no ring.
    #[command(after_help = "Example:\n  annulus migrate forget ingester-3 --token-file admin.token")]
    Forget {
        /// The id of the vanished node.
        #[arg(value_name = "NODE")]
        id: String,
    },
    /// Let a step that the runtime file requests pass closed gates. This can hide or lose data.
    ///
    /// The problem `flip_blocked` names the gates. Name every waiting node with --node. The override ends with that
    /// step. Exits with 1 if a node fails, has no waiting step, or still waits for other gates.
    ///
    /// The steps of a guided migration have the flag --override instead.
    #[command(after_help = "Example:\n  annulus migrate override 'parity=Consul is gone' --token-file admin.token")]
    Override {
        /// A gate to treat as open, with the reason for the nodes' logs.
        #[arg(value_name = "GATE=REASON", required = true, value_parser = preflight::gate)]
        gates: Vec<(String, String)>,
    },
    /// Check whether a flip to the other store is safe, and list the blockers. Exits with 1 if it is not safe.
    ///
    /// Use --all or name every node with --node. Members that were not checked, and gates that are unknown, block the
    /// flip unless you override them. After a flip, the other store is the old one.
    #[command(after_help = "Example:\n  annulus migrate preflight --all")]
    Preflight {
        #[command(flatten)]
        scope: FleetArgs,
        /// Treat a closed or unknown gate as open, for example 'mirroring=checked in Mimir'. May be repeated.
        #[arg(long = "override", value_name = "GATE=REASON", value_parser = preflight::gate)]
        overrides: Vec<(String, String)>,
    },
}

impl MigrateCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        match self {
            Self::Status => {
                let client = target.client()?;
                let answer: ApiResponse<Migration> = client.get("/api/v1/migration").await?;
                let (retirement, leases) = match old_store(&answer) {
                    Some(old) => (Some(retirement::fetch(&client, old).await), Vec::new()),
                    None => (None, retirement::lease_stores(&client).await),
                };
                let retirement = retirement.as_ref();
                let json = WithRetirement { output: with_next_steps(&client, &answer, output).await, retirement };
                let work = progress::fetch(&client).await.unwrap_or_default();
                output.print(&json, || status(&answer, &work, retirement, &leases))?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Plan { goal } => guided::plan(&target.client()?, goal, output).await,
            Self::Parity => {
                let client = target.client()?;
                let report: ApiResponse<Parity> = progress::get(&client, PARITY).await?;
                output.print(&with_next_steps(&client, &report, output).await, || parity(&report))?;
                Ok(if report.compared.equal && report.is_complete() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
            }
            Self::Restore => {
                let path = "/api/v1/migration/restore";
                let answer: ApiResponse<RestoreBegun> = target.client()?.request(Method::POST, path, None).await?;
                output
                    .print(&answer, || "restore started; `annulus migrate status` shows its progress\n".to_owned())?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Resolve(resolve) => resolve.run(target, output).await,
            Self::Preflight { scope, overrides } => preflight::run(target, &scope, &overrides, output).await,
            Self::Forget { id } => forget::run(&target.client()?, &id, output).await,
            Self::Override { gates } => override_gates::run(target, &gates, output).await,
            Self::Mirror(lead) => lead.run(target, (Stage::Dual, false), output).await,
            Self::Backfill(lead) => lead.run(target, (Stage::Shadow, false), output).await,
            Self::Flip { canary, check, lead } => lead.flip(target, canary, check.into_check()?, output).await,
            Self::Rollback(lead) => lead.run(target, (Stage::Shadow, true), output).await,
            Self::Seal { yes, lead } => lead.seal(target, yes, output).await,
            Self::Finish(lead) => lead.run(target, (Stage::Clean, false), output).await,
            Self::Abort(lead) => lead.run(target, (Stage::Wired, true), output).await,
            Self::Watch => guided::watch(&target.client()?, output).await,
            Self::Log { verify } => log::run(&target.client()?, verify, output).await,
        }
    }
}

/// Returns the store that the node migrates from, or `None` if it has one store.
fn old_store(answer: &ApiResponse<Migration>) -> Option<StoreName> {
    let Progress::Multi(status) = &answer.progress else { return None };
    Some(if answer.stage < Some(Stage::Flipped) { status.primary } else { status.secondary })
}

fn status(
    answer: &ApiResponse<Migration>,
    work: &MigrationProgress,
    retirement: Option<&Retirement>,
    leases: &[String],
) -> String {
    let mut rows = match (&answer.progress, &answer.guided) {
        // After the seal the old store is expected to go stale, so its lag and parity are not shown.
        (Progress::Multi(_), Some(guided)) if guided.over => completed_rows(guided),
        (Progress::Multi(status), _) => {
            let stage = answer.stage.map_or_else(|| "unknown".to_owned(), |at| format!("{at}: {}", at.about()));
            let mut rows = Rows::new("stage", &stage);
            rows.add("store", answer.store);
            rows.add("primary", status.primary);
            add_store_rows(&mut rows, status, answer);
            rows
        }
        (Progress::Solo { primary, .. }, _) => {
            let mut rows = Rows::new("stage", "solo: this node has one store, so there is nothing to migrate");
            rows.add("store", answer.store);
            rows.add("primary", primary);
            rows
        }
    };
    if let Some(running) = work.comparison {
        rows.add("comparing now", format!("{} of {}", running.done, count(running.total, "key")));
    }
    leases.iter().for_each(|table| rows.add("leases", table));
    if let Some(retirement) = retirement {
        rows.add("old store", retirement);
        retirement.uses.iter().for_each(|one| rows.add(one.state(), &one.reason));
        retirement.data_loss.iter().for_each(|loss| rows.add("warning", &loss.reason));
    }
    if let Some(runtime) = &answer.runtime_config {
        rows.add(
            "runtime config",
            match &runtime.last_error {
                Some(error) => format!("NOT READ: {error}"),
                None => format!("read, {}", count(runtime.reloads, "change")),
            },
        );
    }
    rows.0.into_text()
}

/// Returns the status of a sealed or finished migration: since when, and the remaining steps.
fn completed_rows(guided: &GuidedMove) -> Rows {
    let means = match guided.stage {
        Stage::Clean => "the migration is over for rings and values",
        _ => "rollback is no longer possible, and one step remains",
    };
    let mut rows = Rows::new("stage", &format!("{} since {} UTC: {means}", guided.stage, date(guided.since_unix_ms)));
    rows.add("store", guided.to);
    guided.next_steps.iter().for_each(|step| rows.add("left to do", step));
    rows
}

fn add_store_rows(rows: &mut Rows, status: &MigrationStatus, answer: &ApiResponse<Migration>) {
    let secondary = status.secondary;
    rows.add("secondary", secondary);
    let mirror = if status.mirror_enabled { "on" } else { "off" };
    if status.gates.iter().any(annulus::migration::Gate::marks_observer) {
        rows.add(
            "mirror",
            format!("expected to be {mirror} in the fleet; this node is an observer and mirrors nothing"),
        );
    } else {
        rows.add("mirror", mirror);
        rows.add("mirror lag", millis(status.mirror_lag_ms));
        let oldest = millis(status.oldest_outbox_age_ms);
        rows.add("outbox", format!("{}, oldest {oldest}", count(status.outbox_len, "key")));
        rows.add("backfill", backfill(&status.backfill));
    }
    rows.add("flips", status.flips_total);
    rows.add("rollback", rollback(status.rollback));
    rows.add("parity", parity_summary(status));
    for gate in status.gates.iter().filter(|gate| !gate.open) {
        rows.add(format!("{} gate", gate.state()), format!("{}: {}", gate.name, gate.reason));
    }
    for LargeValue { key, size, limit, .. } in &status.large_values {
        rows.add("large value", format!("{key}: {size} of at most {limit} bytes in {secondary}"));
    }
    for ShadowStatus { ring, compared, mismatched, .. } in &answer.shadow_lookups {
        rows.add("shadow lookups", format!("{ring}: {compared} compared, {mismatched} mismatched"));
    }
    if let Some(PendingFlip { to, since_ms, reason }) = &status.pending_flip {
        rows.add("pending flip", format!("to {to}, for {}: {reason}", rounded_millis(*since_ms)));
    }
    if let Some(restore) = &status.restore {
        let progress = format!("{} of {} of {secondary}", restore.joined, count(restore.keys, "key"));
        let holds = if restore.holds { "; reads and writes wait for the restore" } else { "" };
        rows.add("restore", format!("{progress}, for {}{holds}", rounded_millis(restore.since_ms)));
        if let Some(error) = &restore.last_error {
            rows.add("restore error", error);
        }
    } else if status.waiting_for_runtime {
        rows.add("waiting", "for the first runtime configuration");
    }
    if let Some(error) = &status.last_error_secondary {
        rows.add("last error", error);
    }
}

/// A table with a name and a value in each row.
struct Rows(Table);

impl Rows {
    fn new(name: &str, value: &str) -> Self {
        Self(Table::new(&[name, value]))
    }

    fn add(&mut self, name: impl Display, value: impl Display) {
        self.0.row([cell(name), cell(value)]);
    }
}

fn backfill(backfill: &BackfillStatus) -> String {
    let progress = format!("{} of {}", backfill.done, count(backfill.keys, "key"));
    match (backfill.running, backfill.verified) {
        (true, _) => format!("running, {progress}"),
        (false, true) => format!("verified, {progress}"),
        (false, false) if backfill.too_large > 0 => {
            format!("NOT VERIFIED, {progress}; {} too large", backfill.too_large)
        }
        (false, false) => "not verified".to_owned(),
    }
}

fn parity_summary(status: &MigrationStatus) -> String {
    let error = status.parity_error.as_ref().map(|error| format!("; the last attempt failed: {error}"));
    let state = match &status.parity {
        None => "not compared yet".to_owned(),
        Some(parity) => {
            let state = match (parity.equal, parity.secondary_has_all) {
                (true, _) => "equal",
                (false, true) if parity.replica_set_delta > 0.0 => {
                    "the secondary has extra data or writes are in flight"
                }
                (false, true) => "the secondary has extra data",
                (false, false) => "THE STORES DIFFER",
            };
            format!(
                "{state}, {} would move in a flip, compared {} ago",
                percent(parity.ownership_delta),
                rounded_millis(parity.age_ms)
            )
        }
    };
    // The gate also knows whether the stores may have changed since that comparison.
    let gate =
        status.gates.iter().find(|gate| gate.name == gate_table::PARITY && !gate.open && status.parity.is_some());
    gate.map(|gate| format!("gate {}; last result: ", gate.state())).unwrap_or_default()
        + &state
        + &error.unwrap_or_default()
}

/// The response of the parity route.
#[derive(serde::Deserialize)]
struct Parity {
    #[serde(flatten)]
    compared: ParityReport,
    /// The keys for which the node has no ring or codec.
    #[serde(default)]
    not_compared: Ids,
    /// The error, if the keys for `not_compared` could not be listed.
    not_compared_error: Option<String>,
    /// The differing keys that hold a ring or a shard table.
    #[serde(default)]
    membership_keys: Vec<String>,
    /// Whether the lists name every key other than rings.
    #[serde(default)]
    all_keys: bool,
}

impl Parity {
    /// Returns whether every key is known to have been compared.
    const fn is_complete(&self) -> bool {
        self.not_compared.count == 0 && self.not_compared_error.is_none()
    }
}

fn parity(parity: &ApiResponse<Parity>) -> String {
    let Parity { compared: report, not_compared, not_compared_error, .. } = &**parity;
    let verdict = match (report.equal, parity.is_complete()) {
        (true, true) => "equal",
        (true, false) => "equal in the compared keys, UNKNOWN for the others",
        (false, _) => "DIFFERENT",
    };
    let mut rows = Rows::new("verdict", verdict);
    rows.add("scope", "the data only, including writes in flight; `annulus migrate preflight` judges a flip");
    rows.add("primary", report.primary);
    rows.add("secondary", report.secondary);
    let owners = percent(report.ownership_delta);
    let replicas = percent(report.replica_set_delta);
    rows.add("a flip moves", format!("{owners} of the ring, replica sets {replicas}"));
    rows.add("keys", format_sides(report.keys));
    rows.add("keys missing in secondary", ids(&report.only_primary));
    rows.add("keys missing in primary", ids(&report.only_secondary));
    rows.add("keys that cannot be read", ids(&report.unreadable));
    match not_compared_error {
        Some(error) => rows.add("keys not compared", format!("unknown: {error}")),
        None if not_compared.count > 0 => rows.add("keys not compared", ids(not_compared)),
        None => {}
    }
    for (key, ring) in &report.rings {
        ring_parity(&mut rows, key, ring);
    }
    for (key, value) in &report.values {
        let secondary = value.missing_in_secondary;
        let primary = value.missing_in_primary;
        rows.add(key, format!("entries missing in secondary {secondary}, in primary {primary}"));
    }
    rows.0.into_text()
}

fn ring_parity(rows: &mut Rows, key: &str, ring: &RingParity) {
    let mut add = |name: &str, value: String| rows.add(format!("{key}: {name}"), value);
    add("instances", format_sides(ring.instances));
    add("only in primary", ids(&ring.only_primary));
    add("only in secondary", ids(&ring.only_secondary));
    add("differing", ids(&ring.differing));
    let Fields { addr, state, tokens, zone, registered, other, .. } = ring.fields;
    let fields = [
        ("addr", addr),
        ("state", state),
        ("tokens", tokens),
        ("zone", zone),
        ("registered", registered),
        ("other", other),
    ];
    let fields: Vec<_> =
        fields.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name} {count}")).collect();
    if !fields.is_empty() {
        add("fields", fields.join(", "));
    }
    add("in flight", ring.in_flight.to_string());
    add("tombstones", format_sides(ring.tombstones));
    let Heartbeats { p50, p99, max, .. } = ring.heartbeats;
    add("heartbeat difference", format!("p50 {p50} s, p99 {p99} s, max {max} s"));
}

fn format_sides(sides: Sides<usize>) -> String {
    let equal = if sides.primary == sides.secondary { "=" } else { "≠" };
    format!("{} {equal} {}", sides.primary, sides.secondary)
}

/// Formats a count and its ids as `3: a, b, c`, or `0`.
fn ids(Ids { count, ids, .. }: &Ids) -> String {
    let more = and_more(count.saturating_sub(ids.len()));
    if *count == 0 { "0".to_owned() } else { format!("{count}: {}{more}", ids.join(", ")) }
}

//! `annulus ring`: shows rings, looks up keys, and changes or watches instances.

pub(crate) mod plan;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use annulus::Operation;
use annulus::http::types::{
    Forgotten, InstanceStatus, Lookup, Owner, ReadOnly, RingEvent, RingStatus, Rings, TenantShard,
};
use annulus::internal::{format_duration, parse_duration};
use annulus_core::cold::CollectMap as _;
use annulus_core::ring::parse_hash;
use annulus_core::wording::{ago, percent};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde::Serialize;

use self::plan::PlanArgs;
use crate::client::{ApiResponse, Client, NodeArgs, encode, segment};
use crate::output::table::{Highlight, Table, View};
use crate::output::{Format, cell, escape};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Example:\n  annulus ring ingester --where healthy=no")]
pub(crate) struct Ring {
    /// The ring to show. Default: all rings.
    name: Option<String>,

    /// Include every instance's tokens in JSON output, for `ring plan --file`. Requires a ring name.
    #[arg(long, requires = "name")]
    tokens: bool,

    #[command(flatten)]
    view: View,

    #[command(subcommand)]
    command: Option<RingCommand>,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    /// Show the instances that own a key or a hash.
    #[command(
        after_help = "Example:\n  annulus ring lookup ingester tenant-7\n  annulus ring lookup ingester --hash 0x9e3779b9"
    )]
    Lookup {
        /// The ring's name.
        name: String,
        /// The key. It is hashed with the library's `key_hash`.
        #[arg(required_unless_present = "hash", allow_negative_numbers = true)]
        key: Option<String>,
        /// A 32-bit hash to look up in place of a key, in decimal or as 0x and hexadecimal digits. Use it for programs
        /// that hash keys in their own way, such as Cortex, Mimir, Loki and Tempo.
        #[arg(long, value_name = "N", value_parser = parse_hash, allow_negative_numbers = true, conflicts_with = "key")]
        hash: Option<u32>,
        /// The operation, which determines the instance states that can serve the key.
        #[arg(long, default_value_t = Operation::Write, value_parser = operation())]
        op: Operation,
    },
    /// Show the instances in a tenant's shuffle shard, the subset of the ring that holds the tenant's data.
    #[command(after_help = "Example:\n  annulus ring shard ingester tenant-7 3 --lookback 12h")]
    Shard {
        /// The ring's name.
        name: String,
        /// The tenant's id.
        #[arg(allow_negative_numbers = true)]
        tenant: String,
        /// Number of instances in the shard, or 0 for all. Optional if the application gives the node shard sizes.
        size: Option<u32>,
        /// Also list instances that received the tenant's writes within this period, for example 12h.
        #[arg(long, value_parser = parse_duration)]
        lookback: Option<Duration>,
    },
    /// Make the node's own instance read-only, to drain it before removal. Tenants' new data goes to other instances.
    #[command(after_help = "Example:\n  annulus ring read-only ingester --node http://ingester-3:8080")]
    ReadOnly {
        /// The ring's name.
        name: String,
        /// Accept writes again.
        #[arg(long)]
        off: bool,
    },
    /// Remove dead instances from a ring. An instance that is still running registers itself again.
    #[command(after_help = "Example:\n  annulus ring forget ingester ingester-3")]
    Forget {
        /// The ring's name.
        name: String,
        /// The id of the instance to remove.
        #[arg(required_unless_present = "unhealthy", conflicts_with = "unhealthy")]
        id: Option<String>,
        /// Remove all instances whose heartbeat has timed out.
        #[arg(long)]
        unhealthy: bool,
        /// List the instances that --unhealthy would remove, without removing them.
        // `conflicts_with` is needed too: clap ignores `requires` if the required argument conflicts with a given one.
        #[arg(long, requires = "unhealthy", conflicts_with = "id")]
        dry_run: bool,
        /// Let --unhealthy remove more than half of the ring. Check first that the node is not cut off from the others.
        #[arg(long, requires = "unhealthy", conflicts_with = "id")]
        force: bool,
    },
    /// Estimate how much data a change of instances, zones, tokens or replication would move. Changes nothing.
    #[command(after_help = "Example:\n  annulus ring plan ingester --add ingester-4=zone-a")]
    Plan(PlanArgs),
    /// Print each change to a ring as it happens. With `--output json`, prints the whole ring on one line per change.
    #[command(after_help = "Example:\n  annulus ring watch ingester")]
    Watch {
        /// The ring's name.
        name: String,
    },
}

fn operation() -> impl TypedValueParser<Value = Operation> {
    PossibleValuesParser::new(Operation::ALL.map(<&'static str>::from)).try_map(|name| name.parse::<Operation>())
}

impl Ring {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let Self { name, tokens, view, command } = self;
        let Some(command) = command else {
            let show = async |target: &NodeArgs, output: Format, view: &View| {
                show(&target.client()?, output, name.as_deref(), tokens, view).await
            };
            return view.show(target, output, show).await;
        };
        command.run(&target.client()?, output).await
    }
}

/// Shows the named ring, or all rings.
async fn show(client: &Client, output: Format, name: Option<&str>, tokens: bool, view: &View) -> anyhow::Result<()> {
    let Some(name) = name else {
        let answer: ApiResponse<Rings> = client.get("/api/v1/rings").await?;
        return output.try_print(&answer, || all(&answer.rings, view));
    };
    let tokens = if tokens { "?tokens" } else { "" };
    let ring: ApiResponse<RingStatus> = client.get(&format!("{}{tokens}", path(name)?)).await?;
    output.try_print(&ring, || instances(&ring, view))
}

impl RingCommand {
    async fn run(self, client: &Client, output: Format) -> anyhow::Result<()> {
        match self {
            Self::Lookup { name, key, hash, op } => lookup(client, output, &name, key.as_deref(), hash, op).await,
            Self::Shard { name, tenant, size, lookback } => {
                let lookback = lookback.map(|it| format!("&lookback={}", format_duration(it))).unwrap_or_default();
                let size = size.map(|size| format!("&size={size}")).unwrap_or_default();
                let path = format!("{}/shard?tenant={}{size}{lookback}", path(&name)?, encode(&tenant));
                let answer: ApiResponse<TenantShard> = client.get(&path).await?;
                output.print(&answer, || owners("INSTANCE", &answer.instances))
            }
            Self::ReadOnly { name, off } => {
                let method = if off { Method::DELETE } else { Method::PUT };
                let answer: ApiResponse<ReadOnly> =
                    client.request(method, &format!("{}/read-only", path(&name)?), None).await?;
                warn(answer.warning.as_deref());
                let takes = if answer.read_only { "reads only" } else { "reads and writes" };
                output.print(&answer, || format!("the node's instance in ring {} accepts {takes}", escape(&name)))
            }
            Self::Forget { name, id: Some(id), .. } => forget(client, output, &name, &id).await,
            Self::Forget { name, dry_run, force, .. } => forget_unhealthy(client, output, &name, dry_run, force).await,
            Self::Watch { name } => watch(client, output, &name).await,
            Self::Plan(plan) => plan.run(client, output).await,
        }
    }
}

fn path(name: &str) -> anyhow::Result<String> {
    Ok(format!("/api/v1/rings/{}", segment(name)?))
}

fn all(rings: &[RingStatus], view: &View) -> anyhow::Result<String> {
    if rings.is_empty() {
        return Ok("no rings are configured on this node".to_owned());
    }
    let text = |ring: &RingStatus| Ok(format!("ring {}\n\n{}", cell(&ring.name), instances(ring, view)?));
    Ok(rings.iter().map(text).collect::<anyhow::Result<Vec<_>>>()?.join("\n"))
}

fn instances(ring: &RingStatus, view: &View) -> anyhow::Result<String> {
    let table = table(&ring.instances).arranged(view)?.into_text();
    let has_zones = ring.instances.iter().any(|instance| !instance.zone.is_empty());
    let legend =
        if has_zones { "OWNERSHIP is the share of the keys within a zone; each zone adds up to 100 %.\n" } else { "" };
    Ok(format!(
        "{table}\n{legend}{}, digest {}\n",
        annulus_core::plural::count(ring.instances.len(), "instance"),
        cell(&ring.digest)
    ))
}

fn table<'a>(instances: impl IntoIterator<Item = &'a InstanceStatus>) -> Table {
    let mut table = Table::new(&[
        "INSTANCE",
        "STATE",
        "HEALTHY",
        "HEARTBEAT",
        "TOKENS",
        "OWNERSHIP",
        "ZONE",
        "ADDRESS",
        "READ-ONLY",
    ]);
    for instance in instances {
        table.marked(
            Highlight::bad_if(!instance.healthy),
            [
                cell(&instance.id),
                cell(instance.state),
                if instance.healthy { "yes" } else { "NO" }.to_owned(),
                heartbeat(instance.heartbeat_age_s, instance.dated_ahead),
                cell(instance.tokens),
                percent(instance.ownership),
                cell(&instance.zone),
                cell(&instance.address),
                if instance.read_only { "YES" } else { "no" }.to_owned(),
            ],
        );
    }
    table
}

/// Formats the age of the last heartbeat, measured by the queried node's clock.
fn heartbeat(age_s: i64, dated_ahead: bool) -> String {
    if dated_ahead { ago(age_s).replace("ahead", "AHEAD") } else { ago(age_s) }
}

async fn lookup(
    client: &Client,
    output: Format,
    name: &str,
    key: Option<&str>,
    hash: Option<u32>,
    op: Operation,
) -> anyhow::Result<()> {
    let query = match hash {
        Some(hash) => format!("hash={hash}"),
        None => format!("key={}", encode(key.unwrap_or_default())),
    };
    let answer: ApiResponse<Lookup> = client.get(&format!("{}/lookup?{query}&op={op}", path(name)?)).await?;
    output.print(&answer, || {
        let hash = answer.hash;
        let errors = answer.max_errors;
        let subject = key.map_or_else(|| "hash".to_owned(), |key| format!("key {} hashes to", escape(key)));
        let addresses: std::collections::BTreeSet<_> = answer.instances.iter().map(|owner| &owner.address).collect();
        let caveat =
            if addresses.len() < answer.instances.len() { ", but owners at one address fail together" } else { "" };
        format!(
            "{}\n{subject} {hash}; a request tolerates the failure of {errors} of its owners{caveat}\n",
            owners("OWNER", &answer.instances)
        )
    })
}

fn owners(title: &str, instances: &[Owner]) -> String {
    let mut table = Table::new(&[title, "STATE", "ZONE", "ADDRESS"]);
    for Owner { id, state, zone, address, .. } in instances {
        table.row([cell(id), cell(state), cell(zone), cell(address)]);
    }
    table.into_text()
}

fn warn(warning: Option<&str>) {
    if let Some(warning) = warning {
        eprintln!("warning: {}", escape(warning));
    }
}

/// Removes an instance from the ring. The response reports whether the instance existed.
async fn remove(client: &Client, name: &str, id: &str, query: &str) -> anyhow::Result<ApiResponse<Forgotten>> {
    client.request(Method::POST, &format!("{}/forget/{}{query}", path(name)?, segment(id)?), None).await
}

async fn forget(client: &Client, output: Format, name: &str, id: &str) -> anyhow::Result<()> {
    let answer = remove(client, name, id, "").await?;
    anyhow::ensure!(answer.forgotten, "there is no instance {} in ring {}", escape(id), escape(name));
    warn(answer.warning.as_deref());
    output.print(&answer, || format!("forgot {} in ring {}", escape(id), escape(name)))
}

/// The output of `ring forget --unhealthy`.
#[derive(Serialize)]
struct ForgetReport {
    /// Whether the instances were removed. False for a dry run.
    forgotten: bool,
    instances: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Removes all unhealthy instances from the ring. Unless forced, fails if the queried node may be cut off.
async fn forget_unhealthy(
    client: &Client,
    output: Format,
    name: &str,
    dry_run: bool,
    force: bool,
) -> anyhow::Result<()> {
    let ring: ApiResponse<RingStatus> = client.get(&path(name)?).await?;
    let unhealthy = || ring.instances.iter().filter(|instance| !instance.healthy);
    let dead = unhealthy().count();
    let all = ring.instances.len();
    let plan = || format!("{}\n{dead} of {all} instances of ring {}", table(unhealthy()).into_text(), escape(name));
    let instances: Vec<String> = unhealthy().map(|instance| instance.id.clone()).collect();
    let is_allowed = force || !ring.is_mostly_dead();
    if dry_run {
        let condition = if is_allowed { "" } else { " with --force" };
        return output.print(&ForgetReport { forgotten: false, instances, warning: None }, || {
            format!("{} would be forgotten{condition}\n", plan())
        });
    }
    anyhow::ensure!(
        is_allowed,
        "this node sees {dead} of {all} instances of ring {} as unhealthy, so the node itself may be cut off. Check \
         the ring on another node. If the instances are gone for good, repeat the command with --force",
        escape(name)
    );
    let text = plan();
    let mut warning = None;
    for id in &instances {
        // It is not an error if another node has already removed the instance.
        let answer = remove(client, name, id, "?if_unhealthy=true").await?;
        if warning.is_none() {
            warning.clone_from(&answer.warning);
            warn(warning.as_deref());
        }
    }
    output.print(&ForgetReport { forgotten: true, instances, warning }, || format!("{text} were forgotten\n"))
}

async fn watch(client: &Client, output: Format, name: &str) -> anyhow::Result<()> {
    // Open the stream before reading the ring, so that no change is missed.
    let mut events = client.stream("/api/v1/events").await?;
    let path = path(name)?;
    let mut ring: ApiResponse<RingStatus> = client.get(&path).await?;
    output.try_print(&ring, || instances(&ring, &View::default()))?;
    loop {
        match events.next().await? {
            RingEvent::RingChanged { ring } if ring == name => {}
            _ => continue,
        }
        let after: ApiResponse<RingStatus> = client.get(&path).await?;
        output.print(&after, || {
            let time = humantime::format_rfc3339_seconds(SystemTime::now());
            changes(&ring, &after).iter().map(|line| format!("{time}  {line}\n")).collect()
        })?;
        ring = after;
    }
}

/// Returns one line for each instance that was added, changed or removed.
fn changes(before: &RingStatus, after: &RingStatus) -> Vec<String> {
    let by_id = |ring: &RingStatus| -> BTreeMap<String, String> {
        let show = |one: &InstanceStatus| {
            let health = if one.healthy { "" } else { ", unhealthy" };
            let read_only = if one.read_only { ", read-only" } else { "" };
            (
                cell(&one.id),
                format!("{}, {}{health}{read_only}", one.state, annulus_core::plural::count(one.tokens, "token")),
            )
        };
        ring.instances.iter().map(show).collect_map()
    };
    let (before, after) = (by_id(before), by_id(after));
    let mut lines = Vec::new();
    for (id, now) in &after {
        match before.get(id) {
            None => lines.push(format!("+ {id}: {now}")),
            Some(then) if then != now => lines.push(format!("~ {id}: {now} (was {then})")),
            Some(_) => {}
        }
    }
    lines.extend(before.keys().filter(|id| !after.contains_key(*id)).map(|id| format!("- {id}")));
    lines
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn future_heartbeat_is_shown_as_ahead() {
        assert_eq!([heartbeat(0, false), heartbeat(3, false)], ["0 s ago", "3 s ago"]);
        assert_eq!([heartbeat(-3, false), heartbeat(-7200, true)], ["ahead by 3 s", "AHEAD by 2 h"]);
    }

    #[test]
    fn ring_changes_are_listed_per_instance() {
        let one = |id: &str, state: &str| {
            json!({
                "id": id, "state": state, "address": "", "zone": "", "timestamp": 0, "heartbeat_age_s": 0, "healthy": true,
                "dated_ahead": false, "registered_timestamp": 0, "read_only": false, "tokens": 2, "ownership": 0.5,
            })
        };
        let ring = |instances: [Value; 3]| -> RingStatus {
            serde_json::from_value(json!({
                "name": "r", "digest": "", "replication_factor": 1, "zone_awareness": false, "instances": instances,
            }))
            .unwrap()
        };
        let before = ring([one("a", "ACTIVE"), one("b", "ACTIVE"), one("c", "ACTIVE")]);
        let after = ring([one("a", "ACTIVE"), one("b", "LEAVING"), one("d", "JOINING")]);
        let expected =
            ["~ b: LEAVING, 2 tokens (was ACTIVE, 2 tokens)", "+ d: JOINING, 2 tokens", "- c"].map(str::to_owned);
        assert_eq!(changes(&before, &after), expected);
        assert!(changes(&after, &after).is_empty());
    }
}

//! `annulus ring`: rings, the owners of a key, live changes.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use annulus::Operation;
use annulus::config::{format_duration, parse_duration};
use annulus::http::types::{
    Forgotten, InstanceStatus, Lookup, Owner, ReadOnly, RingEvent, RingStatus, Rings, TenantShard,
};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use hyper::Method;
use serde::Serialize;

use crate::client::{Answer, Client, NodeArgs, encode, segment};
use crate::output::{Format, cell, escape};
use crate::plan::PlanArgs;
use crate::table::{Mark, Table, View};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Ring {
    /// The ring to show. Default: all of them.
    name: Option<String>,

    /// With its name and `--output json`: the tokens of every instance as well, for `ring plan --file`.
    #[arg(long, requires = "name")]
    tokens: bool,

    #[command(flatten)]
    view: View,

    #[command(subcommand)]
    command: Option<RingCommand>,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    /// Show who owns a key.
    Lookup {
        /// The ring.
        name: String,
        /// The key; it is hashed as the library's key_hash does.
        key: String,
        /// What the look-up is for.
        #[arg(long, default_value_t = Operation::Write, value_parser = operation())]
        op: Operation,
    },
    /// Show the instances that a tenant's data is on, where the application gives each tenant a part of the ring.
    Shard {
        /// The ring.
        name: String,
        /// The tenant.
        tenant: String,
        /// How many instances the application gives it. 0: all. Not needed where the node knows it from its
        /// application.
        size: Option<u32>,
        /// Also those that its data was written to since then, for example 12h.
        #[arg(long, value_parser = parse_duration)]
        lookback: Option<Duration>,
    },
    /// Have the node's own instance take reads only, so that tenants' new data goes to others and it can empty before
    /// it goes.
    ReadOnly {
        /// The ring.
        name: String,
        /// Writes, too, again.
        #[arg(long)]
        off: bool,
    },
    /// Remove instances that will not come back. One that is alive registers itself again.
    Forget {
        /// The ring.
        name: String,
        /// The instance.
        #[arg(required_unless_present = "unhealthy", conflicts_with = "unhealthy")]
        id: Option<String>,
        /// All whose heartbeat is too old.
        #[arg(long)]
        unhealthy: bool,
        /// Only show whom that would be.
        // Beside an instance nothing else would refuse it: clap drops a requirement that conflicts with what is given.
        #[arg(long, requires = "unhealthy", conflicts_with = "id")]
        dry_run: bool,
    },
    /// Show what a change would move, without making it: instances that come or go, zones, tokens, replicas.
    Plan(PlanArgs),
    /// Print each change of a ring as it happens. With `--output json`: the ring, one line for each change.
    Watch {
        /// The ring.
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

/// Shows one ring, or all.
async fn show(client: &Client, output: Format, name: Option<&str>, tokens: bool, view: &View) -> anyhow::Result<()> {
    let Some(name) = name else {
        let answer: Answer<Rings> = client.get("/api/v1/rings").await?;
        return output.try_print(&answer, || all(&answer.rings, view));
    };
    let tokens = if tokens { "?tokens" } else { "" };
    let ring: Answer<RingStatus> = client.get(&format!("{}{tokens}", path(name)?)).await?;
    output.try_print(&ring, || instances(&ring, view))
}

impl RingCommand {
    async fn run(self, client: &Client, output: Format) -> anyhow::Result<()> {
        match self {
            Self::Lookup { name, key, op } => lookup(client, output, &name, &key, op).await,
            Self::Shard { name, tenant, size, lookback } => {
                let lookback = lookback.map(|it| format!("&lookback={}", format_duration(it))).unwrap_or_default();
                let size = size.map(|size| format!("&size={size}")).unwrap_or_default();
                let path = format!("{}/shard?tenant={}{size}{lookback}", path(&name)?, encode(&tenant));
                let answer: Answer<TenantShard> = client.get(&path).await?;
                output.print(&answer, || owners("INSTANCE", &answer.instances))
            }
            Self::ReadOnly { name, off } => {
                let method = if off { Method::DELETE } else { Method::PUT };
                let answer: Answer<ReadOnly> = client.ask(method, &format!("{}/read-only", path(&name)?), None).await?;
                let takes = if answer.read_only { "reads only" } else { "reads and writes" };
                output.print(&answer, || format!("the node's instance in ring {} takes {takes}", escape(&name)))
            }
            Self::Forget { name, id: Some(id), .. } => forget(client, output, &name, &id).await,
            Self::Forget { name, dry_run, .. } => forget_unhealthy(client, output, &name, dry_run).await,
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
        return Ok("no rings: this node is configured with none".to_owned());
    }
    let text = |ring: &RingStatus| Ok(format!("ring {}\n\n{}", cell(&ring.name), instances(ring, view)?));
    Ok(rings.iter().map(text).collect::<anyhow::Result<Vec<_>>>()?.join("\n"))
}

fn instances(ring: &RingStatus, view: &View) -> anyhow::Result<String> {
    let table = table(&ring.instances).arranged(view)?.into_text();
    Ok(format!("{table}\n{} instances, digest {}\n", ring.instances.len(), cell(&ring.digest)))
}

fn table<'a>(instances: impl IntoIterator<Item = &'a InstanceStatus>) -> Table {
    let mut table =
        Table::new(&["INSTANCE", "STATE", "HEALTHY", "HEARTBEAT", "TOKENS", "OWNERSHIP", "ZONE", "ADDRESS"]);
    for instance in instances {
        table.marked(
            Mark::bad_if(!instance.healthy),
            [
                cell(&instance.id),
                cell(instance.state),
                if instance.healthy { "yes" } else { "NO" }.to_owned(),
                heartbeat(instance.heartbeat_age_s, instance.dated_ahead),
                cell(instance.tokens),
                format!("{:.1} %", instance.ownership * 100.0),
                cell(&instance.zone),
                cell(&instance.address),
            ],
        );
    }
    table
}

/// When the last heartbeat was, by the clock of the node that was asked.
fn heartbeat(age_s: i64, dated_ahead: bool) -> String {
    let apart = format_duration(Duration::from_secs(age_s.unsigned_abs()));
    match age_s {
        0.. => format!("{apart} ago"),
        _ if dated_ahead => format!("AHEAD by {apart}"),
        _ => format!("ahead by {apart}"),
    }
}

async fn lookup(client: &Client, output: Format, name: &str, key: &str, op: Operation) -> anyhow::Result<()> {
    let answer: Answer<Lookup> = client.get(&format!("{}/lookup?key={}&op={op}", path(name)?, encode(key))).await?;
    output.print(&answer, || {
        let (hash, errors) = (answer.hash, answer.max_errors);
        format!(
            "{}\nkey {} hashes to {hash}; {errors} of its owners may fail\n",
            owners("OWNER", &answer.instances),
            escape(key)
        )
    })
}

fn owners(title: &str, instances: &[Owner]) -> String {
    let mut table = Table::new(&[title, "STATE", "ZONE", "ADDRESS"]);
    for Owner { id, state, zone, address } in instances {
        table.row([cell(id), cell(state), cell(zone), cell(address)]);
    }
    table.into_text()
}

/// Has the node remove an instance, and says whether it was there.
async fn remove(client: &Client, name: &str, id: &str) -> anyhow::Result<Answer<Forgotten>> {
    client.ask(Method::POST, &format!("{}/forget/{}", path(name)?, segment(id)?), None).await
}

async fn forget(client: &Client, output: Format, name: &str, id: &str) -> anyhow::Result<()> {
    let answer = remove(client, name, id).await?;
    anyhow::ensure!(answer.forgotten, "there is no instance {} in ring {}", escape(id), escape(name));
    output.print(&answer, || format!("forgot {} in ring {}", escape(id), escape(name)))
}

/// What is printed of several.
#[derive(Serialize)]
struct Cleared {
    /// Whether they are gone; not after a dry run.
    forgotten: bool,
    instances: Vec<String>,
}

/// Forgets all whose heartbeat is too old, unless it seems to be the node that is cut off.
async fn forget_unhealthy(client: &Client, output: Format, name: &str, dry_run: bool) -> anyhow::Result<()> {
    let ring: Answer<RingStatus> = client.get(&path(name)?).await?;
    let unhealthy = || ring.instances.iter().filter(|instance| !instance.healthy);
    let (dead, all) = (unhealthy().count(), ring.instances.len());
    let plan = || format!("{}\n{dead} of {all} instances of ring {}", table(unhealthy()).into_text(), escape(name));
    let instances: Vec<String> = unhealthy().map(|instance| instance.id.clone()).collect();
    if dry_run {
        return output.print(&Cleared { forgotten: false, instances }, || format!("{} would be forgotten\n", plan()));
    }
    anyhow::ensure!(
        dead * 2 <= all,
        "{dead} of {all} instances of ring {} are unhealthy as this node sees it: it may be cut off itself. Ask \
         another one, or name them one by one",
        escape(name)
    );
    let text = plan();
    for id in &instances {
        // One that another node forgot meanwhile is gone, too.
        remove(client, name, id).await?;
    }
    output.print(&Cleared { forgotten: true, instances }, || format!("{text} are forgotten\n"))
}

async fn watch(client: &Client, output: Format, name: &str) -> anyhow::Result<()> {
    // The stream is open before the ring is read: no change falls between the two.
    let mut events = client.stream("/api/v1/events").await?;
    let path = path(name)?;
    let mut ring: Answer<RingStatus> = client.get(&path).await?;
    output.try_print(&ring, || instances(&ring, &View::default()))?;
    loop {
        match events.next().await? {
            RingEvent::RingChanged { ring } if ring == name => {}
            _ => continue,
        }
        let after: Answer<RingStatus> = client.get(&path).await?;
        output.print(&after, || {
            let time = humantime::format_rfc3339_seconds(SystemTime::now());
            changes(&ring, &after).iter().map(|line| format!("{time}  {line}\n")).collect()
        })?;
        ring = after;
    }
}

/// What is different, one line for each instance.
fn changes(before: &RingStatus, after: &RingStatus) -> Vec<String> {
    let by_id = |ring: &RingStatus| -> BTreeMap<String, String> {
        let show = |one: &InstanceStatus| {
            let health = if one.healthy { "" } else { ", unhealthy" };
            (cell(&one.id), format!("{}, {} tokens{health}", one.state, one.tokens))
        };
        ring.instances.iter().map(show).collect()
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
    fn a_heartbeat_that_is_dated_ahead_is_not_said_to_be_now() {
        assert_eq!([heartbeat(0, false), heartbeat(3, false)], ["0s ago", "3s ago"]);
        assert_eq!([heartbeat(-3, false), heartbeat(-7200, true)], ["ahead by 3s", "AHEAD by 2h"]);
    }

    #[test]
    fn changes_are_told_instance_by_instance() {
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

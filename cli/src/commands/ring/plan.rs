//! `annulus ring plan`: estimates how much data a ring change would move, without applying it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use annulus::http::types::RingStatus;
use annulus::ring::{Balance, Desc, InstanceState, Placement, Plan, PlannedChange, PlannedInstance, RingOptions};
use annulus_core::cold::ColdSort as _;
use annulus_core::ring::Instance;
use annulus_core::wording::percent;
use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::client::{ApiResponse, Client, segment};
use crate::input;
use crate::output::table::Table;
use crate::output::{Format, cell, escape};

/// Maximum number of instances in text output. JSON output has all of them.
const MAX_ROWS: usize = 20;

/// Maximum token count per instance that `--tokens` accepts.
const MAX_TOKENS: usize = 1 << 16;

/// Maximum size of `--file`, enough for the largest stored ring as indented JSON.
const MAX_FILE: u64 = 128 << 20;

/// The changes to simulate. They are applied in this order: remove, add, zone, tokens, factor, zone awareness.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// The ring to fetch from the node.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,

    /// Read the ring from a file instead of a node: the output of `annulus ring NAME --tokens --output json` or
    /// the JSON of a Grafana ring page (`curl -H 'Accept: application/json' http://mimir/ingester/ring`).
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Remove an instance. May be repeated.
    #[arg(long, value_name = "ID")]
    remove: Vec<String>,

    /// Add an instance with as many random tokens as the others have. May be repeated.
    #[arg(long, value_name = "ID[=ZONE]")]
    add: Vec<Assignment>,

    /// Move an instance to another zone. May be repeated.
    #[arg(long, value_name = "ID=ZONE")]
    zone: Vec<Assignment>,

    /// Set the number of tokens of every instance, or of one instance.
    #[arg(long, value_name = "[ID=]COUNT")]
    tokens: Vec<Assignment>,

    /// Set the replication factor.
    #[arg(long, value_name = "COUNT", value_parser = factor)]
    factor: Option<usize>,

    /// Turn zone awareness (replicas in different zones) on or off.
    #[arg(long, value_name = "BOOL")]
    zone_awareness: Option<bool>,

    /// The current replication factor. Default: the value from the node or file, or 3 for a Grafana ring page, which
    /// does not include it.
    #[arg(long, value_name = "COUNT", value_parser = factor)]
    factor_now: Option<usize>,

    /// Whether zone awareness is currently on. Default: the value from the node or file, otherwise false.
    #[arg(long, value_name = "BOOL")]
    zone_awareness_now: Option<bool>,

    /// The ring's placement: dskit or cortex. Default: the value from the node or file, otherwise dskit.
    #[arg(long, value_name = "RULES", value_parser = placement)]
    placement: Option<Placement>,
}

fn placement(text: &str) -> Result<Placement, &'static str> {
    text.parse().map_err(|_| "must be dskit or cortex")
}

fn factor(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| (1..=64).contains(count)).ok_or_else(|| "must be from 1 to 64".to_owned())
}

/// An argument of the form `a=b` or `a`.
#[derive(Clone, Debug)]
struct Assignment {
    first: String,
    second: Option<String>,
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, second) = match text.split_once('=') {
            Some((first, second)) => (first, Some(second.to_owned())),
            None => (text, None),
        };
        if first.is_empty() {
            Err("expected a value before the \"=\"".to_owned())
        } else {
            Ok(Self { first: first.to_owned(), second })
        }
    }
}

impl PlanArgs {
    pub(crate) async fn run(self, client: &Client, output: Format) -> anyhow::Result<()> {
        let changes = self.changes()?;
        let CurrentRing { ring, mut options } = match (&self.file, &self.name) {
            (Some(file), _) => {
                let text = input::text(Some(file), MAX_FILE)?;
                read(&text).with_context(|| format!("{} does not contain a valid ring", file.display()))?
            }
            (None, name) => {
                let name = segment(name.as_deref().unwrap_or_default())?;
                let status: ApiResponse<RingStatus> = client.get(&format!("/api/v1/rings/{name}?tokens")).await?;
                from_status(&status)?
            }
        };
        options.replication_factor = self.factor_now.unwrap_or(options.replication_factor);
        options.zone_awareness = self.zone_awareness_now.unwrap_or(options.zone_awareness);
        options.placement = self.placement.unwrap_or(options.placement);
        let plan = Plan::of(&ring, &options, &changes)?;
        output.print(&plan, || show(&plan))
    }

    fn changes(&self) -> anyhow::Result<Vec<PlannedChange>> {
        let mut changes: Vec<PlannedChange> = Vec::new();
        changes.extend(self.remove.iter().map(|id| PlannedChange::Remove { id: id.clone() }));
        changes.extend(self.add.iter().cloned().map(|one| PlannedChange::Add {
            id: one.first,
            zone: one.second.unwrap_or_default(),
            tokens: None,
        }));
        for Assignment { first, second } in &self.zone {
            let zone = second.clone().with_context(|| format!("--zone {}: expected ID=ZONE", escape(first)))?;
            changes.push(PlannedChange::Zone { id: first.clone(), zone });
        }
        for Assignment { first, second } in &self.tokens {
            let (id, count) = match second {
                Some(count) => (Some(first.clone()), count),
                None => (None, first),
            };
            let count = count.parse().ok().filter(|count| *count <= MAX_TOKENS);
            let count = count.with_context(|| format!("--tokens: expected a number up to {MAX_TOKENS}"))?;
            changes.push(PlannedChange::Tokens { id, count });
        }
        changes.extend(self.factor.map(PlannedChange::ReplicationFactor));
        changes.extend(self.zone_awareness.map(PlannedChange::ZoneAwareness));
        ensure!(
            !changes.is_empty(),
            "no change to plan: use --add, --remove, --zone, --tokens, --factor or --zone-awareness"
        );
        Ok(changes)
    }
}

/// The ring before the planned changes.
struct CurrentRing {
    ring: Desc,
    options: RingOptions,
}

/// The JSON of a Grafana ring page, reduced to the fields that the plan needs.
#[derive(Deserialize)]
struct Page {
    shards: Vec<Shard>,
}

#[derive(Deserialize)]
struct Shard {
    id: String,
    state: String,
    #[serde(default)]
    zone: String,
    #[serde(default)]
    tokens: Option<Vec<u32>>,
}

/// Parses a saved ring in Annulus's or Grafana's format.
fn read(text: &str) -> anyhow::Result<CurrentRing> {
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_str(text).context("invalid JSON")?;
    if !fields.contains_key("shards") {
        return from_status(&serde_json::from_str(text)?);
    }
    let instances = serde_json::from_str::<Page>(text)?.shards.into_iter().map(|one| {
        // The page shows UNHEALTHY instead of the state if an instance's heartbeat is late.
        let state = (0..=5).map(InstanceState::from_number).find(|state| state.to_string() == one.state);
        (one.id, instance(&one.zone, state.unwrap_or_default(), one.tokens))
    });
    Ok(CurrentRing { ring: ring(instances)?, options: RingOptions::default() })
}

/// Converts a ring from Annulus's API format.
fn from_status(status: &RingStatus) -> anyhow::Result<CurrentRing> {
    if let Some(one) = status.instances.iter().find(|one| one.tokens > 0 && one.token_list.is_none()) {
        bail!("the tokens of {} are missing: save the ring with --tokens", escape(&one.id));
    }
    let instances = status.instances.iter();
    let instances = instances.map(|one| (one.id.clone(), instance(&one.zone, one.state, one.token_list.clone())));
    let replication_factor = status.replication_factor;
    let zone_awareness = status.zone_awareness;
    let options =
        RingOptions { replication_factor, zone_awareness, placement: status.placement, ..RingOptions::default() };
    Ok(CurrentRing { ring: ring(instances)?, options })
}

fn instance(zone: &str, state: InstanceState, tokens: Option<Vec<u32>>) -> Instance {
    let tokens = tokens.unwrap_or_default().into();
    let mut instance = Instance { zone: zone.into(), state, tokens, ..Instance::default() };
    instance.normalize();
    instance
}

fn ring(instances: impl Iterator<Item = (String, Instance)>) -> anyhow::Result<Desc> {
    let mut ring = Desc::default();
    for (id, one) in instances {
        ring.instances.insert(id.into(), one);
    }
    ensure!(ring.live().any(|(_, one)| !one.tokens.is_empty()), "no instance in the ring has tokens");
    Ok(ring)
}

fn show(plan: &Plan) -> String {
    let of_circle = |keys: u64| percent(keys as f64 / 2_f64.powi(32));
    let mut text = format!(
        "{} of all data would be copied, in {} key ranges; {} of the keys would get a new first owner\n\n",
        percent(plan.share_to_copy),
        plan.ranges,
        percent(plan.share_of_primaries)
    );
    let mut balance = Table::new(&["BALANCE", "MIN", "MAX", "DEVIATION"]);
    for (when, Balance { least, most, deviation, .. }) in [("before", plan.before), ("after", plan.after)] {
        balance.row([when.to_owned(), percent(least), percent(most), percent(deviation)]);
    }
    text += &balance.into_text();

    let mut touched: Vec<&PlannedInstance> =
        plan.instances.iter().filter(|one| one.gained > 0 || one.lost > 0).collect();
    let untouched = plan.instances.len() - touched.len();
    touched.cold_sort_by_key(|one| std::cmp::Reverse(one.gained.max(one.lost)));
    let mut table = Table::new(&["INSTANCE", "ZONE", "KEYS BEFORE", "KEYS AFTER", "GAINS", "LOSES"]);
    for one in touched.iter().take(MAX_ROWS) {
        let [now, then, gains, loses] = [one.keys_before, one.keys_after, one.gained, one.lost].map(of_circle);
        table.row([cell(&one.id), cell(&one.zone), now, then, gains, loses]);
    }
    if !touched.is_empty() {
        text += &format!("\n{}", table.into_text());
    }
    if touched.len() > MAX_ROWS {
        text += &format!("and {} more with smaller changes\n", touched.len() - MAX_ROWS);
    }
    text + &format!(
        "\n{} unaffected. Tokens are random, so the actual figures will differ slightly.\n",
        annulus_core::plural::counted(untouched, "instance is", "instances are")
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn grafana_ring_page_json_parses_as_a_ring() {
        let shard = |id: &str, state: &str, tokens: Value| {
            json!({ "id": id, "state": state, "address": "10.0.0.1:9095", "timestamp": "2026-12-01T00:00:00Z",
                    "zone": "", "tokens": tokens })
        };
        let shards = [
            shard("a", "ACTIVE", json!([7, 9])),
            shard("b", "UNHEALTHY", json!([8])),
            shard("c", "LEFT", json!(null)),
            shard("d", "LEAVING", json!([1])),
        ];
        let page = json!({ "shards": shards, "now": "2026-12-01T00:00:00Z" });
        let CurrentRing { ring, options, .. } = read(&page.to_string()).unwrap();
        let live: Vec<_> = ring.live().map(|(id, one)| (&**id, one.state, one.tokens.len())).collect();
        let active = InstanceState::Active;
        let leaving = InstanceState::Leaving;
        assert_eq!(live, [("a", active, 2), ("b", active, 1), ("d", leaving, 1)]);
        assert_eq!(options, RingOptions::default());
    }

    #[test]
    fn input_without_a_ring_is_rejected() {
        for text in ["", "[]", "{}", "{\"shards\": []}", "{\"shards\": [{}]}"] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}

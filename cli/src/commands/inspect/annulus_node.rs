//! Reads the rings of Annulus nodes through their API, for `--save` and `--against`.
//!
//! Annulus nodes evaluate their own migration gates, so this gives no verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus::node::RingStatus;
use annulus::ring::Desc;
use annulus_core::clock::Now;
use annulus_core::ring::Instance;
use annulus_dskit::inspect::{Inspection, Replication, RingSpec, RingValue};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::context::Context;
use super::http::{Target, concurrently};
use super::outcome::{EXIT_UNKNOWN, Outcome};
use super::process::{Discovered, Found};
use crate::client::segment;
use crate::output::table::Table;
use crate::output::{cell, escape};

const MAX_RING_BYTES: usize = 64 << 20;

const NO_VERDICT: &str = "These are Annulus nodes. For a verdict on their migration, run `annulus migrate preflight`.";

/// The relevant part of a node's `/config` response.
#[derive(Deserialize)]
pub(super) struct NodeConfig {
    kv: KvSection,
    rings: Vec<RingSection>,
    partition_rings: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct KvSection {
    root: String,
    prefix: String,
}

#[derive(Deserialize)]
struct RingSection {
    name: String,
    key: String,
}

/// Reads each ring from the first node that has it. `failures` has the pods that could not be contacted.
pub(super) async fn inspect(context: &Context<'_>, found: Vec<Found>, failures: &BTreeMap<String, String>) -> Outcome {
    let mut errors = Vec::from_iter(failures.iter().map(|(name, reason)| format!("{name}: {reason}")));
    let mut sources = BTreeMap::new();
    for (target, result) in &found {
        match result {
            Ok(Discovered::Annulus(config)) => {
                for ring in &config.rings {
                    sources.entry(format!("{}{}", config.kv.prefix, ring.key)).or_insert((target, ring.name.as_str()));
                }
                if !config.partition_rings.is_empty() {
                    let root = if config.kv.root.is_empty() { "" } else { " (for Consul or etcd, with --root)" };
                    let note =
                        format!("to include partition rings, pass the store's address{root} instead of a node's URL");
                    context.contacts.note(&note);
                }
            }
            Ok(Discovered::Dskit(_)) => {}
            Err(reason) => errors.push(format!("{}: {reason}", target.url)),
        }
    }
    let options = context.options;
    let missing = options
        .rings
        .iter()
        .filter(|given| sources.iter().all(|(key, (_, name))| key != *given && *name != given.as_str()));
    errors.extend(missing.map(|given| format!("no node has {given}")));
    sources.retain(|key, (_, name)| options.selects(key, name));
    let statuses = concurrently(sources.values().map(|&(target, name)| read_ring(target, name))).await;

    let mut inspection = Inspection::new();
    let now = Now::read();
    let mut table = Table::new(&["RING", "KEY", "INSTANCES"]);
    let mut rings = Vec::new();
    for ((key, (target, name)), status) in sources.iter().zip(statuses) {
        let replication = status
            .as_ref()
            .ok()
            .map(|ring| Replication { factor: ring.replication_factor, zone_aware: ring.zone_awareness });
        let spec = RingSpec { name: (*name).to_owned(), key: key.clone(), replication, ..RingSpec::default() };
        inspection.add_ring(spec, None);
        let instances = status.as_ref().ok().map(|ring| ring.instances.len());
        table.row([cell(name), cell(key), crate::output::optional(instances)]);
        rings.push(json!({ "name": name, "key": key, "instances": instances }));
        errors.extend(status.as_ref().err().map(|reason| format!("{}: {reason}", target.url)));
        inspection.record_ring(now, key, Err("only the node's view is read".to_owned()), status.map(to_value));
    }

    let compares = options.save.is_some() || options.against.is_some();
    let is_complete = compares && errors.is_empty() && !rings.is_empty();
    let problems: String = errors.iter().map(|error| format!("error: {}\n", escape(error))).collect();
    Outcome {
        text: format!("{NO_VERDICT}\n\n{}{problems}", table.into_text()),
        ownership: (!rings.is_empty()).then(|| inspection.ownership(now)),
        json: json!({ "verdict": null, "summary": NO_VERDICT, "rings": rings, "errors": errors }),
        exit_code: if is_complete { 0 } else { EXIT_UNKNOWN },
    }
}

async fn read_ring(target: &Target, name: &str) -> Result<RingStatus, String> {
    let path = format!("/api/v1/rings/{}?tokens=true", segment(name).map_err(|error| error.to_string())?);
    let status = serde_json::from_str::<RingStatus>(&target.text(&path, MAX_RING_BYTES).await?).ok();
    let has_tokens = |status: &RingStatus| status.instances.iter().all(|instance| instance.token_list.is_some());
    status.filter(has_tokens).ok_or_else(|| format!("GET {path}: the response is not a ring with tokens"))
}

fn to_value(status: RingStatus) -> RingValue {
    let entry = |shown: annulus::node::InstanceStatus| {
        let mut instance = Instance {
            addr: shown.address.into(),
            timestamp: shown.timestamp,
            state: shown.state,
            tokens: shown.token_list.unwrap_or_default().into(),
            zone: shown.zone.into(),
            registered_timestamp: shown.registered_timestamp,
            read_only: shown.read_only,
            ..Instance::default()
        };
        instance.normalize();
        (Arc::<str>::from(shown.id), instance)
    };
    RingValue::Instances(Desc { instances: status.instances.into_iter().map(entry).collect(), ..Desc::default() })
}

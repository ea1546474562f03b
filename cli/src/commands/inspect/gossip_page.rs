//! Reads a member's view from dskit's `/memberlist` page, for pods, whose gossip port is out of reach.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::ring::codec::RING_CODEC_ID;
use annulus_core::ring::partition::PARTITION_RING_CODEC_ID;
use annulus_core::wire::{MemberState, PushNode};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;

use super::context::Context;
use super::http::{ANY_TYPE, Target, concurrently};
use super::process::Process;
use super::stores::names_partitions;
use super::view::{BATCH, MAX_MEMBERS, View};
use crate::client::encode;

const MAX_BODY_BYTES: usize = 64 << 20;

/// Maximum number of values that are downloaded. For each one, the process copies its whole store.
const MAX_VALUES: usize = 64;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    /// The members that are alive or suspect.
    sorted_members: Vec<Member>,
    store: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    addr: IpAddr,
    port: u16,
    meta: Option<String>,
}

/// Cortex shows neither field.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "CodecID")]
    codec: Option<String>,
    #[serde(default, rename = "Deleted")]
    deleted: bool,
}

/// Members that are read at their HTTP ports.
pub(super) struct Pages {
    /// Each member with its cluster label. Those with the most common label come first.
    members: Vec<(Target, String)>,
    /// The prefixes of the keys that may be needed.
    prefixes: BTreeSet<String>,
    /// The member with the best view. Later samples read only this member, so that they are comparable.
    preferred: Option<(Target, String)>,
}

impl Pages {
    /// Returns `None` if no pod gossips.
    pub(super) fn new(context: &Context<'_>, processes: &[Process]) -> Option<Self> {
        let mut members = Vec::new();
        let mut counts = BTreeMap::<String, usize>::new();
        for process in processes.iter().filter(|one| one.target.pod().is_some() && one.gossips()) {
            let label = process.config.process.gossip.label.clone().unwrap_or_default();
            *counts.entry(label.clone()).or_default() += 1;
            members.push((process.target.clone(), label));
        }
        members.cold_sort_by_key(|(_, label)| Reverse(counts[label]));
        members.truncate(MAX_MEMBERS);
        let options = context.options;
        let configs = processes.iter().map(|process| &process.config);
        let prefixes: BTreeSet<String> = if options.rings.is_empty() {
            configs.flat_map(|config| &config.prefixes).chain(&options.prefixes).cloned().collect()
        } else {
            let rings = configs.flat_map(|config| config.process.rings.iter().chain(&config.process.other_rings));
            let selected = rings.filter(|ring| options.selects(&ring.spec.key, &ring.spec.name));
            selected.map(|ring| &ring.spec.key).chain(&options.rings).cloned().collect()
        };
        (!members.is_empty()).then_some(Self { members, prefixes, preferred: None })
    }

    pub(super) async fn read(&mut self) -> Result<View, String> {
        if let Some((target, label)) = &self.preferred
            && let Ok(view) = read_view(target, label, &self.prefixes).await
        {
            return Ok(view);
        }
        let mut views = Vec::new();
        let mut errors = Vec::new();
        for batch in self.members.chunks(BATCH) {
            let results = concurrently(batch.iter().map(|(target, label)| read_view(target, label, &self.prefixes)));
            for (member, result) in batch.iter().zip(results.await) {
                match result {
                    Ok(view) => views.push((member, view)),
                    Err(reason) => errors.push(format!("{}: {reason}", member.0.url)),
                }
            }
            if let Some((member, view)) = views.drain(..).min_by_key(|(_, view)| Reverse(view.members.len())) {
                self.preferred = Some(member.clone());
                return Ok(view);
            }
        }
        errors.truncate(BATCH);
        Err(format!("no gossip member could be read ({}); to read a gossip port, pass --gossip", errors.join("; ")))
    }
}

/// Returns the members, and the rings under the prefixes. `label` is the process's cluster label.
async fn read_view(target: &Target, label: &str, prefixes: &BTreeSet<String>) -> Result<View, String> {
    let page = target.bytes("/memberlist", "application/json", MAX_BODY_BYTES).await?;
    let page: Page = serde_json::from_slice(&page).map_err(|_| "GET /memberlist: the response is not a member list")?;
    let mut pairs = Vec::new();
    for (key, Entry { codec, deleted }) in page.store {
        if !deleted && prefixes.iter().any(|prefix| key.starts_with(prefix.as_str())) {
            let likely = if names_partitions(&key) { PARTITION_RING_CODEC_ID } else { RING_CODEC_ID };
            pairs.push(KeyValuePair {
                key,
                codec: codec.unwrap_or_else(|| likely.to_owned()),
                ..KeyValuePair::default()
            });
        }
    }
    let rings = pairs.iter_mut().filter(|pair| [RING_CODEC_ID, PARTITION_RING_CODEC_ID].contains(&pair.codec.as_str()));
    let rings = Vec::from_iter(rings);
    if rings.len() > MAX_VALUES {
        return Err(format!("gossip has more than {MAX_VALUES} keys that may be rings; name the rings with --ring"));
    }
    let downloads = rings.into_iter().map(|pair| async move {
        let path = format!("/memberlist?downloadKey={}", encode(&pair.key));
        pair.value = target.bytes(&path, ANY_TYPE, MAX_BODY_BYTES).await?.into();
        Ok(())
    });
    concurrently(downloads).await.into_iter().collect::<Result<(), String>>()?;

    let node = |Member { name, addr, port, meta }| PushNode {
        name: name.into(),
        addr: addr.into(),
        port,
        meta: meta.and_then(|text| BASE64_STANDARD.decode(text).ok()).unwrap_or_default().into(),
        incarnation: 0,
        state: Some(MemberState::Alive),
        vsn: None,
    };
    Ok(View::new(label.to_owned(), page.sorted_members.into_iter().map(node).collect(), pairs))
}

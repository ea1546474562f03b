//! Reads the ring directly from Consul, without a node.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus::clock::Now;
use annulus::kv::Codec as _;
use annulus::ring::{Desc, InstanceState};
use annulus_core::ring::RingCodec;
use anyhow::{Context, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::servers::consul::Consul;

/// The ring's key. It is the same in Consul and gossip, and for Annulus and dskit.
pub const RING_KEY: &str = "collectors/ring";

/// The heartbeat age at which an entry counts as stale: five of the benchmark's heartbeat periods.
const STALE: Duration = Duration::from_secs(10);

/// Statistics over repeated reads of the ring.
#[derive(Debug, Default)]
pub struct RingStats {
    pub looks: u64,
    /// Reads that found a stale entry.
    pub stale_looks: u64,
    /// The largest number of stale entries in a single read.
    pub most_stale: usize,
    /// The largest age of an entry, in seconds.
    pub oldest: i64,
    /// The smallest number of instances in a single read, not counting LEFT ones.
    pub fewest: Option<usize>,
    /// How often each instance was seen as LEFT.
    pub left: BTreeMap<String, u64>,
}

impl RingStats {
    /// Reads the ring once and updates the statistics.
    pub fn look(&mut self, consul: &Consul) -> Result<()> {
        let desc = ring(consul)?;
        let now = Now::read().unix_secs();
        let ages: Vec<i64> = desc.live().map(|(_, instance)| now - instance.timestamp).collect();
        let limit = i64::try_from(STALE.as_secs()).unwrap_or(i64::MAX);
        let stale = ages.iter().filter(|age| **age > limit).count();
        self.looks += 1;
        self.stale_looks += u64::from(stale > 0);
        self.most_stale = self.most_stale.max(stale);
        self.oldest = self.oldest.max(ages.iter().copied().max().unwrap_or_default());
        self.fewest = Some(self.fewest.map_or(ages.len(), |fewest| fewest.min(ages.len())));
        for (id, instance) in &desc.instances {
            if instance.state == InstanceState::Left {
                *self.left.entry(id.to_string()).or_default() += 1;
            }
        }
        Ok(())
    }
}

/// The ring as Consul has it now.
pub fn ring(consul: &Consul) -> Result<Desc> {
    let answer = consul.request("GET", &format!("/v1/kv/{RING_KEY}"), b"");
    let (_, body) = answer.split_once("\r\n\r\n").context("no HTTP")?;
    let entries: Value = serde_json::from_str(body).with_context(|| answer.clone())?;
    let bytes = BASE64_STANDARD.decode(entries[0]["Value"].as_str().context("no value")?)?;
    let value = RingCodec.decode(&bytes)?;
    Ok(value.downcast_ref::<Desc>().context("not a ring")?.clone())
}

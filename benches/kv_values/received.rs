//! Measures the cost of receiving a heartbeat: decoding the payload, merging it, handling the store's outputs and
//! updating the lookup snapshot.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::{GossipConfig, GossipStore, Input, Output};
use annulus_core::kv::pair::KeyValuePair;
use annulus_core::kv::{Codec as _, Codecs, Value};
use annulus_core::ring::{Desc, RingCodec, RingOptions, Snapshot};
use annulus_core::wire::compact::{Compact, CompactMessage};
use annulus_testkit::measure::{large_ring, timing};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use crate::values::TOKENS;

const KEY: &str = "ring";

/// How far the store's clock is ahead of the first heartbeats, so that later ones are not in the future.
const ROOM: Duration = Duration::from_secs(24 * 60 * 60);

/// The number of heartbeats in each compact message. A ring of 300 instances produces this many in two gossip rounds.
const TOGETHER: usize = 24;

/// The wire format of heartbeats.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// As dskit sends them: one entry with its tokens.
    Whole,
    /// The compact encoding that Annulus nodes use with each other.
    Compact,
}

/// Adds the nanoseconds per heartbeat to `rows`.
pub(crate) fn measure(rows: &mut serde_json::Map<String, serde_json::Value>) -> Result<()> {
    for instances in [100, 1000, 10_000] {
        rows.insert(format!("Heartbeat, compact, ring of {instances}"), nanos(instances, Form::Compact)?.into());
        rows.insert(format!("Heartbeat, full entry, ring of {instances}"), nanos(instances, Form::Whole)?.into());
    }
    Ok(())
}

/// Returns the nanoseconds needed to apply one heartbeat to a ring of this size.
fn nanos(instances: usize, form: Form) -> Result<f64> {
    let begin = Now::read();
    let ring = large_ring::desc(instances, TOKENS);
    let now = begin + ROOM;
    let mut sender = store(&ring, form, now)?;
    let mut store = store(&ring, form, now)?;
    let options = RingOptions { heartbeat_timeout: 2 * ROOM, ..RingOptions::default() };
    let mut snapshot = Snapshot::build(&stored(&store)?, &options, now.unix);

    let mut sent = 0;
    let mut newest = begin.unix_secs() + 1;
    let mut heartbeat = || {
        // Each round sends one heartbeat per instance, timestamped one second after the previous round. The prime
        // stride (7919) keeps consecutive heartbeats far apart in the instance list.
        newest += i64::from(sent % instances == 0);
        sent += 1;
        large_ring::heartbeat(&ring, sent * 7919 % instances, newest)
    };
    let next = || match form {
        Form::Whole => packet(heartbeat()),
        Form::Compact => compact(&mut sender, (0..TOGETHER).map(|_| heartbeat()), now),
    };
    let took = timing::nanos(next, |payload| {
        store.handle(now, Input::UserMessage(payload.clone()));
        while let Some(output) = store.poll_output() {
            if let Output::Changed { entry: Some(entry), .. } = output
                && let Some(ring) = entry.value.downcast_ref()
            {
                snapshot = snapshot.with_health(ring, now.unix);
            }
        }
    });
    let latest = snapshot.heartbeats().map(|(_, beat)| beat.timestamp).max();
    ensure!(latest == Some(newest), "the heartbeats did not reach the snapshot");
    Ok(if form == Form::Compact { took / TOGETHER as f64 } else { took })
}

fn store(ring: &Desc, form: Form, now: Now) -> Result<GossipStore> {
    let codecs = Arc::new(Codecs::default());
    codecs.register_key(KEY, Arc::new(RingCodec));
    let mut store = GossipStore::new(GossipConfig::default(), codecs);
    store.set_full_encoding_needed(form == Form::Whole);
    store.join(now, KEY, &Value::new(ring.clone()))?;
    while store.poll_output().is_some() {}
    Ok(store)
}

fn stored(store: &GossipStore) -> Result<Desc> {
    store.get(KEY).and_then(|entry| entry.value.downcast_ref().cloned()).context("the ring is gone")
}

/// Encodes these heartbeats as a compact message.
fn compact(sender: &mut GossipStore, heartbeats: impl Iterator<Item = Desc>, now: Now) -> Bytes {
    heartbeats.for_each(|heartbeat| drop(sender.join(now, KEY, &Value::new(heartbeat))));
    let beats = std::iter::from_fn(|| sender.poll_output()).flat_map(|output| match output {
        Output::Broadcast(broadcast) => broadcast.beats,
        _ => Vec::new(),
    });
    Compact { from: "sender".into(), body: CompactMessage::Beats(beats.collect()) }.encode()
}

/// Encodes `change` as the payload of a gossip packet.
fn packet(change: Desc) -> Bytes {
    let value = RingCodec.encode(&Value::new(change)).unwrap_or_default().into();
    let pair = KeyValuePair { key: KEY.into(), value, codec: RingCodec.id().to_owned(), ..KeyValuePair::default() };
    pair.to_bytes()
}

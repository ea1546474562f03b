//! Benchmarks the same ring value operations as `interop/dskit-kv-bench/values.go`.

use annulus::clock::Now;
use annulus::kv::{Codec as _, Mergeable as _, Value as Stored};
use annulus::ring::Desc;
use annulus_core::ring::{MergeStrategy, RingCodec, RingRules};
use annulus_testkit::measure::large_ring;
use annulus_testkit::measure::timing::nanos;
use anyhow::{Context, Result};
use serde_json::{Value, json};

/// The number of tokens per instance.
const TOKENS: usize = 128;

/// Times each operation on a ring with `instances` instances. Results are in nanoseconds.
pub(crate) fn measure(instances: usize) -> Result<Value> {
    let now = Now::read();
    let full = large_ring::desc(instances, TOKENS);
    let stored = Stored::new(full.clone());
    let encoded = RingCodec.encode(&stored)?;
    // Decode a copy so that it shares no memory with the original, like a value from a peer.
    let mut equal = RingCodec.decode(&encoded)?.downcast_ref::<Desc>().context("not a ring")?.clone();
    let merge_equal = nanos(|| (), |()| equal.join(&full, now));
    let as_dskit = RingRules { merge: MergeStrategy::Dskit, ..RingRules::default() };
    let merge_equal_by_dates = nanos(|| (), |()| as_dskit.merge(&mut equal, &full, now));
    // Decode and join the ring as a store does when it receives a push/pull.
    let arrives = || -> Result<_> { Ok(RingCodec.join(&stored, &RingCodec.decode_sharing(&encoded, &stored)?, now)?) };
    arrives()?;
    let merge_empty = nanos(Desc::default, |empty| empty.join(&full, now));

    let mut date = now.unix_secs();
    let heartbeat = || {
        // Make each heartbeat newer than the last, so that every merge changes the ring.
        date += 1;
        large_ring::heartbeat(&full, instances / 2, date)
    };
    let merge_heartbeat = nanos(heartbeat, |update| equal.join(update, now));

    Ok(json!({
        "merge_equal": merge_equal,
        "merge_equal_by_dates": merge_equal_by_dates,
        "arrives_equal": nanos(|| (), |()| arrives()),
        "merge_empty": merge_empty,
        "merge_heartbeat": merge_heartbeat,
        "clone": nanos(|| (), |()| full.clone()),
        "encode": nanos(|| (), |()| RingCodec.encode(&stored)),
        "decode": nanos(|| (), |()| RingCodec.decode(&encoded)),
    }))
}

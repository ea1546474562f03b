//! Measures reads of a hot key, on a node that has received the key by catching up.

use std::hint::black_box;
use std::time::{Duration, Instant};

use annulus::clock::Now;
use annulus::kv::{Kv, LwwMap, LwwValue};
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::measure::fleet::node_config;
use annulus_testkit::measure::timing::median;
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

const TYPED_PREFIX: &str = "limits/";
const ENTRY: &str = "0";

/// How long one figure is measured.
const WINDOW: Duration = Duration::from_millis(200);

/// The number of reads between two readings of the clock.
const BATCH: u32 = 100;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Limit {
    burst: u32,
    owner: String,
}

/// Adds the nanoseconds per read to `rows`.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(rows: &mut Map<String, Value>) -> Result<()> {
    let limit = Limit { burst: 100, owner: "x".repeat(80) };
    let writer = start("writer", None).await?;
    write(writer.kv(JSON_PREFIX), "small", &json!(limit), 1).await?;
    write(writer.kv(JSON_PREFIX), "large", &json!(1), 50_000).await?;
    write(writer.kv(TYPED_PREFIX), "small", &limit, 1).await?;

    let reader = start("reader", writer.gossip_addr().map(|address| address.to_string())).await?;
    let mut add_row = |title: &str, nanos: f64| rows.insert(format!("Read, {title}"), nanos.into());
    add_row("1 JSON entry", nanos::<Value>(reader.kv(JSON_PREFIX), "small").await?);
    add_row("50,000 JSON entries", nanos::<Value>(reader.kv(JSON_PREFIX), "large").await?);
    add_row("1 typed entry", nanos::<Limit>(reader.kv(TYPED_PREFIX), "small").await?);
    Ok(())
}

async fn start(id: &str, seed: Option<String>) -> Result<Node> {
    Ok(Node::builder(node_config(id, seed)).values::<LwwMap<Limit>>(TYPED_PREFIX).start().await?)
}

async fn write<V: LwwValue>(values: Kv<LwwMap<V>>, key: &str, value: &V, entries: usize) -> Result<()> {
    let now = Now::read();
    let mut map = LwwMap::new();
    for entry in 0..entries {
        map.insert(now, entry.to_string(), value.clone());
    }
    values.cas(key, |_| Ok(Some(map.clone()))).await?;
    Ok(())
}

async fn nanos<V: LwwValue>(values: Kv<LwwMap<V>>, key: &str) -> Result<f64> {
    // The first read waits for the catch-up.
    values.get(key).await?;

    let end = Instant::now() + WINDOW;
    let mut batches = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        for _ in 0..BATCH {
            let map = values.get(black_box(key)).await?.context("the key is missing")?;
            black_box(map.get(ENTRY).context("the entry is missing")?);
        }
        batches.push(began.elapsed().as_nanos() as f64 / f64::from(BATCH));
    }
    Ok(median(batches.into_iter()))
}

//! Fills a store with as many old removals as the default limits allow.

use std::time::{Duration, Instant};

use annulus::kv::Value;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::checks::json_map::Map;
use annulus_testkit::measure::process_stats::cpu_seconds;
use annulus_testkit::{metric_value, page};
use anyhow::{Context as _, Result, bail};

/// The age at which a removal becomes old. The default would add five minutes to the benchmark.
pub(crate) const OLD_AFTER: Duration = Duration::from_secs(20);

/// Just under `max_keys`.
const DELETED_KEYS: usize = 99_000;

/// Each map stays within the budget of one key. Together they exceed the budget of the store.
const MAPS: usize = 180;
const TOMBSTONES_PER_MAP: usize = 4000;

/// The longest wait for any step.
const PATIENCE: Duration = Duration::from_secs(300);

/// Deletes keys and removes entries, and waits until the node reports that its budget is full.
pub(crate) async fn fill(node: &Node) -> Result<()> {
    let store = node.store();
    for key in 0..DELETED_KEYS {
        store.delete(&format!("{JSON_PREFIX}deleted/{key}")).await?;
    }

    for key in 0..MAPS {
        let now = node.now();
        let mut map = Map::new();
        map.insert(now, "kept", true.into());
        for entry in 0..TOMBSTONES_PER_MAP {
            let name = format!("{entry:032}");
            map.insert(now, name.as_str(), true.into());
            map.remove(now, &name);
        }
        store.join(&format!("{JSON_PREFIX}maps/{key}"), Value::new(map)).await?;
    }

    tokio::time::sleep(OLD_AFTER).await;
    let is_full = |verdict: &str| verdict.contains("removal_window_short");
    poll(node, "/api/v1/verdict", is_full).await.context("the tombstones do not fill the budget")
}

/// Waits until the node has all keys, and has nothing left to broadcast.
pub(crate) async fn wait_until_settled(node: &Node) -> Result<()> {
    let is_settled = |metrics: &str| {
        metric_value(metrics, "memberlist_client_kv_store_count") >= (DELETED_KEYS + MAPS) as f64
            && metric_value(metrics, "memberlist_client_messages_in_broadcast_queue_bytes") == 0.0
    };
    poll(node, "/metrics", is_settled)
        .await
        .with_context(|| format!("{} lacks removals, or still sends them", node.id()))
}

/// Waits until the process uses less than half a core. No metric shows that nodes are still merging old tombstones.
pub(crate) async fn wait_until_merged() -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(5);
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let before = cpu_seconds()?;
        tokio::time::sleep(WINDOW).await;
        if cpu_seconds()? - before < WINDOW.as_secs_f64() / 2.0 {
            return Ok(());
        }
    }
    bail!("the nodes are still busy after {PATIENCE:?}")
}

async fn poll(node: &Node, path: &str, condition: impl Fn(&str) -> bool) -> Result<()> {
    let polling = async {
        while !condition(&page(node, path).await.1) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    Ok(tokio::time::timeout(PATIENCE, polling).await?)
}

//! Adds a node's metrics to the application's own registry.
//!
//! ```text
//! cargo run --example host_metrics
//! shop_orders_total 1
//! shop_ring_members{name="orders",state="ACTIVE"} 1
//! ```

use std::time::Duration;

use annulus::config::{RingConfig, StoreKind};
use annulus::{Config, Node};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

fn main() -> anyhow::Result<()> {
    let ring = RingConfig::named("orders").with(|ring| ring.replication_factor = 1);
    let config = Config::builder("shop-1").store(StoreKind::InMemory).address("shop-1:80").ring_with(ring).build()?;
    let node = Node::builder(config).start_blocking()?;
    node.ring("orders").expect("the ring is configured").wait_for_instances_blocking(1, Duration::from_secs(30))?;

    let mut registry = Registry::with_prefix("shop");
    let orders = Counter::<u64>::default();
    registry.register("orders", "Orders received", orders.clone());
    // The node's metrics are read each time the registry is encoded.
    registry.register_collector(Box::new(node.collector()));
    orders.inc();

    let mut page = String::new();
    encode(&mut page, &registry)?;
    let shown = |line: &&str| {
        line.starts_with("shop_orders_total") || line.starts_with("shop_ring_members") && line.contains("ACTIVE")
    };
    page.lines().filter(shown).for_each(|line| println!("{line}"));
    Ok(())
}

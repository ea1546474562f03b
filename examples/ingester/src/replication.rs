//! Starts a node and its replicated lines.

use std::time::Duration;

use annulus::config::RingConfig;
use annulus::rows::{DiskStore, Replicated};
use annulus::{Config, Node, RingHandle};
use anyhow::{Context as _, Result};

use crate::line::Line;

/// The ring's name.
pub const RING: &str = "ingester";

/// The name of the rows.
pub const ROWS: &str = "lines";

/// A running process of the service.
#[derive(Clone)]
pub struct Service {
    /// The process's node.
    pub node: Node,
    /// The ingesters' ring.
    pub ring: RingHandle,
    /// The lines of all ingesters.
    pub lines: Replicated<Line>,
}

/// Starts an ingester, or without a store a gateway: a distributor or a querier.
pub async fn start(mut config: Config, store: Option<DiskStore<Line>>) -> Result<Service> {
    let mut ring = config.ring(RING).cloned().unwrap_or_else(|| RingConfig::named(RING));
    ring.join = store.is_some();
    ring.zone_awareness_enabled = true;
    // An ingester is ready as soon as it has its lines.
    ring.min_ready_duration = Duration::ZERO;
    if ring.join {
        ring.tokens_file_path = format!("{}/tokens", config.node.data_dir);
    }
    config.rings = vec![ring];

    let node = Node::builder(config);
    let node = if store.is_some() { node.replicated_rows(RING, ROWS) } else { node }.start().await?;
    let ring = node.ring(RING).context("the ring is not configured")?;
    let lines = match store {
        Some(store) => Replicated::builder(&ring, ROWS).start(store).await?,
        None => Replicated::builder(&ring, ROWS).start_gateway()?,
    };
    Ok(Service { node, ring, lines })
}

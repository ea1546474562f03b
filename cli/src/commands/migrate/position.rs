//! The point from which an order would start: the migration that it belongs to, and the fleet's stage.

use annulus::config::StoreName;
use annulus::http::types::{GuideStatus, Migration, Progress};
use annulus::migration::{Epoch, MigrationStatus, Stage};
use annulus_core::guide::{reached, starts_another};
use serde::Deserialize;

use crate::client::{ApiResponse, Client};

pub(super) struct Position {
    pub(super) stage: Stage,
    /// The old store and the new one.
    pub(super) stores: (StoreName, StoreName),
    /// The latest decision of the migration that the order continues, or `None` if it starts one.
    pub(super) running: Option<Epoch>,
    pub(super) status: MigrationStatus,
}

impl Position {
    pub(super) async fn read(client: &Client, guide: &GuideStatus, goal: Stage) -> anyhow::Result<Self> {
        let migration: ApiResponse<Migration> = client.get("/api/v1/migration").await?;
        let Progress::Multi(status) = &migration.progress else { anyhow::bail!("this node has one store") };
        let config: ApiResponse<serde_json::Value> = client.get("/config").await?;
        let old = StoreName::deserialize(&config["kv"]["multi"]["primary"])?;
        let configured =
            if status.primary == old { (status.primary, status.secondary) } else { (status.secondary, status.primary) };

        let running =
            guide.epoch.clone().filter(|epoch| !epoch.is_released() && !starts_another(epoch, configured, goal));
        Ok(Self {
            stage: running.as_ref().map_or_else(|| reached(status, Stage::Wired, configured), |epoch| epoch.stage),
            stores: running.as_ref().map_or(configured, |epoch| (epoch.from, epoch.to)),
            running,
            status: MigrationStatus::clone(status),
        })
    }
}

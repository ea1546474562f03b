//! Handlers for the JSON API, metrics and health probes, with one module per resource.

pub(super) mod actors;
pub(super) mod backup;
pub(super) mod catch_up;
pub(super) mod events;
pub(super) mod explain;
pub(super) mod fleet;
pub(super) mod health;
pub(super) mod json_form;
pub(super) mod keys;
pub(super) mod kv;
pub(super) mod labels;
pub(super) mod members;
pub(super) mod messages;
pub(super) mod migration;
pub(super) mod partitions;
pub(super) mod rings;
#[cfg(feature = "messages")]
pub(super) mod rows;
pub(super) mod settings;
#[cfg(feature = "sharding")]
pub(super) mod shards;
#[cfg(not(feature = "messages"))]
pub(super) mod without_rows;
#[cfg(not(feature = "sharding"))]
pub(super) mod without_shards;

#[cfg(not(feature = "messages"))]
pub(super) use self::without_rows as rows;
#[cfg(not(feature = "sharding"))]
pub(super) use self::without_shards as shards;

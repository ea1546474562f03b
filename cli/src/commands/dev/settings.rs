//! The configuration of a node in `annulus dev`.

use std::net::SocketAddr;
use std::path::Path;

use annulus::config::{Config, ConfigError, StoreKind};

use super::old_store::OldStore;

/// The name of the cluster's ring.
pub(super) const RING: &str = "ingester";

/// Settings of every node. The timings are much shorter than the defaults, so that failures show within seconds.
const COMMON: &[&str] = &[
    "memberlist.gossip_interval=100ms",
    "memberlist.probe_interval=500ms",
    "memberlist.probe_timeout=250ms",
    "memberlist.pull_push_interval=5s",
    "memberlist.rejoin_interval=5s",
    "memberlist.ready_without_seeds=always",
    "rings.0.zone_awareness_enabled=true",
    "rings.0.heartbeat_period=1s",
    "rings.0.heartbeat_timeout=6s",
    "rings.0.min_ready_duration=0s",
];

/// Additional settings for a rehearsed migration.
const MIGRATION: &[&str] = &[
    "kv.store=multi",
    "kv.multi.secondary=memberlist",
    "kv.consul.watch_rate_limit=10",
    "kv.consul.watch_burst_size=2",
    "migration.enabled=true",
    "migration.steady_for=2s",
];

/// The name, zone and addresses that a node keeps across restarts.
pub(super) struct Identity {
    pub(super) id: String,
    pub(super) zone: String,
    pub(super) http: SocketAddr,
    pub(super) gossip: SocketAddr,
}

/// Returns the configuration of one node in a cluster of `size` nodes.
///
/// `ANNULUS__…` variables are ignored, because they could point the node at a real cluster.
pub(super) fn config(
    Identity { id, zone, http, gossip }: &Identity,
    seeds: &[SocketAddr],
    size: usize,
    directory: &Path,
    old_store: Option<&OldStore>,
) -> Result<Config, ConfigError> {
    let data_dir = directory.join(id);
    let seeds: Vec<_> = seeds.iter().map(ToString::to_string).collect();
    let mut settings = vec![
        format!("node.id={id}"),
        format!("node.zone={zone}"),
        format!("node.address={http}"),
        format!("node.data_dir={}", data_dir.display()),
        format!("http.listen={http}"),
        format!("memberlist.bind_addr={}", gossip.ip()),
        format!("memberlist.bind_port={}", gossip.port()),
        format!("memberlist.join_members={}", seeds.join(",")),
        // The directory's name is unique, so two clusters never merge even if one reuses a port of the other.
        format!("memberlist.cluster_label={}", directory.file_name().unwrap_or_default().display()),
        format!("rings.0.name={RING}"),
        format!("rings.0.replication_factor={}", size.min(3)),
        format!("rings.0.tokens_file_path={}", data_dir.join("tokens").display()),
    ];
    settings.extend(COMMON.iter().map(ToString::to_string));
    if let Some(old_store) = old_store {
        settings.extend(MIGRATION.iter().map(ToString::to_string));
        settings.push(format!("kv.multi.primary={}", old_store.name()));
    }
    if let Some(OldStore::Server(server)) = old_store {
        let key = if server.name() == StoreKind::Consul { "kv.consul.host" } else { "kv.etcd.endpoints" };
        settings.extend([format!("{key}={}", server.address), format!("kv.root={}", server.prefix)]);
    }
    Ok(settings.into_iter().fold(Config::loader(), |loader, setting| loader.set(setting)).load()?.config)
}

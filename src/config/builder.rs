//! Builds a configuration in code.
//!
//! Common settings have their own methods. Use [`ConfigBuilder::with`] for the others.

use std::net::IpAddr;
use std::path::PathBuf;

use super::{Config, ConfigError, PartitionRingConfig, Profile, RingConfig, Secret, StoreName};

/// A builder for [`Config`], created by [`Config::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct ConfigBuilder {
    config: Config,
}

impl ConfigBuilder {
    pub(super) fn new(id: impl Into<String>) -> Self {
        let mut config = Config::default();
        config.node.id = id.into();
        Self { config }
    }

    /// Changes any setting: `.with(|c| c.memberlist.max_join_retries = 0)`.
    pub fn with(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Sets the availability zone.
    pub fn zone(self, zone: impl Into<String>) -> Self {
        let zone = zone.into();
        self.with(|c| c.node.zone = zone)
    }

    /// Sets the `host:port` at which peers reach the application.
    pub fn address(self, address: impl Into<String>) -> Self {
        let address = address.into();
        self.with(|c| c.node.address = address)
    }

    /// Sets the directory for state that survives a restart.
    pub fn data_dir(self, dir: impl Into<String>) -> Self {
        let dir = dir.into();
        self.with(|c| c.node.data_dir = dir)
    }

    /// Sets the address and port to listen on for gossip. Port 0 picks a free port.
    pub fn bind(self, address: IpAddr, port: u16) -> Self {
        self.with(|c| {
            c.memberlist.bind_addr = vec![address];
            c.memberlist.bind_port = port;
        })
    }

    /// Sets the seed nodes used to join the cluster.
    pub fn join_members<I: IntoIterator<Item: Into<String>>>(self, members: I) -> Self {
        let members = members.into_iter().map(Into::into).collect();
        self.with(|c| c.memberlist.join_members = members)
    }

    /// Adds a gossip encryption key in base64, such as one from `annulus keygen`. The first key encrypts.
    ///
    /// A node that gossips beyond loopback needs a key, or a [label](Self::cluster_label) with either TLS or
    /// `gossip_verify_incoming: false`.
    pub fn encryption_key(self, key: impl Into<String>) -> Self {
        let key = Secret::new(key);
        self.with(|c| c.memberlist.encryption_keys.push(key))
    }

    /// Sets the label that keeps this cluster from merging with others. `""` is the decision to have no label.
    pub fn cluster_label(self, label: impl Into<String>) -> Self {
        let label = label.into();
        self.with(|c| {
            c.memberlist.cluster_label = label;
            c.choices.insert("memberlist.cluster_label");
        })
    }

    /// Sets the preset for gossip and failure detection.
    pub fn profile(self, profile: Profile) -> Self {
        self.with(|c| c.memberlist.profile = profile)
    }

    /// Sets the store that holds the rings: a [`StoreKind`](super::StoreKind), or the name of a custom store. Register
    /// a custom store with [`NodeBuilder::backend`](crate::NodeBuilder::backend).
    pub fn store(self, store: impl Into<StoreName>) -> Self {
        self.with(|c| c.kv.set_store(store))
    }

    /// Configures two built-in or custom stores for a migration. The node reads `primary` until the runtime
    /// configuration switches it.
    pub fn multi(self, primary: impl Into<StoreName>, secondary: impl Into<StoreName>) -> Self {
        self.with(|c| c.kv.set_multi(primary, secondary))
    }

    /// Sets whether a migration keeps removed instances in Consul or etcd as LEFT entries. By default it does, except
    /// while a gossip member runs another program.
    pub fn keep_tombstones(self, keep: bool) -> Self {
        self.with(|c| {
            c.kv.multi.keep_tombstones = keep;
            c.choices.insert("kv.multi.keep_tombstones");
        })
    }

    /// Sets Consul's `host:port`.
    pub fn consul_host(self, host: impl Into<String>) -> Self {
        let host = host.into();
        self.with(|c| c.kv.consul.host = host)
    }

    /// Joins the ring with the given name, using default settings.
    pub fn ring(self, name: impl Into<String>) -> Self {
        self.ring_with(RingConfig::named(name))
    }

    /// Adds a ring with custom settings.
    pub fn ring_with(self, ring: RingConfig) -> Self {
        self.with(|c| c.rings.push(ring))
    }

    /// Adds a partition ring.
    pub fn partition_ring_with(self, ring: PartitionRingConfig) -> Self {
        self.with(|c| c.partition_rings.push(ring))
    }

    /// Adds a runtime configuration file. Later files override earlier ones.
    pub fn runtime_config_file(self, path: impl Into<PathBuf>) -> Self {
        let path = path.into().display().to_string();
        self.with(|c| c.runtime_config.file.push(path))
    }

    /// Sets the address and port of the status pages and API. An empty string disables the server.
    pub fn http_listen(self, address: impl Into<String>) -> Self {
        let address = address.into();
        self.with(|c| c.http.listen = address)
    }

    /// Validates and returns the configuration.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Invalid`] with every problem found.
    pub fn build(self) -> Result<Config, ConfigError> {
        self.config.validate()?;
        Ok(self.config)
    }
}

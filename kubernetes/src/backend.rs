//! Implements [`Backend`] with one Lease for each key.

use std::fmt;
use std::path::Path;

use annulus::stores::backend::{Backend, BackendError, BackendFuture, Capabilities, Consistency, Refusal, Versioned};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::config::Kubeconfig;
use kube::{Config, Error};

use crate::connection::{Connection, is_absent, is_conflict, is_refusal, status};
use crate::{ConnectError, object, permissions, proxy};

/// The largest table that leaves room in its Lease for a large fleet, growing epochs and a move to another store.
const MAX_SHARDS: u32 = 4096;

/// A linearizable [`Backend`] on the Lease objects of one namespace. Clone it for each table.
///
/// # Connect through a proxy
///
/// With a kubeconfig, the backend selects a proxy as `kubectl` does. With a pod's service account, it uses none.
///
/// 1. The cluster's `proxy-url` always applies.
/// 2. Otherwise `HTTPS_PROXY` applies to an `https` server, unless the server is on loopback or is listed in
///    `NO_PROXY`.
///
/// The proxy's scheme can be `http`, `https` or `socks5`. The first two accept `user:password@` in the URL. While a
/// proxy is set, an empty or malformed entry in `NO_PROXY` is an error. A proxy that is down or rejects the password
/// counts as an unavailable API server.
///
/// # Stored objects
///
/// `kubectl get leases -l annulus/lease` lists each table and each node's session in it. The annotation `annulus/key`
/// has the key, and `annulus/value` the value in base64. The `spec` is unused.
///
/// - Do not edit, label or delete these objects. A changed session can restart that node's shards, and the table holds
///   the epochs.
/// - Fleets in one namespace need different values of `kv.root`.
/// - Keep rings in gossip. Their heartbeats would load the API server.
///
/// # Build settings
///
/// - `k8s-openapi` accepts only one Kubernetes version in a program, and this crate's default feature selects
///   `earliest`. To select your own, depend on this crate with `default-features = false`.
/// - kube-rs uses rustls with `ring`. If another dependency enables `aws-lc-rs`, call rustls's
///   `CryptoProvider::install_default` before `connect`. Otherwise rustls panics.
#[derive(Clone)]
pub struct KubernetesBackend(Connection);

impl KubernetesBackend {
    /// Connects with `$KUBECONFIG` or `~/.kube/config`, or else with the pod's service account and namespace.
    ///
    /// # Errors
    /// As [`KubernetesBackend::from_config`].
    pub async fn connect() -> Result<Self, ConnectError> {
        let mut config = Config::infer().await.map_err(ConnectError::config)?;
        // Without a valid kubeconfig, `config` is that of the pod, which uses no proxy.
        if let Ok(Ok(from_file)) = Kubeconfig::read().map(proxy::configure) {
            config.proxy_url = from_file.proxy_url;
        }
        Self::from_config(config).await
    }

    /// Connects with the current context of a kubeconfig file.
    ///
    /// # Errors
    /// As [`KubernetesBackend::from_config`].
    pub async fn from_kubeconfig(path: impl AsRef<Path>) -> Result<Self, ConnectError> {
        let kubeconfig = Kubeconfig::read_from(path).map_err(ConnectError::config)?;
        Self::from_config(proxy::configure(kubeconfig).map_err(ConnectError::Config)?).await
    }

    /// Connects with a kube-rs configuration, and keeps the Leases in its `default_namespace`.
    ///
    /// # Errors
    /// Returns [`ConnectError`] if the configuration is invalid or a permission is missing. If the API server is
    /// unavailable, logs a warning and succeeds after at most 10 s.
    pub async fn from_config(config: Config) -> Result<Self, ConnectError> {
        proxy::check(&config).map_err(ConnectError::config)?;
        let connection = Connection::new(config);
        permissions::check(connection.clone()).await?;
        Ok(Self(connection))
    }

    async fn remove(&self, key: &str, version: Option<u64>) -> kube::Result<()> {
        let preconditions = Preconditions { resource_version: version.map(|version| version.to_string()), uid: None };
        let name = &object::name(key);
        let parameters = &DeleteParams::default().preconditions(preconditions);
        self.0.send(|api| async move { api.delete(name, parameters).await.map(drop) }).await
    }
}

// No read names a version, because the API server could then respond from a stale cache.
impl Backend for KubernetesBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
            .linearizable(true)
            .max_key_size(object::MAX_KEY_SIZE)
            .max_value_size(object::MAX_VALUE_SIZE)
            .max_shards(MAX_SHARDS)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let name = &object::name(key);
            let found = self.0.send(|api| async move { api.get(name).await }).await;
            none_if(is_absent, found)?.as_ref().map(object::decode).transpose()
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let parameters = &ListParams::default().labels(object::LABEL);
            let leases = self.0.send(|api| async move { api.list(parameters).await }).await.map_err(failure)?;
            let mut keys = Vec::new();
            for lease in &leases.items {
                if let Some(key) = object::key(lease).filter(|key| key.starts_with(prefix)) {
                    keys.push((key.clone(), Some(object::version(lease)?)));
                }
            }
            Ok(keys)
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let name = &object::name(key);
            let lease = &object::encode(key, &value, expected);
            let written = match expected {
                None => self.0.send(|api| async move { api.create(&PostParams::default(), lease).await }).await,
                // No key has this version, but Kubernetes would treat it as a missing condition.
                Some(0) => return Ok(None),
                // A PUT would recreate a deleted Lease whatever its version, and so revive a revoked session.
                Some(_) => {
                    let parameters = &PatchParams::default();
                    let patch = &Patch::Merge(lease);
                    self.0.send(|api| async move { api.patch(name, parameters, patch).await }).await
                }
            };
            none_if(is_conflict, written)?.as_ref().map(object::version).transpose()
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { none_if(is_absent, self.remove(key, None).await).map(drop) })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move { Ok(none_if(is_conflict, self.remove(key, Some(version)).await)?.is_some()) })
    }
}

impl fmt::Debug for KubernetesBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config { cluster_url, default_namespace, .. } = &self.0.config;
        f.debug_struct("KubernetesBackend").field("server", cluster_url).field("namespace", default_namespace).finish()
    }
}

/// Converts an expected error into `None`.
fn none_if<T>(expected: fn(&Error) -> bool, result: kube::Result<T>) -> Result<Option<T>, BackendError> {
    result.map(Some).or_else(|error| if expected(&error) { Ok(None) } else { Err(failure(error)) })
}

fn failure(error: Error) -> BackendError {
    let Some(status) = status(&error) else { return error.into() };
    let text = format!("the Kubernetes API server returned {}: {}", status.code, status.message);
    if is_refusal(status) { Refusal(text).into() } else { text.into() }
}

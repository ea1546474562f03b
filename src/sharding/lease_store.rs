//! Selects and checks the store that holds a table's leases.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::actors::sharding::registry::Registry;
use crate::config::{StoreKind, StoreName, store_names};
use crate::stores::backend::{Backend, Capabilities, Guarded, SharedBackend};

/// The store that holds a table's leases: one from the node's configuration, or any linearizable [`Backend`].
///
/// Every backend converts into it, but leases can [move](super::ShardRouter::move_leases) only between stores that have
/// names. All instances of a table must use the same store. The keys of the leases begin with `kv.root` in any backend.
#[derive(Clone)]
pub struct LeaseStore(Choice);

#[derive(Clone)]
enum Choice {
    Node,
    Named(Vec<String>),
    Backend(SharedBackend),
}

impl LeaseStore {
    /// Returns the stores in `kv.lease_stores`, or else the store in `kv.store`. With `multi`, these are those of its
    /// two stores that can hold leases: Consul, etcd and linearizable backends.
    #[must_use]
    pub const fn node() -> Self {
        Self(Choice::Node)
    }

    /// Returns one or two stores by name, for a table that does not follow `kv.lease_stores`. The same names and the
    /// same order apply.
    pub fn named(names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(Choice::Named(names.into_iter().map(Into::into).collect()))
    }

    /// Returns the stores' names, if they have any, and their backends with a request timeout. An error completes the
    /// sentence "Leases …".
    pub(super) fn open(
        self,
        registry: &Registry,
        shards: u32,
        timeout: Duration,
    ) -> Result<(Vec<String>, Vec<Guarded>), String> {
        let kv = &registry.config.kv;
        let guard =
            |backend| Guarded::new(&registry.env, "leases", backend, timeout).map_err(|error| error.to_string());
        let (names, from_multi) = match self.0 {
            Choice::Backend(backend) => return Ok((Vec::new(), vec![checked(guard(backend)?, shards)?])),
            Choice::Named(names) => (store_names::of_lease_stores(&names)?, false),
            Choice::Node if kv.lease_stores.is_empty() => (kv.names(), kv.is_multi()),
            Choice::Node => (store_names::of_lease_stores(&kv.lease_stores)?, false),
        };
        let mut stores = Vec::new();
        for name in names.into_iter().filter(|name| name.is_remote() || !from_multi) {
            let backend = guard(backend_named(registry, name)?)?;
            if backend.capabilities().linearizable || !from_multi {
                stores.push((
                    name.to_string(),
                    checked(backend, shards).map_err(|reason| format!("in {name} {reason}"))?,
                ));
            }
        }
        if stores.is_empty() { Err(unsuitable(StoreKind::Multi)) } else { Ok(stores.into_iter().unzip()) }
    }
}

fn checked(backend: Guarded, shards: u32) -> Result<Guarded, String> {
    let Capabilities { linearizable, max_shards, .. } = backend.capabilities();
    if !linearizable {
        return Err("need linearizable reads and writes, which the backend's capabilities do not declare".to_owned());
    }
    if shards > max_shards {
        return Err(format!(
            "cannot hold {shards} shards in this store, which accepts at most {max_shards}; use fewer shards or another \
             store"
        ));
    }
    Ok(backend)
}

fn backend_named(registry: &Registry, name: StoreName) -> Result<SharedBackend, String> {
    match name.built_in() {
        None => registry.backends.get(&name).cloned().ok_or_else(|| {
            format!("cannot be kept in {name}, because no such store is registered with NodeBuilder::backend")
        }),
        #[cfg(feature = "consul")]
        Some(StoreKind::Consul) => {
            use crate::stores::consul::{ConsulBackend, ConsulOptions};
            let backend = ConsulBackend::new(ConsulOptions::from(&registry.config.kv.consul));
            Ok(Arc::new(backend.map_err(|error| format!("cannot use Consul: {error}"))?))
        }
        #[cfg(feature = "etcd")]
        Some(StoreKind::Etcd) => {
            use crate::stores::etcd::{EtcdBackend, EtcdOptions};
            let backend = EtcdBackend::new(EtcdOptions::from(&registry.config.kv.etcd));
            Ok(Arc::new(backend.map_err(|error| format!("cannot use etcd: {error}"))?))
        }
        Some(kind) => Err(unsuitable(kind)),
    }
}

fn unsuitable(kind: StoreKind) -> String {
    let reason = match kind {
        StoreKind::Memberlist => "a compare-and-swap in gossip is local to one node, so two nodes could both win",
        StoreKind::Multi => "nodes switch their primary at different times, and neither store can hold them alone",
        StoreKind::InMemory => "other processes cannot see it",
        StoreKind::Consul | StoreKind::Etcd => "this program was built without that feature",
    };
    format!(
        "cannot be kept in the {kind} store: {reason}. Name Consul, etcd or another linearizable store in \
         kv.lease_stores; the ring can stay where it is"
    )
}

impl<B: Backend> From<B> for LeaseStore {
    fn from(backend: B) -> Self {
        Self(Choice::Backend(Arc::new(backend)))
    }
}

impl fmt::Debug for LeaseStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Choice::Node => f.write_str("LeaseStore(node)"),
            Choice::Named(names) => write!(f, "LeaseStore({names:?})"),
            Choice::Backend(_) => f.write_str("LeaseStore(backend)"),
        }
    }
}

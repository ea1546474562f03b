//! Selects and checks the store that holds a table's leases.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::actors::sharding::registry::Registry;
use crate::config::StoreKind;
use crate::stores::backend::{Backend, Guarded, SharedBackend};

/// The store that holds a table's leases: the node's own store, or any linearizable [`Backend`].
///
/// Every backend converts into it. All instances of a table must use the same store. The keys of the leases begin
/// with `kv.root` in any backend.
#[derive(Clone)]
pub struct LeaseStore(Option<SharedBackend>);

impl LeaseStore {
    /// Returns the store that `kv.store` names. It must be Consul, etcd or a linearizable backend.
    #[must_use]
    pub const fn node() -> Self {
        Self(None)
    }

    /// Returns the backend with a request timeout, or the reason why it cannot hold leases.
    pub(super) fn open(self, registry: &Registry, timeout: Duration) -> Result<Guarded, String> {
        let backend = match self.0.or_else(|| registry.backend.clone()) {
            Some(backend) => backend,
            None => built_in(registry)?,
        };
        let backend = Guarded::new(&registry.env, "leases", backend, timeout).map_err(|error| error.to_string())?;
        if !backend.capabilities().linearizable {
            return Err(
                "need linearizable reads and writes, which the backend's capabilities do not declare".to_owned()
            );
        }
        Ok(backend)
    }
}

fn built_in(registry: &Registry) -> Result<SharedBackend, String> {
    let kv = &registry.config.kv;
    let reason = match kv.store {
        #[cfg(feature = "consul")]
        StoreKind::Consul => {
            use crate::stores::consul::{ConsulBackend, ConsulOptions};
            let backend = ConsulBackend::new(ConsulOptions::from(&kv.consul));
            return Ok(Arc::new(backend.map_err(|error| format!("cannot use Consul: {error}"))?));
        }
        #[cfg(feature = "etcd")]
        StoreKind::Etcd => {
            use crate::stores::etcd::{EtcdBackend, EtcdOptions};
            let backend = EtcdBackend::new(EtcdOptions::from(&kv.etcd));
            return Ok(Arc::new(backend.map_err(|error| format!("cannot use etcd: {error}"))?));
        }
        StoreKind::Memberlist => "a compare-and-swap in gossip is local to one node, so two nodes could both win",
        StoreKind::Multi => "nodes switch their primary at different times, so two nodes could both win",
        _ => "other processes cannot see it",
    };
    Err(format!(
        "cannot be kept in the {} store: {reason}. Pass a Consul, etcd or other linearizable backend instead; the ring \
         can stay where it is",
        kv.store
    ))
}

impl<B: Backend> From<B> for LeaseStore {
    fn from(backend: B) -> Self {
        Self(Some(Arc::new(backend)))
    }
}

impl fmt::Debug for LeaseStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "LeaseStore(backend)" } else { "LeaseStore(node)" })
    }
}

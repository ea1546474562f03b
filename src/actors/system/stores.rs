//! Creates the Consul, etcd, in-memory and custom stores.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{Codecs, SharedStore};
use annulus_core::ring::health::late_heartbeats::max_heartbeat_age;
use arc_swap::ArcSwap;

use super::error::StartError;
use crate::actors::membership::members::Members;
use crate::actors::transport::tls::certificates::Monitor;
use crate::config::{Config, RingConfig, StoreName};
use crate::env::Env;
use crate::stores::backend::{self, ForeignReaders, SharedBackend, StoreOptions};
use crate::stores::memory::Memory;
use crate::stores::timed::Requests;

/// The parts of a node that its stores depend on.
pub(super) struct StoreSetup<'a> {
    pub(super) config: &'a Config,
    pub(super) env: &'a Env,
    pub(super) members: &'a Arc<ArcSwap<Members>>,
}

impl StoreSetup<'_> {
    /// A migration needs tombstones: its two stores converge only if each of them records removals.
    fn keeps_tombstones(&self) -> bool {
        self.config.kv.is_multi() && self.config.kv.multi.keep_tombstones
    }

    /// Returns the check for members that run another program, unless the user wants tombstones beside them too.
    fn foreign_readers(&self) -> Option<ForeignReaders> {
        if self.config.insists_on_tombstones() {
            return None;
        }
        let members = self.members.clone();
        Some(Arc::new(move || members.load().has_foreign_member()))
    }
}

/// Creates a built-in store other than gossip. If it uses TLS, adds the monitor of its certificates to `monitors`.
pub(super) fn open_non_gossip_store(
    name: StoreName,
    setup: &StoreSetup<'_>,
    codecs: &Arc<Codecs>,
    memory: &Memory,
    requests: &Requests,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    match name {
        StoreName::IN_MEMORY => Ok(memory.store_in(setup.env.clone(), codecs.clone())),
        StoreName::CONSUL => consul_store(setup, codecs, requests, monitors),
        StoreName::ETCD => etcd_store(setup, codecs, monitors),
        _ => Err(StartError::config("kv.store", format!("{name} cannot be used as a standalone store here"))),
    }
}

/// Upper limit on a custom store's request timeout, and on the idle timeout of its watches.
const MAX_CUSTOM_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the store on an application's backend.
pub(super) fn open_custom_store(
    name: StoreName,
    backend: SharedBackend,
    setup: &StoreSetup<'_>,
    codecs: &Arc<Codecs>,
) -> Result<SharedStore, StartError> {
    let config = setup.config;
    let options = StoreOptions {
        request_timeout: request_timeout(config, MAX_CUSTOM_TIMEOUT),
        watch_patience: watch_idle_timeout(config, MAX_CUSTOM_TIMEOUT, Duration::ZERO),
        keep_tombstones: setup.keeps_tombstones(),
        left_timeout: config.memberlist.left_ingesters_timeout,
    };
    Ok(backend::open(setup.env, name, backend, codecs.clone(), options, setup.foreign_readers())?)
}

/// Minimum request timeout. A healthy server may need this long.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum idle timeout of a watch, however short the heartbeat timeout is. `config check` verifies that the heartbeat
/// timeout is long enough for this minimum.
const MIN_WATCH_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the request timeout. A hanging server must be detected before missing heartbeats make instances look dead.
fn request_timeout(config: &Config, longest: Duration) -> Duration {
    let shortest = config.rings.iter().map(|ring| ring.heartbeat_timeout / 3).min().unwrap_or(Duration::MAX);
    longest.min(shortest.max(MIN_REQUEST_TIMEOUT))
}

/// Returns how long a watch may be idle before it probes the server. `pause` is the watch's delay between requests.
///
/// The probe has the same timeout, so detecting a hung server takes twice the returned time. Detection must finish,
/// with a margin, before any instance's last heartbeat times out, so that the health clock is suspended in time.
fn watch_idle_timeout(config: &Config, longest: Duration, pause: Duration) -> Duration {
    let late = |ring: &RingConfig| max_heartbeat_age(ring.heartbeat_period).saturating_add(pause);
    let left = config.rings.iter().map(|ring| ring.heartbeat_timeout.saturating_sub(late(ring))).min();
    left.map_or(longest, |left| (left / 5 * 2).clamp(MIN_WATCH_IDLE_TIMEOUT, longest))
}

#[cfg(feature = "consul")]
fn consul_store(
    setup: &StoreSetup<'_>,
    codecs: &Arc<Codecs>,
    requests: &Requests,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    use crate::stores::consul::ConsulOptions;
    use crate::stores::consul::store::ConsulStore;
    let config = setup.config;
    let consul = &config.kv.consul;
    let defaults = ConsulOptions::from(consul);
    let settings = ConsulOptions {
        keep_tombstones: setup.keeps_tombstones(),
        left_timeout: config.memberlist.left_ingesters_timeout,
        http_client_timeout: request_timeout(config, defaults.http_client_timeout),
        watch_patience: watch_idle_timeout(config, defaults.watch_patience, consul.pause()),
        ..defaults
    };
    let home = crate::task::Spawner::current();
    let store = ConsulStore::new_in(setup.env.clone(), home, settings, codecs.clone(), setup.foreign_readers())?;
    requests.add_consul(store.times());
    monitors.extend(store.tls_files().map(|tls| Monitor::consul(tls, &config.kv.consul)));
    Ok(store)
}

#[cfg(not(feature = "consul"))]
fn consul_store(
    _: &StoreSetup<'_>,
    _: &Arc<Codecs>,
    _: &Requests,
    _: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    Err(StartError::config("kv.store", "consul needs the `consul` feature; rebuild this program with it"))
}

#[cfg(feature = "etcd")]
fn etcd_store(
    setup: &StoreSetup<'_>,
    codecs: &Arc<Codecs>,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    use crate::stores::etcd::EtcdOptions;
    use crate::stores::etcd::store::EtcdStore;
    let config = setup.config;
    let defaults = EtcdOptions::from(&config.kv.etcd);
    let settings = EtcdOptions {
        keep_tombstones: setup.keeps_tombstones(),
        left_timeout: config.memberlist.left_ingesters_timeout,
        request_timeout: request_timeout(config, defaults.request_timeout),
        watch_patience: watch_idle_timeout(config, defaults.watch_patience, Duration::ZERO),
        ..defaults
    };
    let home = crate::task::Spawner::current();
    let store = EtcdStore::new_in(setup.env.clone(), home, settings, codecs.clone(), setup.foreign_readers())?;
    monitors.extend(store.tls_files().map(|tls| Monitor::etcd(tls, &config.kv.etcd)));
    Ok(store)
}

#[cfg(not(feature = "etcd"))]
fn etcd_store(_: &StoreSetup<'_>, _: &Arc<Codecs>, _: &mut Vec<Monitor>) -> Result<SharedStore, StartError> {
    Err(StartError::config("kv.store", "etcd needs the `etcd` feature; rebuild this program with it"))
}

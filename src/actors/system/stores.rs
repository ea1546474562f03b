//! Creates the Consul, etcd, in-memory and custom stores.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{Codecs, SharedStore};
use annulus_core::ring::health::late_heartbeats::max_heartbeat_age;

use super::error::StartError;
use crate::actors::transport::tls::certificates::Monitor;
use crate::config::{Config, RingConfig, StoreName};
use crate::env::Env;
use crate::stores::backend::{self, SharedBackend, StoreOptions};
use crate::stores::memory::Memory;
use crate::stores::timed::Requests;

/// Creates a built-in store other than gossip. If it uses TLS, adds the monitor of its certificates to `monitors`.
pub(super) fn open_non_gossip_store(
    name: StoreName,
    config: &Config,
    env: &Env,
    codecs: &Arc<Codecs>,
    memory: &Memory,
    requests: &Requests,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    let keep_tombstones = config.kv.is_multi() && config.kv.multi.keep_tombstones;
    match name {
        StoreName::IN_MEMORY => Ok(memory.store_in(env.clone(), codecs.clone())),
        StoreName::CONSUL => consul_store(config, env, codecs, keep_tombstones, requests, monitors),
        StoreName::ETCD => etcd_store(config, env, codecs, keep_tombstones, monitors),
        _ => Err(StartError::config("kv.store", format!("{name} cannot be used as a standalone store here"))),
    }
}

/// Upper limit on a custom store's request timeout, and on the idle timeout of its watches.
const MAX_CUSTOM_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the store on an application's backend.
pub(super) fn open_custom_store(
    name: StoreName,
    backend: SharedBackend,
    config: &Config,
    env: &Env,
    codecs: &Arc<Codecs>,
) -> Result<SharedStore, StartError> {
    let options = StoreOptions {
        request_timeout: request_timeout(config, MAX_CUSTOM_TIMEOUT),
        watch_patience: watch_idle_timeout(config, MAX_CUSTOM_TIMEOUT, Duration::ZERO),
        // A migration needs tombstones: its two stores converge only if each of them records removals.
        keep_tombstones: config.kv.is_multi() && config.kv.multi.keep_tombstones,
        left_timeout: config.memberlist.left_ingesters_timeout,
    };
    Ok(backend::open(env, name, backend, codecs.clone(), options)?)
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
    config: &Config,
    env: &Env,
    codecs: &Arc<Codecs>,
    multi: bool,
    requests: &Requests,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    use crate::stores::consul::ConsulOptions;
    use crate::stores::consul::store::ConsulStore;
    let consul = &config.kv.consul;
    let defaults = ConsulOptions::from(consul);
    let settings = ConsulOptions {
        // A migration needs tombstones: its two stores converge only if each of them records removals.
        keep_tombstones: multi,
        left_timeout: config.memberlist.left_ingesters_timeout,
        http_client_timeout: request_timeout(config, defaults.http_client_timeout),
        watch_patience: watch_idle_timeout(config, defaults.watch_patience, consul.pause()),
        ..defaults
    };
    let store = ConsulStore::new_in(env.clone(), crate::task::Spawner::current(), settings, codecs.clone())?;
    requests.add_consul(store.times());
    monitors.extend(store.tls_files().map(|tls| Monitor::consul(tls, &config.kv.consul)));
    Ok(store)
}

#[cfg(not(feature = "consul"))]
fn consul_store(
    _: &Config,
    _: &Env,
    _: &Arc<Codecs>,
    _: bool,
    _: &Requests,
    _: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    Err(StartError::config("kv.store", "consul needs the `consul` feature; rebuild this program with it"))
}

#[cfg(feature = "etcd")]
fn etcd_store(
    config: &Config,
    env: &Env,
    codecs: &Arc<Codecs>,
    multi: bool,
    monitors: &mut Vec<Monitor>,
) -> Result<SharedStore, StartError> {
    use crate::stores::etcd::EtcdOptions;
    use crate::stores::etcd::store::EtcdStore;
    let defaults = EtcdOptions::from(&config.kv.etcd);
    let settings = EtcdOptions {
        // A migration needs tombstones: its two stores converge only if each of them records removals.
        keep_tombstones: multi,
        left_timeout: config.memberlist.left_ingesters_timeout,
        request_timeout: request_timeout(config, defaults.request_timeout),
        watch_patience: watch_idle_timeout(config, defaults.watch_patience, Duration::ZERO),
        ..defaults
    };
    let store = EtcdStore::new_in(env.clone(), crate::task::Spawner::current(), settings, codecs.clone())?;
    monitors.extend(store.tls_files().map(|tls| Monitor::etcd(tls, &config.kv.etcd)));
    Ok(store)
}

#[cfg(not(feature = "etcd"))]
fn etcd_store(_: &Config, _: &Env, _: &Arc<Codecs>, _: bool, _: &mut Vec<Monitor>) -> Result<SharedStore, StartError> {
    Err(StartError::config("kv.store", "etcd needs the `etcd` feature; rebuild this program with it"))
}

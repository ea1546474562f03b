//! Checks that a ring's watch notices when a real server is restored from a snapshot.

use std::sync::Arc;

use annulus::clock::Now;
use annulus::internal::{ConsulStore, EtcdStore};
use annulus::kv::{KeyChange, SharedStore, Value};
use annulus::ring::Desc;
use annulus::stores::consul::ConsulOptions;
use annulus::stores::etcd::EtcdOptions;
use annulus_core::kv::Codecs;
use annulus_core::ring::{Instance, RingCodec};
use annulus_testkit::checks::store_scenarios::{WAIT_TIMEOUT, next, next_where};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::wait_until;

const KEY: &str = "ring";

fn codecs() -> Arc<Codecs> {
    let codecs = Arc::new(Codecs::default());
    codecs.register(KEY, Arc::new(RingCodec));
    codecs
}

async fn heartbeats(store: &SharedStore, ids: &[&str], age: i64) {
    let mut ring = Desc::default();
    let timestamp = Now::read().unix_secs() - age;
    for id in ids {
        ring.instances.insert((*id).into(), Instance { timestamp, ..Instance::default() });
    }
    assert!(wait_until(WAIT_TIMEOUT, async || store.join(KEY, Value::new(ring.clone())).await.is_ok()).await);
}

fn instances(change: &KeyChange) -> usize {
    change.entry.as_ref().unwrap().value.downcast_ref::<Desc>().unwrap().instances.len()
}

/// Restores the server twice: with an idle ring, and with a heartbeat that arrives before the watch reads again.
async fn check<S>(
    mut server: S,
    open: impl Fn() -> SharedStore + Sync,
    snapshot: fn(&S) -> Vec<u8>,
    restore: fn(&mut S, &[u8]),
) {
    for busy in [false, true] {
        let store = open();
        store.delete(KEY).await.unwrap();
        heartbeats(&store, &["a", "b"], 30).await;
        let saved = snapshot(&server);
        // In the idle ring no heartbeat goes back, which leaves the version as the only sign.
        heartbeats(&store, if busy { &["a", "b", "c"] } else { &["c"] }, 20).await;
        let mut watch = store.watch_key(KEY);
        assert_eq!(instances(&next(&mut watch).await), 3);
        assert!(!store.retains_lost_data(KEY));

        // These calls block the only thread of the watch's runtime.
        restore(&mut server, &saved);
        if busy {
            let write =
                || tokio::runtime::Runtime::new().unwrap().block_on(async { heartbeats(&open(), &["a"], 10).await });
            std::thread::scope(|scope| scope.spawn(write).join().unwrap());
        }
        assert_eq!(instances(&next_where(&mut watch, |change| change.fresh).await), 3, "busy: {busy}");
        assert!(store.retains_lost_data(KEY), "busy: {busy}");

        heartbeats(&store, &["a", "b", "c"], 0).await;
        assert!(wait_until(WAIT_TIMEOUT, async || !store.retains_lost_data(KEY)).await);
    }
}

#[tokio::test]
async fn a_ring_watch_notices_a_consul_snapshot_restore() {
    let Some(consul) = Consul::start() else { return };
    let options = ConsulOptions { host: consul.host(), ..ConsulOptions::default() };
    let open = || -> SharedStore { ConsulStore::new(options.clone(), codecs()).unwrap() };
    check(consul, open, Consul::snapshot, |consul, saved| consul.restore(saved)).await;
}

#[tokio::test]
async fn a_ring_watch_notices_an_etcd_restore_that_bumps_the_revision() {
    let Some(etcd) = Etcd::start_version("etcd-3.5") else { return };
    let options = EtcdOptions { endpoints: vec![etcd.host()], ..EtcdOptions::default() };
    let open = || -> SharedStore { EtcdStore::new(options.clone(), codecs()).unwrap() };
    check(etcd, open, Etcd::snapshot, Etcd::restore).await;
}

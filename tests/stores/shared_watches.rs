//! Watches share their requests, and watchers and readers stay within Consul's connection limit.

use std::time::Duration;

use annulus::internal::{ConsulStore, EtcdStore};
use annulus::kv::{SharedStore, Watch};
use annulus::stores::consul::ConsulOptions;
use annulus::stores::etcd::EtcdOptions;
use annulus_testkit::checks::store_scenarios::{codecs, next, next_where, notes, set};
use annulus_testkit::cluster::fleet::{Fleet, RING, until};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use futures_util::future::join_all;

fn open(host: String) -> SharedStore {
    ConsulStore::new(ConsulOptions { host, ..ConsulOptions::default() }, codecs()).unwrap()
}

async fn all_see(watches: &mut [Watch], text: &str) {
    for change in join_all(watches.iter_mut().map(next)).await {
        assert!(change.fresh, "{change:?}");
        assert_eq!(notes(&change).get("a"), Some(text));
    }
}

#[tokio::test]
async fn many_watches_of_one_target_cost_the_requests_of_one() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let writer = open(consul.host());
    let store = open(proxy.host());
    set(&writer, "key", "a", "first").await.unwrap();
    let mut watches: Vec<_> = (0..150).flat_map(|_| [store.watch_key("key"), store.watch_prefix("k")]).collect();
    all_see(&mut watches, "first").await;

    // The feeds outlive the watches that started them.
    watches.drain(..2);
    set(&writer, "key", "a", "second").await.unwrap();
    all_see(&mut watches, "second").await;
    assert!(proxy.requests().len() < 30, "{} requests", proxy.requests().len());
}

#[test]
fn a_watch_outlives_the_runtime_of_an_earlier_watch() {
    let Some(consul) = Consul::start() else { return };
    let store = open(consul.host());
    let [stopping, staying] = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
    let [mut first, mut second] = [(); 2].map(|()| store.watch_key("key"));
    stopping.block_on(next(&mut first));
    staying.block_on(next(&mut second));

    drop(stopping);
    staying.block_on(set(&open(consul.host()), "key", "a", "later")).unwrap();
    staying.block_on(next_where(&mut second, |change| change.entry.is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_do_not_wait_behind_a_backlog_of_reads() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let host = proxy.host();
    let fleet = Fleet::start(1, move |_, config| {
        config.kv.store = annulus::kv::StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    })
    .await;
    let node = &fleet.nodes[0];

    // At this latency, the backlog is longer than the request timeout.
    proxy.set(Fault::Late { method: "GET", by: Duration::from_millis(200) });
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let store = node.store();
        readers.spawn(async move {
            loop {
                let _ = store.get_latest("annulus/kv/key").await;
            }
        });
    }

    let heartbeats = || proxy.requests().iter().filter(|request| request.starts_with("PUT")).count();
    let before = heartbeats();
    until("three more heartbeats are written", async || {
        let error = node.ring(RING).unwrap().own().unwrap().last_error.clone();
        assert!(error.is_none(), "{error:?}");
        heartbeats() >= before + 3
    })
    .await;
    readers.shutdown().await;
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test]
    async fn a_further_watch_begins_with_the_latest_write() {
        let Some(consul) = Consul::start() else { return };
        let Some(etcd) = Etcd::start() else { return };
        let options = EtcdOptions { endpoints: vec![etcd.host()], ..EtcdOptions::default() };
        for store in [open(consul.host()), EtcdStore::new(options, codecs()).unwrap()] {
            let mut first = store.watch_key("key");
            assert!(next(&mut first).await.entry.is_none());
            for number in 0..100 {
                let text = number.to_string();
                set(&store, "key", "a", &text).await.unwrap();
                all_see(&mut [store.watch_key("key")], &text).await;
            }

            // Those reads have not used up the rate limit of the first watch.
            store.delete("key").await.unwrap();
            next_where(&mut first, |change| change.entry.is_none()).await;
        }
    }

    #[tokio::test]
    async fn more_watched_keys_and_readers_than_consul_has_connections_are_all_served() {
        let Some(consul) = Consul::start() else { return };
        let options = ConsulOptions { host: consul.host(), watch_rate_limit: 0.0, ..ConsulOptions::default() };
        let store: SharedStore = ConsulStore::new(options, codecs()).unwrap();
        let keys: Vec<_> = (0..300).map(|number| format!("key-{number:03}")).collect();
        let mut watches: Vec<_> = keys.iter().map(|key| store.watch_key(key)).collect();

        for text in ["first", "second"] {
            for write in join_all(keys.iter().map(|key| set(&store, key, "a", text))).await {
                write.unwrap();
            }
            all_see(&mut watches, text).await;
            for read in join_all(keys.iter().map(|key| store.get(key))).await {
                assert!(read.unwrap().is_some());
            }
            assert!(consul.has_key(&keys[0]), "another program on this host can still connect");
        }
    }
}

//! Consul is upgraded to a version that rejects a name under which it holds a value.

use annulus::internal::ConsulStore;
use annulus::kv::{SharedStore, StoreError};
use annulus::stores::consul::ConsulOptions;
use annulus_testkit::checks::store_scenarios::{codecs, next, next_where, set};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;

const KEY: &str = "notes/old/host:80";

#[tokio::test]
async fn a_rejected_name_stays_readable_and_its_deletion_reaches_a_prefix_watch() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let options = ConsulOptions { host: proxy.host(), ..ConsulOptions::default() };
    let store: SharedStore = ConsulStore::new(options, codecs()).unwrap();

    for status in ["500 Internal Server Error", "400 Bad Request"] {
        proxy.set(Fault::None);
        set(&store, KEY, "name", "text").await.unwrap();
        assert_eq!(store.list("notes/").await.unwrap(), [KEY]);
        let mut watch = store.watch_prefix("notes/");
        assert!(next(&mut watch).await.entry.is_some());

        proxy.set(Fault::RejectUrl { part: "old/host", status, body: "invalid key name" });
        assert!(store.get(KEY).await.unwrap().is_some());
        assert!(matches!(set(&store, KEY, "other", "text").await, Err(StoreError::Refused { .. })));
        assert!(matches!(store.delete(KEY).await, Err(StoreError::Refused { .. })));
        assert_eq!(store.refuses_key(KEY), None, "a migration would skip the key");

        consul.request("DELETE", "/v1/kv/notes/old/?recurse", b"");
        next_where(&mut watch, |change| &*change.key == KEY && change.fresh && change.entry.is_none()).await;
        assert!(store.refuses_key(KEY).is_some());
    }
}

//! Bulk reads and long listings from real Consul and etcd servers.

mod full_etcd;

use std::sync::Arc;

use annulus::internal::{ConsulStore, EtcdStore, VALUE_LIMIT};
use annulus::kv::{SharedStore, StoreError};
use annulus::stores::backend::{Backend, Consistency};
use annulus::stores::consul::{ConsulBackend, ConsulOptions};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};
use annulus_testkit::checks::store_scenarios::{WAIT_TIMEOUT, codecs, set};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::{Etcd, VERSIONS};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use self::full_etcd::FullEtcd;

fn consul_options(host: String) -> ConsulOptions {
    ConsulOptions { host, http_client_timeout: WAIT_TIMEOUT, ..ConsulOptions::default() }
}

fn etcd_options(etcd: &Etcd) -> EtcdOptions {
    EtcdOptions { endpoints: vec![etcd.host()], request_timeout: WAIT_TIMEOUT, ..EtcdOptions::default() }
}

fn names(range: std::ops::Range<usize>) -> Vec<Arc<str>> {
    range.map(|number| format!("notes/{number:06}").into()).collect()
}

fn etcd_with_empty_values(keys: &[Arc<str>]) -> Option<Etcd> {
    let etcd = Etcd::start_with(VERSIONS[0], &["--max-txn-ops=1000".to_owned()])?;
    for keys in keys.chunks(1000) {
        let put = |key: &Arc<str>| json!({ "request_put": { "key": BASE64_STANDARD.encode(&**key) } });
        etcd.call("/v3/kv/txn", &json!({ "success": keys.iter().map(put).collect::<Vec<_>>() }));
    }
    Some(etcd)
}

async fn fill(store: &SharedStore, count: usize) {
    for key in names(0..count) {
        set(store, &key, "name", &key).await.unwrap();
    }
}

async fn assert_equals_single_reads(store: &SharedStore, keys: &[Arc<str>]) {
    let reads = store.get_many(keys).await.unwrap();
    assert_eq!(reads.len(), keys.len());
    for (key, read) in keys.iter().zip(reads) {
        assert_eq!(format!("{read:?}"), format!("{:?}", store.get_latest(key).await), "{key}");
    }
}

#[tokio::test]
async fn consul_falls_back_to_single_reads_unless_it_is_overloaded() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let open = || -> SharedStore { ConsulStore::new(consul_options(proxy.host()), codecs()).unwrap() };
    let store = open();
    fill(&store, 2).await;

    for status in ["429 Too Many Requests", "503 Service Unavailable"] {
        proxy.set(Fault::answer("PUT", status, "later"));
        let before = proxy.requests().len();
        let result = store.get_many(&names(0..4)).await;
        assert!(matches!(result, Err(StoreError::Unavailable { .. })), "{result:?}");
        assert_eq!(proxy.requests().len(), before + 1);
        assert_eq!(store.max_batch(), 64);
    }

    for (status, body) in [
        ("403 Forbidden", ""),
        ("404 Not Found", ""),
        ("502 Bad Gateway", ""),
        ("200 OK", "<html>"),
        ("409 Conflict", "{}"),
        ("409 Conflict", r#"{"Errors": [{"OpIndex": 4, "What": "doesn't exist"}]}"#),
        ("200 OK", r#"{"Results": [{"KV": {"Key": "other", "ModifyIndex": 1}}]}"#),
    ] {
        proxy.set(Fault::answer("PUT", status, body));
        let store = open();
        assert_equals_single_reads(&store, &names(0..4)).await;
        assert_eq!(store.max_batch(), 1, "{status} {body}");
    }
}

#[tokio::test]
async fn a_full_etcd_is_listed_in_small_pages_and_read_without_transactions() {
    let Some(etcd) = etcd_with_empty_values(&names(0..6000)) else { return };
    let proxy = FullEtcd::start(&etcd).await;
    let backend = EtcdBackend::new(EtcdOptions { endpoints: vec![proxy.host.clone()], ..etcd_options(&etcd) }).unwrap();

    assert_eq!(backend.list("notes/", Consistency::Leader).await.unwrap().len(), 6000);
    assert_eq!(proxy.requests(), 3);

    let batch = backend.get_many(&["notes/000001", "absent"], Consistency::Leader).await.unwrap();
    assert!(matches!(batch[..], [Ok(Some(_)), Ok(None)]), "{batch:?}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test]
    async fn etcd_adapts_to_its_transaction_limit_and_refuses_only_the_denied_keys() {
        for version in VERSIONS {
            let Some(mut etcd) = Etcd::start_with(version, &["--max-txn-ops=20".to_owned()]) else { return };
            etcd.enable_accounts("node", "secret", "notes/");
            let options = EtcdOptions { username: "node".into(), password: "secret".into(), ..etcd_options(&etcd) };
            let store: SharedStore = EtcdStore::new(options, codecs()).unwrap();
            fill(&store, 30).await;

            assert_equals_single_reads(&store, &names(0..64)).await;
            assert_equals_single_reads(&store, &[vec!["denied".into()], names(28..32)].concat()).await;
            assert_eq!(store.max_batch(), 16);
        }
    }

    #[tokio::test]
    async fn a_full_batch_of_large_values_is_read_whole() {
        let Some(consul) = Consul::start() else { return };
        let Some(etcd) = Etcd::start() else { return };
        let in_consul = ConsulBackend::new(consul_options(consul.host())).unwrap();
        let in_etcd = EtcdBackend::new(etcd_options(&etcd)).unwrap();
        let value = vec![7; VALUE_LIMIT];
        let keys = names(0..64);
        let keys: Vec<&str> = keys.iter().map(|key| &**key).collect();
        for key in &keys {
            consul.request("PUT", &format!("/v1/kv/{key}"), &value);
            in_etcd.write(key, value.clone(), None).await.unwrap();
        }

        for backend in [&in_consul as &dyn Backend, &in_etcd] {
            let batch = backend.get_many(&keys, Consistency::Leader).await.unwrap();
            assert_eq!(batch.into_iter().flatten().flatten().filter(|found| found.value == value).count(), 64);
        }
    }

    #[tokio::test]
    async fn a_hundred_thousand_keys_are_listed() {
        let Some(consul) = Consul::start() else { return };
        let keys = names(0..100_000);
        let Some(etcd) = etcd_with_empty_values(&keys) else { return };
        for keys in keys.chunks(64) {
            let writes: Vec<_> = keys.iter().map(|key| format!(r#"{{"KV":{{"Verb":"set","Key":"{key}"}}}}"#)).collect();
            consul.request("PUT", "/v1/txn", format!("[{}]", writes.join(",")).as_bytes());
        }

        let stores: [SharedStore; 2] = [
            ConsulStore::new(consul_options(consul.host()), codecs()).unwrap(),
            EtcdStore::new(etcd_options(&etcd), codecs()).unwrap(),
        ];
        for store in stores {
            let listed = store.list_latest("notes/").await.unwrap();
            assert!(listed.iter().eq(keys.iter().map(|key| &**key)), "{} listed {} keys", store.name(), listed.len());
        }
    }

    #[tokio::test]
    async fn consul_reads_a_batch_in_at_most_three_requests() {
        let Some(consul) = Consul::start() else { return };
        let proxy = FaultProxy::start(consul.addr()).await;
        let options = ConsulOptions { consistent_reads: true, ..consul_options(proxy.host()) };
        let store: SharedStore = ConsulStore::new(options, codecs()).unwrap();
        fill(&store, 64).await;

        for (range, expected) in [(0..64, 1), (64..128, 2), (32..96, 3)] {
            let before = proxy.requests().len();
            store.get_many(&names(range)).await.unwrap();
            let sent = proxy.requests().split_off(before);
            assert_eq!(sent.len(), expected, "{sent:?}");
            assert!(sent.iter().all(|request| request.starts_with("PUT /v1/txn?consistent ")), "{sent:?}");
        }

        consul.request("PUT", "/v1/kv/broken", b"not notes");
        let unusual = ["broken", "a/../b", "notes/", "é ?"].map(Arc::from).to_vec();
        assert_equals_single_reads(&store, &[unusual, names(60..70), names(0..100)].concat()).await;
    }
}

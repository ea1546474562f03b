//! Tests the etcd store against a real etcd, directly and through a relay that breaks connections.

use std::sync::Arc;
use std::time::Duration;

use annulus::clock::Now;
use annulus::internal::{EtcdStore, REQUEST_LIMIT};
use annulus::kv::{CasOutcome, SharedStore, Store, StoreError, Value};
use annulus::stores::etcd::EtcdOptions;
use annulus_testkit::checks::notes::Notes;
use annulus_testkit::checks::store_scenarios::{
    self, WAIT_TIMEOUT, a_watch_begins_when_the_server_appears, a_watch_never_shows_less, codecs, forget, next,
    next_where, notes, read, set, three_writers_lose_no_increment, with_note,
};
use annulus_testkit::checks::store_suite;
use annulus_testkit::faults::relay::{Relay, RelayMode};
use annulus_testkit::faults::store_link::StoreLink;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::wait_until;
use futures_util::{FutureExt, StreamExt};

fn config(host: String) -> EtcdOptions {
    EtcdOptions { endpoints: vec![host], ..EtcdOptions::default() }
}

fn open(config: EtcdOptions) -> Arc<EtcdStore> {
    EtcdStore::new(config, codecs()).unwrap()
}

fn text(name: &str, text: &str, at: i64) -> Vec<u8> {
    serde_json::to_vec(&Notes::with_timestamp(name, text, at)).unwrap()
}

async fn suite(version: &str) {
    let Some(etcd) = Etcd::start_version(version) else { return };
    let client = || -> SharedStore {
        let config = EtcdOptions { keep_tombstones: true, ..config(etcd.host()) };
        EtcdStore::new(config, store_suite::codecs()).unwrap()
    };
    store_suite::run_linearizable(client(), client()).await;
}

#[tokio::test]
async fn a_full_etcd_is_not_a_failed_server() {
    let Some(etcd) = Etcd::start_with("etcd-3.5", &["--quota-backend-bytes=1".to_owned()]) else { return };
    // Failed servers are only reported if there are several.
    let store = open(EtcdOptions { endpoints: vec![etcd.host(); 2], ..EtcdOptions::default() });
    let error = store.join("notes/a", Value::new(Notes::with_timestamp("a", "text", 1))).await.unwrap_err();
    assert!(error.to_string().contains("database space exceeded"), "{error}");
    assert!(store.failed_servers().is_empty());
}

#[tokio::test]
async fn an_ordinary_account_sees_that_etcd_refuses_writes() {
    for version in annulus_testkit::servers::etcd::VERSIONS {
        let Some(mut etcd) = Etcd::start_version(version) else { return };
        etcd.enable_accounts("reader", "secret", "notes/");
        let store = open(EtcdOptions { username: "reader".into(), password: "secret".into(), ..config(etcd.host()) });
        for (action, is_full) in [("GET", false), ("ACTIVATE", true), ("DEACTIVATE", false)] {
            etcd.call(
                "/v3/maintenance/alarm",
                &serde_json::json!({ "action": action, "memberID": "1", "alarm": "NOSPACE" }),
            );
            assert_eq!(store.refuses_writes().await.unwrap().is_some(), is_full, "{version} after {action}");
        }
    }
}

#[tokio::test]
async fn cas_returns_the_revision_and_stores_no_tombstones() {
    let Some(etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    for text in ["1", "2"] {
        let CasOutcome::Written { version, .. } = set(&store, "key", "a", text).await.unwrap() else { panic!() };
        assert_eq!(etcd.bytes("key").unwrap().2, version);
        assert_eq!(store.get("key").await.unwrap().unwrap().version, version);
    }
    forget(&store, "key", "a").await;
    assert_eq!(etcd.bytes("key").unwrap().0, b"{}");
}

#[tokio::test]
async fn cas_detects_a_key_deleted_and_recreated_since_the_read() {
    let Some(etcd) = Etcd::start() else { return };
    let etcd = Arc::new(etcd);
    let store = open(config(etcd.host()));
    etcd.put("key", &text("old", "x", 1));
    let (_, before, _) = etcd.bytes("key").unwrap();
    let server = etcd.clone();
    let mut calls = 0;
    let write = move |current: Option<&Value>| {
        calls += 1;
        if calls == 1 {
            server.delete("key");
            server.put("key", &text("other", "y", 1));
            // The recreated key has the same etcd `version` as before. A write that compared this field instead of
            // `mod_revision` would overwrite `other`.
            assert_eq!(server.bytes("key").unwrap().1, before);
        }
        with_note(current, "mine", "z")
    };
    assert!(matches!(store.cas("key", Box::new(write)).await, Ok(CasOutcome::Written { .. })));
    let notes = read(&store, "key").await;
    assert_eq!((notes.get("old"), notes.get("other"), notes.get("mine")), (None, Some("y"), Some("z")));
}

#[tokio::test]
async fn cas_retries_when_the_key_is_concurrently_deleted_or_created() {
    let Some(etcd) = Etcd::start() else { return };
    let etcd = Arc::new(etcd);
    let store = open(EtcdOptions { max_retries: 2, ..config(etcd.host()) });
    etcd.put("gone", &text("old", "x", 1));
    for (key, appears) in [("gone", false), ("new", true)] {
        let server = etcd.clone();
        let mut calls = 0;
        let write = move |current: Option<&Value>| {
            calls += 1;
            match (calls, appears) {
                (1, true) => server.put(key, &text("other", "y", 1)),
                (1, false) => server.delete(key),
                _ => {}
            }
            with_note(current, "mine", "z")
        };
        assert!(matches!(store.cas(key, Box::new(write)).await, Ok(CasOutcome::Written { .. })));
        let notes = read(&store, key).await;
        assert_eq!((notes.get("old"), notes.get("mine")), (None, Some("z")));
        assert_eq!(notes.get("other").is_some(), appears);
    }
}

#[tokio::test]
async fn cas_returns_conflict_after_max_retries() {
    let Some(etcd) = Etcd::start() else { return };
    let etcd = Arc::new(etcd);
    let store = open(EtcdOptions { max_retries: 3, cas_retry_delay: Duration::ZERO, ..config(etcd.host()) });
    let server = etcd.clone();
    let interfered = move |current: Option<&Value>| {
        server.put("key", &text("other", "y", 1));
        with_note(current, "mine", "x")
    };
    let lost = store.cas("key", Box::new(interfered)).await;
    assert!(matches!(lost, Err(StoreError::Conflict { attempts: 3, .. })), "{lost:?}");
    assert!(read(&store, "key").await.get("mine").is_none());
}

#[tokio::test]
async fn oversized_value_is_rejected_by_the_client_or_the_server() {
    let Some(etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    let refused = set(&store, "key", "a", &"x".repeat(REQUEST_LIMIT)).await;
    let Err(StoreError::TooLarge { size, limit, .. }) = refused else { panic!("{refused:?}") };
    assert!(size > REQUEST_LIMIT && limit < REQUEST_LIMIT);
    // The reported limit is accurate: etcd stores a value of exactly that size.
    let overhead = text("a", "", 1_000_000_000_000).len();
    set(&store, "key", "a", &"x".repeat(limit - overhead)).await.unwrap();
    assert_eq!(etcd.bytes("key").unwrap().0.len(), limit);
    let refused = set(&store, "key", "a", &"x".repeat(limit - overhead + 1)).await;
    assert!(matches!(refused, Err(StoreError::TooLarge { .. })), "{refused:?}");
    assert_eq!(read(&store, "key").await.get("a").unwrap().len(), limit - overhead);

    let small = Etcd::start_with("etcd-3.5", &["--max-request-bytes=4096".to_owned()]);
    let Some(small) = small else { return };
    let store = open(config(small.host()));
    let refused = set(&store, "key", "a", &"x".repeat(8192)).await;
    assert!(matches!(refused, Err(StoreError::TooLarge { limit, .. }) if limit < 9000), "{refused:?}");
    assert!(small.bytes("key").is_none());
}

#[tokio::test]
async fn keys_with_special_characters_round_trip_and_the_empty_key_is_rejected() {
    let Some(etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    assert_eq!(store.list("").await.unwrap(), Vec::<String>::new());
    let mut keys = ["/a", "a b", "a//b", "a/../b", "ring/ü", "ring/\u{10ffff}", "ring0"].map(str::to_owned);
    for key in &keys {
        set(&store, key, "key", key).await.unwrap();
    }
    for key in &keys {
        assert_eq!(read(&store, key).await.get("key"), Some(key.as_str()));
    }
    keys.sort();
    assert_eq!(store.list("").await.unwrap(), keys);
    assert_eq!(store.list("ring/").await.unwrap(), ["ring/ü", "ring/\u{10ffff}"]);
    assert!(matches!(set(&store, "", "a", "x").await, Err(StoreError::Refused { .. })));
    assert!(matches!(store.delete("").await, Err(StoreError::Refused { .. })));
}

#[tokio::test]
async fn undecodable_value_is_not_overwritten() {
    let Some(etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    etcd.put("key", b"not notes");
    assert!(matches!(store.get("key").await, Err(StoreError::Decode { .. })));
    assert!(matches!(set(&store, "key", "a", "x").await, Err(StoreError::Decode { .. })));
    assert_eq!(etcd.bytes("key").unwrap().0, b"not notes");
    let mut watch = store.watch_key("key");
    assert!(!next(&mut watch).await.fresh, "an undecodable value must mark the watch stale");
    etcd.put("key", &text("a", "repaired", 1));
    let repaired = next_where(&mut watch, |change| change.fresh).await;
    assert_eq!(notes(&repaired).get("a"), Some("repaired"));
}

#[tokio::test]
async fn watch_yields_the_current_value_then_updates_and_deletions() {
    let Some(etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    let mut missing = store.watch_key("key");
    let first = next(&mut missing).await;
    assert!(first.fresh && first.entry.is_none() && &*first.key == "key");
    etcd.put("key", &text("a", "1", 1));
    assert_eq!(notes(&next(&mut missing).await).get("a"), Some("1"));

    let mut existing = store.watch_key("key");
    let mut prefix = store.watch_prefix("k");
    for watch in [&mut existing, &mut prefix] {
        let first = next(watch).await;
        assert_eq!(notes(&first).get("a"), Some("1"));
        assert_eq!(first.entry.unwrap().version, etcd.bytes("key").unwrap().2);
    }
    etcd.delete("key");
    assert!(next(&mut existing).await.entry.is_none());
    assert!(next(&mut prefix).await.entry.is_none());
    etcd.put("other", &text("a", "x", 1));
    etcd.put("key", &text("a", "2", 2));
    assert_eq!(notes(&next(&mut existing).await).get("a"), Some("2"));
    assert_eq!(&*next(&mut prefix).await.key, "key", "keys outside the prefix are skipped");
}

#[tokio::test]
async fn watch_rereads_and_resumes_after_compaction() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.put("watched-key", &text("a", "1", 1));
    // The client sends the key first in its initial read and then in its watch request. Hold back the second
    // occurrence, which delays the watch.
    let relay = Relay::holding(etcd.addr(), "watched-key", 2).await;
    let store = open(EtcdOptions { request_timeout: WAIT_TIMEOUT, ..config(relay.host()) });
    let mut watch = store.watch_key("watched-key");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("1"));
    assert!(wait_until(WAIT_TIMEOUT, async || relay.occurrences() == 2).await);
    for round in 2..=5 {
        etcd.put("watched-key", &text("a", &round.to_string(), round));
    }
    etcd.compact();
    relay.release();
    let change = next_where(&mut watch, |change| {
        assert!(change.fresh, "compaction is not an outage: {change:?}");
        notes(change).get("a") == Some("5")
    })
    .await;
    assert_eq!(change.entry.unwrap().version, etcd.bytes("watched-key").unwrap().2);
    assert!(relay.occurrences() >= 3, "a compacted write requires another read");
    etcd.put("watched-key", &text("a", "6", 6));
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("6"));
}

#[tokio::test]
async fn watch_loses_no_update_across_repeated_disconnects() {
    let Some(etcd) = Etcd::start() else { return };
    let relay = Relay::start(etcd.addr()).await;
    let store = open(config(relay.host()));
    let mut watch = store.watch_key("ring/key");
    let mut prefix = store.watch_prefix("ring/");
    next(&mut watch).await;
    let mut last = 0;
    for round in 1..=8 {
        relay.cut();
        etcd.put("ring/key", &text("a", &round.to_string(), round));
        if round % 2 == 0 {
            etcd.delete("ring/other");
        } else {
            etcd.put("ring/other", &text("a", "x", round));
        }
        for watch in [&mut watch, &mut prefix] {
            next_where(watch, |change| {
                let Some(seen) = notes(change).get("a").and_then(|seen| seen.parse::<i64>().ok()) else { return false };
                assert!(seen >= last && seen <= round, "from {last} to {seen}");
                &*change.key == "ring/key" && change.fresh && seen == round
            })
            .await;
        }
        last = round;
    }
    assert!(relay.connections() > 8, "the relay did not cut");
    // The last change to the other key was its deletion.
    assert_eq!(store.list("ring/").await.unwrap(), ["ring/key"]);
    let mut fresh = store.watch_prefix("ring/");
    assert_eq!(&*next(&mut fresh).await.key, "ring/key");
}

#[tokio::test]
async fn hung_server_times_out_writes_and_marks_watches_stale() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.put("key", &text("a", "before", 1));
    let relay = Relay::start(etcd.addr()).await;
    let store = open(EtcdOptions { request_timeout: Duration::from_secs(1), ..config(relay.host()) });
    let mut watch = store.watch_key("key");
    let mut quiet = store.watch_prefix("none/");
    assert_eq!(store.watch_age(Now::read()), None, "no watch has been polled yet");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("before"));
    let heard = Now::read();
    relay.set(RelayMode::Stuck);
    let hangs = set(&store, "key", "a", "x").await;
    assert!(matches!(hangs, Err(StoreError::Timeout { after, .. }) if after == Duration::from_secs(1)), "{hangs:?}");
    let lost = next(&mut watch).await;
    assert!(!lost.fresh && notes(&lost).get("a") == Some("before"), "{lost:?}");
    assert!(!next_where(&mut quiet, |change| !change.fresh).await.fresh);
    let age = store.watch_age(Now::read()).expect("two watches");
    assert!(age >= Duration::from_secs(1), "an outage report must not reset the watch age: {age:?}");
    etcd.put("key", &text("a", "meanwhile", 2));
    relay.set(RelayMode::Open);
    let back = next_where(&mut watch, |change| change.fresh).await;
    assert_eq!(notes(&back).get("a"), Some("meanwhile"));
    assert!(next_where(&mut quiet, |change| change.fresh).await.entry.is_none());
    let now = Now::read();
    assert!(store.watch_age(now).expect("two watches") < now.mono - heard.mono, "both watches got a new response");
    drop((watch, quiet));
    assert!(wait_until(WAIT_TIMEOUT, async || store.watch_age(Now::read()).is_none()).await);
}

#[tokio::test]
async fn watch_starts_once_an_unreachable_store_becomes_available() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.put("key", &text("a", "x", 1));
    let relay = Relay::start(etcd.addr()).await;
    let host = relay.host();
    a_watch_begins_when_the_server_appears(&StoreLink::Bytes(relay), || open(config(host))).await;
}

#[tokio::test]
async fn watch_and_writes_recover_after_an_etcd_restart() {
    let Some(mut etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    set(&store, "key", "a", "before").await.unwrap();
    let mut watch = store.watch_key("key");
    let first = next(&mut watch).await;
    etcd.restart();
    etcd.put("key", &text("a", "after", i64::MAX - 1));
    let change = next_where(&mut watch, |change| change.fresh && notes(change).get("a") == Some("after")).await;
    assert!(change.entry.unwrap().version > first.entry.unwrap().version);
    assert!(wait_until(WAIT_TIMEOUT, async || set(&store, "key", "b", "x").await.is_ok()).await);
}

#[tokio::test]
async fn watch_survives_etcd_data_loss_without_regressing() {
    let Some(mut etcd) = Etcd::start() else { return };
    let store = open(config(etcd.host()));
    a_watch_never_shows_less(&store, async || {
        etcd.replace();
        etcd.put("key", &text("new", "x", 1));
        etcd.revision()
    })
    .await;
}

#[tokio::test]
async fn client_fails_over_to_the_next_endpoint() {
    let Some(etcd) = Etcd::start() else { return };
    let first = Relay::start(etcd.addr()).await;
    let second = Relay::start(etcd.addr()).await;
    let endpoints = vec!["127.0.0.1:1".to_owned(), first.host(), second.host()];
    let store = open(EtcdOptions { endpoints, ..EtcdOptions::default() });
    set(&store, "key", "a", "1").await.unwrap();
    let mut watch = store.watch_key("key");
    next(&mut watch).await;
    assert_eq!((first.connections(), second.connections()), (1, 0), "a working endpoint is reused");
    first.set(RelayMode::Closed);
    assert_eq!(read(&store, "key").await.get("a"), Some("1"));
    etcd.put("key", &text("a", "2", i64::MAX - 1));
    next_where(&mut watch, |change| {
        assert!(change.fresh, "failover must not mark the watch stale: {change:?}");
        notes(change).get("a") == Some("2")
    })
    .await;
    assert!(second.connections() >= 1);
}

#[tokio::test]
async fn mutual_tls_works_and_rejects_untrusted_peers() {
    use annulus::stores::etcd::EtcdTls;
    use annulus_testkit::servers::consul::certificates;

    let (Some(ours), Some(theirs)) = (certificates(), certificates()) else { return };
    let file = |name: &str| ours.path().join(name);
    let argument = |name: &str, path: &str| format!("--{name}={}", file(path).display());
    let arguments = [
        argument("cert-file", "dc1-server-consul-0.pem"),
        argument("key-file", "dc1-server-consul-0-key.pem"),
        argument("trusted-ca-file", "consul-agent-ca.pem"),
        "--client-cert-auth".to_owned(),
    ];
    let Some(etcd) = Etcd::start_with("etcd-3.5", &arguments) else { return };
    let good = || EtcdTls {
        ca_path: Some(file("consul-agent-ca.pem")),
        cert_path: Some(file("dc1-client-consul-0.pem")),
        key_path: Some(file("dc1-client-consul-0-key.pem")),
        server_name: None,
    };
    let with = |tls| EtcdOptions { tls: Some(tls), ..config(etcd.host()) };
    let store = open(with(good()));
    set(&store, "key", "a", "1").await.unwrap();
    let mut watch = store.watch_key("key");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("1"));
    let named = EtcdTls { server_name: Some("server.dc1.consul".to_owned()), ..good() };
    set(&open(with(named)), "key", "a", "2").await.unwrap();
    next_where(&mut watch, |change| notes(change).get("a") == Some("2")).await;

    let strangers = [
        with(EtcdTls { server_name: Some("another.name".to_owned()), ..good() }),
        with(EtcdTls { ca_path: Some(theirs.path().join("consul-agent-ca.pem")), ..good() }),
        with(EtcdTls { cert_path: None, key_path: None, ..good() }),
        with(EtcdTls {
            cert_path: Some(theirs.path().join("dc1-client-consul-0.pem")),
            key_path: Some(theirs.path().join("dc1-client-consul-0-key.pem")),
            ..good()
        }),
        config(etcd.host()),
    ];
    for stranger in strangers {
        let refused = open(stranger.clone()).get("key").await;
        assert!(matches!(refused, Err(StoreError::Unavailable { .. })), "{stranger:?}: {refused:?}");
    }
    for unusable in [
        EtcdTls { ca_path: Some(file("missing.pem")), ..good() },
        EtcdTls { key_path: None, ..good() },
        EtcdTls { key_path: Some(file("consul-agent-ca.pem")), ..good() },
    ] {
        assert!(EtcdStore::new(with(unusable.clone()), codecs()).is_err(), "{unusable:?}");
    }
}

#[tokio::test]
async fn size_of_matches_the_enforced_size_limit() {
    let Some(etcd) = Etcd::start_with("etcd-3.5", &["--max-request-bytes=600000".to_owned()]) else { return };
    let of = |length: usize| {
        let mut notes = Notes::default();
        notes.set("a", &"x".repeat(length));
        Value::new(notes)
    };
    // Configure the client first with the server's request size limit, then with a lower one.
    for (limit, room) in [(600_000, 590_000), (300_000, 290_000)] {
        let store = open(EtcdOptions { max_request_bytes: limit, ..config(etcd.host()) });
        assert!(store.name().limits_values());
        let empty = store.size_of("key", &of(0)).unwrap();
        let largest = empty.limit - empty.size - 8;
        assert!(largest > room, "{empty:?}");
        let fits = store.size_of("key", &of(largest)).unwrap();
        assert!(!fits.is_over() && fits.is_near(), "{fits:?}");
        store.join("key", of(largest)).await.unwrap();
        assert_eq!(etcd.bytes("key").unwrap().0.len(), fits.size, "size_of matches the stored size");
        etcd.delete("key");
        let over = store.size_of("key", &of(largest + 100)).unwrap();
        assert!(over.is_over(), "{over:?}");
        let refused = store.join("key", of(largest + 100)).await;
        assert!(matches!(refused, Err(StoreError::TooLarge { size, .. }) if size == over.size), "{refused:?}");
    }
}

#[tokio::test]
async fn a_watch_can_be_started_from_a_thread_without_a_runtime() {
    let Some(etcd) = Etcd::start() else { return };
    let mut watch = open(config(etcd.host())).watch_key("key");
    std::thread::scope(|scope| _ = scope.spawn(|| watch.next().now_or_never()));
    assert!(next(&mut watch).await.fresh);
}

#[tokio::test]
async fn a_dropped_watch_ends_its_task() {
    let Some(etcd) = Etcd::start() else { return };
    store_scenarios::a_dropped_watch_ends_its_task(|codecs| EtcdStore::new(config(etcd.host()), codecs).unwrap()).await;
}

#[tokio::test]
async fn a_watch_stream_delivers_a_value_above_4_mib() {
    const LIMIT: usize = 5 << 20;
    let Some(etcd) = Etcd::start_with("etcd-3.5", &[format!("--max-request-bytes={LIMIT}")]) else { return };
    // Make the watch's idle probes so rare that none adds to the count of reads below.
    let watch_patience = Duration::from_secs(600);
    let store = open(EtcdOptions { max_request_bytes: LIMIT, watch_patience, ..config(etcd.host()) });
    let mut watch = store.watch_key("key");
    next(&mut watch).await;
    let reads = async || {
        let metrics = annulus_testkit::http_client().build().unwrap();
        let metrics =
            metrics.get(format!("http://{}/metrics", etcd.host())).send().await.unwrap().text().await.unwrap();
        let line = metrics.lines().find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Range\""));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u32>().unwrap()
    };
    let before = reads().await;
    let large = "x".repeat(9 << 19);
    set(&store, "key", "a", &large).await.unwrap();
    assert_eq!(notes(&next(&mut watch).await).get("a").map(str::len), Some(large.len()));
    // Check that the value came through the stream. If the stream had failed, the watch would also deliver the value,
    // but with an extra read.
    assert_eq!(reads().await - before, 1, "only the write reads the key");
}

#[tokio::test]
async fn a_value_far_above_the_servers_limit_is_too_large_and_not_an_outage() {
    let Some(etcd) = Etcd::start_with("etcd-3.5", &["--max-request-bytes=10000".to_owned()]) else { return };
    let error = set(&open(config(etcd.host())), "key", "a", &"x".repeat(1 << 20)).await.unwrap_err();
    assert!(matches!(error, StoreError::TooLarge { .. }), "{error}");
}

#[test]
fn invalid_options_are_rejected_on_construction() {
    let good = || config("host:2379".to_owned());
    let bad = [
        EtcdOptions::default(),
        config(String::new()),
        config("host".to_owned()),
        config("user@host:2379".to_owned()),
        EtcdOptions { endpoints: vec!["https://a:2379".to_owned(), "http://b:2379".to_owned()], ..good() },
        config("host:2379/v3".to_owned()),
        config("host:99999".to_owned()),
        config("host:0".to_owned()),
        EtcdOptions { dial_timeout: Duration::ZERO, ..good() },
        EtcdOptions { request_timeout: Duration::ZERO, ..good() },
        EtcdOptions { password: "x".into(), ..good() },
    ];
    for config in bad {
        assert!(EtcdStore::new(config.clone(), codecs()).is_err(), "{config:?}");
    }
    for address in ["host:2379", "http://host:2379", "[::1]:2379"] {
        assert!(EtcdStore::new(config(address.to_owned()), codecs()).is_ok(), "{address}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test]
    async fn etcd_3_5_passes_the_store_suite() {
        suite("etcd-3.5").await;
    }

    #[tokio::test]
    async fn etcd_3_4_passes_the_store_suite() {
        suite("etcd-3.4").await;
    }

    #[tokio::test]
    async fn client_authenticates_and_reauthenticates_when_its_token_is_invalidated() {
        for version in annulus_testkit::servers::etcd::VERSIONS {
            // etcd keeps auth tokens in memory, so a restart invalidates them.
            let Some(mut etcd) = Etcd::start_version(version) else { continue };
            let account = |password: &str| EtcdOptions {
                username: "ring".to_owned(),
                password: password.into(),
                ..config(etcd.host())
            };
            let store = open(account("secret"));
            let wrong = open(account("wrong"));
            let stranger = open(config(etcd.host()));
            let early = open(account("secret"));
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, "of before\n").unwrap();
            let filed = open(EtcdOptions { password_file: Some(file.path().into()), ..account("") });
            // etcd accepts any credentials until authentication is enabled.
            set(&early, "ring/key", "a", "0").await.unwrap();
            let mut watch = early.watch_prefix("ring/");
            next(&mut watch).await;
            etcd.enable_accounts("ring", "secret", "ring/");
            set(&early, "ring/key", "a", "1").await.unwrap();
            set(&store, "ring/key", "a", "2").await.unwrap();
            next_where(&mut watch, |change| notes(change).get("a") == Some("2")).await;
            for refused in [
                store.get("other/key").await.map(drop),
                store.list("").await.map(drop),
                set(&store, "other/key", "a", "x").await.map(drop),
                wrong.get("ring/key").await.map(drop),
                stranger.get("ring/key").await.map(drop),
            ] {
                assert!(matches!(refused, Err(StoreError::Refused { .. })), "{version}: {refused:?}");
            }
            // A new password in the password file takes effect without a restart.
            assert!(filed.get("ring/key").await.is_err());
            std::fs::write(&file, "secret\n").unwrap();
            assert!(wait_until(WAIT_TIMEOUT, async || filed.get("ring/key").await.is_ok()).await, "{version}");

            let error = wrong.get("ring/key").await.unwrap_err().to_string();
            assert!(error.contains("authentication failed") && !error.contains("wrong"), "{error}");

            etcd.restart();
            let back = async || set(&store, "ring/key", "a", "3").await.is_ok();
            assert!(wait_until(WAIT_TIMEOUT, back).await, "{version}: {:?}", set(&store, "ring/key", "a", "3").await);
            next_where(&mut watch, |change| change.fresh && notes(change).get("a") == Some("3")).await;
        }
    }

    #[tokio::test]
    async fn concurrent_writers_on_two_clients_lose_no_increment() {
        let Some(etcd) = Etcd::start() else { return };
        let (a, b) = (open(config(etcd.host())), open(config(etcd.host())));
        three_writers_lose_no_increment(&a, &b, 50).await;
    }
}

//! Tests the Consul store against a real Consul, directly and through a fault-injecting proxy.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use annulus::clock::Now;
use annulus::internal::{ConsulStore, VALUE_LIMIT};
use annulus::kv::{CasOutcome, SharedStore, Store, StoreError, Value};
use annulus::stores::consul::ConsulOptions;
use annulus_core::kv::CasAction;
use annulus_testkit::checks::log::Log;
use annulus_testkit::checks::notes::Notes;
use annulus_testkit::checks::store_scenarios::{
    self, WAIT_TIMEOUT, a_watch_begins_when_the_server_appears, a_watch_never_shows_less, codecs, forget, next,
    next_where, notes, read, set, three_writers_lose_no_increment, with_note,
};
use annulus_testkit::checks::store_suite;
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::faults::store_link::StoreLink;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::wait_until;
use base64::Engine as _;

fn config(host: String) -> ConsulOptions {
    ConsulOptions {
        host,
        http_client_timeout: Duration::from_secs(5),
        watch_rate_limit: 0.0,
        ..ConsulOptions::default()
    }
}

fn open(config: ConsulOptions) -> Arc<ConsulStore> {
    ConsulStore::new(config, codecs()).unwrap()
}

/// Returns a fault that makes the proxy send a fabricated Consul response for one key.
fn invented(index: u64, key: &str, notes: &Notes) -> Fault {
    let value = base64::prelude::BASE64_STANDARD.encode(serde_json::to_vec(notes).unwrap());
    let body = serde_json::json!([{"Key": key, "Value": value, "ModifyIndex": index}]).to_string();
    Fault::Answer { method: "GET", status: "200 OK", headers: format!("X-Consul-Index: {index}\r\n"), body }
}

#[tokio::test]
async fn consul_store_passes_the_store_suite() {
    let Some(consul) = Consul::start() else { return };
    let client = || -> SharedStore {
        let config = ConsulOptions { keep_tombstones: true, ..config(consul.host()) };
        ConsulStore::new(config, store_suite::codecs()).unwrap()
    };
    store_suite::run_linearizable(client(), client()).await;
}

#[tokio::test]
async fn cas_returns_the_correct_version_when_other_keys_share_the_prefix() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    for key in ["ring", "ring-partitions", "ring"] {
        for text in ["1", "2"] {
            let outcome = set(&store, key, "a", text).await.unwrap();
            let CasOutcome::Written { version, .. } = outcome else { panic!("{outcome:?}") };
            assert_eq!(store.get(key).await.unwrap().unwrap().version, version);
        }
    }
}

#[tokio::test]
async fn concurrent_writers_on_two_clients_lose_no_increment() {
    let Some(consul) = Consul::start() else { return };
    let a = open(config(consul.host()));
    let b = open(config(consul.host()));
    three_writers_lose_no_increment(&a, &b, 100).await;
}

#[tokio::test]
async fn cas_recreates_a_key_deleted_concurrently() {
    let Some(consul) = Consul::start() else { return };
    let consul = Arc::new(consul);
    let store = open(ConsulOptions { max_cas_retries: 2, ..config(consul.host()) });
    set(&store, "key", "old", "x").await.unwrap();
    let server = consul.clone();
    let mut calls = 0;
    let write = move |current: Option<&Value>| {
        calls += 1;
        if calls == 1 {
            assert!(server.request("DELETE", "/v1/kv/key", b"").trim_end().ends_with("true"));
        }
        with_note(current, "new", "y")
    };
    assert!(matches!(store.cas("key", Box::new(write)).await, Ok(CasOutcome::Written { .. })));
    let notes = read(&store, "key").await;
    assert_eq!((notes.get("old"), notes.get("new")), (None, Some("y")));
}

#[tokio::test]
async fn cas_returns_conflict_after_max_retries() {
    let Some(consul) = Consul::start() else { return };
    let consul = Arc::new(consul);
    let store = open(ConsulOptions { max_cas_retries: 3, cas_retry_delay: Duration::ZERO, ..config(consul.host()) });
    let server = consul.clone();
    let mut calls = 0;
    let interfered = move |current: Option<&Value>| {
        // Consul ignores a write that changes nothing, so each value must differ.
        calls += 1;
        let other = serde_json::to_vec(&Notes::with_timestamp("other", "y", calls)).unwrap();
        assert!(server.request("PUT", "/v1/kv/key", &other).trim_end().ends_with("true"));
        with_note(current, "mine", "x")
    };
    let lost = store.cas("key", Box::new(interfered)).await;
    assert!(matches!(lost, Err(StoreError::Conflict { attempts: 3, .. })), "{lost:?}");
    assert!(read(&store, "key").await.get("mine").is_none());
}

#[tokio::test]
async fn join_adds_entries_and_never_removes_or_reverts_them() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    let join = async |notes: Notes| store.join("key", Value::new(notes)).await.unwrap();
    assert!(matches!(join(Notes::with_timestamp("a", "first", 100)).await, CasOutcome::Written { .. }));
    assert!(matches!(join(Notes::with_timestamp("b", "other", 100)).await, CasOutcome::Written { .. }));
    assert!(matches!(join(Notes::with_timestamp("a", "older", 50)).await, CasOutcome::Unchanged));
    assert!(matches!(join(Notes::default()).await, CasOutcome::Unchanged));
    assert!(matches!(store.join("absent", Value::new(Notes::default())).await, Ok(CasOutcome::Unchanged)));
    let notes = read(&store, "key").await;
    assert_eq!((notes.get("a"), notes.get("b")), (Some("first"), Some("other")));
    assert!(store.get("absent").await.unwrap().is_none());
}

#[tokio::test]
async fn join_and_cas_join_each_cost_one_get_and_one_put() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let asked = || {
        let requests = proxy.requests();
        requests.iter().map(|request| request.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    set(&store, "key", "a", "x").await.unwrap();
    assert_eq!(asked(), ["GET", "PUT", "GET"], "Consul's PUT response has no version, so a GET follows");

    let before = asked().len();
    store.join("key", Value::new(Notes::with_timestamp("b", "y", 100))).await.unwrap();
    let join = |stamp: i64| {
        Box::new(move |found: Option<&Value>| {
            let delta = Value::new(Notes::with_timestamp("c", "z", stamp));
            found.map_or(CasAction::Keep, |_| CasAction::Join(delta))
        })
    };
    let outcome = store.cas("key", join(100)).await.unwrap();
    let CasOutcome::Written { delta, .. } = &outcome else { panic!("{outcome:?}") };
    assert_eq!(Notes::of(Some(delta)), Notes::with_timestamp("c", "z", 100));
    assert_eq!(asked()[before..], ["GET", "PUT", "GET", "PUT"]);

    assert!(matches!(store.cas("key", join(50)).await, Ok(CasOutcome::Unchanged)), "an older entry must not win");
    assert!(matches!(store.cas("absent", join(100)).await, Ok(CasOutcome::Unchanged)));
    assert_eq!(asked()[before + 4..], ["GET", "GET"]);
    let notes = read(&store, "key").await;
    assert_eq!((notes.get("a"), notes.get("b"), notes.get("c")), (Some("x"), Some("y"), Some("z")));
}

#[tokio::test]
async fn tombstones_are_dropped_by_default_or_kept_until_they_expire() {
    let Some(consul) = Consul::start() else { return };
    let plain = open(config(consul.host()));
    let keeping = open(ConsulOptions { keep_tombstones: true, ..config(consul.host()) });

    set(&plain, "plain", "a", "x").await.unwrap();
    set(&plain, "plain", "b", "y").await.unwrap();
    forget(&plain, "plain", "a").await;
    assert!(consul.request("GET", "/v1/kv/plain?raw", b"").contains("\"b\""));
    assert!(!consul.request("GET", "/v1/kv/plain?raw", b"").contains("\"a\""));
    // A tombstone for an absent entry changes nothing, so it wakes no watcher.
    let before = plain.get("plain").await.unwrap().unwrap().version;
    let joined = plain.join("plain", Value::new(Notes::removed("a", i64::MAX - 1))).await.unwrap();
    assert!(matches!(joined, CasOutcome::Unchanged));
    assert_eq!(plain.get("plain").await.unwrap().unwrap().version, before);

    set(&keeping, "kept", "a", "x").await.unwrap();
    forget(&keeping, "kept", "a").await;
    assert!(read(&keeping, "kept").await.is_removed("a"));
    keeping.join("kept", Value::new(Notes::removed("ancient", 1000))).await.unwrap();
    assert!(read(&keeping, "kept").await.is_removed("a"));
    assert!(!read(&keeping, "kept").await.is_removed("ancient"), "a tombstone older than the left timeout is dropped");
}

#[tokio::test]
async fn keys_with_special_characters_round_trip_and_invalid_keys_are_rejected() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    let strange = ["ring/a b", "ring/ü?x=1&cas=0#f", "ring/100%", "ring/a+b;c", "ring/.hidden", "ring/dir/"];
    for key in strange {
        set(&store, key, "key", key).await.unwrap();
    }
    for key in strange {
        assert_eq!(read(&store, key).await.get("key"), Some(key));
    }
    let mut sorted = strange.map(str::to_owned);
    sorted.sort();
    assert_eq!(store.list("ring/").await.unwrap(), sorted);
    assert_eq!(store.list("ring/a b").await.unwrap(), ["ring/a b"]);
    for key in ["/ring", "", "a//b", "a/../b", "./a", "a\0b"] {
        let refused = set(&store, key, "x", "x").await;
        assert!(matches!(refused, Err(StoreError::Refused { .. })), "{key:?}: {refused:?}");
        assert!(matches!(store.delete(key).await, Err(StoreError::Refused { .. })), "{key:?}");
    }
    assert_eq!(store.list("").await.unwrap(), sorted);
    store.delete("ring/100%").await.unwrap();
    store.delete("ring/100%").await.unwrap();
    assert_eq!(store.list("").await.unwrap().len(), strange.len() - 1);
}

#[tokio::test]
async fn http_failures_map_to_distinct_store_errors() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let mut answers = Vec::new();
    for status in ["403 Forbidden", "500 Internal Server Error", "429 Too Many Requests", "301 Moved Permanently"] {
        proxy.set(Fault::Answer {
            method: "GET",
            status,
            headers: format!("Location: {}/v1/kv/key\r\n", consul.url()),
            body: "rpc error: Permission denied".to_owned(),
        });
        answers.push(store.get("key").await.unwrap_err());
    }
    assert!(
        matches!(&answers[0], StoreError::Refused { operation: "read", key, reason, .. }
        if key == "key" && reason.contains("403") && reason.contains("Permission denied")),
        "{answers:?}"
    );
    assert!(answers[1..].iter().all(|e| matches!(e, StoreError::Unavailable { .. })), "{answers:?}");

    for nonsense in ["", "null", "{}", "[]", "[null]", r#"[{"Key":"other","Value":"e30=","ModifyIndex":5}]"#] {
        proxy.set(Fault::answer("GET", "200 OK", nonsense));
        let answer = store.get("key").await;
        assert!(matches!(answer, Err(StoreError::Unavailable { .. })), "{nonsense}: {answer:?}");
    }

    proxy.set(Fault::answer("PUT", "413 Payload Too Large", "Request body(18 bytes) too large, max size: 10 bytes."));
    let refused = set(&store, "key", "a", "x").await;
    assert!(matches!(refused, Err(StoreError::TooLarge { limit: 10, .. })), "{refused:?}");
    proxy.set(Fault::answer("PUT", "500 Internal Server Error", "No cluster leader"));
    let failed = set(&store, "key", "a", "x").await.unwrap_err();
    assert!(failed.to_string().contains("No cluster leader (write of \"key\")"), "{failed}");
    proxy.set(Fault::Cut);
    assert!(matches!(store.get("key").await, Err(StoreError::Unavailable { .. })));
    proxy.set(Fault::Refuse);
    assert!(matches!(store.list("").await, Err(StoreError::Unavailable { .. })));
    proxy.set(Fault::None);
    assert!(wait_until(WAIT_TIMEOUT, async || store.get("key").await.is_ok()).await);
    assert!(store.get("key").await.unwrap().is_none(), "none of the failed writes happened");
}

#[tokio::test]
async fn oversized_value_is_rejected_before_sending() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let overhead = serde_json::to_vec(&Notes::with_timestamp("a", "", 1_000_000_000_000)).unwrap().len();
    set(&store, "largest", "a", &"x".repeat(VALUE_LIMIT - overhead)).await.unwrap();
    let refused = set(&store, "larger", "a", &"x".repeat(VALUE_LIMIT - overhead + 1)).await;
    assert!(matches!(refused, Err(StoreError::TooLarge { limit: VALUE_LIMIT, size, .. }) if size == VALUE_LIMIT + 1));
    assert!(!proxy.requests().iter().any(|request| request.starts_with("PUT /v1/kv/larger")));
    assert_eq!(read(&store, "largest").await.get("a").unwrap().len(), VALUE_LIMIT - overhead);
}

#[tokio::test]
async fn connection_reset_on_a_large_write_is_unavailable_not_too_large() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let large = "x".repeat(VALUE_LIMIT / 5 * 4);
    proxy.set(Fault::ResetMidResponse { method: "PUT" });
    let torn = set(&store, "key", "a", &large).await;
    assert!(matches!(torn, Err(StoreError::Unavailable { .. })), "{torn:?}");
    assert_eq!(read(&store, "key").await.get("a"), Some(&*large), "the write should have been applied");
    proxy.set(Fault::None);
    set(&store, "key", "b", "x").await.unwrap();
}

#[tokio::test]
async fn lowered_server_size_limit_is_reported_for_any_oversized_value() {
    const LIMIT: usize = 1000;
    let Some(consul) = Consul::start_with_value_limit(LIMIT) else { return };
    let store = open(config(consul.host()));
    for size in [LIMIT, 100_000, 300_000, 500_000] {
        for _ in 0..5 {
            let refused = set(&store, "key", "a", &"x".repeat(size)).await;
            assert!(matches!(refused, Err(StoreError::TooLarge { limit: LIMIT, .. })), "{size}: {refused:?}");
        }
    }
    set(&store, "key", "a", "x").await.unwrap();
}

#[tokio::test]
async fn late_response_times_out_although_the_write_was_applied() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let short = Duration::from_millis(300);
    let store = open(ConsulOptions { http_client_timeout: short, ..config(proxy.host()) });
    proxy.set(Fault::Late { method: "PUT", by: WAIT_TIMEOUT });
    let late = set(&store, "key", "a", "x").await;
    assert!(matches!(late, Err(StoreError::Timeout { after, .. }) if after == short), "{late:?}");
    let direct = open(config(consul.host()));
    assert!(wait_until(WAIT_TIMEOUT, async || read(&direct, "key").await.get("a") == Some("x")).await);
    // The timed-out write was applied, so retrying it must report that nothing changed.
    proxy.set(Fault::None);
    assert!(
        wait_until(WAIT_TIMEOUT, async || matches!(set(&store, "key", "a", "x").await, Ok(CasOutcome::Unchanged)))
            .await
    );
}

#[tokio::test]
async fn reads_time_out_while_the_server_hangs_and_then_recover() {
    let Some(consul) = Consul::start() else { return };
    set(&open(config(consul.host())), "key", "a", "x").await.unwrap();
    let store = open(ConsulOptions { http_client_timeout: Duration::from_millis(300), ..config(consul.host()) });
    consul.pause();
    let hangs = async || matches!(store.get("key").await, Err(StoreError::Timeout { .. }));
    assert!(wait_until(WAIT_TIMEOUT, hangs).await);
    consul.resume();
    assert!(wait_until(WAIT_TIMEOUT, async || store.get("key").await.is_ok()).await);
}

#[tokio::test]
async fn watch_age_grows_when_the_server_hangs_but_not_when_the_key_is_idle() {
    let Some(consul) = Consul::start() else { return };
    set(&open(config(consul.host())), "key", "a", "x").await.unwrap();
    let store = open(ConsulOptions { http_client_timeout: Duration::from_millis(400), ..config(consul.host()) });
    let mut watch = store.watch_key("key");
    assert_eq!(store.watch_age(Now::read()), None, "no watch has been polled yet");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("x"));
    // Each blocking query times out and returns the unchanged value.
    for _ in 0..3 {
        let earlier = Now::read();
        let answered = async || {
            let now = Now::read();
            store.watch_age(now).is_some_and(|age| age < now.mono - earlier.mono)
        };
        assert!(wait_until(WAIT_TIMEOUT, answered).await);
    }
    consul.pause();
    let old = async || store.watch_age(Now::read()) > Some(Duration::from_secs(2));
    assert!(wait_until(WAIT_TIMEOUT, old).await);
    consul.resume();
    assert!(wait_until(WAIT_TIMEOUT, async || store.watch_age(Now::read()) < Some(Duration::from_secs(2))).await);
    drop(watch);
    assert!(wait_until(WAIT_TIMEOUT, async || store.watch_age(Now::read()).is_none()).await);
}

#[tokio::test]
async fn undecodable_value_is_not_overwritten() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    consul.request("PUT", "/v1/kv/key", b"not notes");
    assert!(matches!(store.get("key").await, Err(StoreError::Decode { .. })));
    assert!(matches!(set(&store, "key", "a", "x").await, Err(StoreError::Decode { .. })));
    assert!(matches!(
        store.join("key", Value::new(Notes::with_timestamp("a", "x", 1))).await,
        Err(StoreError::Decode { .. })
    ));
    assert!(consul.request("GET", "/v1/kv/key?raw", b"").ends_with("not notes"));

    // A watch skips the invalid value and yields the repaired one.
    let mut watch = store.watch_key("key");
    let mut prefix = store.watch_prefix("");
    set(&store, "other", "a", "x").await.unwrap();
    assert_eq!(&*next(&mut prefix).await.key, "other");
    consul.request("PUT", "/v1/kv/key", b"{}");
    set(&store, "key", "a", "repaired").await.unwrap();
    let repaired = next_where(&mut watch, |change| notes(change).get("a").is_some()).await;
    assert_eq!(notes(&repaired).get("a"), Some("repaired"));
}

#[tokio::test]
async fn watch_yields_the_current_value_then_updates_and_deletions() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    let mut missing = store.watch_key("key");
    let first = next(&mut missing).await;
    assert!(first.fresh && first.entry.is_none() && &*first.key == "key");
    set(&store, "key", "a", "1").await.unwrap();
    assert_eq!(notes(&next(&mut missing).await).get("a"), Some("1"));

    let mut existing = store.watch_key("key");
    let first = next(&mut existing).await;
    assert_eq!(notes(&first).get("a"), Some("1"));
    assert_eq!(first.entry.unwrap().version, store.get("key").await.unwrap().unwrap().version);
    store.delete("key").await.unwrap();
    assert!(next(&mut existing).await.entry.is_none());
    set(&store, "key", "a", "2").await.unwrap();
    assert_eq!(notes(&next(&mut existing).await).get("a"), Some("2"));
}

#[tokio::test]
async fn prefix_watch_yields_only_keys_under_the_prefix() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    for key in ["ring/a", "ring/b", "other/c"] {
        set(&store, key, "n", "1").await.unwrap();
    }
    let mut watch = store.watch_prefix("ring/");
    let mut keys = [next(&mut watch).await.key, next(&mut watch).await.key];
    keys.sort();
    assert_eq!(keys.map(|key| key.to_string()), ["ring/a", "ring/b"]);
    set(&store, "other/c", "n", "2").await.unwrap();
    set(&store, "ring/b", "n", "2").await.unwrap();
    let change = next(&mut watch).await;
    assert_eq!((&*change.key, notes(&change).get("n")), ("ring/b", Some("2")));
    store.delete("ring/a").await.unwrap();
    let change = next(&mut watch).await;
    assert!(&*change.key == "ring/a" && change.entry.is_none());
    set(&store, "ring/a", "n", "3").await.unwrap();
    let change = next(&mut watch).await;
    assert_eq!((&*change.key, notes(&change).get("n")), ("ring/a", Some("3")));
}

#[tokio::test]
async fn watch_of_a_missing_key_blocks_on_the_returned_consul_index() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let mut watch = store.watch_key("missing");
    assert!(next(&mut watch).await.entry.is_none());
    assert!(wait_until(WAIT_TIMEOUT, async || proxy.requests().len() >= 2).await);
    let answer = consul.request("GET", "/v1/kv/missing", b"");
    let index = answer.lines().find_map(|line| line.strip_prefix("X-Consul-Index: ")).unwrap();
    let requests = proxy.requests();
    assert!(!requests[0].contains("index="), "{}", requests[0]);
    assert!(requests[1].contains(&format!("index={index}&wait=2500ms ")), "{}", requests[1]);
}

#[tokio::test]
async fn reads_use_the_configured_consistency_but_cas_and_latest_reads_use_the_leader() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    for (consistent_reads, parameter) in [(false, "stale"), (true, "consistent")] {
        let store = open(ConsulOptions { consistent_reads, stale_values: true, ..config(proxy.host()) });
        let key = format!("by-{parameter}");
        store.get(&key).await.unwrap();
        store.list(&key).await.unwrap();
        store.get_latest(&key).await.unwrap();
        store.list_latest(&key).await.unwrap();
        set(&store, &key, "a", "x").await.unwrap();
        let seen: Vec<_> = proxy
            .requests()
            .iter()
            .filter(|request| request.contains(&key))
            .map(|request| request.split_whitespace().take(2).collect::<Vec<_>>().join(" "))
            .collect();
        let confirmed = if consistent_reads { "consistent" } else { "" };
        let expected = [
            format!("GET /v1/kv/{key}?raw&{parameter}"),
            format!("GET /v1/kv/{key}?keys&{parameter}"),
            // A read confirms that no ACL emptied the listing.
            format!("GET /v1/kv/{key}?raw&{parameter}"),
            format!("GET /v1/kv/{key}?raw&{confirmed}").trim_end_matches('&').to_owned(),
            format!("GET /v1/kv/{key}?keys&{confirmed}").trim_end_matches('&').to_owned(),
            format!("GET /v1/kv/{key}?raw&{confirmed}").trim_end_matches('&').to_owned(),
            format!("GET /v1/kv/{key}?raw"),
            format!("PUT /v1/kv/{key}?cas=0"),
            format!("GET /v1/kv/{key}?keys"),
        ];
        assert_eq!(seen, expected);
    }
}

#[tokio::test]
async fn watch_starts_once_an_unreachable_store_becomes_available() {
    let Some(consul) = Consul::start() else { return };
    set(&open(config(consul.host())), "key", "a", "x").await.unwrap();
    let proxy = FaultProxy::start(consul.addr()).await;
    let host = proxy.host();
    a_watch_begins_when_the_server_appears(&StoreLink::Http(proxy), || open(config(host))).await;
}

#[tokio::test]
async fn an_outage_in_the_middle_of_a_watch_is_reported_and_loses_nothing() {
    let Some(consul) = Consul::start() else { return };
    let direct = open(config(consul.host()));
    set(&direct, "key", "a", "before").await.unwrap();
    set(&direct, "quiet", "a", "same").await.unwrap();
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    let mut watch = store.watch_key("key");
    let mut quiet = store.watch_key("quiet");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("before"));
    assert_eq!(notes(&next(&mut quiet).await).get("a"), Some("same"));

    for (round, fault) in
        [Fault::Cut, Fault::Refuse, Fault::answer("GET", "403 Forbidden", "no")].into_iter().enumerate()
    {
        let forbidden = matches!(fault, Fault::Answer { .. });
        proxy.set(fault);
        if forbidden {
            // This fault does not affect blocking queries that are already in flight. Write to both keys to make them
            // return.
            set(&direct, "key", "b", "wake").await.unwrap();
            set(&direct, "quiet", "b", "wake").await.unwrap();
            for watch in [&mut watch, &mut quiet] {
                next_where(watch, |change| !change.fresh).await;
            }
        } else {
            let lost = next(&mut watch).await;
            assert!(!lost.fresh && notes(&lost).get("a").is_some(), "the outage report carries the last known value");
            assert!(!next(&mut quiet).await.fresh);
        }
        let text = format!("after {round}");
        set(&direct, "key", "a", &text).await.unwrap();
        proxy.set(Fault::None);
        let back = next(&mut watch).await;
        assert!(back.fresh);
        assert_eq!(notes(&back).get("a"), Some(text.as_str()));
        let back = next(&mut quiet).await;
        assert!(back.fresh, "recovery is reported even if the value is unchanged");
        assert_eq!(notes(&back).get("a"), Some("same"));
    }
}

#[tokio::test]
async fn watch_survives_consul_data_loss_without_regressing() {
    let Some(mut consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    a_watch_never_shows_less(&store, async || {
        consul.restart();
        set(&store, "key", "new", "x").await.unwrap();
        store.get("key").await.unwrap().unwrap().version
    })
    .await;
}

#[tokio::test]
async fn watch_ignores_responses_with_an_older_index() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    proxy.set(invented(100, "key", &Notes::with_timestamp("a", "new", 1000)));
    let mut watch = store.watch_key("key");
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("new"));
    proxy.set(invented(50, "key", &Notes::with_timestamp("a", "old", 500)));
    let mut texts = Vec::new();
    let asked = proxy.requests().len();
    assert!(wait_until(WAIT_TIMEOUT, async || proxy.requests().len() >= asked + 4).await);
    assert!(
        proxy.requests()[asked..].iter().any(|r| r.starts_with("GET /v1/kv/key HTTP")),
        "the leader was not queried"
    );
    proxy.set(invented(51, "key", &Notes::with_timestamp("a", "newest", 2000)));
    next_where(&mut watch, |change| {
        texts.push(notes(change).get("a").unwrap().to_owned());
        texts.last().is_some_and(|text| text == "newest")
    })
    .await;
    assert!(!texts.contains(&"old".to_owned()), "{texts:?}");
}

#[tokio::test]
async fn a_collected_tombstone_is_not_mistaken_for_a_restore() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(config(proxy.host()));
    // Builds a listing from pairs of a key and its `ModifyIndex`. The index also serves as the timestamp of the key's
    // note.
    let listing = |index: u64, keys: &[(&str, i64)]| {
        let pair = |&(key, at): &(&str, i64)| {
            let value = base64::prelude::BASE64_STANDARD
                .encode(serde_json::to_vec(&Notes::with_timestamp("a", "x", at)).unwrap());
            serde_json::json!({"Key": key, "Value": value, "ModifyIndex": at})
        };
        let body = keys.iter().map(pair).collect::<serde_json::Value>().to_string();
        Fault::Answer { method: "GET", status: "200 OK", headers: format!("X-Consul-Index: {index}\r\n"), body }
    };
    let blocks_on = async |index: u64| {
        let query = format!("index={index}&");
        assert!(wait_until(WAIT_TIMEOUT, async || proxy.requests().iter().any(|it| it.contains(&query))).await);
    };
    proxy.set(listing(11, &[("p/a", 5)]));
    let mut watch = store.watch_prefix("p/");
    assert_eq!(&*next(&mut watch).await.key, "p/a");
    proxy.set(listing(5, &[("p/a", 5)]));
    blocks_on(5).await;
    // When these two keys vanish, the watch checks them in a transaction, which the proxy passes on to Consul.
    proxy.set(listing(12, &[("p/a", 5), ("p/b", 12), ("p/b2", 12)]));
    assert_eq!(&*next(&mut watch).await.key, "p/b", "the unchanged key is not delivered again");

    // A listing with a lower index indicates a restore, so the watch must keep the keys that are missing from it.
    proxy.set(listing(6, &[("p/a", 6)]));
    blocks_on(6).await;
    proxy.set(listing(13, &[("p/a", 6), ("p/c", 13)]));
    next_where(&mut watch, |change| {
        assert!(change.entry.is_some(), "{} was lost", change.key);
        &*change.key == "p/c"
    })
    .await;
}

#[test]
fn a_timeout_is_printed_briefly() {
    for (nanos, text) in [(6_666_666_666, "6.7s"), (2_000_000_000, "2s"), (333_333_333, "334ms")] {
        let error =
            StoreError::Timeout { store: annulus::config::StoreName::CONSUL, after: Duration::from_nanos(nanos) };
        assert_eq!(error.to_string(), format!("consul did not answer within {text}"));
    }
}

#[tokio::test]
async fn size_of_matches_the_enforced_size_limit() {
    let Some(consul) = Consul::start() else { return };
    let store = open(config(consul.host()));
    let of = |length: usize| {
        let mut notes = Notes::default();
        notes.set("a", &"x".repeat(length));
        Value::new(notes)
    };
    let empty = store.size_of("key", &of(0)).unwrap();
    assert_eq!((store.name().limits_values(), empty.limit), (true, VALUE_LIMIT));
    let largest = empty.limit - empty.size;
    let fits = store.size_of("key", &of(largest)).unwrap();
    assert_eq!((fits.size, fits.is_over(), fits.is_near()), (VALUE_LIMIT, false, true));
    store.join("key", of(largest)).await.unwrap();
    assert!(store.size_of("key", &of(largest + 1)).unwrap().is_over());
    let refused = store.join("other", of(largest + 1)).await;
    assert!(matches!(refused, Err(StoreError::TooLarge { size, .. }) if size == VALUE_LIMIT + 1), "{refused:?}");
}

#[tokio::test]
async fn a_dropped_watch_ends_its_task() {
    let Some(consul) = Consul::start() else { return };
    store_scenarios::a_dropped_watch_ends_its_task(|codecs| ConsulStore::new(config(consul.host()), codecs).unwrap())
        .await;
}

#[tokio::test]
async fn the_acl_token_is_sent_and_never_logged() {
    let Some(consul) = Consul::start() else { return };
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_writer(move || writer.clone())
        .with_ansi(false)
        .finish();
    // Use a global subscriber. The events that a thread-local one receives depend on tests in other threads.
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let token = "d0c5f6ab-secret";
    let proxy = FaultProxy::start(consul.addr()).await;
    let config = ConsulOptions { acl_token: token.into(), ..config(proxy.host()) };
    let store = open(config.clone());
    proxy.set(Fault::answer("GET", "403 Forbidden", "ACL not found"));
    let error = store.get("key").await.unwrap_err();
    let mut watch = store.watch_key("key");
    assert!(!next(&mut watch).await.fresh);
    proxy.set(Fault::None);
    assert!(next(&mut watch).await.fresh);

    let sent = format!("x-consul-token: {token}\r\n");
    assert!(proxy.requests().iter().all(|request| request.contains(&sent)), "{:?}", proxy.requests());
    let log = log.text();
    assert!(log.contains("ACL not found"), "the failure itself is not logged");
    for text in [log, format!("{error} {error:?}"), format!("{config:?} {store:?}")] {
        assert!(!text.contains(token));
    }
}

#[test]
fn invalid_options_are_rejected_on_construction() {
    let bad = [
        ConsulOptions { host: String::new(), ..ConsulOptions::default() },
        ConsulOptions { host: "user@host:8500".to_owned(), ..ConsulOptions::default() },
        ConsulOptions { host: "host:8500/v1".to_owned(), ..ConsulOptions::default() },
        ConsulOptions { host: "host:99999".to_owned(), ..ConsulOptions::default() },
        ConsulOptions { acl_token: "a\nb".into(), ..ConsulOptions::default() },
        ConsulOptions { http_client_timeout: Duration::ZERO, ..ConsulOptions::default() },
    ];
    for config in bad {
        assert!(ConsulStore::new(config.clone(), codecs()).is_err(), "{config:?}");
    }
    assert!(ConsulStore::new(ConsulOptions::default(), codecs()).is_ok());
}

#[cfg(unix)]
#[tokio::test]
async fn unix_socket_datacenter_and_namespace_options_are_applied() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("consul.sock");
    let Some(consul) = Consul::start_at_socket(&socket) else { return };
    let at_socket = open(config(format!("unix://{}", socket.display())));
    let here = open(ConsulOptions { datacenter: "dc1".to_owned(), ..config(consul.host()) });
    set(&at_socket, "key", "a", "x").await.unwrap();
    assert_eq!(read(&here, "key").await.get("a"), Some("x"));
    set(&here, "key", "b", "y").await.unwrap();
    let mut watch = at_socket.watch_key("key");
    next_where(&mut watch, |change| notes(change).get("b") == Some("y")).await;
    // Consul rejects this datacenter and this namespace, which proves that the client sends both options.
    let elsewhere = ConsulOptions { datacenter: "the moon".to_owned(), ..config(consul.host()) };
    let namespace = ConsulOptions { namespace: "team-a".to_owned(), ..config(consul.host()) };
    for (options, said) in [(elsewhere, "No path to datacenter"), (namespace, "Enterprise")] {
        let store = open(options);
        for error in
            [store.get("key").await.map(drop), store.delete("key").await, set(&store, "key", "c", "z").await.map(drop)]
        {
            assert!(error.as_ref().is_err_and(|error| error.to_string().contains(said)), "{said}: {error:?}");
        }
    }
    assert_eq!(read(&at_socket, "key").await.get("a"), Some("x"));
}

/// Only Consul Enterprise has partitions. Other editions ignore the parameter.
#[tokio::test]
async fn admin_partition_is_sent_as_a_query_parameter() {
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let store = open(ConsulOptions { partition: "team a".to_owned(), ..config(host) });
    let asked = async { BufReader::new(listener.accept().await.unwrap().0).lines().next_line().await.unwrap() };
    let line = tokio::select! { line = asked => line.unwrap(), found = store.get("key") => panic!("{found:?}") };
    assert!(line.starts_with("GET /v1/kv/key?") && line.contains("partition=team%20a"), "{line}");
}

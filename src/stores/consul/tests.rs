#![allow(clippy::unwrap_used)]

use annulus_core::backoff::Backoff;
use annulus_core::rate::TokenBucket;
use tokio::time::Instant;

use super::client::parse_pairs;
use super::http::escape;
use super::watch::{Delays, IndexChange, WatchPosition};
use super::*;
use crate::stores::arbitrary;
use crate::stores::remote::Pair;
use crate::stores::target::Target;
use annulus_core::kv::StoreError;

fn pair(key: &str, value: &str, version: u64) -> Pair {
    Pair { key: key.to_owned(), value: value.as_bytes().to_vec(), version }
}

#[test]
fn an_outage_does_not_delay_the_queries_after_it() {
    let ms = Duration::from_millis;
    let mut delays = Delays::new(ms(5000));
    let longest = (0..20).map(|_| delays.failed().next_delay()).max();
    assert_eq!(longest, Some(ms(10_000)));

    // Nothing was written during the outage, so the first response has the old index.
    let mut pause = |progress, blocked| delays.responded(progress, blocked).map(Backoff::next_delay);
    assert_eq!(pause(IndexChange::Same, None), None);
    assert_eq!(pause(IndexChange::Same, Some(ms(1))), Some(ms(100)));
    assert_eq!(pause(IndexChange::Behind, None), Some(ms(200)));
    assert_eq!(pause(IndexChange::Same, Some(ms(5000))), None);
    assert_eq!(pause(IndexChange::Same, Some(ms(1))), Some(ms(100)));
    assert_eq!(delays.failed().next_delay(), ms(100));
}

#[test]
fn watch_position_confirms_an_index_regression_with_the_leader() {
    let mut position = WatchPosition::default();
    assert_eq!(position.wait_for(), None);
    for nothing in [None, Some(0)] {
        let mut position = WatchPosition::default();
        assert_eq!(position.on_response(nothing), IndexChange::Forward);
        assert_eq!(position.wait_for(), Some(1), "index 0 would not block");
    }
    assert_eq!(position.on_response(Some(10)), IndexChange::Forward);
    assert_eq!(position.wait_for(), Some(10));
    assert_eq!(position.on_response(Some(10)), IndexChange::Same);

    assert_eq!(position.on_response(Some(4)), IndexChange::Behind);
    assert!(position.queries_leader() && position.wait_for().is_none());
    position.failed();
    assert!(position.queries_leader(), "a failure is not a response from the leader");
    assert_eq!(position.on_response(Some(12)), IndexChange::Forward);
    assert!(!position.queries_leader());

    position.failed();
    assert_eq!(position.wait_for(), None);
    assert_eq!(position.on_response(None), IndexChange::Behind);
    assert_eq!(position.on_response(Some(3)), IndexChange::Back);
    assert_eq!(position.wait_for(), Some(3));
    assert!(!position.queries_leader());
    assert_eq!(position.on_response(Some(u64::MAX)), IndexChange::Forward);
}

#[test]
fn the_rate_limit_lets_a_burst_through_and_then_the_rate() {
    let rate = |watch_rate_limit, watch_burst_size| {
        ConsulOptions { watch_rate_limit, watch_burst_size, ..ConsulOptions::default() }.watch_rate()
    };
    assert_eq!((rate(0.0, 3), rate(-1.0, 3), rate(f64::NAN, 3)), (None, None, None));
    let start = Instant::now().into_std();
    let mut watch = TokenBucket::default();
    let waits: Vec<_> = (0..5).map(|_| watch.acquire(start, rate(2.0, 3).unwrap())).collect();
    let half = Duration::from_millis(500);
    assert_eq!(waits, [Duration::ZERO, Duration::ZERO, Duration::ZERO, half, half * 2]);
    let one = rate(1.0, 0).unwrap();
    let mut watch = TokenBucket::default();
    assert_eq!((watch.acquire(start, one), watch.acquire(start, one)), (Duration::ZERO, Duration::from_secs(1)));
}

#[test]
fn responses_are_validated_against_the_request() {
    let key = Target::Key("key".into());
    let read = |body: &str| parse_pairs(body.as_bytes(), &key);
    let good =
        r#"[{"LockIndex":0,"Key":"key","Flags":18446744073709551615,"Value":"YT0x","CreateIndex":1,"ModifyIndex":9}]"#;
    assert_eq!(read(good).unwrap(), [pair("key", "a=1", 9)]);
    let empty = r#"[{"Key":"key","Value":null,"ModifyIndex":9}]"#;
    assert_eq!(read(empty).unwrap(), [pair("key", "", 9)]);
    for bad in [
        "null",
        "[]",
        "{}",
        "true",
        r#"[{"Key":"kez","Value":"YT0x","ModifyIndex":9}]"#,
        r#"[{"Key":"key","Value":"YT0","ModifyIndex":9}]"#,
        r#"[{"Key":"key","Value":"YT0x","ModifyIndex":0}]"#,
        r#"[{"Key":"key","Value":"YT0x","ModifyIndex":-1}]"#,
        r#"[{"Key":"key","Value":"YT0x"}]"#,
        r#"[{"Key":"key","ModifyIndex":9},{"Key":"key","ModifyIndex":9}]"#,
    ] {
        assert!(matches!(read(bad), Err(StoreError::Unavailable { .. })), "{bad}");
    }
    let deep = "[".repeat(100_000);
    assert!(read(&deep).is_err());
    let prefix = Target::Prefix("key".into());
    let two = r#"[{"Key":"key1","Value":"YT0x","ModifyIndex":9},{"Key":"key2","Value":"","ModifyIndex":9}]"#;
    assert_eq!(parse_pairs(two.as_bytes(), &prefix).unwrap().len(), 2);
    assert!(parse_pairs(br#"[{"Key":"other","Value":"","ModifyIndex":9}]"#, &prefix).is_err());
}

#[test]
fn no_answer_makes_the_parser_panic() {
    let json = r#"[]{}":,abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789="#;
    arbitrary::each(|rng| {
        for body in [arbitrary::bytes(rng), arbitrary::text_of(json, rng).into_bytes()] {
            let _ = parse_pairs(&body, &Target::Key("key".into()));
            let _ = parse_pairs(&body, &Target::Prefix("".into()));
        }
    });
}

#[test]
fn escaped_key_has_no_reserved_characters_and_round_trips() {
    arbitrary::each(|rng| {
        let key = arbitrary::text(rng);
        let escaped = escape(&key);
        assert!(escaped.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.~/%".contains(&b)));
        let mut bytes = Vec::new();
        let mut rest = escaped.as_bytes();
        while let [first, tail @ ..] = rest {
            rest = tail;
            if *first == b'%' {
                let (hex, tail) = rest.split_at(2);
                bytes.push(u8::from_str_radix(std::str::from_utf8(hex).unwrap(), 16).unwrap());
                rest = tail;
            } else {
                bytes.push(*first);
            }
        }
        assert_eq!(bytes, key.as_bytes());
    });
}

#[test]
fn the_configuration_does_not_show_the_token() {
    let config = ConsulOptions { acl_token: "d0c5f6ab".into(), ..ConsulOptions::default() };
    let text = format!("{config:?}");
    assert!(text.contains("acl_token: \"********\"") && !text.contains("d0c5f6ab"), "{text}");
}

#![allow(clippy::unwrap_used)]

use prost::Message as _;
use tonic::{Code, Status};

use super::channel::{ErrorClass, classify, describe, is_token_error};
use super::client::{Change, Position, WatchUpdate, checked_range, checked_watch, range_of};
use super::proto::{
    COMPARE_MOD, Compare, Event, KeyValue, PutRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    WatchResponse,
};
use super::watch::WatchPosition;
use super::*;
use crate::stores::arbitrary;
use crate::stores::remote::Pair;
use crate::stores::target::Target;
use annulus_core::kv::StoreError;

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 7, revision })
}

fn kv(key: &str, value: &str, mod_revision: i64) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), mod_revision }
}

fn pair(key: &str, value: &str, version: u64) -> Pair {
    Pair { key: key.to_owned(), value: value.into(), version }
}

#[test]
fn a_write_compares_the_mod_revision_also_when_it_is_zero() {
    let put = PutRequest { key: b"k".to_vec(), value: b"v".to_vec() };
    let compare = Compare { result: 0, target: COMPARE_MOD, key: b"k".to_vec(), mod_revision: Some(0) };
    let request = TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request_put: Some(put), ..RequestOp::default() }],
    };
    // compare { target: MOD(2), key: "k", mod_revision(6): 0 }, success { request_put(2) { key: "k", value: "v" } }
    assert_eq!(hex::encode(request.encode_to_vec()), "0a0710021a016b3000120812060a016b120176");
}

#[test]
fn prefix_range_ends_at_the_next_byte_string() {
    let range = |target| range_of("list", &target).unwrap();
    assert_eq!(range(Target::Prefix("a/".into())), (b"a/".to_vec(), b"a0".to_vec()));
    assert_eq!(range(Target::Prefix("ä".into())), (vec![0xc3, 0xa4], vec![0xc3, 0xa5]));
    assert_eq!(range(Target::Prefix("".into())), (vec![0], vec![0]));
    assert_eq!(range(Target::Key("a".into())), (b"a".to_vec(), vec![]));
    assert!(range_of("list", &Target::Key("".into())).is_err());
}

#[test]
fn range_responses_are_validated_against_the_request() {
    let key = Target::Key("k".into());
    let prefix = Target::Prefix("k".into());
    let answer = |header, kvs| RangeResponse { header, kvs, more: false };
    let one = checked_range(answer(header(9), vec![kv("k", "v", 5)]), &key).unwrap();
    assert_eq!((one.position, one.pairs), (Position { cluster: 7, revision: 9 }, vec![pair("k", "v", 5)]));
    assert!(checked_range(answer(header(1), vec![]), &key).unwrap().pairs.is_empty());
    let two = || vec![kv("kb", "v", 5), kv("ka", "v", 6)];
    assert_eq!(checked_range(answer(header(9), two()), &prefix).unwrap().pairs[0].key, "ka");
    let foreign = KeyValue { key: vec![b'k', 0xff], value: vec![], mod_revision: 4 };
    assert!(checked_range(answer(header(9), vec![foreign]), &prefix).unwrap().pairs.is_empty());
    for (header, kvs, target) in [
        (None, vec![], &key),
        (header(0), vec![], &key),
        (header(-1), vec![], &key),
        (header(9), two(), &key),
        (header(9), vec![kv("other", "v", 5)], &key),
        (header(9), vec![kv("other", "v", 5)], &prefix),
        (header(9), vec![kv("k", "v", 0)], &key),
        (header(9), vec![kv("k", "v", -5)], &key),
    ] {
        let outcome = checked_range(answer(header, kvs.clone()), target);
        assert!(matches!(outcome, Err(StoreError::Unavailable { .. })), "{header:?} {kvs:?}");
    }
}

#[test]
fn watch_responses_are_validated_against_the_request() {
    let target = Target::Prefix("k".into());
    let check = |answer| checked_watch(answer, &target);
    let events = |events| WatchResponse { header: header(9), events, ..WatchResponse::default() };
    let event = |kind, kv| Event { kind, kv };
    let both = events(vec![event(0, Some(kv("ka", "v", 5))), event(1, Some(kv("kb", "", 6)))]);
    let expected = [
        Change { key: "ka".into(), pair: Some(pair("ka", "v", 5)), revision: 5 },
        Change { key: "kb".into(), pair: None, revision: 6 },
    ];
    assert_eq!(check(both).unwrap(), WatchUpdate::Changes(expected.into()));
    let created = WatchResponse { created: true, ..events(vec![]) };
    assert_eq!(check(created).unwrap(), WatchUpdate::Changes(vec![]));
    let compacted = WatchResponse { canceled: true, compact_revision: 4, ..events(vec![]) };
    assert_eq!(check(compacted).unwrap(), WatchUpdate::Compacted);
    let cancelled = WatchResponse { canceled: true, cancel_reason: "no\nleader".into(), ..events(vec![]) };
    assert_eq!(check(cancelled).unwrap(), WatchUpdate::Cancelled("no leader".into()));
    for bad in [
        event(0, None),
        event(2, Some(kv("k", "v", 5))),
        event(0, Some(kv("other", "v", 5))),
        event(1, Some(kv("k", "", 0))),
    ] {
        assert!(check(events(vec![bad.clone()])).is_err(), "{bad:?}");
    }
}

#[test]
fn watch_skips_seen_revisions_and_detects_a_revision_rollback() {
    let at = |revision| Position { cluster: 1, revision };
    let mut place = WatchPosition::default();
    assert!(!place.read(at(10)));
    assert!(!place.follows(10), "the revision was already read");
    assert!(place.follows(11) && place.follows(12));
    assert!(!place.read(at(12)), "a read may return a revision already watched");
    assert!(!place.follows(11), "a late event");
    assert!(place.follows(20));
    assert!(place.read(at(19)), "a backup was restored");
    assert!(place.follows(20), "revision 20 is new after the restore");
    assert!(place.read(Position { cluster: 2, revision: 100 }), "another cluster");
}

#[test]
fn status_codes_are_classified_as_refusal_failure_or_stale_token() {
    for (code, expected) in [
        (Code::PermissionDenied, ErrorClass::Refusal),
        (Code::InvalidArgument, ErrorClass::Refusal),
        (Code::Unavailable, ErrorClass::Failure),
        (Code::ResourceExhausted, ErrorClass::Failure),
        (Code::Unknown, ErrorClass::Failure),
    ] {
        assert_eq!(classify(&Status::new(code, "etcdserver: no")), expected, "{code:?}");
    }
    assert!(is_token_error(&Status::unauthenticated("etcdserver: invalid auth token")));
    assert!(is_token_error(&Status::invalid_argument("etcdserver: revision of auth store is old")));
    assert!(!is_token_error(&Status::permission_denied("etcdserver: permission denied")));
    assert_eq!(describe(&Status::internal("a\nb")), "a b");
}

#[test]
fn a_repeated_cause_is_named_once() {
    let described = |cause: &str| {
        let mut status = Status::unavailable("tcp connect error");
        status.set_source(std::sync::Arc::new(std::io::Error::other(cause)));
        describe(&status)
    };
    assert_eq!(described("tcp connect error"), "tcp connect error");
    assert_eq!(described("connection refused"), "tcp connect error: connection refused");
}

#[test]
fn the_configuration_does_not_show_the_password() {
    let config = EtcdOptions { password: "hunter2".into(), ..EtcdOptions::default() };
    let text = format!("{config:?}");
    assert!(text.contains("password: \"********\"") && !text.contains("hunter2"), "{text}");
}

#[test]
fn no_bytes_make_the_decoders_panic() {
    arbitrary::each(|rng| {
        let bytes = arbitrary::bytes(rng);
        for target in [Target::Key("k".into()), Target::Prefix("".into())] {
            let _ = RangeResponse::decode(&bytes[..]).map(|answer| checked_range(answer, &target));
            let _ = WatchResponse::decode(&bytes[..]).map(|answer| checked_watch(answer, &target));
        }
    });
}

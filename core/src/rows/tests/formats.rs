//! The bytes that later releases must read: keys, the saved state and one message of each kind.
//!
//! Each line of `formats.txt` has a name and the bytes in hexadecimal. Never change a line that a release has written.

use std::fmt::Debug;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::fixtures::{disk, layout, member, record, report};
use crate::payload::{from_payload, to_payload};
use crate::rows::decisions::notes::Notes;
use crate::rows::decisions::saved::Saved;
use crate::rows::model::encoding::{Entry, MAX_ROW};
use crate::rows::model::log::{LogPage, Mark, Start, Writes};
use crate::rows::model::message::{
    Ballot, Body, Comparison, Failure, Page, Progress, Proposal, Reply, Report, Request, Response, TenantRows, Version,
    Wish,
};
use crate::rows::model::record::Record;
use crate::rows::model::row::{Row, RowKey, UnreadableRow};
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;
use crate::test_support::seeds::seeds;

const BALLOT: Ballot = Ballot { round: 2, proposer: 3 };
const MARK: Mark = Mark { start: Start { ordinal: 1, id: 2 }, number: 3 };

#[derive(Serialize, Deserialize)]
struct Name(String);

impl Row for Name {
    fn key(&self) -> RowKey {
        RowKey::new(&self.0)
    }

    fn merge(&mut self, _: Self) {}
}

fn text(text: &str) -> String {
    text.to_owned()
}

fn key() -> RowKey {
    RowKey::new("alice")
}

fn entry() -> Entry {
    Entry::encode(&Name(text("alice")), MAX_ROW).unwrap()
}

fn position() -> Position {
    Position { tenant: text("shop"), key: key() }
}

fn pinned() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = include_str!("formats.txt").lines().filter_map(|line| line.split_once(' '));
    lines.map(|(name, bytes)| (name, hex::decode(bytes).unwrap()))
}

/// Checks that these are the pinned bytes.
fn assert_pinned(name: &str, bytes: &[u8]) {
    let expected = pinned().find(|(other, _)| *other == name).map(|(_, bytes)| hex::encode(bytes));
    assert_eq!(Some(hex::encode(bytes)), expected, "{name}");
}

fn assert_message<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, message: &T) {
    let bytes = to_payload(message).unwrap();
    assert_pinned(name, &bytes);
    assert_eq!(from_payload::<T>(&bytes).as_ref(), Ok(message));
}

fn full_record() -> Record {
    let mut pending = layout("a1 b1 c2");
    pending.shard_sizes.default = 3;
    pending.shard_sizes.tenants.insert(text("shop"), 6);
    Record { barred: [disk("d1")].into(), ..record("a1 b1 c1").begin(pending) }
}

fn saved() -> Saved {
    Saved {
        record: Some(full_record()),
        promised: BALLOT,
        accepted: Some(Proposal { ballot: BALLOT, next: full_record().install() }),
        dismissed: [disk("c1")].into(),
        ..Saved::new(text("a1"), disk("a1"))
    }
}

#[test]
fn keys_keep_their_bytes() {
    assert_pinned("key", key().as_bytes());
    assert_pinned("key-in-group", RowKey::in_group("stream", [0, 1]).as_bytes());
}

#[test]
fn the_saved_state_keeps_its_bytes() {
    for (name, saved) in [("saved", saved()), ("saved-new", Saved::new(text("a1"), disk("a1")))] {
        let bytes = saved.encode().unwrap();
        assert_pinned(name, &bytes);
        assert_eq!(Saved::decode(&bytes), Ok(saved));
    }
}

#[test]
fn the_notes_keep_their_bytes() {
    let mut notes = Notes::default();
    notes.resume(&saved(), false);
    notes.begin_run(2, 3);
    notes.begin_comparison(&Report { log: Some(MARK), ..report(disk("b1")) });
    assert_message("notes", &notes);
}

#[test]
fn a_damaged_or_later_saved_state_is_refused() {
    let bytes = Saved::new(text("a1"), disk("a1")).encode().unwrap();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert_eq!(Saved::decode(&damaged), Err(text("its checksum is wrong")));
        assert!(Saved::decode(&bytes[..at]).is_err());
    }
    let later = [&[2][..], &crc32fast::hash(&[2]).to_be_bytes()].concat();
    assert_eq!(Saved::decode(&later), Err(text("a later release has written it")));
}

#[test]
fn requests_keep_their_bytes() {
    let receiver = disk("a1");
    let source = disk("b1");
    let count = |selection| Body::Count { selection, from: position() };
    let comparison = Comparison {
        selection: Selection::Changing { receiver, source },
        from: Position::default(),
        until: Some(position()),
        cutoff: Duration::from_millis(1500),
        salt: 4,
        digests: [5, u64::MAX].into(),
    };
    let versions = vec![Version { key: key(), digest: 5 }];
    assert_message("record", &full_record());
    for (name, body) in [
        ("put", Body::Put { tenant: text("shop"), rows: vec![entry()], holder: None }),
        ("deliver", Body::Put { tenant: text("shop"), rows: vec![entry()], holder: Some(text("b1")) }),
        ("piece", Body::Piece { row: position(), transfer: 4, offset: 5 }),
        ("tenants", Body::Tenants { after: Some(text("shop")) }),
        ("read", Body::Read { tenant: text("shop"), from: key(), until: Some(key().successor()), limit: 1 }),
        ("probe", Body::Probe { has_missed_writes: true, from: None }),
        ("probe-from", Body::Probe { has_missed_writes: false, from: Some(source) }),
        ("log", Body::Log { reader: source, from: MARK }),
        ("count-essential", count(Selection::Essential { receiver, source })),
        ("count-keys", count(Selection::Keys([position()].into()))),
        ("dismiss", Body::Dismiss([source].into())),
        ("vote", Body::Vote { ballot: BALLOT, next: Some(Box::new(record("a1 b1 c1"))) }),
        ("compare", Body::Compare(Box::new(comparison))),
        ("count-all", count(Selection::All)),
        ("count-shared", count(Selection::Shared { receiver, source })),
        ("count-gained", count(Selection::Gained { receiver, source, sources: [source].into() })),
        ("confirm", Body::Confirm { tenant: text("shop"), salt: 4, versions }),
    ] {
        let stamp = Some(full_record().stamp);
        let request = Request { disk: Some(receiver), stamp, record: Some(ByteBuf::from([1])), body, more: Vec::new() };
        assert_message(&format!("request-{name}"), &request);
    }
    let body = Body::Put { tenant: text("shop"), rows: vec![entry()], holder: None };
    assert_message(
        "request-shared",
        &Request { disk: None, stamp: None, record: None, more: vec![body.clone()], body },
    );
}

#[test]
fn responses_keep_their_bytes() {
    let with_log = Report { has_essentials: true, log: Some(MARK), seen: Some(MARK), ..report(disk("a1")) };
    let writes = vec![Writes {
        tenant: text("shop"),
        versions: vec![Version { key: key(), digest: entry().fingerprint("shop") }],
    }];
    let report = |wish| {
        Ok(Reply::Report(Box::new(Report {
            wish,
            store_failure: Some(text("full")),
            progress: Progress { copied: 1, total: Some(2) },
            dismissed: [disk("c1")].into(),
            ..report(disk("a1"))
        })))
    };
    let rows = vec![Ok(entry()), Err(UnreadableRow { key: key(), reason: text("torn") })];
    let accepted = Some(Box::new(Proposal { ballot: BALLOT, next: record("a1 b1 c1") }));
    let tenants = vec![TenantRows { tenant: text("shop"), rows: vec![entry()] }];
    for (name, result) in [
        ("done", Ok(Reply::Done)),
        ("rows", Ok(Reply::Rows { rows, next: Some(key()) })),
        ("report-keep", report(Wish::Keep)),
        ("report-join", report(Wish::Join(member("a1")))),
        ("report-leave", report(Wish::Leave { has_offered: true })),
        ("vote", Ok(Reply::Vote { promised: BALLOT, accepted })),
        ("differences", Ok(Reply::Differences(Page { tenants, unreadable: vec![position()], next: Some(position()) }))),
        ("count", Ok(Reply::Count { rows: 9, next: None })),
        ("lacking", Ok(Reply::Lacking([key()].into()))),
        ("piece", Ok(Reply::Piece { bytes: ByteBuf::from([2]), is_last: true })),
        ("tenants", Ok(Reply::Tenants(vec![text("shop")]))),
        ("log", Ok(Reply::Log { page: Some(LogPage { writes, next: 6 }), end: MARK })),
        ("report-log", Ok(Reply::Report(Box::new(with_log)))),
        ("too-large", Err(Failure::TooLarge(text("grown")))),
        ("no-room", Err(Failure::NoRoom(text("full")))),
        ("unreachable", Err(Failure::Unreachable(text("closed")))),
        ("store", Err(Failure::Store(text("full")))),
        ("bad-row", Err(Failure::BadRow(text("torn")))),
        ("other-disk", Err(Failure::OtherDisk)),
        ("other-founding", Err(Failure::OtherFounding)),
        ("behind", Err(Failure::Behind)),
        ("outdated", Err(Failure::Outdated)),
    ] {
        let response =
            Response { stamp: Some(full_record().stamp), record: Some(ByteBuf::from([1])), result, more: Vec::new() };
        assert_message(&format!("response-{name}"), &response);
    }
    let more = vec![Err(Failure::Outdated)];
    assert_message("response-shared", &Response { stamp: None, record: None, result: Ok(Reply::Done), more });
}

#[test]
fn damaged_messages_and_records_never_panic() {
    let samples: Vec<_> = pinned().collect();
    for seed in seeds(0..50) {
        let mut rng = StdRng::seed_from_u64(seed);
        for (_, bytes) in &samples {
            let mut damaged = bytes.clone();
            damaged[rng.random_range(0..bytes.len())] = rng.random();
            let _ = from_payload::<Request>(&damaged);
            let _ = from_payload::<Response>(&damaged);
            if let Ok(view) = View::decode(&damaged) {
                view.shards("shop").both().for_each(|shard| drop(shard.need_for_key(rng.random())));
            }
        }
    }
}

#[test]
fn extreme_layouts_are_refused_or_can_be_used() {
    let is_valid = |change: fn(&mut Record)| {
        let mut record = record("a1 b1 c1");
        change(&mut record);
        let Ok(view) = View::new(record) else { return false };
        let shard = view.shards("shop").installed;
        assert!(!shard.need_for_key(0).is_met(|_| false) && !shard.need_for_all_keys().is_met(|_| false));
        true
    };
    assert!(!is_valid(|record| record.installed.members.clear()));
    assert!(!is_valid(|record| record.installed.replication.factor = 0));
    assert!(!is_valid(|record| record.installed.replication.factor = usize::MAX));
    assert!(!is_valid(|record| record.installed.members.values_mut().for_each(|member| member.tokens.clear())));
    assert!(!is_valid(|record| record.installed.members.values_mut().for_each(|member| member.zone.clear())));
    assert!(!is_valid(|record| record.installed.shard_sizes.tenants = [("x".repeat(4 << 20), 3)].into()));
    assert!(is_valid(|record| record.installed.shard_sizes.default = usize::MAX));
    assert!(is_valid(|record| {
        record.installed.shard_sizes.default = 1;
        record.installed.members.values_mut().for_each(|member| member.tokens = vec![9, 1, 9]);
    }));
}

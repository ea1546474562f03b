//! The disk of an ingester of 0.1.6 keeps its lines.

use std::fs;

use annulus::key_hash;
use annulus::rows::{DiskStore, Row as _, RowKey, RowStore as _};
use ingester::import::open_store;
use ingester::line::Line;

/// The last line lacks its newline.
const LOG: &str = r#"{"tenant":"shop","lines":[{"time":1,"stream":"web","text":"b"},{"time":1,"stream":"web","text":"a"}]}
{"tenant":"bank","lines":[{"time":3,"stream":"","text":"é\n"}]}
{"tenant":"shop","lines":[{"time":2,"stream":"db","text":"a"}]}"#;

fn line(time: u64, stream: &str, text: &str) -> Line {
    Line { time, stream: stream.to_owned(), text: text.to_owned() }
}

async fn lines(store: &DiskStore<Line>, tenant: &str) -> Vec<Line> {
    let rows = store.scan(tenant, &RowKey::default(), 10).await.unwrap();
    let mut lines: Vec<Line> = rows.into_iter().map(Result::unwrap).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn a_log_is_imported_whole_and_once() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    fs::write(&log, LOG).unwrap();
    let store = open_store(directory.path(), false).await.unwrap();
    assert_eq!(lines(&store, "shop").await, [line(1, "web", "a"), line(1, "web", "b"), line(2, "db", "a")]);
    assert_eq!(lines(&store, "bank").await, [line(3, "", "é\n")]);
    assert_eq!(fs::read_to_string(directory.path().join("log.imported")).unwrap(), LOG);

    store.remove("bank", vec![line(3, "", "é\n").key()]).await.unwrap();
    drop(store);
    let store = open_store(directory.path(), false).await.unwrap();
    assert_eq!(store.tenants("", 10).await.unwrap(), ["shop"]);
}

#[tokio::test]
async fn a_damaged_log_is_refused_and_kept() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    for (text, line) in [(format!("damage\n{LOG}"), "line 1"), (format!("{LOG}\n{{\"tenant\":\"sh"), "line 4")] {
        fs::write(&log, text).unwrap();
        let error = format!("{:#}", open_store(directory.path(), false).await.unwrap_err());
        assert!(error.contains(line) && log.exists(), "{error}");
    }
}

/// A ported fleet therefore finds its rows in place.
#[test]
fn keys_begin_with_the_hash_that_a_lookup_uses() {
    for key in [RowKey::new("web"), RowKey::in_group("web", "name"), line(1, "web", "text").key()] {
        assert_eq!(key.as_bytes()[..4], key_hash("web").to_be_bytes());
    }
}

//! `annulus kv put` writes the value that it was given, or fails.

use super::application::{Application, expect, with_types};
use super::single;
use annulus::config::StoreKind;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_value_may_start_with_a_dash() {
    let app = single(with_types).await;
    for value in ["-1", "--verbose", "---\na: 1\n", "-h db1"] {
        expect(app.command("kv put annulus/kv/a").args([value, "--raw"]), 0, &["written"]);
        assert_eq!(app.run("kv get --raw annulus/kv/a", 0, &[]), value);
    }
    app.run("kv put annulus/kv/a --raw --if-version 0 --local -2", 1, &["not 0"]);
    expect(app.command("kv put --raw annulus/kv/a").args(["--", "-h"]), 0, &["written"]);
    assert_eq!(app.run("kv get --raw annulus/kv/a", 0, &[]), "-h");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_read_as_the_help_flag_is_a_usage_error() {
    let app = single(with_types).await;
    for arguments in [
        "kv put --raw annulus/kv/a -h",
        "kv put --raw annulus/kv/a -h db1",
        "kv put annulus/kv/a --help --raw",
        "kv delete -host",
        "ring lookup ring -host",
    ] {
        app.run(arguments, 2, &["nothing was done"]);
    }
    for arguments in ["kv put --raw -h", "kv put annulus/kv/a --help", "kv put --raw annulus/kv/a x -h"] {
        app.run(arguments, 0, &["Usage:"]);
    }
    app.run("ring lookup absent -7", 1, &["absent"]);
    app.run("ring shard absent -7 1", 1, &["absent"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_names_a_file_is_stored_as_text_with_a_warning() {
    let app = single(with_types).await;
    assert_eq!(app.command("kv put --raw annulus/kv/a @input").output().unwrap().stderr, b"");
    // `pipe` creates the file `input`.
    app.pipe(b"content", "kv put --raw annulus/kv/a @input", 0, &["warning", "- < input"]);
    assert_eq!(app.run("kv get --raw annulus/kv/a", 0, &[]), "@input");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_entries_are_never_added_to_a_raw_value() {
    keeps_raw_keys_readable(&single(with_types).await);
}

pub(super) fn keeps_raw_keys_readable(app: &Application) {
    app.run("kv put --raw annulus/kv/db one", 0, &[]);
    for json in [r#"{"pool":9}"#, r#"{"raw":9}"#, r#"{"raw":null}"#, r#"{"raw":null,"pool":9}"#] {
        app.run(&format!("kv put annulus/kv/db {json}"), 1, &["value is raw", "--raw"]);
    }
    app.run(r#"kv put annulus/kv/db {"raw":{"flags":1,"text":"two"}}"#, 0, &["written"]);
    assert_eq!(app.run("kv get --raw annulus/kv/db", 0, &[]), "two");
    let with_raw = app.run("kv export annulus/kv/db", 0, &[]);

    app.run("kv delete annulus/kv/db", 0, &[]);
    app.run(r#"kv put annulus/kv/db {"pool":9}"#, 0, &["written"]);
    app.import(&with_raw, "--merge", 1, &["1 skipped"]);
    let with_json = app.run("kv export annulus/kv/db", 0, &[]);

    app.import(&with_raw, "--overwrite", 0, &["1 replaced"]);
    app.import(&with_json, "--merge", 1, &["1 skipped"]);
    assert_eq!(app.run("kv get --raw annulus/kv/db", 0, &[]), "two");
    app.run("kv delete annulus/kv/db", 0, &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_in_gossip_must_be_marked_as_local() {
    for (store, code) in [(StoreKind::Memberlist, 1), (StoreKind::InMemory, 0)] {
        let app = Application::start("a", |config| config.kv.store = store, with_types).await;
        let parts: &[&str] = if code == 0 { &["written"] } else { &["gossip", "--local"] };
        app.run(r#"kv put annulus/kv/a {"a":1} --if-version 0"#, code, parts);
        app.run("kv get annulus/kv/a", code, &[]);
        app.run(r#"kv put annulus/kv/b {"a":1} --if-version 0 --local"#, 0, &["written"]);
        app.run(r#"kv put annulus/kv/b {"a":2} --if-version 0 --local"#, 1, &["not 0"]);
        app.node.stop().await;
    }
}

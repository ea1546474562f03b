//! The forms of files that `--into` reads, and the keys that `--format consul` cannot return to Consul.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::application::with_types;
use super::raw::INTO;
use super::single;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_not_refused_for_its_name_alone() {
    let app = single(with_types).await;
    let names = [
        "index-shards/0",
        "dhcp-leases/office/table",
        "dhcp-leases/office/mark",
        "dhcp-leases/office/sessions/7",
        "annulus-migration/notes",
        "memberlist-propagation-delay-tracker",
    ];
    for value in [&b"\x1f\x8b\x08\0"[..], br#"{"printer":7}"#] {
        let file: Value =
            names.iter().map(|key| json!({ "key": key, "value": BASE64_STANDARD.encode(value) })).collect();
        app.import(&file.to_string(), &format!("{INTO} --dry-run"), 0, &["6 keys would be added"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrapped_base64_folders_and_the_gateways_json_are_read() {
    let app = single(with_types).await;
    app.import(r#"[{"key":"dir/"},{"key":"a","value":"b25l\r\ndHdv\n"}]"#, INTO, 0, &["2 keys added"]);
    assert_eq!(app.run("kv get --raw annulus/kv/old/a", 0, &[]), "onetwo");
    app.import(r#"{"header":{},"kvs":[{"key":"ZGlyLw=="}],"count":1}"#, INTO, 0, &["1 unchanged"]);

    let gateway = r#"{"header":{"revision":"3"},"kvs":[{"key":"Yg==\n","value":"b2\n5l","lease":"0"}],"count":"1"}"#;
    assert!(!app.import(gateway, INTO, 0, &["1 key added"]).contains("lease"));
    assert_eq!(app.run("kv get --raw annulus/kv/old/b", 0, &[]), "one");
    app.import(&gateway.replace(r#""0""#, r#""7""#), INTO, 0, &["has a lease"]);
    app.import(&gateway.replace(r#""1""#, r#""2""#), INTO, 1, &["only 1 of 2 keys"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespaces_and_files_without_keys_are_mentioned() {
    let app = single(with_types).await;
    app.import(r#"[{"key":"a","value":"","namespace":"team"}]"#, INTO, 0, &["1 key added", r#"namespace "team""#]);
    let twice = r#"[{"Key":"a","Value":null,"Partition":"eu"},{"Key":"a","Value":null}]"#;
    app.import(twice, INTO, 1, &["occurs twice", r#"partition "eu""#]);
    for file in ["[]", r#"{"header":{}}"#] {
        app.import(file, INTO, 0, &["the file has no keys"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_names_every_key_that_consul_would_not_accept() {
    let app = single(with_types).await;
    let mut file = Vec::from(["/slash", "fine", "url/http://web"].map(|key| json!({ "key": key, "value": "" })));
    file.push(json!({ "key": "large", "value": BASE64_STANDARD.encode(vec![b'x'; (512 << 10) + 1]) }));
    app.import(&json!(file).to_string(), INTO, 0, &["4 keys added"]);

    let export = |arguments: &str, parts: &[&str]| {
        let text = app.run(&format!("kv export --format consul {arguments}"), 0, parts);
        let entries: Vec<Value> = serde_json::from_str(&text).unwrap();
        entries.iter().map(|entry| entry["key"].clone()).collect::<Vec<_>>()
    };
    let named = [r#"name "/slash""#, r#"name "url/http://web""#, r#""large" exceeds"#];
    assert_eq!(export("annulus/kv/old", &named).len(), 4);
    assert_eq!(export("annulus/kv/old//", &[]), ["slash"]);
}

//! Imports and exports at a node's limits.

use std::net::TcpListener;

use annulus::Config;
use annulus::http::{Api, Method, in_process};
use annulus::kv::LwwMap;
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::root;
use annulus_testkit::servers::http::respond_once;
use serde_json::{Value, json};

use super::application::{Application, expect, with_types};
use super::raw::INTO;
use super::{mirrored, single};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_exceeds_max_keys_changes_nothing() {
    let source = single(with_types).await;
    // Each of the two requests would fit on its own.
    for number in 0..150 {
        source.update(&format!("map/{number}"), |map: &mut LwwMap<f64>| map.insert(source.node.now(), "x", 1.0)).await;
    }
    let backup = source.export();

    let configure = |config: &mut Config| {
        mirrored(config, "inmemory", "memberlist");
        config.memberlist.max_keys = 149;
    };
    let small = Application::start("a", configure, with_types).await;
    for flags in ["--dry-run", ""] {
        small.import(&backup, flags, 1, &["nothing was imported", "adds 150 keys where memberlist.max_keys"]);
    }
    assert_eq!(small.run("kv list map/", 0, &[]), "");

    let exact = Application::start("a", |config| config.memberlist.max_keys = 150, with_types).await;
    exact.import(&backup, "", 0, &["150 keys added"]);
    exact.run("kv delete map/1", 0, &["map/1 is now absent"]);
    exact.import(&backup, "", 0, &["1 key added"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_cannot_fit_is_refused_before_all_keys_are_checked() {
    let app = Application::start("a", |config| config.memberlist.max_keys = 200, with_types).await;
    for keys in [300, 2000] {
        let file: Value = (0..keys).map(|number| json!({ "key": number.to_string(), "value": "" })).collect();
        let cause = format!("it has {keys} keys, and memberlist.max_keys leaves room for 200");
        assert_eq!(app.import(&file.to_string(), INTO, 1, &["nothing was imported", &cause]), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_growth_of_a_value_counts_towards_max_bytes() {
    let app = Application::start("a", |config| config.memberlist.max_bytes.0 = 1 << 20, |builder| builder).await;
    let put = |entry: &str| {
        let value = format!(r#"{{"{entry}":"{}"}}"#, "x".repeat(600_000));
        app.pipe(value.as_bytes(), "kv put annulus/kv/a -", 0, &[]);
    };
    put("saved");
    let backup = app.export();
    app.run("kv delete annulus/kv/a", 0, &[]);
    put("newer");

    app.import(&backup, "--merge", 1, &["nothing was imported", "memberlist.max_bytes"]);
    app.import(&backup, "--overwrite", 0, &["1 replaced"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_takes_its_stream_slot_before_it_checks_the_keys() {
    let app = single(with_types).await;
    let api = Api::new(app.node.clone());
    let get = |path| api.handle(in_process(Method::GET, path, "").unwrap());
    let mut watches = Vec::new();
    for _ in 0..256 {
        watches.push(get("/api/v1/kv/map/a?watch").await);
    }

    assert_eq!(get("/api/v1/export?prefix=unknown/").await.status(), 503);
    watches.pop();
    assert_eq!(get("/api/v1/export?prefix=unknown/").await.status(), 409);
    assert_eq!(get("/api/v1/export").await.status(), 200);
}

#[test]
fn missing_capacity_is_unknown_and_a_rejected_parameter_points_to_the_version() {
    for (status, body, code, message) in [
        ("200 OK", r#"{"keys":[]}"#, 0, "unknown whether"),
        ("400 Bad Request", r#"{"error":"unknown parameter"}"#, 1, "another version of annulus"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut command = annulus_command();
        command.args(["kv", "import", "backup-v1.jsonl", "--dry-run", "--node"]);
        command.arg(listener.local_addr().unwrap().to_string());
        let server = respond_once(listener, status, body);
        expect(command.current_dir(root().join("tests/data")), code, &[message]);
        server.join().unwrap();
    }
}

//! Plain data from Consul and etcd, and `--raw`.

use std::collections::BTreeMap;
use std::path::Path;

use annulus::testing::MemoryBackend;
use annulus_testkit::checks::releases::released;
use annulus_testkit::child_process::clean_command;
use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::servers::consul::{self, Consul};
use serde_json::{Value, json};

use super::application::{Application, expect, with_types};
use super::saved_forms::utf16;
use super::{mirrored, on_backend, single};

pub(super) const INTO: &str = "--into annulus/kv/old";

fn durable_agent(id: &str, directory: &Path, seed: &str) -> Agent {
    let config = format!(
        "node: {{ id: {id}, data_dir: '{}' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, durable: true, join_members: [{seed}] }}\n\
         http: {{ listen: '127.0.0.1:0' }}\n",
        directory.join(id).display()
    );
    Agent::start_with(&config, &[])
}

fn durable_pair(ids: [&str; 2], directory: &Path) -> [Agent; 2] {
    let seed = durable_agent(ids[0], directory, "");
    let other = durable_agent(ids[1], directory, &format!("'{}'", seed.gossip.as_ref().unwrap()));
    [seed, other]
}

#[test]
fn keys_from_consul_survive_gossip_and_a_kill_of_all_nodes_and_return_unchanged() {
    let Some(consul) = Consul::start() else { return };
    let consul_kv = |arguments: &[&str]| {
        let mut command = clean_command(consul::program().unwrap().to_str().unwrap());
        expect(command.env("CONSUL_HTTP_ADDR", consul.host()).arg("kv").args(arguments), 0, &[])
    };
    let binary: Vec<u8> = (0..=255).collect();
    consul.request("PUT", "/v1/kv/app/binary?flags=18446744073709551615", &binary);
    consul.request("PUT", "/v1/kv/app/empty?flags=42", b"");
    consul.request("PUT", "/v1/kv/app/folder/", b"");
    consul.request("PUT", "/v1/kv/app/gr%C3%BC%C3%9F%20%3F", "\u{feff}{ \"n\": 1.10 }\r\n\0".as_bytes());
    let original = consul_kv(&["export"]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("consul.json");
    std::fs::write(&file, &original).unwrap();

    let agents = durable_pair(["a", "b"], directory.path());
    let import = ["kv", "import", file.to_str().unwrap(), "--into", "annulus/kv/old/"];
    expect(&mut agents[0].command(&import), 0, &["4 keys added"]);
    agents[1].eventually(&["kv", "list", "annulus/kv/old/", "--output", "json"], |list| list["keys"][3].is_string());
    // An import waits for the node's disk, even if it changes nothing.
    expect(&mut agents[1].command(&import), 0, &["4 unchanged"]);
    drop(agents);

    let agents = durable_pair(["b", "a"], directory.path());
    let export = ["kv", "export", "annulus/kv/old/", "--format", "consul"];
    agents[0].eventually(&export, Value::is_array);
    let exported = agents[0].text(&export);
    assert_eq!(agents[0].ask(&["kv", "get", "--raw", "annulus/kv/old/app/binary"]).stdout, binary);
    let mut from_disk = agents[0].command(&export);
    drop(agents);
    assert_eq!(expect(from_disk.arg("--disk").arg(directory.path().join("b/values.redb")), 0, &[]), exported);

    std::fs::write(&file, exported).unwrap();
    consul_kv(&["delete", "-recurse", "app"]);
    assert!(!consul.has_key("app/binary"));
    consul_kv(&["import", &format!("@{}", file.display())]);
    assert_eq!(consul_kv(&["export"]), original);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_keys_are_compared_by_content_and_keep_their_flags() {
    let app = single(with_types).await;
    let file = r#"[{"key":"a","flags":7,"value":"b25l"}]"#;
    app.import(file, INTO, 0, &["1 key added"]);
    app.import(file, INTO, 0, &["1 unchanged"]);

    let mut next_change = app.follow("kv watch --raw annulus/kv/old/a");
    assert_eq!(next_change(), b"one");
    app.pipe(b"\xff\xfe\0", "kv put --raw annulus/kv/old/a -", 0, &["written"]);
    assert_eq!(next_change(), b"\xff\xfe\0");
    app.run("kv export annulus/kv/old --format consul", 0, &[r#"{"key":"a","flags":7,"value":"//4A"}"#]);

    app.import(file, INTO, 1, &["1 skipped"]);
    app.import(file, &format!("{INTO} --overwrite"), 0, &["1 replaced"]);
    assert_eq!(app.run("kv get --raw annulus/kv/old/a", 0, &[]), "one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwriting_removes_an_entry_that_only_the_secondary_has() {
    let backend = MemoryBackend::default();
    let build = |builder| with_types(builder).backend("old", backend.clone());
    let app = Application::start("a", |config| mirrored(config, "memberlist", "old"), build).await;
    // A listing waits until the node has restored gossip. An import is refused until then.
    assert!(app.node.store().list("annulus/kv/").await.unwrap().is_empty());
    let in_old = on_backend(&backend, with_types).await;
    in_old.run(r#"kv put annulus/kv/old/a {"other":1}"#, 0, &[]);

    app.import(r#"[{"key":"a","value":"b25l"}]"#, &format!("{INTO} --overwrite"), 0, &["1 replaced"]);
    assert_eq!(in_old.run("kv get --raw annulus/kv/old/a", 0, &[]), "one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_values_are_never_treated_as_raw() {
    let app = single(with_types).await;
    app.run(r#"kv put annulus/kv/a {"raw":"x"}"#, 0, &[]);
    for command in ["get annulus/kv/a", "put annulus/kv/a x", "watch annulus/kv/a"] {
        app.run(&format!("kv {command} --raw"), 1, &["not raw"]);
    }
    app.run("kv put --raw map/a x", 1, &["cannot hold a raw value"]);
    app.run("kv export annulus/kv/ --format consul", 1, &["annulus/kv/a", "--partial"]);
    assert_eq!(app.run("kv export annulus/kv/ --format consul --partial", 0, &["left out"]), "[]\n");
    app.import("[]", "--into map/", 2, &["under annulus/kv/"]);
    app.import(&app.export(), INTO, 1, &["without --into"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_output_is_imported_and_doubtful_files_are_reported() {
    let app = single(with_types).await;
    let etcd = r#"{"header":{},"kvs":[{"key":"L2E=","value":"b25l","lease":7},{"key":"L2I="}],"count":2}"#;
    for (file, cause) in [
        (&*etcd.replace("\"count\":2", "\"more\":true,\"count\":3"), "--limit"),
        (&etcd.replace(",\"value\":\"b25l\"", ""), "--keys-only"),
        (&etcd.replace("L2I=", "L2E="), "occurs twice"),
        (&etcd.replace("L2I=", "/w=="), "not UTF-8"),
        (&etcd.repeat(2), "trailing characters"),
        (r#"{"colour":"red"}"#, "missing field `header`"),
        (r#"[{"key":"a","val":"b25l"}]"#, "missing field `value`"),
        (r#"[{"key":"a","value":"one"}]"#, "not Base64"),
    ] {
        app.import(file, INTO, 1, &["nothing was imported", cause]);
    }

    app.import(etcd, "", 1, &["pass --into"]);
    app.import(etcd, INTO, 0, &["2 keys added", "old//a: WARNING: the key has a lease"]);
    assert_eq!(app.run("kv get --raw annulus/kv/old//a", 0, &[]), "one");
    assert_eq!(app.run("kv get --raw annulus/kv/old//b", 0, &[]), "");
    app.import(&utf16(r#"[{"key":"├╝","value":""}]"#, u16::to_le_bytes), INTO, 0, &["PowerShell"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rings_leases_and_records_are_refused() {
    let app = single(with_types).await;
    let stores = ["consul/store.json", "root/redis.json", "lease-moves/moved/postgres.json"];
    for file in stores.into_iter().flat_map(released) {
        let store: BTreeMap<String, String> = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let own = store.iter().filter(|(key, _)| key.contains("collectors/") || key.contains("annulus/"));
        let entries: Value = own.map(|(key, value)| json!({ "key": key, "value": value })).collect();
        app.import(&entries.to_string(), INTO, 1, &["all keys are Annulus's own data"]);
    }

    let mixed = json!([
        { "key": "ring-leases/a/mark", "value": "e30=" },
        { "key": "db-shards/main", "value": "b25l" },
        { "key": "zero", "value": "AA==" },
    ]);
    app.import(&mixed.to_string(), INTO, 0, &["a/mark: refused", "2 keys added", "1 refused"]);
}

//! `annulus kv export` and `annulus kv import`, and the commands for the imported keys.

mod application;
mod foreign_files;
mod limits;
mod merge;
mod names;
mod protected;
mod put;
mod rate_limits;
mod raw;
mod recurse;
mod saved_forms;

use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus::Config;
use annulus::config::{RingConfig, StoreKind};
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::{Counter, LwwMap, MergeMap};
use annulus::node::NodeBuilder;
use annulus::stores::backend::Backend as _;
use annulus::testing::MemoryBackend;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::cluster::fleet::until;
use annulus_testkit::root;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use serde_json::{Value, json};

use self::application::{Application, KEYS, expect, with_types};

fn address(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 1).into()
}

/// Starts a member of an in-memory network. Member 1 is the seed.
async fn member(
    network: &MemoryNetwork,
    number: u8,
    configure: impl FnOnce(&mut Config),
    build: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> Application {
    let configure = |config: &mut Config| {
        config.memberlist.join_members = vec![address(1).to_string()];
        configure(config);
    };
    let transport = Arc::new(network.endpoint(address(number)));
    Application::start(&format!("n{number}"), configure, |builder| build(builder.transport(transport))).await
}

async fn single(build: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Application {
    Application::start("a", |_| {}, build).await
}

async fn on_backend(backend: &MemoryBackend, build: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Application {
    let configure = |config: &mut Config| config.kv = Config::builder("a").store(name("old")).build().unwrap().kv;
    Application::start("a", configure, |builder| build(builder.backend("old", backend.clone()))).await
}

fn name(store: &str) -> annulus::config::StoreName {
    store.parse().unwrap()
}

fn mirrored(config: &mut Config, primary: &str, secondary: &str) {
    config.kv = Config::builder("a").multi(name(primary), name(secondary)).build().unwrap().kv;
    config.kv.multi.mirror_enabled = true;
}

async fn all_have(readers: &[&Application], values: &[Option<String>]) {
    for reader in readers {
        until(&format!("{} has {values:?}", reader.node.id()), async || reader.values().await == values).await;
    }
}

/// Undoes changes and deletes through `app`, and checks that the `readers` follow.
async fn restores(app: &Application, readers: &[&Application]) {
    app.fill("first").await;
    let saved = app.values().await;
    let backup = app.run("kv export", 0, &["exported 4 keys"]);

    app.fill("second").await;
    app.remove("first").await;
    let changed = app.values().await;
    all_have(readers, &changed).await;
    app.import(&backup, "", 1, &["counter/a: skipped", "4 skipped", "--overwrite"]);
    app.import(&backup, "--dry-run", 1, &["would be incomplete", "--skip-differing"]);
    app.import(&backup, "--skip-differing", 0, &["4 skipped"]);
    app.import(&backup, "--overwrite --dry-run", 0, &["counter/a: would be replaced"]);
    assert_eq!(app.values().await, changed);

    app.import(&backup, "--overwrite", 0, &["4 replaced"]);
    app.import(&backup, "--overwrite", 0, &["4 unchanged"]);
    assert_eq!(app.values().await, saved);
    all_have(readers, &saved).await;

    app.fill("third").await;
    app.remove("first").await;
    app.delete_all().await;
    app.import(&backup, "--dry-run", 0, &["counter/a: would be added", "4 keys would be added"]);
    app.import(&backup, "--prefix map/", 0, &["1 key added"]);
    app.import(&backup, "", 0, &["3 keys added, 0 replaced, 1 unchanged"]);
    assert_eq!(app.export(), backup);
    all_have(readers, &saved).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_is_repeated_after_an_outage_of_the_secondary() {
    let backend = MemoryBackend::default();
    let build = |builder| with_types(builder).backend("old", backend.clone());
    let app = Application::start("a", |config| mirrored(config, "memberlist", "old"), build).await;
    let in_old = on_backend(&backend, with_types).await;
    app.fill("first").await;
    let saved = app.values().await;
    let backup = app.export();
    all_have(&[&in_old], &saved).await;

    backend.set_available(false);
    app.import(&backup, "", 1, &["nothing was imported", "old is not available"]);
    app.delete_all().await;
    backend.set_available(true);
    app.import(&backup, "", 0, &["4 keys added"]);
    assert_eq!(in_old.values().await, saved);

    // An import that was interrupted between the two stores leaves this state.
    in_old.fill("second").await;
    app.import(&backup, "--overwrite", 0, &[]);
    assert_eq!(in_old.values().await, saved);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_entries_win_over_the_old_tombstones_of_a_member_that_was_away() {
    for gossip_is_secondary in [false, true] {
        let network = MemoryNetwork::new();
        let short = |config: &mut Config| {
            config.memberlist.left_ingesters_timeout = Duration::from_secs(1);
            config.memberlist.pull_push_interval = Some(Duration::from_millis(300));
        };
        let configure = |config: &mut Config| {
            short(config);
            if gossip_is_secondary {
                mirrored(config, "inmemory", "memberlist");
            }
        };
        let app = member(&network, 1, configure, with_types).await;
        let stays = member(&network, 2, short, with_types).await;
        let away = member(&network, 3, short, with_types).await;
        app.fill("kept").await;
        app.fill("removed").await;
        let saved = app.values().await;
        let backup = app.export();

        app.remove("removed").await;
        all_have(&[&stays, &away], &app.values().await).await;
        away.node.store().get_latest(KEYS[3]).await.unwrap();
        let recent = || away.node.store().at_hand(KEYS[3]).map(|value| value.without_tombstones(None).1);
        until("the tombstones are old", async || recent() == Some(0)).await;

        network.partition(&[address(1), address(2)], &[address(3)]);
        app.import(&backup, "--overwrite", 0, &["2 replaced, 2 unchanged"]);
        network.heal();
        away.node.join(vec![address(1)]).await.unwrap();
        all_have(&[&away, &stays, &app], &saved).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_fails_if_the_node_may_lack_keys() {
    let network = MemoryNetwork::new();
    let app = member(&network, 1, |_| {}, with_types).await;
    app.fill("first").await;
    app.run("kv export", 0, &["exported 4 keys"]);
    let agent = member(&network, 2, |_| {}, |builder| builder).await;
    agent.run(r#"kv put annulus/kv/a {"x":1}"#, 0, &[]);
    assert_eq!(agent.run("kv export", 1, &["the member n1 has the key", "--partial"]), "");
    agent.run("kv export map/", 1, &["no type of value under \"map/\""]);
    assert_eq!(agent.run("kv export --partial", 0, &["exported 1 key"]), agent.run("kv export annulus/", 0, &[]));
    assert_eq!(app.run("kv export map/a --dry-run", 0, &["would export 1 key"]), "");

    let small = member(&network, 3, |config| config.memberlist.max_keys = 2, with_types).await;
    small.run("kv export --partial", 1, &["cannot catch up", "max_keys"]);
    let alone = member(&MemoryNetwork::new(), 2, |_| {}, with_types).await;
    alone.node.joined().await.unwrap();
    assert!(alone.node.store().list("").await.is_err());
    alone.run("kv export", 1, &["none of its seeds"]);

    let backend = MemoryBackend::default();
    on_backend(&backend, with_types).await.fill("first").await;
    on_backend(&backend, |builder| builder).await.run("kv export", 1, &["old has the key \"counter/a\""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_value_fails_an_export_and_is_repaired_by_an_import() {
    let backend = MemoryBackend::default();
    let app = on_backend(&backend, with_types).await;
    app.fill("first").await;
    for folder in ["map/", "other/"] {
        backend.write(folder, Vec::new(), None).await.unwrap();
    }
    let backup = app.export();

    backend.delete(KEYS[3]).await.unwrap();
    backend.write(KEYS[3], vec![0xff], None).await.unwrap();
    let incomplete = app.run("kv export", 1, &["the export failed", KEYS[3]]);
    app.import(&incomplete, "", 1, &["nothing was imported"]);
    app.import(&backup, "", 1, &["tenants/a: skipped"]);
    app.import(&backup, "--overwrite", 0, &["tenants/a: replaced"]);
    assert_eq!(app.export(), backup);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_file_changes_nothing() {
    let source = single(with_types).await;
    // The faults come after the first request's keys.
    for number in 0..200 {
        source.update(&format!("map/{number}"), |map: &mut LwwMap<f64>| map.insert(source.node.now(), "x", 1.0)).await;
    }
    let backup = source.export();
    source.update("tenants/a", |map: &mut MergeMap<Counter>| map.update("x", |_| {})).await;

    let app = single(|builder| builder.values::<LwwMap<f64>>("map/")).await;
    for (file, reason) in [
        ("", "it is empty"),
        ("[\n{\"key\": \"a\", \"flags\": 0, \"value\": \"\"}\n]", "not a backup"),
        (&backup[..backup.rfind('{').unwrap()], "truncated"),
        (&backup.replace("map/99", "map/xx"), "checksum"),
        (&backup.replace("\"version\":1", "\"version\":2"), "format version 2"),
        (&backup.repeat(2), "data follows"),
        (&source.export(), "tenants/a: FAILED: this node has registered no type"),
    ] {
        app.import(file, "", 1, &["nothing was imported", reason]);
    }
    app.import(&backup, "--prefix mpa/", 1, &["no key that starts with"]);
    app.import(&backup, "", 0, &["200 keys added"]);

    let other_codec = single(|builder| builder.values::<LwwMap<f64>>("map")).await;
    other_codec.import(&backup, "", 1, &["nothing was imported", "the backup has the codec"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_the_node_cannot_decode_keep_their_bytes() {
    let source = single(|builder| builder).await;
    source
        .update("map/\u{1b}", |map: &mut LwwMap<String>| map.insert(source.node.now(), "x", "newer".to_owned()))
        .await;
    let backup = source.export();

    for app in [single(with_types).await, on_backend(&MemoryBackend::default(), with_types).await] {
        app.import(&backup, "", 0, &["1 key added", r"map/\u001b: WARNING: this node cannot decode"]);
        assert_eq!(app.export(), backup);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_1_file_is_imported_from_standard_input_with_the_admin_token() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    let token = token.path().to_str().unwrap();
    let app = Application::start("a", |config| config.http.admin_token_file = token.into(), with_types).await;
    let path = root().join("tests/data/backup-v1.jsonl");
    let backup = std::fs::read_to_string(&path).unwrap();
    app.import(&backup, "", 1, &["nothing was imported", "--token-file"]);

    let mut import = app.command(&format!("kv import - --output json --token-file {token}"));
    let report: Value = serde_json::from_str(&expect(import.stdin(File::open(path).unwrap()), 0, &[])).unwrap();
    let expected = json!({
        "dry_run": false, "added": ["annulus/kv/settings"], "unchanged": 0,
        "replaced": [], "merged": [], "skipped": [], "refused": {}, "failed": {}, "warnings": {}
    });
    assert_eq!(report, expected);
    app.run(&format!("kv get annulus/kv/settings --token-file {token}"), 0, &["red"]);
    let export = format!("kv export --token-file {token}");
    assert_eq!(app.run(&export, 0, &[]), backup);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    expect(app.command(&export).stdout(writer), 1, &["cannot write the backup"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_backups_are_imported_whole() {
    if let Some(file) = recording("backup.jsonl") {
        let source = single(with_types).await;
        source.fill("kept").await;
        source.fill("removed").await;
        source.remove("removed").await;
        source.run(r#"kv put annulus/kv/a {"text":"grüß"}"#, 0, &[]);
        std::fs::write(file, source.export()).unwrap();
    }
    for file in released("backup.jsonl") {
        let backup = std::fs::read_to_string(file).unwrap();
        let app = single(with_types).await;
        app.import(&backup, "", 0, &["5 keys added"]);
        app.run("kv get annulus/kv/a", 0, &["grüß"]);
        assert_eq!(app.node.kv::<Counter>("counter/").get("a").await.unwrap().unwrap().value(), 10);
        assert_eq!(app.export(), backup);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_is_exported_without_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let configure = |config: &mut Config| {
        config.memberlist.durable = true;
        config.node.data_dir = directory.path().to_str().unwrap().into();
    };
    let old = Application::start("a", configure, with_types).await;
    old.fill("kept").await;
    old.fill("removed").await;
    old.remove("removed").await;
    old.run("kv delete counter/a --disks 1", 0, &[]);
    let saved = old.values().await;
    old.node.stop().await;

    let disk = directory.path().join("values.redb");
    let export = format!("kv export --disk {}", disk.display());
    old.run(&format!("{export} map/"), 0, &["exported 1 key"]);
    let app = single(with_types).await;
    app.import(&old.run(&export, 0, &[]), "", 0, &["3 keys added"]);
    assert_eq!(app.values().await, saved);

    for length in [5000, 0] {
        File::options().write(true).open(&disk).unwrap().set_len(length).unwrap();
        old.run(&export, 1, &["cannot export", "values.redb"]);
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_store_restores_every_type() {
        let consul = Consul::start();
        let etcd = Etcd::start();
        let mut stores = vec![StoreKind::Memberlist, StoreKind::InMemory];
        stores.extend(consul.is_some().then_some(StoreKind::Consul));
        stores.extend(etcd.is_some().then_some(StoreKind::Etcd));

        for store in stores {
            let configure = |config: &mut Config| {
                config.kv.store = store;
                config.rings = vec![RingConfig::named("ring")];
                config.kv.etcd.endpoints = etcd.iter().map(Etcd::host).collect();
                if let Some(consul) = &consul {
                    config.kv.consul.host = consul.host();
                }
            };
            let app = Application::start("a", configure, with_types).await;
            restores(&app, &[]).await;
            put::keeps_raw_keys_readable(&app);
            recurse::follows_and_deletes_a_prefix(&app);

            // A ring that the exporting node does not have is no missing value.
            if matches!(store, StoreKind::Consul | StoreKind::Etcd) {
                let other =
                    Application::start("b", |config| config.kv = app.node.config().kv.clone(), with_types).await;
                assert_eq!(other.export(), app.export());
                other.node.stop().await;
            }
            app.node.stop().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_value_near_the_size_limit_is_restored() {
        let app = single(|builder| builder).await;
        let text = "x".repeat((16 << 20) - 100);
        app.update("text/a", |map: &mut LwwMap<String>| map.insert(app.node.now(), "x", text.clone())).await;
        let backup = app.export();
        app.run("kv delete text/a", 0, &[]);
        app.import(&backup, "", 0, &["1 key added"]);
        assert!(app.node.kv::<LwwMap<String>>("text/").get("a").await.unwrap().unwrap().get("x") == Some(&text));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_import_reaches_both_stores_of_a_migration() {
        for [primary, secondary] in [["old", "memberlist"], ["memberlist", "old"]] {
            let network = MemoryNetwork::new();
            let backend = MemoryBackend::default();
            let build = |builder| with_types(builder).backend("old", backend.clone());
            let app = member(&network, 1, |config| mirrored(config, primary, secondary), build).await;
            let in_gossip = member(&network, 2, |_| {}, with_types).await;
            let in_old = on_backend(&backend, with_types).await;
            restores(&app, &[&in_gossip, &in_old]).await;
        }
    }
}

//! `annulus kv delete --recurse` and `annulus kv watch --recurse`.

use annulus::Config;
use annulus::config::{RingConfig, StoreKind};
use annulus::http::{Api, Method, in_process};
use annulus::kv::LwwMap;
use annulus::node::NodeBuilder;
use annulus_testkit::cluster::fleet::until;
use annulus_testkit::servers::consul::Consul;
use serde_json::{Value, json};

use super::application::{Application, with_types};
use super::{mirrored, single};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_watched_and_deleted() {
    let app = single(with_types).await;
    follows_and_deletes_a_prefix(&app);
    app.run("kv delete annulus/kv/a --dry-run", 2, &["--recurse"]);
    let output = app.command("kv delete --recurse").arg("").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("the prefix is empty"), "{output:?}");
}

pub(super) fn follows_and_deletes_a_prefix(app: &Application) {
    app.run("kv put --raw annulus/kv/apple kept", 0, &[]);
    app.run(r#"kv put annulus/kv/app/json {"x":1}"#, 0, &[]);
    let mut next_line = app.follow("kv watch --recurse annulus/kv/app/");
    let mut next_change = || serde_json::from_slice::<Value>(&next_line()).unwrap();
    assert_eq!(next_change()["value"]["x"]["value"], 1);

    let mut next_raw = app.follow("kv watch --recurse --raw annulus/kv/app/");
    app.run("kv put --raw annulus/kv/app/sub/raw one", 0, &[]);
    assert_eq!(next_raw(), b"annulus/kv/app/sub/raw:one");
    assert_eq!(next_change()["key"], "annulus/kv/app/sub/raw");

    let delete = "kv delete --recurse annulus/kv/app/";
    app.run(&format!("{delete} --dry-run"), 0, &["annulus/kv/app/json: would be deleted", "2 keys would be deleted"]);
    app.run(delete, 0, &["2 keys deleted, 0 kept"]);
    assert_eq!(next_change()["version"], Value::Null);
    app.run(delete, 0, &["0 keys deleted"]);
    assert_eq!(app.run("kv list annulus/kv/", 0, &[]), "annulus/kv/apple\n");
    app.run("kv delete --recurse annulus/kv/app", 0, &["1 key deleted"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rings_and_records_are_kept_even_under_an_applications_prefix() {
    let configure = |config: &mut Config| config.rings = vec![RingConfig::named("ring")];
    let build = |builder: NodeBuilder| builder.values::<LwwMap<f64>>("collectors/");
    let app = Application::start("a", configure, build).await;
    until("the ring exists", async || app.node.store().get("collectors/ring").await.unwrap().is_some()).await;
    let records = ["collectors/annulus-migration/decisions", "collectors/ring-leases/t/table"];
    for key in records.into_iter().chain(["collectors/index-shards/0"]) {
        app.update(key, |map: &mut LwwMap<f64>| map.insert(app.node.now(), "x", 1.0)).await;
    }

    let report: Value = serde_json::from_str(&app.run("kv delete --recurse coll --output json", 0, &[])).unwrap();
    let kept = [records[0], "collectors/ring", records[1]];
    assert_eq!(report, json!({ "dry_run": false, "deleted": ["collectors/index-shards/0"], "kept": kept }));
    app.run("kv delete --recurse collectors/", 1, &["collectors/ring: kept", "nothing was deleted"]);

    let api = Api::new(app.node.clone());
    for key in kept {
        let request = in_process(Method::DELETE, &format!("/api/v1/kv/{key}?application=true"), "").unwrap();
        assert_eq!(api.handle(request).await.status(), 409, "{key}");
    }
    assert_eq!(app.node.store().list("collectors/").await.unwrap(), kept);
}

const MANAGEMENT: &str = "6e6a6f10-0000-4000-8000-000000000001";
const TOKEN: &str = "6e6a6f10-0000-4000-8000-000000000002";

fn manage(consul: &Consul, path: &str, body: &Value) {
    let response = consul.request("PUT", &format!("/v1/{path}?token={MANAGEMENT}"), body.to_string().as_bytes());
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_cannot_be_addressed_changed_or_seen_are_reported_and_the_others_deleted() {
    let Some(consul) = Consul::start_acl(MANAGEMENT) else { return };
    let rules = r#"
        key_prefix "" { policy = "write" }
        key "map/app/locked" { policy = "read" }
        key_prefix "map/other/" { policy = "deny" }
        key "map/other/a" { policy = "write" }"#;
    manage(&consul, "acl/policy", &json!({ "Name": "node", "Rules": rules }));
    manage(&consul, "acl/token", &json!({ "SecretID": TOKEN, "Policies": [{ "Name": "node" }] }));
    // Only a transaction can store a name with two slashes in a row.
    for key in ["map/app//odd", "map/app/locked", "map/other/secret"] {
        manage(&consul, "txn", &json!([{ "KV": { "Verb": "set", "Key": key, "Value": "oA==" } }]));
    }

    for is_migrating in [false, true] {
        let configure = |config: &mut Config| {
            config.kv.store = StoreKind::Consul;
            if is_migrating {
                mirrored(config, "consul", "memberlist");
            }
            config.kv.consul.host = consul.host();
            config.kv.consul.acl_token = TOKEN.into();
        };
        let app = Application::start("a", configure, with_types).await;
        for key in ["map/app/a", "map/app/z", "map/other/a"] {
            app.update(key, |map: &mut LwwMap<f64>| map.insert(app.node.now(), "x", 1.0)).await;
        }

        let failures = ["map/app//odd: FAILED", "map/app/locked: FAILED", "2 keys deleted", "2 keys failed"];
        app.run("kv delete --recurse map/app/", 1, &failures);
        app.run("kv delete map/app//odd", 1, &["consul refused delete"]);
        assert_eq!(app.run("kv list map/app/", 0, &[]), "map/app//odd\nmap/app/locked\n");
        app.run("kv delete --recurse map/other/", 1, &["1 key deleted", r#"ACLs may hide keys under "map/other/""#]);
        app.node.stop().await;
    }
}

//! The files in `docs/migration.md` can be copied: the configuration is valid for Consul and for etcd, and a node
//! starts with it. The guide also names and describes the stages as the commands do.

#![cfg(unix)]

use std::fs;
use std::process::Stdio;

use annulus::Config;
use annulus::migration::Stage;
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::{PortLease, root};
use serde_json::{Value, json};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_annulus");
const CONFIGURE: &str = "Configure both stores";

/// The guide puts the gossip key in the environment.
const KEYS_VARIABLE: &str = "ANNULUS__MEMBERLIST__ENCRYPTION_KEYS";
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

fn guide() -> String {
    fs::read_to_string(root().join("docs/migration.md")).unwrap()
}

/// Returns the YAML blocks of a section, including its subsections.
fn blocks<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let (_, section) = page.split_once(&format!("\n## {heading}")).unwrap_or_else(|| panic!("no {heading:?}"));
    let section = section.split("\n## ").next().unwrap();
    section.split("```yaml\n").skip(1).map(|block| block.split_once("```").unwrap().0).collect()
}

/// Returns the guide's configuration file for a store.
fn configuration(store: &str) -> String {
    let page = guide();
    let [consul, etcd_kv] = blocks(&page, CONFIGURE)[..] else {
        panic!("expected a configuration and a kv section for etcd")
    };
    // `kv` is the last section of the configuration, and the guide tells etcd users to replace it.
    let (common, _) = consul.split_once("\nkv:\n").unwrap();
    if store == "etcd" { format!("{common}\n{etcd_kv}") } else { consul.to_owned() }
}

/// Writes a configuration to a temporary directory.
fn written(text: &str) -> (TempDir, String) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("annulus.yaml");
    fs::write(&path, text).unwrap();
    (directory, path.to_str().unwrap().to_owned())
}

#[test]
fn the_configuration_is_valid_and_has_what_a_guided_migration_needs() {
    for store in ["consul", "etcd"] {
        let (_directory, path) = written(&configuration(store));
        let check = ["config", "check", "--output", "json", "--config", &path];
        let output = clean_command(PROGRAM).args(check).env(KEYS_VARIABLE, KEY).output().unwrap();
        let said: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((&said["ok"], &said["warnings"]), (&json!(true), &json!([])), "{store}: {said}");

        // `deploy/manifests.rs` compares these settings in full with the Kubernetes manifests.
        let config = Config::loader().file(&path).load().unwrap().config;
        assert!(config.migration.enabled && config.migration.require_parity, "{store}");
        assert!(config.memberlist.durable, "{store}");
        assert_eq!(config.node.data_dir, "/var/lib/annulus", "{store}");
        assert_eq!(config.http.admin_token_file, "/etc/annulus/admin.token", "{store}");
    }
}

/// Starts a node with the guide's files and queries it. `place` is a `KEY=VALUE` setting that gives the store's
/// address.
fn starts(store: &str, place: &str) {
    let directory = TempDir::new().unwrap();
    let host = directory.path().to_str().unwrap();
    let config = ["/etc/annulus", "/var/lib/annulus"].iter().fold(configuration(store), |config, folder| {
        fs::create_dir_all(format!("{host}{folder}")).unwrap();
        config.replace(folder, &format!("{host}{folder}"))
    });
    for (name, text) in [("annulus.yaml", &*config), ("admin.token", "an admin token")] {
        fs::write(format!("{host}/etc/annulus/{name}"), text).unwrap();
    }
    let port = PortLease::new(1).release()[0];
    let url = format!("http://127.0.0.1:{port}");
    let listen = format!("http.listen=127.0.0.1:{port}");
    let here = ["memberlist.bind_addr=127.0.0.1", "memberlist.bind_port=0", "memberlist.join_members=127.0.0.1:1"];
    let mut agent = clean_command(PROGRAM);
    agent.env(KEYS_VARIABLE, KEY);
    agent.args(["agent", "--log", "off", "--config", &format!("{host}/etc/annulus/annulus.yaml")]);
    agent.args(here.into_iter().chain([place, &listen]).flat_map(|set| ["--set", set]));
    let _agent = ChildGuard::from(agent.stdin(Stdio::null()).spawn().unwrap());

    let ask = |arguments: &[&str]| -> Value {
        let mut command = clean_command(PROGRAM);
        command.env("ANNULUS_TOKEN_FILE", format!("{host}/etc/annulus/admin.token"));
        let output = command.args(arguments).args(["--output", "json", "--node", &url]).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    ask(&["wait", "--timeout", "60s", "--for", &format!("instances=ingester:1,primary={store}")]);
    assert_eq!(ask(&["migrate", "status"])["stage"], "wired");
    assert_eq!(ask(&["migrate", "plan"])["possible"], true);
}

#[test]
fn a_node_starts_with_the_files_of_the_guide_from_consul() {
    let Some(consul) = Consul::start() else { return };
    starts("consul", &format!("kv.consul.host={}", consul.host()));
}

#[test]
fn a_node_starts_with_the_files_of_the_guide_from_etcd() {
    let Some(etcd) = Etcd::start() else { return };
    starts("etcd", &format!("kv.etcd.endpoints={}", etcd.host()));
}

#[test]
fn guide_lists_every_stage_with_the_cli_name_and_description() {
    let page = guide();
    for stage in Stage::ALL {
        let row = format!("\n| `{stage}` | {} |", stage.about());
        assert!(page.contains(&row), "docs/migration.md has no row {row:?}");
    }
}

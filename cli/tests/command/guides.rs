//! The promise: what a guide shows whole can be copied. The configuration is good as it stands and the one that the
//! steps speak of, a node starts with it, and stages are called what commands call them.

#![cfg(unix)]

use std::fs;
use std::process::Stdio;

use annulus::Config;
use annulus::migration::Stage;
use annulus_testkit::consul::Consul;
use annulus_testkit::etcd::Etcd;
use annulus_testkit::running::{Running, unconfigured};
use annulus_testkit::{PortLease, root};
use serde_json::{Value, json};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_annulus");
const WHOLE: &str = "The whole configuration";

fn guide(store: &str) -> String {
    fs::read_to_string(root().join(format!("docs/migrate-from-{store}.md"))).unwrap()
}

/// The blocks of YAML below a heading.
fn blocks<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let (_, section) = page.split_once(&format!("\n## {heading}")).unwrap_or_else(|| panic!("no {heading:?}"));
    let section = section.split("\n## ").next().unwrap();
    section.split("```yaml\n").skip(1).map(|block| block.split_once("```").unwrap().0).collect()
}

/// A directory with this configuration in it.
fn written(text: &str) -> (TempDir, String) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("annulus.yaml");
    fs::write(&path, text).unwrap();
    (directory, path.to_str().unwrap().to_owned())
}

/// What these say together, each over the one before.
fn load(texts: &[&str]) -> Config {
    let files: Vec<_> = texts.iter().map(|text| written(text)).collect();
    let loader = files.iter().fold(Config::loader(), |loader, (_, path)| loader.file(path));
    // A step shows what changes in it, and no node.
    loader.set("node.id=ingester-1").load().unwrap().config
}

#[test]
fn the_whole_configuration_is_good_and_has_what_the_steps_say() {
    for store in ["consul", "etcd"] {
        let page = guide(store);
        let (_directory, path) = written(blocks(&page, WHOLE)[0]);
        let check = ["config", "check", "--output", "json", "--config", &path];
        let output = unconfigured(PROGRAM).args(check).output().unwrap();
        let said: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((&said["ok"], &said["warnings"]), (&json!(true), &json!([])), "{store}: {said}");

        // The commands need a bit more than the step. One guide says so for both.
        let consul = guide("consul");
        let shown = load(&[blocks(&page, "Step 1")[0], blocks(&consul, "One person, one terminal")[0]]);
        let whole = load(&[blocks(&page, WHOLE)[0]]);
        assert_eq!((&whole.kv, &whole.memberlist), (&shown.kv, &shown.memberlist), "{store}");
        assert_eq!((&whole.migration, &whole.runtime_config), (&shown.migration, &shown.runtime_config), "{store}");
        assert_eq!((&whole.http, &whole.node.data_dir), (&shown.http, &shown.node.data_dir), "{store}");
    }
}

/// Starts a node with the files of a guide and asks it, with its store at this place.
fn starts(store: &str, place: &str) {
    let (page, directory) = (guide(store), TempDir::new().unwrap());
    let [config, runtime] = blocks(&page, WHOLE)[..] else { panic!("a configuration and a runtime file are shown") };
    let host = directory.path().to_str().unwrap();
    let config = ["/etc/annulus", "/var/lib/annulus"].iter().fold(config.to_owned(), |config, folder| {
        fs::create_dir_all(format!("{host}{folder}")).unwrap();
        config.replace(folder, &format!("{host}{folder}"))
    });
    for (name, text) in [("annulus.yaml", &*config), ("runtime.yaml", runtime), ("admin.token", "an admin token")] {
        fs::write(format!("{host}/etc/annulus/{name}"), text).unwrap();
    }
    let port = PortLease::new(1).release()[0];
    let (url, listen) = (format!("http://127.0.0.1:{port}"), format!("http.listen=127.0.0.1:{port}"));
    let here = ["memberlist.bind_addr=127.0.0.1", "memberlist.bind_port=0", "memberlist.join_members=127.0.0.1:1"];
    let mut agent = unconfigured(PROGRAM);
    agent.args(["agent", "--log", "off", "--config", &format!("{host}/etc/annulus/annulus.yaml")]);
    agent.args(here.into_iter().chain([place, &listen]).flat_map(|set| ["--set", set]));
    let _agent = Running::from(agent.stdin(Stdio::null()).spawn().unwrap());

    let ask = |arguments: &[&str]| -> Value {
        let output = unconfigured(PROGRAM).args(arguments).args(["--output", "json", "--node", &url]).output().unwrap();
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
fn the_guide_has_every_stage_by_the_name_and_in_the_words_of_the_commands() {
    let page = guide("consul");
    for stage in Stage::ALL {
        let row = format!("\n| `{stage}` | {} |", stage.about());
        assert!(page.contains(&row), "docs/migrate-from-consul.md has no row {row:?}");
    }
}

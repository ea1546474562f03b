//! Mimir, Loki and Tempo configurations can be converted. Every dskit setting is either converted or reported with
//! advice. The tests convert files in the forms that those projects document, and join a dskit cluster with each
//! result.
//!
//! A dozen nodes and the members that they join take some eight seconds to start.

#![cfg(unix)]

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use annulus::config::Config;
use annulus::ring::InstanceState;
use annulus::{Node, RingHandle};
use annulus_dskit::convert::{Converter, Program};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::until_with_state;
use annulus_testkit::peers::dskit::DskitPeer;
use annulus_testkit::peers::go;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::http::respond_once;
use annulus_testkit::skip_or_fail;
use serde_json::Value;

fn data() -> PathBuf {
    annulus_testkit::root().join("tests/data/dskit")
}

fn annulus(arguments: &[&str]) -> Command {
    let mut command = annulus_command();
    command.args(arguments).stdin(Stdio::null());
    command
}

#[track_caller]
fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Returns a valid sample value for a setting of type `kind`.
fn sample(kind: &str, key: &str) -> &'static str {
    match kind {
        "bool" => "true",
        "duration" => "1m0s",
        "int" | "float64" => "7",
        _ if key.ends_with("primary") => "consul",
        _ if key.ends_with("secondary") || key.ends_with("store") => "memberlist",
        _ if key.ends_with("bind_addr") => "10.0.0.1",
        _ if key.ends_with("token_generation_strategy") => "random",
        _ if key.ends_with("compression_algorithm") => "lzw",
        _ => "seven",
    }
}

/// Messages that the converter prints for a setting that it does not know.
const FORGOTTEN: [&str; 4] =
    ["unknown key", "Flags unrelated to", "Settings unrelated to gossip", "is not a known ring"];

/// Converts a single setting. The result must contain it as an Annulus key, or name it with an explanation.
fn assert_known(program: Program, key: &str, flag: &str, kind: &str) {
    let value = sample(kind, key);
    let in_file = key.rsplit('.').fold(format!("\"{value}\""), |inner, name| format!("{{{name}: {inner}}}"));
    let in_file = in_file.trim_start_matches('{').strip_suffix('}').unwrap_or_default().to_owned();
    let mut ways = Vec::new();
    if !key.is_empty() && !key.ends_with('.') {
        ways.push(Converter::new(program).text(in_file));
    }
    if !flag.is_empty() {
        ways.push(Converter::new(program).flags([format!("-{flag}={value}")]));
    }
    for way in ways {
        let made = way.convert().unwrap_or_else(|error| panic!("{program} {key} {flag}: {error}")).yaml;
        assert!(!FORGOTTEN.iter().any(|said| made.contains(said)), "{program}: {key} {flag} is not handled in {made}");
        let without = Converter::new(program).convert().unwrap().yaml;
        let default = ["memberlist", "consul", "random"].contains(&value) || key.ends_with("auto_forget_enabled");
        assert!(made.lines().count() > without.lines().count() || made != without || default, "{key} {flag}: {made}");
    }
}

/// Starts a node from a converted file, overriding only the addresses.
async fn start(yaml: &Path, name: &str, seeds: &[&DskitPeer], consul: &Consul) -> Node {
    let loader = Config::loader().file(yaml).expand_env_from([("HOSTNAME", name)]);
    let mut loader = loader.set("memberlist.bind_addr=127.0.0.1").set("memberlist.bind_port=0");
    if !seeds.is_empty() {
        let seeds: Vec<String> = seeds.iter().map(|seed| seed.gossip().to_string()).collect();
        loader = loader.set(format!("memberlist.join_members={}", seeds.join(",")));
    }
    let loaded = loader.set(format!("kv.consul.host={}", consul.host())).load();
    let config = loaded.unwrap_or_else(|error| panic!("{name}: {error}\n{}", fs::read_to_string(yaml).unwrap())).config;
    Node::builder(config).start().await.unwrap_or_else(|error| panic!("{name}: {error}"))
}

#[test]
fn config_convert_lists_omitted_settings_and_accepts_flags() {
    let file = data().join("mimir-demo.yaml");
    let made = text(&annulus(&["config", "convert", "--from", "mimir"]).arg(&file).output().unwrap());
    // Join wrapped comment lines.
    let made = made.replace("\n#   ", " ");
    for part in [
        "replication_factor: 1",
        "address: \"127.0.0.1:9095\"",
        "transport: tcp",
        "left out: blocks_storage, compactor.data_dir, multitenancy_enabled, server",
    ] {
        assert!(made.contains(part), "{part}: {made}");
    }
    let flags =
        ["config", "convert", "--from", "tempo", "--output", "json", "--", "-memberlist.host-port=a:1", "-target=all"];
    let answer: Value = serde_json::from_str(&text(&annulus(&flags).output().unwrap())).unwrap();
    let yaml = answer["yaml"].as_str().unwrap();
    assert!(yaml.contains("join_members: [\"a:1\"]") && yaml.contains("store: inmemory"), "{yaml}");
    assert_eq!(answer["problems"], serde_json::json!([]));
    for (option, summary) in [(None, "add --observer, or use `annulus inspect`"), (Some("--observer"), "an observer")] {
        let output = annulus(&["config", "convert", "--from", "mimir"]).args(option).arg(&file).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(summary), "{output:?}");
        assert_eq!(text(&output).contains("observer: true"), option.is_some());
    }
    let wrong = annulus(&["config", "convert", "--from", "thanos", "x.yaml"]).output().unwrap();
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("mimir, loki, tempo"), "{wrong:?}");
}

/// Converts the response of a server that handles one request. Returns the request line and the command's output.
fn convert_url(program: &str, path: &str, status: &str, body: &str) -> (String, Output) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://user:hunter2@{}{path}", listener.local_addr().unwrap());
    let server = respond_once(listener, status, body);
    let output = annulus(&["config", "convert", "--from", program, &url]).output().unwrap();
    assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    (server.join().unwrap().remove(0), output)
}

#[test]
fn config_convert_reads_a_config_url() {
    let cortex = fs::read_to_string(data().join("../cortex/config.yaml")).unwrap();
    let (request, output) = convert_url("cortex", "/config?mode=diff", "200 OK", &cortex);
    assert_eq!(request, "GET /config HTTP/1.1");
    assert!(text(&output).contains("store: multi") && !text(&output).contains("cx1"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("the node will join: collectors/ring\n"), "{output:?}");

    let (request, output) = convert_url("tempo", "", "200 OK", "GET /status/config\n---\ntarget: querier\n");
    assert_eq!(request, "GET /status/config HTTP/1.1");
    assert!(text(&output).contains("join: false"), "{output:?}");

    for (status, body, reason) in [
        ("404 Not Found", String::new(), "404 Not Found"),
        ("200 OK", String::new(), "not a /config page"),
        ("200 OK", "#".repeat(2 << 20), "larger than 1 MiB"),
    ] {
        let (_, output) = convert_url("mimir", "/config", status, &body);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn every_dskit_setting_is_converted_or_reported() {
        let read = |name: &str| fs::read_to_string(data().join(name)).unwrap();
        let mut count = 0;
        for line in read("keys.tsv").lines() {
            let [block, key, flag, kind] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
            count += 1;
            // Find the setting's path and flag in Loki, which exposes every one of these settings.
            let (path, flag) = match block {
                "kvstore" => {
                    let flag =
                        if ["store", "prefix"].contains(&flag) { format!("ring.{flag}") } else { flag.to_owned() };
                    ("ingester.lifecycler.ring.kvstore", flag)
                }
                "lifecycler" => ("ingester.lifecycler", flag.to_owned()),
                block => (block, flag.to_owned()),
            };
            let key = if key.is_empty() { String::new() } else { format!("{path}.{key}") };
            assert_known(Program::Loki, &key, &flag, kind);
        }
        for line in read("rings.tsv").lines() {
            let [program, path, keys] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
            for key in keys.split(' ') {
                count += 1;
                let (key, kind) = key.split_once(':').unwrap();
                assert_known(program.parse().unwrap(), &format!("{path}.{key}"), "", kind);
            }
        }
        assert!(count > 250, "only {count} settings were checked");
    }

    /// The list of settings matches dskit's.
    #[test]
    fn checked_in_settings_list_matches_dskit() {
        let Some(program) = go::build("dskit-keys", "dskit-keys", &[]) else {
            return skip_or_fail("Go is not installed, so interop/ cannot be built");
        };
        let path = data().join("keys.tsv");
        let printed = text(&Command::new(program).output().unwrap());
        if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
            fs::write(&path, &printed).unwrap();
        }
        let found = fs::read_to_string(&path).unwrap();
        assert_eq!(found, printed, "run this test with ANNULUS_WRITE_DOCS=1 to write {}", path.display());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn upstream_example_configs_convert_and_run_alongside_dskit() {
        let Some(consul) = Consul::start() else { return };
        let mut files: Vec<PathBuf> = fs::read_dir(data()).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.retain(|file| ["yaml", "txt"].contains(&file.extension().unwrap().to_str().unwrap()));
        files.sort();
        assert!(files.len() >= 10, "{files:?}");
        let directory = tempfile::tempdir().unwrap();
        let mut peers = BTreeMap::<String, DskitPeer>::new();
        let mut nodes = Vec::new();
        for file in &files {
            let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
            let program = name.split('-').next().unwrap();
            let output = annulus(&["config", "convert", "--from", program]).arg(file).output().unwrap();
            assert!(
                !String::from_utf8_lossy(&output.stderr).contains("still to do"),
                "{name} has problems: {output:?}"
            );
            let yaml = directory.path().join(format!("{name}.yaml"));
            fs::write(&yaml, text(&output)).unwrap();
            // Start one dskit cluster per label in the files.
            let loaded = Config::loader().file(&yaml).expand_env_from([("HOSTNAME", &name)]).load().unwrap().config;
            let label = loaded.memberlist.cluster_label.clone();
            if !loaded.memberlist.join_members.is_empty() && !peers.contains_key(&label) {
                let Some(peer) = DskitPeer::start(&[&format!("-memberlist.cluster-label={label}")]).await else {
                    return;
                };
                peers.insert(label.clone(), peer);
            }
            let seeds: Vec<&DskitPeer> = if loaded.memberlist.join_members.is_empty() {
                Vec::new()
            } else {
                peers.get(&label).into_iter().collect()
            };
            nodes.push((label, start(&yaml, &name, &seeds, &consul).await, !seeds.is_empty()));
        }
        for (label, node, joins) in &nodes {
            let state = |ring: &RingHandle| ring.snapshot().instance(node.id()).map(|one| one.state);
            let states = || node.rings().iter().map(state).collect::<Vec<_>>();
            let active = async || states().iter().all(|state| *state == Some(InstanceState::Active));
            until_with_state(&format!("{} is in all of its rings", node.id()), states, active).await;
            let Some(peer) = peers.get(label).filter(|_| *joins) else { continue };
            let key = format!("{}{}", node.config().kv.prefix, node.config().rings[0].key);
            let seen = || (node.problems(), key.clone());
            until_with_state(&format!("dskit has {} in its ring", node.id()), seen, async || {
                peer.ring(&key).await.get(node.id()).is_some_and(|one| one.state == "ACTIVE")
            })
            .await;
        }
        for (_, node, _) in nodes {
            node.stop().await;
        }
    }
}

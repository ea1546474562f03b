//! `annulus inspect` against recorded Cortex responses, faulty endpoints, etcd and Annulus nodes.
//!
//! Every address in a served configuration belongs to a server that the test has started.

#![cfg(unix)]

mod programs;
mod seeds;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use annulus::kv::{Codec as _, Value as StoredValue};
use annulus::ring::Desc;
use annulus_core::ring::{Instance, RingCodec};
use annulus_dskit::inspect::Ownership;
use annulus_testkit::certificates::{Authority, MemberFiles};
use annulus_testkit::checks::releases::{Facts, assert_compatible, recording, released};
use annulus_testkit::cluster::agent::{Agent, annulus_command};
use annulus_testkit::servers::etcd::Etcd;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// An HTTP server that records the heads of its requests.
struct Mock {
    host: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// `respond` maps a path to a status line, with any further headers, and a body. `None` never responds.
    fn start(mut respond: impl FnMut(&str) -> Option<(String, String)> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self { host: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let requests = mock.requests.clone();
        std::thread::spawn(move || {
            let mut stalled = Vec::new();
            for mut stream in listener.incoming().map_while(Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
                requests.lock().unwrap().push(head.clone());
                let Some((status, body)) = respond(head.split(' ').nth(1).unwrap_or_default()) else {
                    stalled.push(stream);
                    continue;
                };
                let headers = format!("X-Consul-Index: 7\r\nConnection: close\r\nContent-Length: {}", body.len());
                let _ = write!(stream, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}");
            }
        });
        mock
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the result of a `Mock`'s handler")]
fn response(status: &str, body: impl Into<String>) -> Option<(String, String)> {
    Some((status.to_owned(), body.into()))
}

fn recorded(name: &str) -> String {
    std::fs::read_to_string(annulus_testkit::root().join("tests/data/cortex").join(name)).unwrap()
}

/// Returns a ring whose instances have just sent a heartbeat. Each has one token.
fn ring(instances: &[(&str, u32)]) -> Vec<u8> {
    let timestamp = i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let instance = |&(id, token): &(&str, u32)| {
        let instance =
            Instance { addr: "127.0.0.1:9095".into(), timestamp, tokens: [token].into(), ..Instance::default() };
        (Arc::<str>::from(id), instance)
    };
    let ring = Desc { instances: instances.iter().map(instance).collect(), ..Desc::default() };
    RingCodec.encode(&StoredValue::new(ring)).unwrap()
}

/// Starts a Consul that holds a ring with the instance `cx1`.
fn consul() -> Mock {
    consul_with(&[("cx1", 1)])
}

fn consul_with(instances: &'static [(&str, u32)]) -> Mock {
    Mock::start(move |path| match path {
        // The client repeats a raw read if the response is JSON.
        "/v1/kv/collectors/ring" | "/v1/kv/collectors/ring?raw" => {
            let value = BASE64_STANDARD.encode(ring(instances));
            response("200 OK", json!([{ "Key": "collectors/ring", "Value": value, "ModifyIndex": 7 }]).to_string())
        }
        "/v1/kv/collectors/?keys" => response("200 OK", r#"["collectors/ring"]"#),
        _ => response("404 Not Found", ""),
    })
}

/// Starts an Annulus node with a ring in gossip.
fn node(id: &str, memberlist: &str) -> Agent {
    Agent::start(&format!(
        "node: {{ id: {id}, address: '127.0.0.1:9095' }}\nhttp: {{ listen: '127.0.0.1:0' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, {memberlist} }}\n\
         rings: [{{ name: ingester, heartbeat_period: 1s }}]\n"
    ))
}

fn gossip_address(node: &Agent) -> String {
    node.logged_address("gossip is listening").unwrap()
}

/// Returns the recorded configuration with the addresses of local servers. Without `gossip`, it uses only Consul.
fn cortex_config(consul: &Mock, gossip: Option<&Agent>) -> String {
    let config = recorded("config.yaml").replace("127.23.4.100:8500", &consul.host);
    let config = config.replace("localhost:8500", &consul.host);
    // Most of the served rings have one instance.
    let config = config.replace("replication_factor: 3", "replication_factor: 1");
    let Some(address) = gossip.map(gossip_address) else {
        let without_seeds =
            (1..=3).fold(config, |config, host| config.replace(&format!("  - 127.23.4.{host}:7946\n"), ""));
        return without_seeds.replace("store: multi", "store: consul");
    };
    let config = (1..=3).fold(config, |config, host| config.replace(&format!("127.23.4.{host}:7946"), &address));
    let port = address.rsplit(':').next().unwrap();
    config.replace("127.23.4.1", "127.0.0.1").replace("_port: 7946", &format!("_port: {port}"))
}

/// Serves a configuration with the recorded responses of one step.
fn cortex(config: String, step: &'static str) -> Mock {
    Mock::start(move |path| match path {
        "/config" => response("200 OK", config.clone()),
        "/metrics" => response("200 OK", recorded(&format!("{step}.metrics.txt"))),
        "/runtime_config" => response("200 OK", recorded(&format!("{step}.runtime_config.yaml"))),
        _ => response("404 Not Found", ""),
    })
}

struct Run {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Run {
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|_| panic!("{}{}", self.stdout, self.stderr))
    }

    #[track_caller]
    fn assert_unknown(&self, reason: &str) {
        assert!(self.code == 3 && self.stdout.contains(reason), "no {reason:?} in {}{}", self.stdout, self.stderr);
    }
}

#[track_caller]
fn assert_gate(run: &Run, name: &str, state: &str, reason: &str) {
    let report = run.json();
    let gate = report["gates"].as_array().unwrap().iter().find(|gate| gate["name"] == name).unwrap_or(&Value::Null);
    assert!(gate["state"] == state && gate["reason"].as_str().unwrap().contains(reason), "{gate} in {report}");
}

fn inspect_with(environment: &[(&str, &str)], arguments: &[&str]) -> Run {
    let mut command = annulus_command();
    command.args(["inspect", "--window", "0s"]).args(arguments).envs(environment.iter().copied());
    let output = command.output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    Run { code: output.status.code().unwrap(), stdout, stderr }
}

/// Runs the command with a single sample and JSON output.
fn inspect(arguments: &[&str]) -> Run {
    inspect_with(&[], &[arguments, &["--output", "json"]].concat())
}

#[test]
fn recorded_cortex_responses_give_the_stage_of_each_step() {
    let consul = consul();
    let member = node("cx1", "transport: tcp");
    for (step, stage) in [("1-wired", "wired"), ("2-mirrored", "dual"), ("3-flipped", "flipped")] {
        let process = cortex(cortex_config(&consul, Some(&member)), step);
        let run = inspect(&[&process.host]);
        let report = run.json();
        assert_eq!(report["stage"], stage, "{report}");
        assert_eq!(report["processes"][0]["program"], "cortex");
        assert_eq!(report["processes"][0]["instance"], "cx1");
        assert_eq!(report["rings"].as_array().unwrap().len(), 1, "{report}");
        assert_eq!(report["rings"][0]["key"], "collectors/ring");
        assert_eq!(report["rings"][0]["instances"], 1);
        assert_ne!(run.code, 0, "a single sample proves nothing: {report}");
        for address in [&process.host, &consul.host, &gossip_address(&member)] {
            assert!(
                run.stderr.contains(address) && report["contacted"].to_string().contains(address),
                "{}",
                run.stderr
            );
        }
        assert!(process.requests().iter().any(|head| head.starts_with("GET /runtime_config")));
    }
    assert!(consul.requests().iter().all(|head| head.starts_with("GET ")));
    assert_eq!(member.json(&["members"])["members"].as_array().unwrap().len(), 1);
}

#[test]
fn released_saved_files_are_read_without_loss_and_reports_keep_their_fields() {
    const INSTANCES: &[(&str, u32)] = &[("cx1", 0), ("cx2", 1 << 31), ("cx3", 3 << 30), ("cx4", 1 << 30)];
    if let Some(file) = recording("inspect-save.json") {
        let process = cortex(cortex_config(&consul_with(&INSTANCES[..3]), None), "1-wired");
        inspect(&[&process.host, "--save", file.to_str().unwrap()]);
    }
    let consul = consul_with(INSTANCES);
    let member = node("cx1", "transport: tcp");
    let mut facts = Facts::new();
    for file in released("inspect-save.json") {
        let saved = std::fs::read(&file).unwrap();
        assert_eq!(Ownership::decode(&saved).unwrap().encode(), saved, "{file:?}");
        let process = cortex(cortex_config(&consul, None), "1-wired");
        let report = inspect(&[&process.host, "--against", file.to_str().unwrap()]).json();
        let moved = &report["movement"]["rings"][0];
        assert_eq!((&moved["owner_changed"], &moved["added"]), (&json!(0.25), &json!(["cx4"])), "{report}");
        assert!(moved["replicas_changed"].is_number(), "{report}");
        crate::json_fields::note(&mut facts, "$", &report);
    }
    for step in ["1-wired", "2-mirrored", "3-flipped"] {
        let process = cortex(cortex_config(&consul, Some(&member)), step);
        crate::json_fields::note(&mut facts, "$", &inspect(&[&process.host]).json());
    }
    assert_compatible("inspect", &facts);
}

#[test]
fn metric_lines_that_span_several_reads_are_parsed() {
    let consul = consul();
    let member = node("cx1", "transport: tcp");
    let config = cortex_config(&consul, Some(&member));
    let padded = format!("{{padding=\"{}\",kv_name=", "x".repeat(600_000));
    let metrics = recorded("3-flipped.metrics.txt").replace("{kv_name=", &padded);
    let process = Mock::start(move |path| match path {
        "/config" => response("200 OK", config.clone()),
        "/metrics" => response("200 OK", metrics.clone()),
        _ => response("404 Not Found", ""),
    });
    let report = inspect(&[&process.host]).json();
    assert_eq!(report["stage"], "flipped", "{report}");
}

#[test]
fn faulty_endpoints_give_unknown_with_the_reason() {
    let elsewhere = Mock::start(|_| response("200 OK", ""));
    let redirect = format!("302 Found\r\nLocation: http://{}/config", elsewhere.host);
    for (reply, reason) in [
        (None, "no complete response within 1s"),
        (response(&redirect, ""), "redirects are not followed"),
        (response("404 Not Found", ""), "GET /status/config"),
        (response("503 Service Unavailable", ""), "503"),
        (response("200 OK", "<html>"), "not a YAML configuration"),
        (response("200 OK", "server: {}"), "names no target"),
        (response("200 OK", "#".repeat(2 << 20)), "larger than 1 MiB"),
    ] {
        let process = Mock::start(move |_| reply.clone());
        inspect(&[&process.host, "--timeout", "1s"]).assert_unknown(reason);
    }
    assert!(elsewhere.requests().is_empty());

    let config = cortex_config(&consul(), None);
    let same_page = Mock::start({
        let config = config.clone();
        move |_| response("200 OK", config.clone())
    });
    inspect(&[&same_page.host]).assert_unknown("not in Prometheus's text format");

    let process = cortex(config.clone(), "1-wired");
    let not_consul = Mock::start(|_| response("200 OK", "<html>"));
    inspect(&[&process.host, "--consul", &not_consul.host]).assert_unknown("invalid response");

    let hostile = cortex(config.replace("distributor,ingester,querier", r#""\e[2J""#), "1-wired");
    let run = inspect_with(&[], &[&hostile.host]);
    run.assert_unknown("\\u001b[2J");
    assert!(!run.stdout.contains('\u{1b}'));
}

#[test]
fn a_load_balancer_and_processes_that_disagree_are_not_safe() {
    let config = cortex_config(&consul(), None);
    let mut requests = 0;
    let first = cortex(config.clone(), "1-wired");
    let other_consul = cortex(cortex_config(&consul(), None), "1-wired");
    inspect(&[&first.host, &other_consul.host]).assert_unknown("name different consul servers");
    let other_prefix = cortex(config.replace("prefix: collectors/", "prefix: another/"), "1-wired");
    let run = inspect(&[&first.host, &other_prefix.host]);
    assert!(run.code == 1 && run.stdout.contains("prefix differs"), "{}", run.stdout);
    let mimir = cortex("target: compactor\ningester: { ring: { kvstore: { store: inmemory } } }".to_owned(), "1-wired");
    inspect(&[&first.host, &mimir.host]).assert_unknown("inspect one cluster at a time");
    let alias = cortex(config.clone(), "1-wired");
    assert_eq!(inspect(&[&first.host, &alias.host]).json()["processes"].as_array().unwrap().len(), 1);

    let balancer = Mock::start(move |path| {
        requests += 1;
        let body = config.replace("id: cx1", &format!("id: cx{requests}"));
        response("200 OK", if path == "/config" { body } else { "up 1".to_owned() })
    });
    inspect(&[&balancer.host]).assert_unknown("load balancer");
}

#[test]
fn credentials_reach_only_their_own_address_and_are_never_printed() {
    let configured = consul();
    let proxy = Mock::start(|_| response("502 Bad Gateway", ""));
    let config = cortex_config(&configured, None).replace("acl_token: \"\"", "acl_token: secret-of-config");
    let process = cortex(config.clone(), "1-wired");
    let unnamed = cortex(config.replace("id: cx1", "id: cx2"), "1-wired");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("authorization").to_str().unwrap().to_owned();
    std::fs::write(&file, "Bearer secret-of-url\n").unwrap();
    let proxy_url = format!("http://{}", proxy.host);
    let environment = [
        ("ANNULUS_CONSUL_TOKEN", "secret-of-consul"),
        ("CONSUL_HTTP_TOKEN", "secret-of-shell"),
        ("ANNULUS_TOKEN_FILE", file.as_str()),
        ("HTTP_PROXY", proxy_url.as_str()),
    ];
    let secrets = |mock: &Mock| -> Vec<String> {
        let heads = mock.requests();
        assert!(!heads.is_empty());
        let words = heads.iter().flat_map(|head| head.split_whitespace()).filter(|word| word.starts_with("secret"));
        words.map(str::to_owned).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    };

    // The ring's only instance is cx1, so --http-port leads from cx2 to it.
    let port = process.host.rsplit(':').next().unwrap();
    inspect_with(&environment, &[&unnamed.host, "--authorization-file", &file, "--http-port", port]);
    assert_eq!(secrets(&unnamed), ["secret-of-url"]);
    assert!(secrets(&process).is_empty() && secrets(&configured).is_empty());

    let given = Mock::start(|_| response("403 Forbidden", "token secret-of-consul is denied"));
    let run = inspect_with(&environment, &[&process.host, "--consul", &given.host]);
    run.assert_unknown("403");
    assert_eq!(secrets(&given), ["secret-of-consul"]);
    assert!(!run.stdout.contains("secret-of") && !run.stderr.contains("secret-of"), "{}", run.stdout);
    assert!(secrets(&process).is_empty() && proxy.requests().is_empty());

    for option in ["--consul-token-file", "--etcd-password-file", "--gossip-key-file"] {
        assert_eq!(inspect(&[&process.host, option, &file]).code, 2, "{option} needs its address");
    }
}

#[test]
fn rings_are_found_in_etcd_and_compared_without_a_write() {
    let Some(mut etcd) = Etcd::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("before.json").to_str().unwrap().to_owned();
    etcd.put("collectors/ring", &ring(&[("a", 0)]));
    etcd.put("collectors/notes", b"not a ring");
    let report = inspect(&["--etcd", &etcd.host(), "--save", &file]).json();
    assert_eq!(report["rings"].as_array().unwrap().len(), 1, "{report}");

    etcd.put("collectors/ring", &ring(&[("a", 0), ("b", 1 << 30)]));
    let revision = etcd.revision();
    let report = inspect(&["--etcd", &etcd.host(), "--against", &file]).json();
    assert_eq!(report["movement"]["rings"][0]["owner_changed"], 0.25, "{report}");
    assert_eq!(etcd.revision(), revision);

    etcd.enable_accounts("reader", "secret-of-etcd", "collectors/");
    let anonymous = ["--etcd", &etcd.host(), "--prefix", "collectors/", "--output", "json"];
    assert_eq!(inspect_with(&[], &anonymous).json()["rings"][0]["key"], "*");
    let as_user = [&anonymous[..], &["--etcd-user", "reader"]].concat();
    assert_eq!(
        inspect_with(&[("ANNULUS_ETCD_PASSWORD", "secret-of-etcd")], &as_user).json()["rings"][0]["instances"],
        2
    );

    // A failed reading leaves the earlier file intact.
    let before = std::fs::read(&file).unwrap();
    let broken = Mock::start(|_| response("500 Internal Server Error", ""));
    let run = inspect(&["--consul", &broken.host, "--save", &file]);
    assert!(run.code == 3 && run.stderr.contains("was not saved"), "{}", run.stderr);
    assert_eq!(std::fs::read(&file).unwrap(), before);
}

#[test]
fn an_annulus_fleet_is_saved_and_compared_through_its_api_and_through_encrypted_gossip() {
    let key = BASE64_STANDARD.encode([7; 32]);
    let settings = format!("cluster_label: prod, compression: lzw, encryption_keys: ['{key}']");
    let first = node("a", &settings);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("before.json").to_str().unwrap().to_owned();
    let missing = inspect(&[first.http(), "--against", &file]);
    assert!(missing.code == 2 && !missing.stderr.contains("contacting"), "{}", missing.stderr);
    assert_eq!(inspect(&[first.http()]).code, 3);
    assert_eq!(inspect(&[first.http(), "--save", &file]).code, 0);

    // --watch keeps its first reading.
    let watched = directory.path().join("watched.json");
    let mut watch = annulus_command();
    watch.args(["inspect", first.http(), "--watch=0s", "--output", "json", "--save"]).arg(&watched);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut rounds = BufReader::new(watch.stdout.take().unwrap()).lines();
    rounds.next().unwrap().unwrap();
    std::fs::remove_file(&watched).unwrap();
    assert_eq!(rounds.take(2).count(), 2);
    assert!(watch.wait().unwrap().success() && !watched.exists());

    let seed = gossip_address(&first);
    let _second = node("b", &format!("{settings}, join_members: ['{seed}']"));
    first.eventually(&["ring", "--output", "json"], |rings| rings["rings"][0]["instances"][1]["state"] == "ACTIVE");
    let share = first.json(&["ring"])["rings"][0]["instances"][1]["ownership"].as_f64().unwrap();
    let by_gossip = ["--gossip", &seed, "--label", "prod", "--against", &file, "--output", "json"];
    for run in [inspect(&[first.http(), "--against", &file]), inspect_with(&[("ANNULUS_GOSSIP_KEY", &key)], &by_gossip)]
    {
        let moved = &run.json()["movement"]["rings"][0];
        assert_eq!(moved["added"], json!(["b"]), "{}", run.stdout);
        assert!((moved["owner_changed"].as_f64().unwrap() - share).abs() < 1e-3, "{moved} {share}");
    }
    inspect(&["--gossip", &seed, "--label", "other"]).assert_unknown("no gossip member could be read");
}

#[test]
fn gossip_is_read_over_mutual_tls() {
    let files = MemberFiles::of(&Authority::new("members"));
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| files.path(name).to_str().unwrap().to_owned());
    let tls = format!("tls_enabled: true, tls_ca_path: '{ca}', tls_cert_path: '{cert}', tls_key_path: '{key}'");
    let member = node("a", &format!("transport: tcp, {tls}"));
    let seed = gossip_address(&member);
    inspect(&["--gossip", &seed]).assert_unknown("no gossip member could be read");
    let report =
        inspect(&["--gossip", &seed, "--gossip-ca-cert", &ca, "--gossip-cert", &cert, "--gossip-key", &key]).json();
    assert_eq!(report["rings"][0]["instances"], 1, "{report}");
}

#[test]
fn rings_under_an_empty_prefix_are_found_without_listing_other_keys() {
    let consul = Mock::start(|path| match path.trim_start_matches("/v1/kv/").trim_end_matches("?raw") {
        key @ ("ring" | "compactor" | "unrelated") => {
            let value = BASE64_STANDARD.encode(ring(&[(if key == "ring" { "cx1" } else { "other" }, 1)]));
            response("200 OK", json!([{ "Key": key, "Value": value, "ModifyIndex": 7 }]).to_string())
        }
        "?keys" => response("200 OK", r#"["compactor", "ring", "unrelated"]"#),
        _ => response("404 Not Found", ""),
    });
    let process = cortex(cortex_config(&consul, None).replace("prefix: collectors/", "prefix: ''"), "1-wired");
    let keys = |flags: &[&str]| -> Vec<Value> {
        let report = inspect(&[&[&*process.host][..], flags].concat()).json();
        report["rings"].as_array().unwrap().iter().map(|ring| ring["key"].clone()).collect()
    };
    assert_eq!(keys(&[]), ["compactor", "ring"]);
    assert!(consul.requests().iter().all(|head| !head.contains("/v1/kv/?keys")));
    assert_eq!(keys(&["--prefix", ""]), ["compactor", "ring", "unrelated"]);
}

#[test]
fn rollback_prints_its_yaml_and_marks_it_while_it_is_not_confirmed() {
    let consul = consul();
    let member = node("cx1", "transport: tcp");
    let process = cortex(cortex_config(&consul, Some(&member)), "3-flipped");
    let run = inspect_with(&[], &[&process.host, "--rollback"]);
    run.assert_unknown("It is not known whether it is safe to return reads to consul.");
    assert!(run.stdout.contains("Not confirmed as safe: Read consul and write to both stores"), "{}", run.stdout);
    assert!(run.stdout.contains("primary: consul") && !run.stdout.contains("next step"), "{}", run.stdout);
    assert_eq!(inspect(&[&process.host, "--rollback"]).json()["rolling_back"], true);
}

#[test]
fn a_ring_that_is_overwritten_between_two_samples_blocks_a_rollback() {
    let member = node("cx1", "transport: tcp");
    member.eventually_in_ring("ACTIVE");
    let mut reads = 0;
    let consul = Mock::start(move |path| {
        if path.trim_end_matches("?raw") != "/v1/kv/collectors/ring" {
            return response("404 Not Found", "");
        }
        reads += usize::from(!path.ends_with("?raw"));
        let value = BASE64_STANDARD.encode(ring(&[(if reads == 2 { "lone" } else { "cx1" }, 1)]));
        response("200 OK", json!([{ "Key": "collectors/ring", "Value": value, "ModifyIndex": 7 }]).to_string())
    });
    let process = cortex(cortex_config(&consul, Some(&member)), "3-flipped");
    // With this period, the window has samples only at its start and its end.
    let flags = ["--rollback", "--window=5s", "--heartbeat-period=10s"];
    let output = annulus_command().args(["inspect", &process.host]).args(flags).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.code() == Some(1) && text.contains("vanished from consul and returned: cx1"), "{text}");
}

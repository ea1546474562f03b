//! `annulus` behaves as its help describes, and reports each error and its remedy in one line. Exit codes are 0 for
//! success, 1 for a refusal or failure, and 2 for a usage error.

#![cfg(unix)]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use annulus_core::kv::pair::KeyValuePair;
use annulus_core::wire::compact::{Announcement, Compact, CompactMessage, update_id};
use annulus_core::wire::{Message, encode_message};
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::{Agent, annulus_command};
use annulus_testkit::cluster::fleet::{MIRROR, RING_KEY};
use annulus_testkit::cluster::runtime_file::{RuntimeFile, WIRED};
use annulus_testkit::peers::dskit::DskitPeer;
use annulus_testkit::servers::prometheus::{Prometheus, Target};
use annulus_testkit::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);

const GOOD: &str = "\
node: { id: n1, address: '10.0.0.5:9095', zone: z }
memberlist: { bind_addr: [127.0.0.1], bind_port: 0 }
rings: [{ name: ingester, replication_factor: 1, num_tokens: 4, min_ready_duration: 0s }]
http: { listen: '127.0.0.1:0' }
";

const PARTITIONS: &str = "partition_rings: [{ name: ingest, partitions: [7], min_partition_owners_duration: 0s }]\n";

/// Returns the command with a clean environment.
fn annulus(arguments: &[&str]) -> Command {
    let mut command = annulus_command();
    command.args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    annulus(arguments).output().unwrap()
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, stderr: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}");
    for part in stderr {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

fn stdout(output: &Output) -> String {
    assert_ends(output, 0, &[]);
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Writes a configuration file to a temporary directory. Returns the directory and the file's path.
fn written(text: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("annulus.yaml");
    fs::write(&path, text).unwrap();
    (dir, path.to_str().unwrap().to_owned())
}

#[test]
fn wrong_usage_exits_2() {
    let wrong: &[&[&str]] = &[
        &[],
        &["nonsense"],
        &["agent"],
        &["members", "--nope"],
        &["ring", "lookup", "ingester"],
        &["ring", "lookup", "ingester", "k", "--hash", "1"],
        &["ring", "lookup", "ingester", "k", "--op", "wrtie"],
        &["kv"],
        &["kv", "put", "k"],
        &["config", "check"],
        &["members", "--output", "xml"],
        &["decode", "--transport", "quic"],
        &["agent", "--config", "x.yaml", "--log", "annulus=loud"],
        &["agent", "--config", "x.yaml", "--wait-for-port", "9095"],
    ];
    for arguments in wrong {
        let output = run(arguments);
        assert_ends(&output, 2, &["--help"]);
        assert!(output.stdout.is_empty(), "{arguments:?}");
    }
}

#[test]
fn unimplemented_command_is_unrecognized() {
    assert_ends(&run(&["simulate"]), 2, &["unrecognized subcommand"]);
}

#[test]
fn shell_completions_are_generated_and_version_includes_the_commit() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(stdout(&run(&["completions", shell])).contains("preflight"), "{shell}");
    }
    let version = stdout(&run(&["--version"]));
    assert!(version.starts_with(&format!("annulus {}", env!("CARGO_PKG_VERSION"))), "{version}");
    assert_eq!(stdout(&run(&["version"])), version);
    let built: serde_json::Value = serde_json::from_str(&stdout(&run(&["version", "--output", "json"]))).unwrap();
    assert_eq!(built["commit"], env!("ANNULUS_REVISION"));
}

#[test]
fn a_good_configuration_is_ok() {
    let (_dir, path) = written(GOOD);
    assert_eq!(stdout(&run(&["config", "check", "--config", &path])), format!("{path}: ok\n"));
    let answer: Value =
        serde_json::from_str(&stdout(&run(&["config", "check", "--config", &path, "--output", "json"]))).unwrap();
    assert_eq!(answer, json!({ "file": path, "ok": true, "problems": [], "warnings": [] }));
}

#[test]
fn later_config_file_overrides_only_the_keys_it_sets() {
    let (_dir, path) = written(GOOD);
    let (_other, over) = written("node: { zone: y }\nkv: { store: inmemory }\n");
    let files = ["--config", &path, "--config", &over];
    assert_eq!(stdout(&run(&[&["config", "check"], &files[..]].concat())), format!("{path}, {over}: ok\n"));
    let printed = stdout(&run(&[&["config", "print"], &files[..]].concat()));
    for line in [("id: \"n1\"", &path), ("zone: \"y\"", &over), ("store: \"inmemory\"", &over)] {
        let line = format!("{}  # file {}", line.0, line.1);
        assert!(printed.contains(&line), "{line} is not in {printed}");
    }
}

#[test]
fn a_wrong_configuration_is_refused_with_the_key_and_the_reason() {
    let cases: &[(&str, &[&str])] = &[
        (
            "node: { id: n1 }\nmemberlist: { bnid_port: 1 }\n",
            &["memberlist.bnid_port", "did you mean `memberlist.bind_port`?"],
        ),
        ("node: { id: n1 }\nmemberlist: { bind_port: many }\n", &["memberlist.bind_port", "must be"]),
        ("node: { id: [\n", &["annulus.yaml"]),
        ("node: { id: n1 }\nkv: { store: multi, multi: { primary: memberlist } }\n", &["kv.multi"]),
    ];
    for (text, expected) in cases {
        let (_dir, path) = written(text);
        let output = run(&["config", "check", "--config", &path]);
        assert_ends(&output, 1, expected);
        assert!(output.stdout.is_empty(), "{text}");
    }
}

#[test]
fn config_check_reports_all_problems_at_once() {
    let (_dir, path) = written("http: { listen: nowhere }\nrings: [{ name: r }]\n");
    let output = run(&["config", "check", "--config", &path, "--output", "json"]);
    assert_ends(&output, 1, &["node.id: ", "node.address: ", "http.listen: "]);
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(answer["ok"], false);
    let keys: Vec<_> = answer["problems"].as_array().unwrap().iter().map(|problem| problem["key"].clone()).collect();
    assert!(["node.id", "node.address", "http.listen"].iter().all(|key| keys.contains(&json!(key))), "{keys:?}");
}

#[test]
fn unreadable_config_files_are_reported() {
    assert_ends(&run(&["config", "check", "--config", "/nonexistent/a.yaml"]), 1, &["there is no such file"]);
    assert_ends(
        &run(&["agent", "--config", "/nonexistent/a.yaml"]),
        1,
        &["annulus: /nonexistent/a.yaml: there is no such file"],
    );
    assert_ends(&run(&["agent", "--config", "/"]), 1, &["annulus: /: "]);
    let (_dir, path) = written(GOOD);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o000)).unwrap();
    // Skip this check when running as root, which can read any file.
    if fs::read(&path).is_err() {
        assert_ends(&run(&["agent", "--config", &path]), 1, &["permission denied"]);
    }
}

#[test]
fn the_effective_configuration_is_printed_with_origins_and_without_secrets() {
    let (_dir, path) = written(&format!("{GOOD}kv: {{ consul: {{ acl_token: hunter2 }} }}\n"));
    let arguments = ["config", "print", "--config", &path, "--set", "memberlist.gossip_nodes=5"];
    let text = stdout(&annulus(&arguments).env("ANNULUS__NODE__ZONE", "zone-e").output().unwrap());
    for line in [
        format!("id: \"n1\"  # file {path}"),
        "zone: \"zone-e\"  # environment variable ANNULUS__NODE__ZONE".to_owned(),
        "gossip_nodes: 5  # --set".to_owned(),
        "prefix: \"collectors/\"  # default".to_owned(),
    ] {
        assert!(text.contains(&line), "{line:?} is not in\n{text}");
    }
    assert!(!text.contains("hunter2"));
    let output = run(&[&arguments[..], &["--output", "json"]].concat());
    let answer: Value = serde_json::from_str(&stdout(&output)).unwrap();
    let rows = answer["settings"].as_array().unwrap();
    assert!(rows.contains(&json!({ "key": "memberlist.gossip_nodes", "value": 5, "origin": "set" })));
    assert!(!answer.to_string().contains("hunter2"));
    assert_ends(&run(&["config", "print", "--config", &path, "--set", "node"]), 1, &["section.key=value"]);
}

#[test]
fn config_reference_output_matches_the_docs() {
    let page = fs::read_to_string(annulus_testkit::root().join("docs/reference/configuration.md")).unwrap();
    assert_eq!(stdout(&run(&["config", "reference"])), page);
}

#[test]
fn wait_for_port_keeps_the_instance_joining_until_the_port_accepts_connections() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let _inside = runtime.enter();
    // A bound port refuses connections until it listens.
    let server = tokio::net::TcpSocket::new_v4().unwrap();
    server.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = server.local_addr().unwrap().to_string();
    let mut agent = Agent::start_with(GOOD, &["--wait-for-port", &address]);
    agent.eventually_in_ring("JOINING");
    let problems = || String::from_utf8(agent.ask(&["problems"]).stdout).unwrap();
    let end = Instant::now() + DEADLINE;
    while !problems().contains("server_awaited") {
        assert!(Instant::now() < end, "{}", problems());
    }
    let _listener = server.listen(8).unwrap();
    agent.eventually_in_ring("ACTIVE");
    assert!(!problems().contains("server_awaited"), "{}", problems());
    agent.child.signal("TERM");
    assert_eq!(agent.ends_with(), Some(0));
}

#[test]
fn keygen_produces_distinct_keys_of_the_requested_length() {
    let made: Value = serde_json::from_str(&stdout(&run(&["keygen", "--output", "json"]))).unwrap();
    assert_eq!((made["bits"].as_u64(), made["key"].as_str().unwrap().len()), (Some(256), 44));
    let first = stdout(&run(&["keygen", "--bits", "128"]));
    let second = stdout(&run(&["keygen", "--bits", "128"]));
    assert_eq!((first.trim().len(), second.trim().len()), (24, 24));
    assert_ne!(first, second);
    assert_ends(&run(&["keygen", "--bits", "100"]), 2, &["--bits"]);
}

/// Starts two agents in one encrypted cluster. Also returns a `--node` value that lists both.
fn encrypted_pair() -> (Agent, Agent, String) {
    let keyed = "bind_port: 0, encryption_keys: ['MDEyMzQ1Njc4OWFiY2RlZg=='], cluster_label: lab";
    let first = Agent::start(&GOOD.replace("bind_port: 0", keyed));
    let address = first.json(&["members"])["members"][0]["address"].as_str().unwrap().to_owned();
    let second = GOOD.replace("bind_port: 0", &format!("{keyed}, join_members: ['{address}']")).replace("n1", "n2");
    let second = Agent::start(&second);
    for agent in [&first, &second] {
        let two = |answer: &Value| answer["members"].as_array().is_some_and(|members| members.len() == 2);
        agent.eventually(&["members", "--output", "json"], two);
    }
    let both = format!("{},{}", first.url, second.url);
    (first, second, both)
}

#[test]
fn the_list_of_keys_shows_unfinished_encryption() {
    for (outgoing, encrypts) in [(false, "no"), (true, "yes")] {
        let keyed = format!(
            "bind_port: 0, encryption_keys: ['MDEyMzQ1Njc4OWFiY2RlZg=='], gossip_verify_incoming: false, \
             gossip_verify_outgoing: {outgoing}"
        );
        let agent = Agent::start(&GOOD.replace("bind_port: 0", &keyed));
        let text = stdout(&run(&["keys", "list", "--node", &agent.url]));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1].split_whitespace().nth(3), Some(encrypts), "{text}");
        assert!(lines[2].starts_with("n1 accepts gossip that is not encrypted"), "{text}");
        assert_eq!(agent.json(&["keys", "list"])["nodes"][0]["verify_outgoing"], outgoing);
    }
}

#[test]
fn keys_are_changed_on_all_nodes_or_on_none() {
    let (mut first, second, both) = encrypted_pair();
    let on_both = |arguments: &[&str]| run(&[arguments, &["--node", &both, "--output", "json"]].concat());
    let key = stdout(&run(&["keygen"]));
    let install = |node: &str| {
        let mut child = annulus(&["keys", "install", "--node", node, "--output", "json"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(key.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    };
    assert_ends(&install(&first.url), 1, &["nothing was changed", "n2 is also in the cluster", "--partial"]);
    let installed: Value = serde_json::from_str(&stdout(&install(&both))).unwrap();
    let new = installed["nodes"][0]["keys"][1]["id"].as_str().unwrap().to_owned();
    let old = installed["nodes"][0]["keys"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(installed["nodes"][1]["keys"][1]["id"], new.as_str());

    assert_ends(&on_both(&["keys", "remove", &old]), 1, &["nothing was changed", "encrypts with this key"]);
    assert_ends(&on_both(&["keys", "use", "00000000"]), 1, &["nothing was changed", "does not have this key"]);
    stdout(&on_both(&["keys", "use", &new]));
    let listed = stdout(&on_both(&["keys", "remove", &old]));
    let left: Value = serde_json::from_str(&listed).unwrap();
    for (node, name) in [(0, "n1"), (1, "n2")] {
        let status = &left["nodes"][node];
        assert_eq!((&status["node"], &status["keys"][0]["id"]), (&json!(name), &json!(new)));
        assert_eq!(status["keys"].as_array().unwrap().len(), 1);
        assert_eq!(status["keys"][0]["configured"], false, "a key added at runtime is listed as not configured");
    }
    let text = run(&["keys", "list", "--node", &first.url, "--node", &second.url]);
    assert!(stdout(&text).contains(&format!("n2    {new}  256   yes")), "{text:?}");
    assert_ends(&run(&["members", "--node", &both]), 1, &["queries one node"]);

    // Keys never appear in output, not even invalid ones.
    first.child.signal("TERM");
    first.ends_with();
    let log = first.log();
    assert!(log.contains("gossip key installed"), "{log}");
    assert!(!log.contains(key.trim()), "{log}");
    assert!(!listed.contains(key.trim()));
}

/// Returns a two-store configuration that uses this runtime file.
fn two_stores(runtime: &RuntimeFile, primary: &str, secondary: &str) -> String {
    let stores = format!("kv: {{ store: multi, multi: {{ primary: {primary}, secondary: {secondary} }} }}\n");
    let follows = format!("runtime_config: {{ file: ['{}'], period: 100ms }}\n", runtime.path());
    // A pending mirror write briefly closes a gate, so keep heartbeats out of the test.
    let quiet = GOOD.replace("num_tokens: 4", "num_tokens: 4, heartbeat_period: 10m, heartbeat_timeout: 1h");
    format!("{quiet}{stores}{follows}")
}

fn json_of(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn text_of(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Returns the lines of a text with column padding collapsed to single spaces.
fn lines_of(text: &str) -> Vec<String> {
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn parity_and_preflight_of_one_node_exit_1_until_the_stores_are_equal() {
    let runtime = RuntimeFile::new(WIRED);
    let config =
        two_stores(&runtime, "inmemory", "memberlist").replace("heartbeat_period: 10m", "heartbeat_period: 1s");
    let agent = Agent::start(&config);
    let parity = ["migrate", "parity"];
    let preflight = ["migrate", "preflight"];
    let as_json = |command: &[&str]| agent.ask(&[command, &["--output", "json"]].concat());

    // The other store is empty. Differences are a result, not an error.
    let output = as_json(&parity);
    assert_ends(&output, 1, &[]);
    assert!(output.stderr.is_empty(), "{output:?}");
    let report = json_of(&output);
    assert_eq!((&report["equal"], &report["secondary"]), (&json!(false), &json!("memberlist")));
    assert_eq!(report["only_primary"], json!({ "count": 1, "ids": ["collectors/ring"] }));
    assert_eq!(report["ownership_delta"], 1.0);
    let output = agent.ask(&parity);
    assert_ends(&output, 1, &[]);
    let lines = lines_of(&text_of(&output));
    for line in [
        "verdict DIFFERENT",
        "a flip moves 100 % of the ring, replica sets 100 %",
        "keys missing in secondary 1: collectors/ring",
    ] {
        assert!(lines.contains(&line.to_owned()), "{line:?} is not in {lines:#?}");
    }
    let output = as_json(&preflight);
    assert_ends(&output, 1, &[]);
    let report = json_of(&output);
    assert_eq!((&report["safe"], &report["nodes"][0]["node"]), (&json!(false), &json!("n1")));
    let reasons = report["in_the_way"].as_array().unwrap();
    assert!(reasons.iter().any(|reason| *reason == "n1: mirroring is off"), "{report}");
    let output = agent.ask(&preflight);
    assert_ends(&output, 1, &[]);
    let text = text_of(&output);
    assert!(text.contains("NOT SAFE YET:\n") && text.contains("  n1: mirroring is off [mirror: closed]\n"), "{text}");
    assert!(!text.contains("safe: nothing"), "{text}");

    runtime.write(MIRROR);
    agent.eventually(&["migrate", "preflight", "--output", "json"], |report| report["safe"] == true);
    agent.eventually(&["migrate", "parity", "--output", "json"], |report| report["equal"] == true);
    let lines = lines_of(&agent.text(&parity));
    for line in [
        "verdict equal",
        "a flip moves 0 % of the ring, replica sets 0 %",
        "keys missing in secondary 0",
        "collectors/ring: instances 1 = 1",
    ] {
        assert!(lines.contains(&line.to_owned()), "{line:?} is not in {lines:#?}");
    }
    let text = agent.text(&preflight);
    assert!(
        text.contains("n1    dual   inmemory  memberlist") && text.contains("\nsafe: nothing blocks the flip\n"),
        "{text}"
    );
}

#[tokio::test]
async fn a_waiting_flip_shows_a_countdown_and_the_node_rejects_a_seal() {
    let stores = "kv: { store: multi, multi: { primary: inmemory, secondary: memberlist } }";
    let agent = Agent::start(&format!("{GOOD}{stores}\nmigration: {{ enabled: true, steady_for: 1h }}\n"));
    let mut flip = agent.command(&["migrate", "flip"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(flip.stdout.take().unwrap()).lines().map_while(Result::ok);
    let _flip = ChildGuard::from(flip);
    let waiting = lines.find(|line| line.contains("steady: ")).unwrap();
    assert!(waiting.contains("the ring is steady in 5") && waiting.contains("the step times out in "), "{waiting}");
    let page = annulus_testkit::http_client()
        .build()
        .unwrap()
        .get(format!("{}/migration", agent.url))
        .header("accept", "text/html");
    let page = page.send().await.unwrap().text().await.unwrap();
    assert!(page.contains("The step times out in "), "{page}");
    for (query, status, message) in [
        ("", 409, "Run `annulus migrate flip` first"),
        ("?strict=true", 409, "Run `annulus migrate flip` first"),
        ("?strict=false", 400, "Omit the parameter"),
        ("?strict=maybe", 400, "neither true nor false"),
    ] {
        let request = annulus_testkit::http_client()
            .build()
            .unwrap()
            .post(format!("{}/api/v1/migration/guide{query}", agent.url));
        let request = request.header("content-type", "application/json");
        let response = request.body(r#"{"goal": "sealed", "check_only": true}"#).send().await.unwrap();
        assert_eq!(response.status(), status, "{query}");
        let body = response.text().await.unwrap();
        assert!(body.contains(message), "{query}: {body}");
    }
}

/// Queries from ring and gossip dashboards, written as conditions that hold for a healthy member of five.
const DASHBOARD_QUERIES: [&str; 12] = [
    r#"ring_members{state="ACTIVE"} == 5"#,
    r#"ring_members{state="Unhealthy"} == 0"#,
    "ring_tokens_total == 20",
    "ring_member_tokens_owned / ring_member_tokens_to_own == 1",
    r#"time() - ring_oldest_member_timestamp{state="ACTIVE"} < 60"#,
    "rate(ring_member_heartbeats_total[1m]) > 0",
    r#"histogram_quantile(0.99, rate(kv_request_duration_seconds_bucket{operation="CAS"}[1m])) > 0"#,
    "memberlist_client_cluster_members_count == 5",
    "memberlist_client_cluster_node_health_score >= 0",
    "rate(memberlist_client_cas_success_total[1m]) > 0",
    "rate(memberlist_client_received_broadcasts_bytes_total[1m]) > 0",
    "rate(memberlist_tcp_transport_packets_sent_total[1m]) > 0",
];

#[test]
fn a_node_with_one_store_has_neither_parity_nor_preflight_nor_a_log() {
    let agent = Agent::start(GOOD);
    for command in ["parity", "preflight", "log"] {
        let output = agent.ask(&["migrate", command]);
        assert_ends(&output, 1, &["annulus: this node has one store; a migration needs two (kv.store: multi)"]);
        assert!(output.stdout.is_empty(), "{output:?}");
    }
}

#[test]
fn label_status_counts_members_and_label_plan_shows_the_next_step() {
    let (first, _second, _) = encrypted_pair();
    first.eventually(&["label", "status", "--output", "json"], |status| status["sent"]["lab"] == 2);
    let text = first.text(&["label", "status"]);
    assert!(text.contains("lab by 2 members") && text.contains("verification  on"), "{text}");
    let done = first.json(&["label", "plan"]);
    assert_eq!((&done["step"], &done["safe"], &done["to"]), (&json!("done"), &json!(true), &json!("lab")));
    let next = first.text(&["label", "plan", "--to", "prod"]);
    assert!(next.contains("accepted_labels") && next.contains("safe"), "{next}");
    assert!(lines_of(&first.text(&["label", "plan", "--all"])).contains(&"verdict done".to_owned()));
    assert_eq!(first.json(&["members"])["members"][1]["label"], "lab");
}

#[test]
fn a_label_change_is_done_only_when_every_node_verifies_the_label() {
    let config = |id: &str, more: &str| {
        GOOD.replace("bind_port: 0", &format!("bind_port: 0, cluster_label: lab{more}")).replace("n1", id)
    };
    let first = Agent::start(&config("n1", ""));
    let address = first.json(&["members"])["members"][0]["address"].as_str().unwrap().to_owned();
    let joins = format!(", join_members: ['{address}']");
    let second = Agent::start(&config("n2", &joins));
    let _open = Agent::start(&config("n3", &format!("{joins}, cluster_label_verification_disabled: true")));
    let is_pending = |plan: &Value| plan["step"] == "verify" && plan["pending"] == json!(["n3"]);
    first.eventually(&["label", "plan", "--all", "--output", "json"], is_pending);
    let alone = first.text(&["label", "plan"]);
    assert!(alone.contains("done on this node; use --all"), "{alone}");
    let partial = run(&["label", "plan", "--node", &format!("{},{}", first.url, second.url)]);
    assert_ends(&partial, 1, &[]);
    assert!(text_of(&partial).contains("UNKNOWN") && text_of(&partial).contains("n3: not checked"), "{partial:?}");
    assert_ends(&first.ask(&["label", "status", "--all"]), 0, &["--all is ignored"]);
}

#[test]
fn unsafe_label_plan_exits_1() {
    let first = Agent::start(&GOOD.replace("bind_port: 0", "bind_port: 0, accepted_labels: [prod]"));
    let address = first.json(&["members"])["members"][0]["address"].as_str().unwrap().to_owned();
    let joins = format!("bind_port: 0, join_members: ['{address}']");
    let _second = Agent::start(&GOOD.replace("bind_port: 0", &joins).replace("n1", "n2"));
    let two = |answer: &Value| answer["members"].as_array().is_some_and(|members| members.len() == 2);
    first.eventually(&["members", "--output", "json"], two);
    let plan = first.ask(&["label", "plan", "--to", "prod"]);
    assert_ends(&plan, 1, &[]);
    let text = String::from_utf8(plan.stdout).unwrap();
    assert!(text.contains("NOT SAFE YET") && text.contains("n2: does not answer under the label"), "{text}");
}

#[test]
fn watch_commands_print_the_current_state_then_each_change() {
    let agent = Agent::start(GOOD);
    let watch = |arguments: &[&str]| {
        let mut child = agent.command(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        (child, lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap()))
    };
    let (mut kv, mut changes) = watch(&["kv", "watch", "annulus/kv/k", "--output", "json"]);
    assert_eq!(changes.next().unwrap()["value"], Value::Null);
    agent.text(&["kv", "put", "annulus/kv/k", r#"{"a": 1}"#]);
    assert_eq!(changes.next().unwrap()["value"]["a"]["value"], 1);

    let (mut entries, mut changed) = watch(&["kv", "watch", "annulus/kv/k", "--changes"]);
    assert_eq!(changed.next().unwrap()["value"]["a"]["value"], 1);
    agent.text(&["kv", "put", "annulus/kv/k", r#"{"b": 2}"#]);
    let line = changed.next().unwrap();
    assert!(line["partial"] == true && line["value"]["b"]["value"] == 2 && line["value"].get("a").is_none(), "{line}");
    entries.kill().and_then(|()| entries.wait()).unwrap();

    let (mut ring, mut changes) = watch(&["ring", "watch", "ingester", "--output", "json"]);
    assert_eq!(changes.next().unwrap()["instances"][0]["id"], "n1");
    agent.text(&["ring", "forget", "ingester", "n1"]);
    assert!(changes.next().unwrap()["instances"].is_array());

    let (mut table, mut looks) = watch(&["members", "--watch=10ms", "--output", "json"]);
    for _ in 0..3 {
        assert_eq!(looks.next().unwrap()["members"][0]["name"], "n1");
    }
    table.kill().and_then(|()| table.wait()).unwrap();

    drop(agent);
    assert_eq!(kv.wait().unwrap().code(), Some(1));
    assert_eq!(ring.wait().unwrap().code(), Some(1));
}

#[test]
fn problems_output_respects_clicolor_force_and_no_color() {
    let seeds = "join_members: ['127.0.0.1:1'], ready_without_seeds: always";
    let agent = Agent::start(&GOOD.replace("bind_port: 0", &format!("bind_port: 0, {seeds}")));
    let end = Instant::now() + DEADLINE;
    while !text_of(&agent.ask(&["problems"])).contains("seed_unreachable") {
        assert!(Instant::now() < end, "seed_unreachable was not reported");
    }
    let in_colour = |variables: &[(&str, &str)]| {
        let mut command = agent.command(&["problems"]);
        command.env_remove("NO_COLOR").env_remove("CLICOLOR_FORCE").envs(variables.iter().copied());
        command.output().unwrap().stdout.contains(&0x1b)
    };
    // Force colours, to simulate a terminal.
    let forced = ("CLICOLOR_FORCE", "1");
    assert_eq!([&[][..], &[forced], &[forced, ("NO_COLOR", "1")]].map(in_colour), [false, true, false]);
}

#[test]
fn write_commands_require_the_admin_token_when_configured() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("token");
    fs::write(&file, "s3cret\n").unwrap();
    let file = file.to_str().unwrap();
    let config = GOOD.replace("'127.0.0.1:0' }", &format!("'127.0.0.1:0', admin_token_file: '{file}' }}"));
    let agent = Agent::start(&config);
    let put = ["kv", "put", "annulus/kv/k", r#"{"a": 1}"#];
    assert_ends(&agent.ask(&put), 1, &["admin token", "--token-file"]);
    assert_ends(&agent.ask(&["migrate", "flip", "--at", "2999-01-01T00:00:00Z"]), 1, &["admin token"]);
    agent.text(&[&put[..], &["--token-file", file]].concat());
    assert_ends(&agent.ask(&["kv", "get", "annulus/kv/k", "--token-file", "/nonexistent"]), 1, &["token file"]);
}

#[test]
fn unreachable_node_is_reported_in_one_line() {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let url = format!("http://{free}");
    let output = run(&["members", "--node", &url]);
    assert_ends(&output, 1, &["cannot reach the node at http://127.0.0.1:", "--node"]);
    assert_eq!(String::from_utf8_lossy(&output.stderr).lines().count(), 1);
    assert_ends(&run(&["members", "--node", "https://127.0.0.1"]), 1, &["cannot reach"]);
    assert_ends(&run(&["members", "--node", "http://["]), 1, &["is not a URL"]);
}

#[test]
fn port_in_use_is_reported_in_one_line() {
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = holder.local_addr().unwrap().port();
    for (set, expected) in [
        (format!("http.listen=127.0.0.1:{port}"), format!("http.listen 127.0.0.1:{port}: the port is in use")),
        (format!("memberlist.bind_port={port}"), format!("TCP port {port} is in use")),
    ] {
        let (_dir, path) = written(GOOD);
        let output = run(&["agent", "--config", &path, "--log", "off", "--set", &set]);
        assert_ends(&output, 1, &[&expected]);
        assert_eq!(String::from_utf8_lossy(&output.stderr).lines().count(), 1);
    }
}

#[test]
fn an_agent_without_its_admin_token_does_not_start() {
    let (_dir, path) = written(GOOD);
    let output = run(&["agent", "--config", &path, "--log", "off", "--set", "http.admin_token_file=/nonexistent/t"]);
    assert_ends(&output, 1, &["http.admin_token_file /nonexistent/t: "]);
}

#[test]
fn an_agent_whose_node_fails_ends_with_the_cause() {
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (_dir, path) = written(GOOD);
    let join = format!("memberlist.join_members={closed}");
    let sets = [&join, "memberlist.abort_if_cluster_join_fails=true", "memberlist.max_join_retries=1"];
    let mut arguments = vec!["agent", "--config", &path, "--log", "off"];
    arguments.extend(sets.iter().flat_map(|set| ["--set", *set]));
    assert_ends(&run(&arguments), 1, &["the node failed: membership: could not join any seed"]);
}

/// Runs `annulus decode` on this input.
fn decode(arguments: &[&str], input: &[u8]) -> Output {
    let mut command = annulus(&[&["decode", "--output", "json"], arguments].concat());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

fn decoded(arguments: &[&str], input: &[u8]) -> Value {
    serde_json::from_str(&stdout(&decode(arguments, input))).unwrap()
}

/// Returns the bytes of the wire test vector `name`, in hex.
fn golden(name: &str) -> String {
    let path = annulus_testkit::root().join(format!("tests/data/wire/{name}.json"));
    let vector: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    vector["hex"].as_str().unwrap().to_owned()
}

#[test]
fn decode_prints_golden_vectors_as_one_json_object() {
    let alive = decoded(&[], golden("udp-alive-plain").as_bytes());
    assert_eq!((&alive["ok"], &alive["error"]), (&json!(true), &Value::Null));
    let crc = json!({ "layer": "crc", "crc32": &golden("udp-alive-plain")[2..10] });
    assert_eq!(alive["layers"][0], crc);
    assert_eq!(alive["layers"][1]["layer"], "compound");
    let message = &alive["messages"][0];
    assert_eq!((&message["type"], &message["Vsn"]), (&json!("alive"), &json!("010502000000")), "{alive}");
    assert!(message["Node"].is_string() && message["Incarnation"].is_u64() && message["Addr"].is_string(), "{alive}");

    let names = |answer: &Value| -> Vec<String> {
        let layers = answer["layers"].as_array().unwrap();
        layers.iter().map(|layer| layer["layer"].as_str().unwrap().to_owned()).collect()
    };
    let key = ["--key", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="];
    let ping = decoded(&key, golden("udp-ping-enc32-label-compress").as_bytes());
    assert_eq!(ping["layers"][0], json!({ "layer": "label", "label": "lab", "hex": "6c6162" }));
    assert_eq!(names(&ping)[..2], ["label", "encryption"], "{ping}");
    assert_eq!((&ping["layers"][1]["version"], &ping["messages"][0]["type"]), (&json!(1), &json!("ping")));

    let push_pull = decoded(&["--transport", "tcp"], golden("tcp-pushpull-req-label").as_bytes());
    assert_eq!(push_pull["messages"][0]["type"], "push_pull");
    assert!(push_pull["messages"][0]["nodes"][0]["Name"].is_string(), "{push_pull}");
    let reply = decoded(&["--stream", "--reply"], golden("tcp-pushpull-resp-left").as_bytes());
    assert_eq!(reply["messages"][0]["Nodes"], 3, "{reply}");

    let store = decoded(&["--transport", "grafana"], golden("dskit-packet-kv-cas-plain").as_bytes());
    assert_eq!(names(&store)[0], "grafana");
    assert!(store["messages"][0]["kv"]["codec"].is_string(), "{store}");
}

#[test]
fn decode_shows_announcements_requests_and_responses() {
    let shown = |body| {
        let packet = encode_message(&Message::User(Compact { from: "n1".into(), body }.encode()));
        decoded(&["--raw"], &packet)["messages"][0]["announcements"].clone()
    };
    let update = KeyValuePair { key: "ring".into(), codec: "ringDesc".into(), ..KeyValuePair::default() }.to_bytes();
    let id = update_id(&update);
    let text = format!("{id:016x}");

    let announce = shown(CompactMessage::Announce(vec![Announcement { id, size: 800 }]));
    assert_eq!(announce, json!({ "kind": "announce", "from": "n1", "updates": [{ "id": text, "bytes": 800 }] }));
    let fetch = shown(CompactMessage::Fetch(vec![id]));
    assert_eq!(fetch, json!({ "kind": "fetch", "from": "n1", "updates": [{ "id": text }] }));
    let response = shown(CompactMessage::Updates(vec![update]));
    assert_eq!(response["updates"][0]["id"], text);
    assert_eq!(response["updates"][0]["kv"]["key"], "ring");
}

#[test]
fn decode_exits_1_with_the_layer_and_offset_of_rejected_input() {
    let refused = |arguments: &[&str], name: &str, layer: &str, stderr: &str| {
        let output = decode(arguments, golden(name).as_bytes());
        assert_ends(&output, 1, &[stderr]);
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((&answer["ok"], &answer["error"]["layer"]), (&json!(false), &json!(layer)), "{answer}");
        let fields: Vec<_> = answer["error"].as_object().unwrap().keys().cloned().collect();
        assert_eq!(fields, ["layer", "offset", "reason"]);
    };
    refused(&[], "rej-crc-mismatch", "crc", "annulus: crc, byte 1: checksum mismatch: computed ");
    refused(&[], "udp-ping-enc16", "encryption", "annulus: encryption, byte 0: encrypted, and no key was given");
    refused(
        &["--key", "AQIDBAUGBwgJCgsMDQ4PEA=="],
        "udp-ping-enc16",
        "encryption",
        "none of the receiver's keys decrypts the message",
    );
    refused(&["--label", "prod"], "udp-ping-label", "label", "label \"lab\" is not accepted");
    refused(&["--label", "lab"], "udp-ping-plain", "label", "the message has no label, but one is required");
    refused(&[], "rej-unknown-type", "message", "unknown message type");
    refused(&["--transport", "grafana"], "in-dskit-packet-bad-md5", "grafana", "does not match its digest");
}

#[test]
fn decode_reads_hex_or_raw_bytes_from_a_file_or_stdin() {
    let nack = decoded(&[], b"0x0b 81 a5 53 65 71\n4e 6f 2a\n");
    assert_eq!(nack["messages"], json!([{ "type": "nack", "SeqNo": 42 }]));
    assert_eq!(decoded(&[], b"\x0b\x81\xa5SeqNo\x2a"), nack, "binary input is read as raw");
    assert_eq!(decoded(&["--raw"], b"\x0b\x81\xa5SeqNo\x2a"), nack);
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("packet.hex");
    fs::write(&path, "0b81a55365714e6f2a").unwrap();
    assert_eq!(decoded(&[path.to_str().unwrap()], b""), nack);
    let text = annulus(&["decode", path.to_str().unwrap()]).output().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&stdout(&text)).unwrap(), nack, "text output is the same JSON");
    assert!(stdout(&text).lines().count() > 5);

    assert_ends(&decode(&[], b"0b8"), 1, &["\"0b8\" has an odd number of digits", "--raw"]);
    assert_ends(&decode(&[], b"hello"), 1, &["'h' is not a hex digit"]);
    assert_ends(&decode(&[], b""), 1, &["label, byte 0: empty message"]);
    assert_ends(&decode(&["/nonexistent/x"], b""), 1, &["cannot read /nonexistent/x"]);
    assert_ends(&decode(&["--key", "x"], b""), 1, &["--key number 1", "not base64"]);
}

#[test]
fn a_second_signal_ends_an_agent_at_once() {
    let config = GOOD.replace("min_ready_duration: 0s", "min_ready_duration: 0s, final_sleep: 10m");
    let mut agent = Agent::start(&config);
    agent.child.signal("INT");
    agent.wait_for_log(|line| line.contains("leaving; a second signal").then_some(()));
    agent.child.signal("TERM");
    assert_eq!(agent.ends_with(), Some(1));
}

/// Returns the help of a command and all its subcommands, in the order listed.
pub(crate) fn helps(command: &str) -> Vec<(String, String)> {
    let arguments: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
    let help = stdout(&run(&arguments));
    let is_list = |part: &&str| part.lines().next().is_some_and(|line| line.to_lowercase().ends_with("commands:"));
    let listed = help.split("\n\n").filter(is_list).flat_map(str::lines);
    // Names are indented by two spaces. Continuation lines are indented further.
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).filter(|name| !name.is_empty());
    let below: Vec<_> = names.filter(|name| *name != "help").map(|name| format!("{command} {name}")).collect();
    let mut all = vec![(command.trim().to_owned(), help)];
    all.extend(below.iter().flat_map(|command| helps(command)));
    all
}

mod slow {
    use super::*;

    /// Takes 30 seconds, because parity counts only after it has held for ten seconds.
    #[test]
    fn migrate_commands_drive_a_guided_migration_and_log_each_step() {
        let config = format!(
            "{GOOD}kv: {{ store: multi, multi: {{ primary: inmemory, secondary: memberlist }} }}\nmigration: {{ enabled: true, steady_for: 1s }}\n"
        );
        let agent =
            Agent::start(&config.replace("num_tokens: 4", "num_tokens: 4, token_generation_strategy: balanced"));
        agent.eventually(&["migrate", "plan", "--output", "json"], |plan| plan["blockers"] == json!([]));
        let planned = agent.text(&["migrate", "flip", "--dry-run"]);
        assert!(planned.contains("wired → dual → shadow → flipped") && planned.contains("n1"), "{planned}");
        assert!(
            planned.contains("has not changed for 1s") && planned.contains("Set rings[].tokens_file_path"),
            "{planned}"
        );
        assert_eq!(planned, agent.text(&["migrate", "plan"]));
        assert!(
            agent.text(&["migrate", "flip", "--dry-run", "--canary", "5%"]).contains("canaries, which flip first: n1")
        );
        let plan = agent.json(&["migrate", "plan"]);
        assert_eq!(plan["next_steps"], json!(["annulus migrate mirror"]));
        let watched = ["--canary", "5%", "--soak", "10m", "--check", "true", "--check-for", "1m"];
        let watched = agent.json(&[&["migrate", "flip", "--dry-run"][..], &watched].concat());
        assert_eq!(watched["takes_s"], plan["takes_s"].as_u64().unwrap() + 660);
        let too_early = agent.ask(&["migrate", "rollback", "--dry-run"]);
        assert_ends(&too_early, 1, &[]);
        assert!(text_of(&too_early).contains("the target stage cannot be reached"));
        let refused = agent.ask(&["migrate", "flip", "--canary", "zone=nowhere"]);
        assert_ends(&refused, 1, &["no node is in zone nowhere"]);
        let flipped = agent.text(&["migrate", "flip", "--reason", "it is time", "--canary", "5%", "--soak", "1s"]);
        // The command polls, so it may miss short-lived states. The log has every step.
        for part in [
            "shadow → flipped: n1 first",
            "all nodes are at flipped",
            "next: annulus migrate seal\nor: annulus migrate rollback",
        ] {
            assert!(flipped.contains(part), "{flipped}");
        }
        assert_eq!(agent.json(&["migrate", "status"])["primary"], "memberlist");
        // A failing check prevents the flip, and one that fails later rolls it back. With a passing check, the flip
        // stays.
        let refused = agent.ask(&["migrate", "flip", "--check", "echo no such program; false"]);
        assert_ends(&refused, 1, &["nothing was changed: the check already fails", "no such program"]);
        let folder = TempDir::new().unwrap();
        let later =
            format!("mkdir {} 2> /dev/null || {{ echo many errors; false; }}", folder.path().join("first").display());
        let checked = agent.ask(&["migrate", "flip", "--check", &later]);
        assert_ends(&checked, 1, &["the check failed, rolling back", "many errors"]);
        assert_eq!(agent.json(&["migrate", "status"])["primary"], "inmemory");
        agent.text(&["migrate", "flip", "--check", "true", "--check-for", "1s"]);
        assert_eq!(agent.json(&["migrate", "status"])["primary"], "memberlist");
        assert_ends(&agent.ask(&["migrate", "finish"]), 1, &["annulus migrate seal"]);
        let status = agent.text(&["migrate", "status"]);
        assert!(status.contains("flipped: both stores are written, the new one is read"), "{status}");
        agent.text(&["migrate", "seal"]);
        assert_ends(&agent.ask(&["migrate", "rollback"]), 1, &["cannot roll back: the fleet is at sealed"]);
        // A finished migration shows its end time and remaining steps, and no warning about a stale old store.
        let says = |parts: &[&str]| {
            let status = agent.text(&["migrate", "status"]);
            assert!(parts.iter().all(|part| status.contains(part)), "{status}");
            assert!(["STALE", "closed gate", "last error"].iter().all(|alarm| !status.contains(alarm)), "{status}");
        };
        says(&["sealed since 20", "rollback is no longer possible", "left to do", "annulus migrate finish"]);
        agent.text(&["migrate", "finish"]);
        says(&["finished since 20", "the migration is over", "kv.store: memberlist"]);
        assert_eq!(agent.json(&["migrate", "status"])["guided"]["over"], true);
        let log = lines_of(&agent.text(&["migrate", "log", "--verify"])).join("\n");
        let steps = ["n1 wired → dual done in", "n1 shadow → flipped done in", "flipped → shadow"];
        for part in steps.into_iter().chain([", n1 first: it is time", "many errors"]) {
            assert!(log.contains(part), "{part:?} is not in\n{log}");
        }
        assert!(agent.json(&["migrate", "log"])["epochs"][0]["previous"].is_string());
    }

    #[test]
    fn migrate_at_waits_until_its_time_and_dry_run_lists_blockers_unless_overridden() {
        let stores = "kv: { store: multi, multi: { primary: inmemory, secondary: memberlist } }";
        let agent = Agent::start(&format!("{GOOD}{stores}\nmigration: {{ enabled: true, steady_for: 1h }}\n"));
        let takes = |command: &[&str]| agent.json(&[&["migrate"], command].concat())["takes_s"].as_u64().unwrap();
        assert!((3000..3700).contains(&takes(&["plan"])), "the flip waits until the ring is steady");
        assert!(takes(&["backfill", "--dry-run"]) < 600);
        assert!(takes(&["flip", "--dry-run", "--override", "steady=a test"]) < 600);
        assert_ends(&agent.ask(&["migrate", "backfill", "--at", "2020-01-01T00:00:00Z"]), 1, &["--at is in the past"]);
        for when in [&["--at", "2999-01-01T00:00:00Z"][..], &["--dry-run"]] {
            let wrong = |what: &[&str]| agent.ask(&[&["migrate", "flip"], when, what].concat());
            assert_ends(&wrong(&["--canary", "n7"]), 1, &["no live node is named n7"]);
            assert_ends(&wrong(&["--override", "sise=why"]), 1, &["there is no gate sise"]);
        }
        let at = std::time::SystemTime::now() + Duration::from_secs(5);
        let begun =
            agent.ask(&["migrate", "backfill", "--no-wait", "--at", &humantime::format_rfc3339(at).to_string()]);
        assert_ends(&begun, 0, &["begins in"]);
        assert_eq!(agent.json(&["migrate", "watch"])["epoch"]["stage"], "shadow");
        let decided = agent.json(&["migrate", "log"])["epochs"][0]["unix_ms"].as_u64().unwrap();
        assert!(std::time::UNIX_EPOCH + Duration::from_millis(decided + 100) >= at);

        let objects = |plan: &Value| plan["objections"]["n1"]["steady"].is_object();
        let is_only_steady =
            |said: &Value| matches!(&said["blockers"].as_array().unwrap()[..], [one] if one["gate"] == "steady");
        agent.eventually(&["migrate", "plan", "--output", "json"], |plan| objects(plan) && is_only_steady(plan));
        for (command, code) in [(&["flip", "--dry-run"][..], 0), (&["preflight"][..], 1)] {
            let blocked = agent.ask(&[&["migrate"], command, &["--output", "json"]].concat());
            assert!(blocked.status.code() == Some(code) && is_only_steady(&json_of(&blocked)), "{blocked:?}");
        }
        assert!(!objects(&agent.json(&["migrate", "flip", "--dry-run", "--override", "steady=a test"])));
        assert!(!objects(&agent.json(&["migrate", "abort", "--dry-run"])));
        let plan = agent.json(&["migrate", "plan"]);
        // One instance of four tokens, with a heartbeat every 15 seconds.
        assert_eq!(
            (&plan["bytes"], &plan["bytes_per_s"], &plan["owners_moved"]),
            (&json!(100), &json!(6), &json!(0.0))
        );
        for command in ["status", "parity", "preflight", "log"] {
            let said = json_of(&agent.ask(&["migrate", command, "--output", "json"]));
            assert_eq!(said["next_steps"], json!(["annulus migrate flip", "annulus migrate abort"]), "{command}");
        }
    }

    /// Takes ten seconds or more, because Prometheus discovers new targets every five seconds and a rate needs two
    /// scrapes.
    #[tokio::test]
    async fn a_real_prometheus_answers_the_same_queries_for_four_agents_and_a_member_of_dskit() {
        let Some(prometheus) = Prometheus::start("ingester", "groups: []").await else { return };
        let key = format!("-key={RING_KEY}");
        let Some(peer) = DskitPeer::start(&["-id=theirs", "-tokens=4", "-all-metrics", &key]).await else { return };
        let joins = format!("bind_port: 0, transport: tcp, join_members: ['{}']", peer.gossip());
        let config =
            GOOD.replace("bind_port: 0", &joins).replace("num_tokens", "key: ring, heartbeat_period: 1s, num_tokens");
        let agents = ["n1", "n2", "n3", "n4"].map(|id| Agent::start(&config.replace("n1", id)));
        let ours = agents.iter().map(|agent| agent.url.trim_start_matches("http://").to_owned());
        let target = |address: String| Target { instance: address.clone(), namespace: "shop".to_owned(), address };
        prometheus.scrape(&ours.chain([peer.http().to_string()]).map(target).collect::<Vec<_>>());
        for query in DASHBOARD_QUERIES {
            let by_member = format!("count by (instance) ({query})");
            let all_have_it = wait_until(DEADLINE, async || prometheus.query(&by_member).await.len() == 5).await;
            assert!(all_have_it, "{query}, with dskit at {}: {:?}", peer.http(), prometheus.query(query).await);
        }
    }

    /// Takes half a minute: a check has to fail three times, five seconds apart.
    #[tokio::test]
    async fn prometheus_check_query_blocks_or_rolls_back_a_flip() {
        let Some(prometheus) = Prometheus::start("annulus", "groups: []").await else { return };
        let stores = "kv: { store: multi, multi: { primary: inmemory, secondary: memberlist } }";
        let agent = Agent::start(&format!("{GOOD}{stores}\nmigration: {{ enabled: true, steady_for: 1s }}\n"));
        let address = agent.url.trim_start_matches("http://").to_owned();
        prometheus.scrape(&[Target { instance: "n1".to_owned(), namespace: "shop".to_owned(), address }]);
        let flip =
            |query: &str| agent.ask(&["migrate", "flip", "--prometheus", prometheus.url(), "--check-query", query]);
        assert_ends(&flip("rate("), 1, &["nothing was changed", "Prometheus rejected the query"]);
        assert_ends(&flip("1 + 1"), 1, &["nothing was changed", "not a Prometheus instant vector"]);
        assert_ends(&flip("vector(7) > 5"), 1, &["nothing was changed", "1 series, such as 7"]);
        // The check passes until the node has flipped.
        let flipped = flip(r#"multikv_primary_store{store="memberlist"} == 1"#);
        assert_ends(&flipped, 1, &["the check failed, rolling back", "multikv_primary_store"]);
        assert_eq!(agent.json(&["migrate", "status"])["primary"], "inmemory");
    }

    #[test]
    fn agent_serves_client_commands_and_exits_cleanly_on_sigterm() {
        let zones = GOOD.replace("bind_port: 0", "bind_port: 0, zone_aware_routing: { enabled: true, role: bridge }");
        let mut agent = Agent::start(&format!("{zones}{PARTITIONS}"));

        let waited = agent.json(&["wait", "--for", "ready,members=1,instances=ingester:1,primary=memberlist"]);
        assert_eq!((&waited["met"], &waited["missing"]), (&json!(true), &json!([])));
        let late = agent.ask(&["wait", "--for", "members=2", "--timeout", "1ms"]);
        assert_eq!((late.status.code(), &*late.stdout), (Some(1), &b"timed out: n1: 1 of 2 members\n"[..]));

        let folder = TempDir::new().unwrap();
        let bundle = folder.path().join("bundle").display().to_string();
        assert_eq!(agent.json(&["debug", "bundle", "--file", &bundle])["silent"], json!([]));
        assert_ends(&agent.ask(&["debug", "bundle", "--file", &bundle]), 1, &["cannot create"]);
        let lines = fs::read_to_string(&bundle).unwrap();
        let node: Value = serde_json::from_str(lines.lines().nth(1).unwrap()).unwrap();
        assert_eq!(node["answers"]["/api/v1/summary"]["node"], "n1");
        assert!(node["answers"]["/metrics"].as_str().unwrap().contains("# TYPE"));

        let printed = agent.text(&["debug", "bundle", "--file", "-"]);
        let lines: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(lines.len() == 2 && lines[1]["answers"]["/api/v1/summary"]["node"] == "n1", "{printed}");

        let members = agent.json(&["members"]);
        assert_eq!((&members["members"][0]["name"], &members["members"][0]["state"]), (&json!("n1"), &json!("alive")));
        let text = agent.text(&["members"]);
        assert!(text.starts_with("NAME") && text.contains("n1    alive  127.0.0.1:"), "{text}");
        assert!(!agent.text(&["members", "--where", "state=!alive", "--sort", "since"]).contains("n1"));
        assert_ends(&agent.ask(&["members", "--sort", "age"]), 1, &["there is no column \"age\"", "name, state"]);
        assert_eq!((&members["members"][0]["zone"], &members["members"][0]["role"]), (&json!("z"), &json!("bridge")));
        assert!(text.contains("zones: z (live members 1, bridges 1)"), "{text}");

        let ring = agent.json(&["ring", "ingester"]);
        assert_eq!((&ring["name"], &ring["instances"][0]["id"]), (&json!("ingester"), &json!("n1")));
        let text = agent.text(&["ring"]);
        assert!(text.contains("ring ingester") && text.contains("100 %") && text.contains("10.0.0.5:9095"), "{text}");
        assert_ends(&agent.ask(&["ring", "nope"]), 1, &["annulus: there is no ring \"nope\"; this node has: ingester"]);

        let found = agent.json(&["ring", "lookup", "ingester", "tenant-7/a b?&#", "--op", "write_no_extend"]);
        assert_eq!((&found["key"], &found["operation"]), (&json!("tenant-7/a b?&#"), &json!("write_no_extend")));
        assert_eq!(found["instances"][0]["id"], "n1");
        assert!(agent.text(&["ring", "lookup", "ingester", "k"]).contains("n1     ACTIVE  z"));
        assert_eq!(agent.json(&["ring", "lookup", "ingester", "--hash", "0xffffFFFF"])["hash"], u32::MAX);
        assert!(agent.text(&["ring", "lookup", "ingester", "--hash", "12"]).contains("\nhash 12; a request"));
        for hash in ["4294967296", "0x100000000", "-1", "0x", "0x+1", "ff"] {
            assert_ends(&agent.ask(&["ring", "lookup", "ingester", "--hash", hash]), 2, &["0 to 4294967295"]);
        }
        assert_ends(&agent.ask(&["ring", "forget", "ingester", "gone"]), 1, &["there is no instance gone"]);
        assert_ends(&agent.ask(&["ring", "forget", "ingester"]), 2, &["required arguments were not provided"]);
        assert_ends(&agent.ask(&["ring", "forget", "ingester", "n1", "--dry-run"]), 2, &["cannot be used with"]);
        assert!(agent.text(&["ring", "read-only", "ingester"]).contains("accepts reads only"));
        assert!(agent.text(&["ring", "ingester", "--where", "read-only=yes"]).contains("\nn1 "));
        let again = agent.ask(&["ring", "read-only", "ingester"]);
        assert!(
            String::from_utf8_lossy(&again.stderr).contains("warning: the instance accepts writes again"),
            "{again:?}"
        );
        assert_eq!(agent.json(&["ring", "read-only", "ingester", "--off"]), json!({ "read_only": false }));

        agent.eventually(&["partitions", "ingest", "--output", "json"], |ring| {
            ring["partitions"][0]["state"] == "ACTIVE"
        });
        assert!(
            agent.text(&["partitions"]).contains("7          ACTIVE  no      n1"),
            "{}",
            agent.text(&["partitions"])
        );
        let changed = agent.json(&["partitions", "state", "ingest", "7", "inactive"]);
        assert_eq!(changed["partitions"][0]["state"], "INACTIVE");
        agent.text(&["partitions", "lock", "ingest", "7"]);
        let refused = agent.ask(&["partitions", "state", "ingest", "7", "active"]);
        assert_ends(&refused, 1, &["the state of partition 7 is locked"]);
        assert!(agent.text(&["partitions"]).contains("100 %      healthy"), "{}", agent.text(&["partitions"]));
        assert_ends(&agent.ask(&["partitions", "forget", "ingest", "gone"]), 1, &["there is no owner gone"]);
        assert_eq!(agent.json(&["partitions", "forget", "ingest", "n1"]), json!({ "forgotten": true }));

        // Adding a second instance moves about half of the keys, whether the ring comes from a node or a file.
        let plan = agent.text(&["ring", "plan", "ingester", "--add", "n2=z"]);
        assert!(plan.contains(" of all data would be copied, in ") && plan.contains("\nn2        z     0 %"), "{plan}");
        let (_saved, file) = written(&agent.json(&["ring", "ingester", "--tokens"]).to_string());
        let planned =
            |what: &[&str]| json_of(&run(&[&["ring", "plan", "--output", "json", "--file", &file], what].concat()));
        assert_eq!(planned(&["--add", "n2=z"]), agent.json(&["ring", "plan", "ingester", "--add", "n2=z"]));
        assert_eq!(planned(&["--remove", "n1"])["instances"][0]["lost"], 1_u64 << 32);
        assert_ends(
            &agent.ask(&["ring", "plan", "ingester", "--remove", "n9"]),
            1,
            &["there is no instance \"n9\" in this ring"],
        );
        assert_ends(&agent.ask(&["ring", "plan", "ingester"]), 1, &["no change to plan"]);

        let key = "annulus/kv/a b/../c?";
        assert_ends(&agent.ask(&["kv", "get", key]), 1, &["there is no key"]);
        assert!(agent.text(&["kv", "put", key, r#"{"colour": "red"}"#]).starts_with("written, version "));
        let read = agent.json(&["kv", "get", key]);
        assert_eq!((&read["key"], &read["value"]["colour"]["value"]), (&json!(key), &json!("red")));
        assert!(agent.text(&["kv", "get", key]).contains("\"value\": \"red\""));
        assert_ends(&agent.ask(&["kv", "put", key, "{}", "--if-version", "0", "--local"]), 1, &["has version"]);
        assert_ends(&agent.ask(&["kv", "put", key, "{"]), 1, &["VALUE is not JSON"]);
        assert_eq!(agent.text(&["kv", "list", "annulus/"]), format!("{key}\n"));

        let mut put =
            agent.command(&["kv", "put", key, "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        put.stdin.take().unwrap().write_all(br#"{"colour": "blue"}"#).unwrap();
        assert!(put.wait().unwrap().success());
        assert_eq!(agent.json(&["kv", "get", key])["value"]["colour"]["value"], "blue");

        assert_eq!(agent.json(&["kv", "delete", key]), json!({ "deleted": true }));
        assert_eq!(agent.text(&["kv", "list", "annulus/"]), "");

        let status = agent.json(&["migrate", "status"]);
        assert_eq!((&status["phase"], &status["store"]), (&json!("solo"), &json!("memberlist")));
        assert!(agent.text(&["migrate", "status"]).contains("primary  memberlist"));

        agent.child.signal("TERM");
        assert_eq!(agent.ends_with(), Some(0));
        let mut printed = String::new();
        agent.child.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
        assert_eq!(printed, "", "an agent prints nothing but its log");
    }

    #[test]
    fn preflight_treats_unchecked_members_as_blockers_unless_partial() {
        let runtime = RuntimeFile::new(WIRED);
        let config = two_stores(&runtime, "memberlist", "inmemory");
        let first = Agent::start(&config);
        let address = first.json(&["members"])["members"][0]["address"].as_str().unwrap().to_owned();
        let joins = format!("bind_port: 0, join_members: ['{address}']");
        // Runtime files with equal content agree, whatever their paths.
        let copy = RuntimeFile::new(WIRED);
        let second = Agent::start(
            &two_stores(&copy, "memberlist", "inmemory").replace("bind_port: 0", &joins).replace("n1", "n2"),
        );
        // A member whose API cannot be queried, like a dskit member.
        let third = Agent::start(&GOOD.replace("bind_port: 0", &joins).replace("n1", "n3"));
        for agent in [&first, &second, &third] {
            let all = |answer: &Value| answer["rings"][0]["instances"].as_array().is_some_and(|all| all.len() == 3);
            agent.eventually(&["ring", "--output", "json"], all);
            let all = |answer: &Value| answer["members"].as_array().is_some_and(|all| all.len() == 3);
            agent.eventually(&["members", "--output", "json"], all);
        }
        let both = format!("{},{}", first.url, second.url);
        // No instance writes heartbeats in this test, and n3 has no second store.
        let overrides = ["--override", "heartbeats=a test", "--override", "mirroring=a test"];
        let preflight = |nodes: &str, more: &[&str]| {
            run(&[&["migrate", "preflight", "--node", nodes], &overrides[..], more].concat())
        };
        let in_the_way = |output: &Output| -> Vec<String> {
            let report = json_of(output);
            report["in_the_way"].as_array().unwrap().iter().map(|reason| reason.as_str().unwrap().to_owned()).collect()
        };

        let output = preflight(&both, &["--partial", "--output", "json"]);
        assert_ends(&output, 1, &[]);
        for reason in ["n1: mirroring is off", "n2: mirroring is off"] {
            assert!(in_the_way(&output).contains(&reason.to_owned()), "{output:?}");
        }
        runtime.write(MIRROR);
        copy.write(MIRROR);
        let partial = ["migrate", "preflight", "--node", &both, "--partial", "--output", "json"];
        first.eventually(&[&partial[..], &overrides].concat(), |report| report["safe"] == true);
        let text = text_of(&run(&partial[..5]));
        assert!(text.contains("[heartbeats: unknown]\n") && text.contains("n3 [mirroring: closed]\n"), "{text}");
        assert_ends(&preflight(&both, &["--override", "moon=full"]), 2, &["there is no gate moon"]);

        let forgotten = "cluster members not checked: n3";
        let report = json_of(&preflight(&both, &partial[4..]));
        assert_eq!(report["in_the_way"], json!([]));
        assert!(report["warnings"].as_array().unwrap().contains(&json!(forgotten)), "{report}");
        let text = stdout(&preflight(&both, &["--partial"]));
        assert!(
            text.contains("\nsafe: nothing blocks the flip\n") && text.contains(&format!("warning: {forgotten}\n")),
            "{text}"
        );
        assert!(
            text.lines().any(|line| line.starts_with("n1 ")) && text.lines().any(|line| line.starts_with("n2 ")),
            "{text}"
        );

        let output = preflight(&both, &[]);
        assert_ends(&output, 1, &[]);
        let text = text_of(&output);
        assert!(
            text.contains("NOT SAFE YET:\n") && text.contains(forgotten) && text.contains("use --partial"),
            "{text}"
        );

        // Querying one node is not enough either.
        let report = json_of(&preflight(&first.url, &["--output", "json"]));
        let reason = "cluster members not checked: n2, n3";
        assert_eq!(report["safe"], false);
        assert_eq!(
            report["blockers"],
            json!([{ "node": null, "gate": "others", "state": "unknown", "reason": reason }])
        );

        // An explicitly named node that does not respond is a blocker, even in a partial check.
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let output = preflight(&format!("{both},{free}"), &["--partial", "--output", "json"]);
        assert_ends(&output, 1, &[]);
        let reasons = in_the_way(&output);
        assert!(matches!(&reasons[..], [reason] if reason.contains("cannot reach the node at")), "{reasons:?}");
        let output = preflight(&format!("{both},{}", third.url), &["--output", "json"]);
        assert_ends(&output, 1, &[]);
        assert!(in_the_way(&output).iter().any(|reason| reason.contains("has one store")), "{output:?}");

        assert_ends(&run(&["migrate", "parity", "--node", &both]), 1, &["queries one node"]);
    }

    #[test]
    fn help_lists_commands_and_nested_subcommands() {
        let commands: Vec<_> = helps("").into_iter().map(|(command, _)| command).collect();
        for known in ["", "agent", "ring lookup", "migrate preflight", "label plan", "keygen", "keys remove", "decode"]
        {
            assert!(commands.contains(&known.to_owned()), "{known:?} is not in {commands:?}");
        }
        assert!(!commands.iter().any(|command| command.ends_with("help")), "{commands:?}");
    }
}

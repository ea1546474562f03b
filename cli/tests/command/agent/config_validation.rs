//! Configuration mistakes are rejected or warned about before the node looks healthy. Each message gives the key, the
//! reason and the remedy.

#![cfg(unix)]

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use annulus::config::{Config, ConfigError, RingConfig, StoreKind};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::servers::consul::Consul;
use serde_json::Value;
use tempfile::TempDir;

/// The result of `annulus config check`.
struct CheckOutput {
    ok: bool,
    answer: Value,
    stderr: String,
}

impl CheckOutput {
    /// Returns the reasons for a key in the list of errors or warnings.
    fn reasons(&self, list: &str, key: &str) -> Vec<String> {
        let of_key = |found: &&Value| found["key"] == key;
        let reason = |found: &Value| found["reason"].as_str().unwrap().to_owned();
        self.answer[list].as_array().unwrap().iter().filter(of_key).map(reason).collect()
    }
}

/// Runs `annulus config check` on a file containing `text`, with these environment variables and extra arguments. An
/// earlier file supplies a gossip key.
fn check_with(text: &str, environment: &[(&str, &str)], arguments: &[&str]) -> CheckOutput {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("annulus.yaml");
    fs::write(&path, text.replace("$DIR", dir.path().to_str().unwrap())).unwrap();
    let key = dir.path().join("key.yaml");
    fs::write(&key, "memberlist: { encryption_keys: ['MDEyMzQ1Njc4OWFiY2RlZg=='] }").unwrap();
    let mut command = annulus_command();
    command
        .args(["config", "check", "--output", "json", "--config"])
        .arg(key)
        .arg("--config")
        .arg(&path)
        .args(arguments);
    let output =
        command.envs(environment.iter().copied()).current_dir(dir.path()).stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {stderr}"));
    assert_eq!(output.status.success(), answer["ok"] == true, "{stderr}");
    CheckOutput { ok: output.status.success(), answer, stderr }
}

fn check(text: &str) -> CheckOutput {
    check_with(text, &[], &[])
}

const DEADLINE: Duration = Duration::from_secs(60);

const NODE: &str = "node: { id: n1, address: '10.0.0.5:9095' }\n";

#[test]
fn the_check_and_the_agent_give_the_same_error_for_unprotected_gossip() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("annulus.yaml");
    let run = |arguments: &[&str], memberlist: &str| {
        fs::write(&path, format!("{NODE}http: {{ listen: '' }}\nmemberlist: {{ {memberlist} }}")).unwrap();
        annulus_command().args(arguments).arg("--config").arg(&path).stdin(Stdio::null()).output().unwrap()
    };
    let [checked, started] = [&["config", "check"][..], &["agent"]].map(|command| run(command, "bind_port: 0"));
    assert_eq!((checked.status.code(), started.status.code()), (Some(1), Some(1)));
    let error = String::from_utf8(checked.stderr).unwrap();
    let errors: Vec<_> = error.lines().collect();
    assert!(errors.len() == 1 && errors[0].starts_with("memberlist.encryption_keys: "), "{error}");
    assert!(String::from_utf8_lossy(&started.stderr).contains(errors[0]), "{started:?}");
    assert!(run(&["config", "check"], "cluster_label: '', gossip_verify_incoming: false").status.success());
}

#[test]
fn an_unusable_file_fails_the_check_and_an_absent_one_is_listed() {
    assert_refused(&format!("{NODE}http: {{admin_token_file: $DIR}}"), "http.admin_token_file", "not a regular file");
    let said = check(&format!("{NODE}http: {{admin_token_file: $DIR/absent}}"));
    assert!(said.ok && said.stderr.contains("not checked: http.admin_token_file"), "{}", said.stderr);
    assert!(said.reasons("unchecked", "http.admin_token_file")[0].contains("does not exist"));
}

/// Asserts that `key` is rejected with a reason that contains `part`.
#[track_caller]
fn assert_refused(text: &str, key: &str, part: &str) {
    let said = check(text);
    let reasons = said.reasons("problems", key);
    assert!(!said.ok && reasons.iter().any(|reason| reason.contains(part)), "{text}: {}", said.answer);
}

/// Asserts that the file is accepted without warnings.
#[track_caller]
fn assert_good(text: &str) {
    let said = check(text);
    assert!(said.ok && said.answer["warnings"] == serde_json::json!([]), "{text}: {} {}", said.answer, said.stderr);
}

#[test]
fn two_joined_rings_under_one_key_are_refused_with_both_names() {
    let two =
        |first: &str, second: &str| format!("{NODE}rings: [{{name: ingester{first}}}, {{name: compactor{second}}}]\n");
    let said = check(&two("", ""));
    let reasons = said.reasons("problems", "rings[1].key");
    assert!(!said.ok, "{}", said.answer);
    assert!(
        ["`ingester`", "`compactor`", "`collectors/ring`", "key: compactor"].iter().all(|p| reasons[0].contains(p))
    );
    // A read-only ring writes nothing, so it may share a key and use different settings.
    assert_good(&two("", ", join: false, replication_factor: 1"));
    assert_good(&two(", join: false", ", join: false"));
    assert_good(&two("", ", key: compactor"));
    assert_refused(&two("", ", join: false, merge_strategy: dskit"), "rings[1].merge_strategy", "`ingester`");
    // The builder applies the same check.
    let built = Config::builder("n").address("10.0.0.5:1").ring("a").ring("b").build();
    assert!(matches!(built, Err(ConfigError::Invalid(problems)) if problems[0].key == "rings[1].key"));
    let ring = |name: &str| RingConfig::named(name).with(|ring| ring.key = name.to_owned());
    assert!(Config::builder("n").address("10.0.0.5:1").ring_with(ring("a")).ring_with(ring("b")).build().is_ok());
}

#[test]
fn conflicting_paths_ports_and_addresses_are_rejected_naming_both_settings() {
    let rings = |first: &str, second: &str| {
        format!(
            "{NODE}rings: [{{name: a, tokens_file_path: '{first}'}}, {{name: b, key: b, tokens_file_path: '{second}'}}]\n"
        )
    };
    let tokens = "rings[1].tokens_file_path";
    assert_refused(&rings("/d/tokens", "/d/tokens"), tokens, "rings[0].tokens_file_path");
    assert_refused(&rings("/d/tokens", "/d/x/.././/tokens"), tokens, "rings[0].tokens_file_path");
    assert_refused(&rings("$DIR/tokens", "./tokens"), tokens, "rings[0].tokens_file_path");
    assert_good(&rings("/d/tokens.a", "/d/tokens.b"));
    assert_good(&rings("", ""));
    let ring = |path: &str| format!("rings: [{{name: a, tokens_file_path: {path}}}]\n");
    for (rest, key, part) in [
        (
            format!("runtime_config: {{file: /d/r.yaml}}\n{}", ring("/d/r.yaml")),
            "rings[0].tokens_file_path",
            "runtime_config.file[0]",
        ),
        (
            format!("http: {{admin_token_file: /d/t}}\n{}", ring("/d/t")),
            "rings[0].tokens_file_path",
            "http.admin_token_file",
        ),
        (ring("$DIR/annulus.yaml"), "rings[0].tokens_file_path", "the configuration file itself"),
        (
            "runtime_config: {file: ./annulus.yaml}\n".to_owned(),
            "runtime_config.file[0]",
            "the configuration file itself",
        ),
        ("runtime_config: {file: 'a.yaml, ./a.yaml'}\n".to_owned(), "runtime_config.file[1]", "runtime_config.file[0]"),
        (
            "http: {admin_token_file: /d/t}\nkv: {store: consul, consul: {acl_token_file: /d/t}}\n".to_owned(),
            "kv.consul.acl_token_file",
            "http.admin_token_file",
        ),
        ("http: {listen: '0.0.0.0:7946'}\n".to_owned(), "http.listen", "memberlist.bind_port"),
        (
            "memberlist: {bind_addr: 10.0.0.1, bind_port: 8080}\nhttp: {listen: '[::]:8080'}\n".to_owned(),
            "http.listen",
            "memberlist.bind_port",
        ),
        ("memberlist: {bind_addr: '10.0.0.1,10.0.0.1'}\n".to_owned(), "memberlist.bind_addr[1]", "twice"),
        ("memberlist: {bind_addr: '10.0.0.1,0.0.0.0'}\n".to_owned(), "memberlist.bind_addr[1]", "includes the other"),
        (
            "kv: {store: consul, consul: {host: 'localhost:8080'}}\n".to_owned(),
            "kv.consul.host",
            "this node's own http.listen address",
        ),
        ("kv: {prefix: annulus/kv/}\nrings: [{name: a}]\n".to_owned(), "rings[0].key", "annulus/kv/"),
    ] {
        assert_refused(&format!("{NODE}{rest}"), key, part);
    }
    let said = check(&format!(
        "node: {{id: n1, address: '10.0.0.5:9095', data_dir: /d}}\n{}",
        ring("/d/runtime-config.last-good.yaml")
    ));
    assert!(said.reasons("problems", "rings[0].tokens_file_path")[0].contains("node.data_dir"), "{}", said.answer);
    assert_good(&format!("{NODE}memberlist: {{bind_addr: '10.0.0.1,::'}}\nhttp: {{listen: '127.0.0.1:7946'}}\n"));
}

#[test]
fn unexpanded_placeholders_are_rejected_with_the_supported_alternative() {
    for text in [
        "${POD_NAME}",
        "$(POD_NAME)",
        "$POD_NAME",
        "a-{{ .Release.Name }}",
        "%COMPUTERNAME%",
        "<no value>",
        "<nil>",
        "%(ENV_POD)s",
        "<%= pod %>",
        "#{name}",
        "@ID@",
    ] {
        let said = check(&format!("node: {{ id: \"{text}\" }}\n"));
        let reasons = said.reasons("problems", "node.id");
        assert!(!said.ok && reasons[0].contains("ANNULUS__NODE__ID"), "{text}: {}", said.answer);
    }
    for (rest, key) in [
        ("node: {id: n, zone: '${ZONE}'}", "node.zone"),
        ("node: {id: n, address: '$(POD_IP):9095'}", "node.address"),
        ("node: {id: n, data_dir: '${DATA}/annulus'}", "node.data_dir"),
        ("node: {id: n, data_dir: '~/annulus'}", "node.data_dir"),
        ("memberlist: {advertise_addr: '${POD_IP}'}", "memberlist.advertise_addr"),
        ("memberlist: {cluster_label: '${ENV}.mimir'}", "memberlist.cluster_label"),
        ("memberlist: {accepted_labels: [a, '${ENV}']}", "memberlist.accepted_labels[1]"),
        ("memberlist: {join_members: ['a:1', 'dns+${SVC}:7946']}", "memberlist.join_members[1]"),
        ("kv: {prefix: '${ENV}/'}", "kv.prefix"),
        ("kv: {store: consul, consul: {host: '${HOST_IP}:8500'}}", "kv.consul.host"),
        ("rings: [{name: '${RING}', join: false}]", "rings[0].name"),
        ("rings: [{name: a, join: false, key: '${RING}'}]", "rings[0].key"),
        ("rings: [{name: a, join: false, tokens_file_path: '/d/$(POD_NAME)'}]", "rings[0].tokens_file_path"),
        ("rings: [{name: a, join: false, excluded_zones: ['${Z}']}]", "rings[0].excluded_zones[0]"),
        ("runtime_config: {file: '${CONFIG}/r.yaml'}", "runtime_config.file[0]"),
        ("http: {admin_token_file: '$HOME/token'}", "http.admin_token_file"),
    ] {
        let node = if rest.starts_with("node") { "" } else { "node: {id: n}\n" };
        let said = check(&format!("{node}{rest}\n"));
        assert!(!said.ok && !said.reasons("problems", key).is_empty(), "{rest}: {}", said.answer);
    }
    // The check applies to every source of settings.
    let environment = check_with("node: {id: n}\n", &[("ANNULUS__NODE__ID", "$(POD_NAME)")], &[]);
    assert!(!environment.reasons("problems", "node.id").is_empty(), "{}", environment.answer);
    let set = check_with("node: {id: n}\n", &[], &["--set", "node.zone=${ZONE}"]);
    assert!(!set.reasons("problems", "node.zone").is_empty(), "{}", set.answer);
    // For a numeric setting, the error explains why the value is not a number.
    assert_refused(
        "node: {id: n}\nmemberlist: {bind_port: '${PORT}'}\n",
        "memberlist.bind_port",
        "an unexpanded placeholder",
    );
    // A password may contain anything, so this is only a warning, and the value is hidden.
    let secret = check("node: {id: n}\nkv: {store: consul, consul: {acl_token: '${CONSUL_TOKEN}'}}\n");
    assert!(secret.ok && secret.reasons("warnings", "kv.consul.acl_token").len() == 1, "{}", secret.answer);
    assert!(secret.stderr.contains("warning: kv.consul.acl_token") && !secret.stderr.contains("CONSUL_TOKEN}"));
    assert_good("node: {id: 'a$', zone: 'b%'}\nkv: {store: consul, consul: {acl_token: 'pa$$word${x'}}\n");
}

#[test]
fn suspicious_addresses_produce_warnings() {
    for (text, key) in [
        // Peers would connect to their own loopback interface.
        ("node: {id: n, address: '127.0.0.1:9095'}\nrings: [{name: a}]\n", "node.address"),
        ("node: {id: n, address: 'localhost:9095'}\nrings: [{name: a}]\n", "node.address"),
        ("node: {id: n, address: '[::1]:9095'}\nrings: [{name: a}]\nkv: {store: consul}\n", "node.address"),
        ("node: {id: n}\nmemberlist: {advertise_addr: 127.0.0.2}\n", "memberlist.advertise_addr"),
        ("node: {id: n}\nmemberlist: {bind_addr: 127.0.0.1, join_members: 'a:7946'}\n", "memberlist.bind_addr"),
        ("node: {id: n}\nmemberlist: {advertise_addr: 169.254.1.1}\n", "memberlist.advertise_addr"),
        ("node: {id: n}\nmemberlist: {advertise_addr: '2001:db8::1'}\n", "memberlist.advertise_addr"),
        // An IPv6 address without brackets, whose last group looks like a port.
        ("node: {id: n}\nmemberlist: {join_members: ['a:1', 'fd00::1:7946']}\n", "memberlist.join_members[1]"),
        ("node: {id: n}\nmemberlist: {join_members: 10.0.0.1}\n", "memberlist.join_members[0]"),
        ("node: {id: n}\nmemberlist: {bind_port: 7000, join_members: seed}\n", "memberlist.join_members[0]"),
    ] {
        let said = check(text);
        assert!(said.ok && said.reasons("warnings", key).len() == 1, "{text}: {}", said.answer);
        assert!(said.stderr.contains(&format!("warning: {key}: ")), "{}", said.stderr);
    }
    // Loopback addresses are fine for a cluster on one machine.
    let loopback = "node: {id: n, address: '127.0.0.1:9095'}\nrings: [{name: a}]\n";
    assert_good(&format!(
        "{loopback}memberlist: {{bind_addr: 127.0.0.1, bind_port: 0, join_members: '127.0.0.1:7946'}}\n"
    ));
    assert_good(&format!("{loopback}kv: {{store: inmemory}}\n"));
    assert_good(
        "node: {id: n}\nmemberlist: {join_members: ['seed', '10.0.0.1:7946', '[fd00::1]:7946', 'dns+a:7946']}\n",
    );
}

#[test]
fn running_node_reports_config_warnings_as_problems() {
    let config = Config::builder("n1")
        .address("127.0.0.1:9095")
        .bind([127, 0, 0, 1].into(), 0)
        .ring("a")
        .http_listen("")
        // The seed need not respond. It only has to be a remote address.
        .join_members(["192.0.2.1"])
        .build()
        .unwrap();
    let node = annulus::Node::builder(config).start_blocking().unwrap();
    let told: Vec<_> = node.problems().into_iter().filter(|p| p.code == "configuration").map(|p| p.subject).collect();
    assert_eq!(told, ["memberlist.bind_addr", "memberlist.join_members[0]", "node.address"]);
}

#[test]
fn an_error_about_an_item_of_a_list_names_the_item() {
    let bad = "node: {id: n}\nmemberlist: {bind_addr: [10.0.0.1, nonsense]}\n";
    assert_refused(bad, "memberlist.bind_addr[1]", "an interface of this machine, but is the string \"nonsense\"");
}

#[test]
fn durations_in_months_or_years_are_rejected_with_a_hint() {
    for (text, hint) in [("1M", "`1m`"), ("1month", "30d"), ("1y", "30d"), ("2years", "30d")] {
        assert_refused(
            &format!("node: {{id: n}}\nmemberlist: {{leave_timeout: {text}}}\n"),
            "memberlist.leave_timeout",
            hint,
        );
    }
    // The printed configuration can be loaded again.
    let loaded = Config::loader().set("node.id=n").set("memberlist.obsolete_entries_timeout=90d").load().unwrap();
    let row = loaded.rows().into_iter().find(|row| row.key == "memberlist.obsolete_entries_timeout").unwrap();
    assert_eq!(row.value, "90days");
}

#[test]
fn flip_applies_despite_unrelated_yaml_in_the_runtime_file() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("runtime.yaml");
    let config = Config::builder("n1")
        .address("127.0.0.1:9095")
        .bind([127, 0, 0, 1].into(), 0)
        .multi(StoreKind::InMemory, StoreKind::Memberlist)
        .ring("a")
        .http_listen("")
        .runtime_config_file(&file)
        .with(|config| config.runtime_config.period = Duration::from_millis(50))
        .build()
        .unwrap();
    fs::write(&file, "multi_kv_config: {mirror_enabled: true}\n").unwrap();
    let node = annulus::Node::builder(config).start_blocking().unwrap();
    for (primary, text) in [
        ("memberlist", "overrides: {~: {a: 1}}\nmulti_kv_config: {mirror_enabled: true, primary: memberlist}\n"),
        ("inmemory", "? [a, list]\n: a key\nmulti_kv_config: {mirror_enabled: true, primary: inmemory}\n"),
        ("memberlist", "multi_kv_config: {mirror_enabled: true, primary: memberlist}\n---\n- another\n- document\n"),
    ] {
        // Replace the file atomically, as a secret mount does.
        fs::write(dir.path().join("new"), text).unwrap();
        fs::rename(dir.path().join("new"), &file).unwrap();
        let end = Instant::now() + DEADLINE;
        while node.migration().unwrap().primary.as_str() != primary {
            assert!(Instant::now() < end, "{text}: {:?}", node.problems());
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(node.problems().iter().all(|problem| problem.code != "runtime_config_refused"));
    }
}

#[tokio::test]
async fn documented_acl_policy_is_sufficient_and_the_token_file_is_reloaded() {
    let management = "6e6a6f10-0000-4000-8000-000000000001";
    let Some(consul) = Consul::start_acl(management) else { return };
    let client = annulus_testkit::http_client().build().unwrap();
    let manage = async |path: &str, body: Value| {
        let url = format!("{}/v1/acl/{path}", consul.url());
        let request = client.put(&url).header("x-consul-token", management).body(body.to_string());
        let answer = request.send().await.unwrap();
        let status = answer.status();
        let text = answer.text().await.unwrap();
        assert!(status.is_success(), "{status}: {text}");
        serde_json::from_str::<Value>(&text).unwrap_or_default()
    };
    // Use the exact policy from the documentation.
    let page = include_str!("../../../../docs/stores.md");
    let rules = page.split("```hcl\n").nth(1).unwrap().split("```").next().unwrap();
    assert!(rules.contains("key_prefix"), "{rules}");
    manage("policy", serde_json::json!({ "Name": "annulus", "Rules": rules })).await;
    let token = async || {
        let token = manage("token", serde_json::json!({ "Policies": [{ "Name": "annulus" }] })).await;
        (token["AccessorID"].as_str().unwrap().to_owned(), token["SecretID"].as_str().unwrap().to_owned())
    };
    let (old, secret) = token().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), format!("{secret}\n")).unwrap();
    let config = Config::builder("n1")
        .address("10.0.0.5:9095")
        .store(StoreKind::Consul)
        .consul_host(consul.host())
        .ring_with(RingConfig::named("a").with(|ring| ring.heartbeat_period = Duration::from_secs(1)))
        .http_listen("")
        .with(|config| config.kv.consul.acl_token_file = file.path().display().to_string())
        .build()
        .unwrap();
    let node = annulus::Node::builder(config).start().await.unwrap();
    tokio::time::timeout(DEADLINE, node.ring("a").unwrap().wait_for_instances(1)).await.unwrap().unwrap();
    // Rotate the token and revoke the old one.
    let (_, secret) = token().await;
    fs::write(file.path(), secret).unwrap();
    let url = format!("{}/v1/acl/token/{old}", consul.url());
    assert!(client.delete(url).header("x-consul-token", management).send().await.unwrap().status().is_success());
    let end = Instant::now() + DEADLINE;
    // Each prefix has its own policy. Both are writable, and nothing else is.
    while node.store().list("annulus/kv/").await.is_err() || node.store().delete("annulus/kv/x").await.is_err() {
        assert!(Instant::now() < end, "{:?}", node.problems());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let report = node.leave().await;
    assert!(report.unfinished.is_empty(), "{report:?}");
}

#[test]
fn valid_but_likely_unintended_settings_produce_warnings() {
    let warned = |text: &str, key: &str, part: &str| {
        let said = check(text);
        let reasons = said.reasons("warnings", key);
        assert!(said.ok && reasons.iter().any(|reason| reason.contains(part)), "{text}: {}", said.answer);
    };
    warned("node: {id: n, address: '10.0.0.5:7946'}\n", "node.address", "is the gossip port");
    let seeds = "memberlist: {join_members: ['10.0.0.6:7946']}\n";
    warned(&format!("{NODE}{seeds}kv: {{store: inmemory}}\n"), "memberlist.join_members", "joins no cluster");
    assert_good(&format!("{NODE}{seeds}"));
    // 30s is the value that Mimir and Loki use.
    let kept = |timeout: &str| format!("{NODE}memberlist: {{obsolete_entries_timeout: {timeout}}}\n");
    warned(&kept("30s"), "memberlist.obsolete_entries_timeout", "two push/pulls (1m)");
    assert_good(&kept("1m"));
    assert_good(&kept("0s"));
}

mod slow {
    use super::*;

    #[test]
    fn undialable_addresses_are_rejected_in_every_address_setting() {
        for ip in ["0.0.0.0", "0.0.0.1", "::", "::ffff:0.0.0.0", "224.0.0.1", "ff02::1", "255.255.255.255", "fe80::1"] {
            let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
            let node = "node: {id: n}\n";
            assert_refused(
                &format!("{node}memberlist: {{advertise_addr: '{ip}'}}\n"),
                "memberlist.advertise_addr",
                "address",
            );
            assert_refused(&format!("node: {{id: n, address: '{host}:9095'}}\n"), "node.address", "address");
            for seed in [format!("{host}:7946"), format!("dns+{host}:7946"), ip.to_owned()] {
                let seeds = format!("{node}memberlist: {{join_members: ['a:1', '{seed}']}}\n");
                assert_refused(&seeds, "memberlist.join_members[1]", "address");
            }
            assert_refused(
                &format!("{node}kv: {{store: consul, consul: {{host: '{host}:8500'}}}}\n"),
                "kv.consul.host",
                "address",
            );
            let etcd = format!("{node}kv: {{store: etcd, etcd: {{endpoints: ['{host}:2379']}}}}\n");
            assert_refused(&etcd, "kv.etcd.endpoints[0]", "address");
        }
        for (rest, key, part) in [
            ("node: {id: n, address: '127.1:9095'}", "node.address", "neither a host name nor an IP address"),
            ("node: {id: n, address: '0:9095'}", "node.address", "neither a host name nor an IP address"),
            ("node: {id: n, address: '10.0.0.256:9095'}", "node.address", "neither a host name nor an IP address"),
            ("memberlist: {advertise_addr: '::ffff:10.0.0.1'}", "memberlist.advertise_addr", "10.0.0.1"),
            // Without this check, startup would fail with `Invalid argument (os error 22)`.
            ("memberlist: {bind_addr: 'fe80::1'}", "memberlist.bind_addr[0]", "link-local"),
            ("memberlist: {bind_addr: [10.0.0.1, 'ff02::1']}", "memberlist.bind_addr[1]", "multicast"),
            ("http: {listen: '[fe80::1]:8080'}", "http.listen", "link-local"),
            ("http: {listen: '224.0.0.1:8080'}", "http.listen", "multicast"),
        ] {
            let node = if rest.starts_with("node") { "" } else { "node: {id: n}\n" };
            assert_refused(&format!("{node}{rest}\n"), key, part);
        }
    }
}

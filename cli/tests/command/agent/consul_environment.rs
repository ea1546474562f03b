//! The `CONSUL_*` variables take effect only with `kv.consul.use_environment`. They are set only for child processes.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use annulus_dskit::convert::{Converter, Program};
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::faults::proxy::FaultProxy;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::wait_until;
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);
const ENABLED: &str = "kv.consul.use_environment=true";

fn annulus(arguments: &[&str], settings: &[&str], variables: &[(&str, &str)]) -> (Command, TempDir) {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("annulus.yaml");
    std::fs::write(&file, "kv: {store: consul}\n").unwrap();
    let common = ["node.id=n1", "node.address=10.0.0.1:9095", "http.listen=127.0.0.1:0", "rings.0.name=ring"];
    let mut command = annulus_command();
    command.args(arguments).arg("--config").arg(file);
    command.args(common.iter().chain(settings).flat_map(|setting| ["--set", *setting]));
    command.envs(variables.iter().copied()).stdin(Stdio::null());
    (command, directory)
}

/// Runs a `config` subcommand. Returns its standard output followed by its standard error.
fn config(subcommand: &str, settings: &[&str], variables: &[(&str, &str)]) -> String {
    let (mut command, _directory) = annulus(&["config", subcommand], settings, variables);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.success() && !text.contains("hunter2"), "{text}");
    text
}

fn agent(settings: &[&str], variables: &[(&str, &str)]) -> (ChildGuard, TempDir) {
    let (mut command, directory) = annulus(&["agent"], settings, variables);
    (command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap().into(), directory)
}

#[test]
fn ignored_variables_cause_a_warning() {
    let variables = [("CONSUL_HTTP_TOKEN", "hunter2"), ("CONSUL_NAMESPACE", "team"), ("CONSUL_PARTITION", "")];
    let text = config("check", &[], &variables);
    assert!(text.contains("are ignored: CONSUL_HTTP_TOKEN, CONSUL_NAMESPACE."), "{text}");
    assert!(!config("print", &[], &variables).contains("team"));
    let overridden = ["kv.consul.acl_token=other", "kv.consul.namespace=other"];
    for settings in [&[ENABLED][..], &["kv.store=inmemory"], &overridden] {
        let text = config("check", settings, &variables);
        assert!(!text.contains("CONSUL_"), "{settings:?}: {text}");
    }
}

#[test]
fn settings_override_variables_and_the_origin_is_printed() {
    let variables = [("CONSUL_HTTP_TOKEN", "hunter2"), ("CONSUL_NAMESPACE", "team"), ("CONSUL_PARTITION", "west")];
    let text = config("print", &[ENABLED, "kv.consul.partition=east"], &variables);
    for part in ["CONSUL_HTTP_TOKEN", "CONSUL_NAMESPACE", "\"team\"", "\"east\""] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let text = config("print", &[ENABLED, "kv.consul.acl_token=other"], &variables);
    assert!(!text.contains("CONSUL_HTTP_TOKEN"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_authenticates_with_the_token_and_prefers_the_token_file() {
    let token = "8f5c1b0e-6f0a-4a4e-9d55-0c1c2d3e4f50";
    let Some(consul) = Consul::start_acl(token) else { return };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{token}\n")).unwrap();
    let host = format!("kv.consul.host={}", consul.host());
    let with_file = [("CONSUL_HTTP_TOKEN", "wrong"), ("CONSUL_HTTP_TOKEN_FILE", file.path().to_str().unwrap())];
    for (prefix, variables) in [("token", &[("CONSUL_HTTP_TOKEN", token)][..]), ("file", &with_file)] {
        let _agent = agent(&[ENABLED, &host, &format!("kv.prefix={prefix}/")], variables);
        let path = format!("/v1/kv/{prefix}/ring?token={token}");
        let registered = async || consul.request("GET", &path, b"").contains("ModifyIndex");
        assert!(wait_until(DEADLINE, registered).await, "{prefix}: {}", consul.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_sends_the_variables_only_if_enabled() {
    let Some(consul) = Consul::start() else { return };
    let variables = [("CONSUL_HTTP_TOKEN", "hunter2"), ("CONSUL_NAMESPACE", "team"), ("CONSUL_PARTITION", "west")];
    for enabled in [false, true] {
        let proxy = FaultProxy::start(consul.addr()).await;
        let settings = [format!("kv.consul.host={}", proxy.host()), format!("kv.consul.use_environment={enabled}")];
        let _agent = agent(&[&settings[0], &settings[1]], &variables);
        assert!(wait_until(DEADLINE, async || !proxy.requests().is_empty()).await);
        let request = proxy.requests().remove(0);
        for part in ["x-consul-token: hunter2", "ns=team", "partition=west"] {
            assert_eq!(request.contains(part), enabled, "{part}: {request}");
        }
    }
}

#[test]
fn the_converter_enables_the_variables_if_consul_is_used() {
    for (store, enabled) in [
        ("{store: consul}", true),
        ("{store: multi, multi: {primary: memberlist, secondary: consul}}", true),
        ("{store: memberlist}", false),
    ] {
        let input = format!("ingester: {{ring: {{kvstore: {store}}}}}\n");
        let yaml = Converter::new(Program::Mimir).text(input).convert().unwrap().yaml;
        assert_eq!(yaml.contains("use_environment: true"), enabled, "{yaml}");
    }
}

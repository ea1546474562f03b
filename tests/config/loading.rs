//! Tests configuration loading. An invalid configuration is rejected at startup with the location, the key and a fix.
//! The environment overrides the file, and `--set` overrides both. Secrets are never printed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus::config::{
    ByteSize, Config, ConfigError, FileError, Loaded, Loader, MultiKvConfig, Origin, Profile, RingConfig,
    RuntimeConfig, StoreKind, StoreName,
};
use annulus::internal::configuration_reference;
use annulus::internal::runtime::RuntimeError;
use annulus_dskit::convert::{Converter, Program};
use proptest::prelude::*;
use tempfile::TempDir;

const MINIMAL: &str = "node: { id: n1, address: '10.0.0.5:9095' }\n";

/// Every configuration key of the interface contract.
const ALL_KEYS: &str = r#"
node: { id: ingester-1, zone: zone-a, address: 10.0.0.5:9095 }
memberlist:
  transport: udp
  bind_addr: [0.0.0.0]
  bind_port: 7946
  advertise_addr: ""
  advertise_port: 0
  join_members: [dns+gossip.ns.svc:7946]
  rejoin_interval: 30s
  min_join_backoff: 1s
  max_join_backoff: 1m
  max_join_retries: 10
  abort_if_cluster_join_fails: false
  cluster_label: prod.mimir
  cluster_label_verification_disabled: false
  accepted_labels: []
  encryption_keys: []
  gossip_verify_incoming: true
  gossip_verify_outgoing: true
  compression: none
  profile: lan
  gossip_interval: 200ms
  gossip_nodes: 3
  retransmit_factor: 4
  pull_push_interval: 30s
  gossip_to_dead_nodes_time: 30s
  left_ingesters_timeout: 5m
  leave_timeout: 20s
  cidrs_allowed: []
  tls_enabled: false
  tls_cert_path: ""
  tls_key_path: ""
  tls_ca_path: ""
  tls_server_name: ""
kv:
  store: memberlist
  prefix: collectors/
  consul: { host: localhost:8500, acl_token: "", acl_token_file: "", consistent_reads: false, watch_rate_limit: 1, watch_burst_size: 1 }
  etcd: { endpoints: [], username: "", password: "", tls_enabled: false, tls_cert_path: "", tls_key_path: "",
          tls_ca_path: "", tls_server_name: "", dial_timeout: 10s, max_retries: 10 }
  multi: { primary: consul, secondary: memberlist, mirror_enabled: false, mirror_timeout: 2s }
rings:
  - { name: ingester, key: ring, join: true, replication_factor: 3, zone_awareness_enabled: true, num_tokens: 128,
      tokens_file_path: "", token_generation_strategy: random, heartbeat_period: 15s, heartbeat_timeout: 1m,
      observe_period: 0s, join_after: 0s, min_ready_duration: 15s, final_sleep: 0s, unregister_on_shutdown: true,
      excluded_zones: [], merge_strategy: lattice, auto_forget_unhealthy_periods: 0 }
runtime_config: { file: [runtime.yaml], period: 10s }
migration: { enabled: false, teardown: false }
http: { listen: 127.0.0.1:8080, admin_token_file: "" }
"#;

/// Creates a temporary directory that contains one file.
fn written(name: &str, text: &str) -> (TempDir, PathBuf) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(name);
    fs::write(&path, text).unwrap();
    (dir, path)
}

fn load_yaml(text: &str) -> Result<Loaded, ConfigError> {
    let (_dir, path) = written("annulus.yaml", text);
    Config::loader().file(path).load()
}

fn sets(assignments: &[&str]) -> Result<Loaded, ConfigError> {
    let start = Config::loader().set("node.id=n1").set("node.address=10.0.0.5:9095");
    assignments.iter().fold(start, |loader: Loader, set| loader.set(*set)).load()
}

/// Loads with these `--set` assignments and returns the keys of the reported problems.
fn problems(assignments: &[&str]) -> Vec<String> {
    match sets(assignments) {
        Err(ConfigError::Invalid(problems)) => problems.into_iter().map(|problem| problem.key).collect(),
        other => panic!("expected problems, got {other:?}"),
    }
}

#[test]
fn config_with_all_keys_loads_the_expected_values() {
    let config = load_yaml(ALL_KEYS).unwrap().config;
    let mut expected = Config::default();
    expected.node.id = "ingester-1".to_owned();
    expected.node.zone = "zone-a".to_owned();
    expected.node.address = "10.0.0.5:9095".to_owned();
    expected.memberlist.join_members = vec!["dns+gossip.ns.svc:7946".to_owned()];
    expected.memberlist.cluster_label = "prod.mimir".to_owned();
    expected.memberlist.gossip_interval = Some(Duration::from_millis(200));
    expected.memberlist.gossip_nodes = Some(3);
    expected.memberlist.retransmit_factor = Some(4);
    expected.memberlist.pull_push_interval = Some(Duration::from_secs(30));
    expected.memberlist.gossip_to_dead_nodes_time = Some(Duration::from_secs(30));
    expected.rings = vec![RingConfig::named("ingester").with(|ring| ring.zone_awareness_enabled = true)];
    expected.runtime_config.file = vec!["runtime.yaml".to_owned()];
    expected.http.listen = "127.0.0.1:8080".to_owned();
    // All other values in `ALL_KEYS` are the defaults.
    assert_eq!(config, expected);
}

#[test]
fn presets_are_overridden_by_set_and_environment() {
    let loader = || Config::loader().set("node.id=n1").preset("http.listen=127.0.0.1:8080");
    let listen = |loader: annulus::config::Loader| loader.load().unwrap().config.http.listen;
    assert_eq!(listen(loader()), "127.0.0.1:8080");
    assert_eq!(listen(loader().set("http.listen=")), "", "an explicit empty value overrides the preset");
    assert_eq!(listen(loader().environment_from([("ANNULUS__HTTP__LISTEN", "[::1]:1")])), "[::1]:1");
}

#[test]
fn toml_json_and_yaml_load_the_same_config() {
    let yaml =
        "node: {id: a}\nmemberlist: {bind_port: 7000, join_members: 'x:1,y:2'}\nrings: [{name: r, join: false}]\n";
    let toml = "node.id = 'a'\n[memberlist]\nbind_port = 7000\njoin_members = ['x:1', 'y:2']\n[[rings]]\nname = 'r'\njoin = false\n";
    let json = r#"{"node":{"id":"a"},"memberlist":{"bind_port":7000,"join_members":["x:1","y:2"]},"rings":[{"name":"r","join":false}]}"#;
    let configs: Vec<Config> = [("a.yaml", yaml), ("a.toml", toml), ("a.json", json), ("a.YML", yaml)]
        .iter()
        .map(|(name, text)| {
            let (_dir, path) = written(name, text);
            Config::loader().file(path).load().unwrap().config
        })
        .collect();
    assert!(configs.windows(2).all(|pair| pair[0] == pair[1]));
    assert_eq!(configs[0].memberlist.join_members, ["x:1", "y:2"]);
    assert_eq!(configs[0].ring("r").unwrap().num_tokens, 128);
}

#[test]
fn precedence_is_set_then_environment_then_files_then_defaults() {
    let (_dir, path) =
        written("a.yaml", &format!("{MINIMAL}memberlist: {{bind_port: 1, advertise_port: 1, max_join_retries: 1}}\n"));
    // The order of the calls does not matter.
    let loaded = Config::loader()
        .set("memberlist.max_join_retries=3")
        .environment_from([
            ("ANNULUS__MEMBERLIST__ADVERTISE_PORT", "2"),
            ("ANNULUS__MEMBERLIST__MAX_JOIN_RETRIES", "2"),
            ("ANNULUS_LOG", "not ours"),
        ])
        .file(&path)
        .load()
        .unwrap();
    let m = &loaded.config.memberlist;
    assert_eq!((m.bind_port, m.advertise_port, m.max_join_retries, m.leave_timeout.as_secs()), (1, 2, 3, 20));
    let origin = |key: &str| loaded.origins.get(key).unwrap().clone();
    assert_eq!(origin("memberlist.bind_port"), Origin::File(path.clone()));
    assert_eq!(
        origin("memberlist.advertise_port"),
        Origin::Environment("ANNULUS__MEMBERLIST__ADVERTISE_PORT".to_owned())
    );
    assert_eq!(origin("memberlist.max_join_retries"), Origin::Set);
    assert_eq!(origin("memberlist.leave_timeout"), Origin::Default);
    assert_eq!(origin("node.id"), Origin::File(path));
}

#[test]
fn later_file_overrides_earlier_file_and_replaces_lists() {
    let (_a, first) = written(
        "a.yaml",
        &format!("{MINIMAL}memberlist: {{join_members: [a, b], bind_port: 1}}\nrings: [{{name: x}}]\n"),
    );
    let (_b, second) = written("b.toml", "[memberlist]\njoin_members = ['c']\n[[rings]]\nname = 'y'\n");
    let loaded = Config::loader().file(&first).file(&second).load().unwrap();
    assert_eq!(loaded.config.memberlist.join_members, ["c"]);
    assert_eq!(loaded.config.memberlist.bind_port, 1);
    assert_eq!(loaded.config.rings, [RingConfig::named("y")]);
    assert_eq!(loaded.origins.get("memberlist.join_members"), Some(&Origin::File(second.clone())));
    assert_eq!(loaded.origins.get("rings[0].name"), Some(&Origin::File(second)));
    assert_eq!(loaded.origins.get("rings[0].num_tokens"), Some(&Origin::Default));
}

#[test]
fn environment_variables_set_lists_numbers_and_indexed_rings() {
    let (_dir, path) = written("a.yaml", &format!("{MINIMAL}rings: [{{name: a}}, {{name: b, key: b}}]\n"));
    let loaded = Config::loader()
        .file(path)
        .environment_from([
            ("ANNULUS__MEMBERLIST__JOIN_MEMBERS", "a:1, b:2,"),
            ("ANNULUS__MEMBERLIST__BIND_ADDR", "10.0.0.1,::1"),
            ("ANNULUS__MEMBERLIST__UDP_BUFFER_SIZE", "1KiB"),
            ("ANNULUS__MEMBERLIST__PROBE_INTERVAL", ""),
            ("ANNULUS__KV__CONSUL__WATCH_RATE_LIMIT", "0.5"),
            ("ANNULUS__KV__CONSUL__CONSISTENT_READS", "TRUE"),
            ("ANNULUS__RINGS__1__NUM_TOKENS", "64"),
            ("ANNULUS__NODE__ID", "true"),
        ])
        .load()
        .unwrap();
    let config = &loaded.config;
    assert_eq!(config.memberlist.join_members, ["a:1", "b:2"]);
    assert_eq!(config.memberlist.bind_addr, ["10.0.0.1".parse::<std::net::IpAddr>().unwrap(), "::1".parse().unwrap()]);
    assert_eq!(config.memberlist.udp_buffer_size, Some(ByteSize(1024)));
    assert_eq!(config.memberlist.probe_interval, None);
    assert_eq!((config.kv.consul.watch_rate_limit, config.kv.consul.consistent_reads), (0.5, true));
    assert_eq!((config.rings[0].num_tokens, config.rings[1].num_tokens), (128, 64));
    assert_eq!(config.node.id, "true");
    let origin = Origin::Environment("ANNULUS__RINGS__1__NUM_TOKENS".to_owned());
    assert_eq!(loaded.origins.get("rings[1].num_tokens"), Some(&origin));
}

#[test]
fn rings_can_be_made_by_index_but_not_with_gaps() {
    let config = sets(&["rings.0.name=a", "rings[1].name=b", "rings[1].join=false"]).unwrap().config;
    assert_eq!(config.rings, [RingConfig::named("a"), RingConfig::named("b").with(|ring| ring.join = false)]);
    assert_eq!(problems(&["rings.1.name=b"]), ["rings[0]"]);
    assert!(matches!(sets(&["rings.99999999.name=b"]), Err(ConfigError::UnknownKey { .. })));
    assert!(matches!(sets(&["rings.x.name=b"]), Err(ConfigError::UnknownKey { .. })));
}

#[test]
fn unknown_key_is_rejected_with_its_origin_and_a_suggestion() {
    let (_dir, path) = written("a.yaml", "memberlist:\n  bind_prot: 1\n");
    let error = Config::loader().file(&path).load().unwrap_err();
    let expected = ConfigError::UnknownKey {
        origin: Origin::File(path.clone()),
        key: "memberlist.bind_prot".to_owned(),
        suggestion: Some("memberlist.bind_port".to_owned()),
    };
    assert_eq!(error, expected);
    assert_eq!(
        error.to_string(),
        format!("file {}: unknown key `memberlist.bind_prot`, did you mean `memberlist.bind_port`?", path.display())
    );
    for (text, key, suggestion) in [
        ("membrelist: {}", "membrelist", Some("memberlist")),
        (
            "rings: [{name: a}, {replication_facto: 2}]",
            "rings[1].replication_facto",
            Some("rings[].replication_factor"),
        ),
        ("kv: {consul: {hots: x}}", "kv.consul.hots", Some("kv.consul.host")),
        ("kv: {acl_token: x}", "kv.acl_token", Some("kv.consul.acl_token")),
        ("node.id: x", "node.id", Some("node: { id: … }")),
        ("zzzzzzzzzz: 1", "zzzzzzzzzz", None),
    ] {
        match load_yaml(text) {
            Err(ConfigError::UnknownKey { key: k, suggestion: s, .. }) => {
                assert_eq!((k.as_str(), s.as_deref()), (key, suggestion), "{text}");
            }
            other => panic!("{text}: {other:?}"),
        }
    }
    let from_environment = Config::loader().environment_from([("ANNULUS__MEMBERLIST__LABEL", "x")]).load();
    assert!(matches!(from_environment, Err(ConfigError::UnknownKey { origin: Origin::Environment(_), .. })));
    assert!(matches!(sets(&["nonsense"]), Err(ConfigError::BadSet { .. })));
    assert!(matches!(sets(&["=1"]), Err(ConfigError::BadSet { .. })));
}

#[test]
fn grafana_config_keys_are_rejected_with_the_annulus_equivalent() {
    for (text, key, part) in [
        ("memberlist: {compression_enabled: false}", "memberlist.compression_enabled", "memberlist.compression"),
        ("rings: [{name: a, instance_id: b}]", "rings[0].instance_id", "node.id"),
        ("kvstore: {store: consul}", "kvstore", "`kv`"),
        ("ingester: {}", "ingester", "annulus config convert"),
    ] {
        let Err(ConfigError::OtherName { key: found, instead, .. }) = load_yaml(text) else { panic!("{text}") };
        assert!(found == key && instead.contains(part), "{text}: {instead}");
    }
}

#[test]
fn yaml_merge_keys_and_x_prefixed_extension_keys_are_supported() {
    let text = "x-ring: &ring { num_tokens: 16, heartbeat_period: 5s }\n\
                node: { id: n, address: '10.0.0.5:9095', x-owner: me }\n\
                rings:\n  - { <<: *ring, name: a }\n  - { <<: *ring, name: b, key: b, num_tokens: 32 }\n";
    let rings = load_yaml(text).unwrap().config.rings;
    assert_eq!(rings.iter().map(|ring| ring.num_tokens).collect::<Vec<_>>(), [16, 32]);
    assert!(rings.iter().all(|ring| ring.heartbeat_period == Duration::from_secs(5)));
}

#[test]
fn environment_variables_in_files_are_expanded_only_when_enabled() {
    let text = "node: { id: '${POD}', address: '${IP:-10.0.0.5}:9095' }\nmemberlist: { bind_port: ${PORT}, join_members: [${SEED}] }\n";
    let (_dir, path) = written("a.yaml", text);
    let load = |pod: Option<&str>| {
        let variables = [("PORT", "7000"), ("SEED", "a:1")].into_iter().chain(pod.map(|pod| ("POD", pod)));
        Config::loader().file(&path).expand_env_from(variables).load()
    };
    let config = load(Some("ingester-7")).unwrap().config;
    assert_eq!((config.node.id.as_str(), config.node.address.as_str()), ("ingester-7", "10.0.0.5:9095"));
    assert_eq!((config.memberlist.bind_port, config.memberlist.join_members), (7000, vec!["a:1".to_owned()]));
    let missing = load(None).unwrap_err().to_string();
    assert!(missing.contains("line 1") && missing.contains("POD is not set"), "{missing}");
    let unasked = load_yaml("node: { id: '${POD}' }").unwrap_err().to_string();
    assert!(unasked.contains("--expand-env") && unasked.contains("ANNULUS__NODE__ID"), "{unasked}");
}

#[test]
fn parse_error_after_expansion_names_the_variable_but_hides_its_value() {
    let text = "node: { id: n, address: '10.0.0.5:${PORT}' }\nkv:\n  consul:\n    acl_token: ${TOKEN}\n";
    let load = |text: &str, token: &str| {
        let (_dir, path) = written("a.yaml", text);
        Config::loader().file(&path).expand_env_from([("PORT", "9095"), ("TOKEN", token)]).load()
    };
    for token in ["s3cret: more", "\"s3cret", "*s3cret"] {
        let error = load(text, token).unwrap_err().to_string();
        assert!(error.contains("line 4: ") && error.contains("variable TOKEN"), "{error}");
        assert!(!error.contains("s3cret"), "{error}");
        load(&text.replace("${TOKEN}", "'${TOKEN}'"), token).unwrap();
    }
    let error = load(&format!("{text}more: [\n"), "*s3cret").unwrap_err().to_string();
    assert!(!error.contains("TOKEN") && !error.contains("s3cret"), "{error}");
}

#[test]
fn bind_addr_accepts_an_interface_name() {
    if cfg!(target_os = "linux") {
        let bound =
            load_yaml(&format!("{MINIMAL}memberlist: {{bind_addr: [lo]}}\n")).unwrap().config.memberlist.bind_addr;
        assert_eq!(bound, [std::net::IpAddr::from([127, 0, 0, 1])]);
    }
}

#[test]
fn wrong_value_type_is_rejected_with_the_key_and_actual_value() {
    for (text, key, got) in [
        ("memberlist: {bind_port: many}", "memberlist.bind_port", "the string \"many\""),
        ("memberlist: {bind_port: 70000}", "memberlist.bind_port", "the number 70000"),
        ("memberlist: {bind_port: 80.0}", "memberlist.bind_port", "the number 80.0"),
        ("memberlist: {bind_port: -1}", "memberlist.bind_port", "the number -1"),
        ("memberlist: {bind_port: '1.000'}", "memberlist.bind_port", "the string \"1.000\""),
        ("memberlist: {tls_enabled: 'maybe'}", "memberlist.tls_enabled", "the string \"maybe\""),
        ("memberlist: {leave_timeout: 20}", "memberlist.leave_timeout", "the number 20"),
        ("memberlist: {leave_timeout: soon}", "memberlist.leave_timeout", "the string \"soon\""),
        ("memberlist: {udp_buffer_size: 1400bytes}", "memberlist.udp_buffer_size", "the string \"1400bytes\""),
        ("memberlist: {bind_addr: [10.0.0.1, localhost]}", "memberlist.bind_addr[1]", "the string \"localhost\""),
        ("memberlist: {bind_addr: 10.0.0.1 10.0.0.2}", "memberlist.bind_addr[0]", "the string \"10.0.0.1 10.0.0.2\""),
        ("memberlist: {join_members: [1]}", "memberlist.join_members[0]", "the number 1"),
        ("memberlist: {bind_addr: 5}", "memberlist.bind_addr", "the number 5"),
        ("memberlist: {profile: WLAN}", "memberlist.profile", "the string \"WLAN\""),
        ("memberlist: 5", "memberlist", "the number 5"),
        ("kv: {store: redis}", "kv.store", "the string \"redis\""),
        ("kv: {consul: localhost}", "kv.consul", "the string \"localhost\""),
        ("kv: {consul: {acl_token: 12345}}", "kv.consul.acl_token", "a value of another type"),
        ("kv: {consul: {watch_rate_limit: .nan}}", "kv.consul.watch_rate_limit", "the number NaN"),
        ("node: {id: 12}", "node.id", "the number 12"),
        ("rings: {name: x}", "rings", "a section"),
        ("rings: [x]", "rings[0]", "the string \"x\""),
    ] {
        match load_yaml(text) {
            Err(ConfigError::WrongType { key: k, got: g, origin: Origin::File(_), .. }) => {
                assert_eq!((k.as_str(), g.as_str()), (key, got));
            }
            other => panic!("{text}: {other:?}"),
        }
    }
    assert!(matches!(sets(&["memberlist.bind_port=x"]), Err(ConfigError::WrongType { origin: Origin::Set, .. })));
    assert!(matches!(sets(&["memberlist=x"]), Err(ConfigError::WrongType { .. })));
    assert!(load_yaml("node: {id: 12}").unwrap_err().to_string().contains("must be a string in quotes"));
    assert!(matches!(sets(&["rings=x"]), Err(ConfigError::WrongType { .. })));
}

#[test]
fn invalid_settings_and_combinations_are_rejected() {
    let long = "x".repeat(256);
    let label = format!("memberlist.cluster_label={long}");
    let id = format!("node.id={long}");
    for (assignments, key) in [
        (vec!["kv.store=multi", "kv.multi.secondary=consul"], "kv.multi.secondary"),
        (vec!["kv.store=multi", "kv.multi.primary=multi"], "kv.multi.primary"),
        // A build without etcd support rejects the store itself. Otherwise the missing endpoints are reported.
        (vec!["kv.store=multi", "kv.multi.primary=etcd"], "kv.etcd.endpoints"),
        (vec!["kv.store=etcd"], "kv.etcd.endpoints"),
        (vec!["kv.store=etcd", "kv.etcd.endpoints=host"], "kv.etcd.endpoints[0]"),
        (vec!["kv.store=etcd", "kv.etcd.password=x"], "kv.etcd.username"),
        (vec!["kv.store=etcd", "kv.etcd.tls_key_path=x"], "kv.etcd.tls_key_path"),
        (vec!["kv.store=etcd", "kv.etcd.endpoints=h:1", "kv.etcd.tls_ca_path=x"], "kv.etcd.tls_enabled"),
        (vec!["kv.store=consul", "kv.consul.host=consul"], "kv.consul.host"),
        // A build without TLS support rejects TLS itself. Otherwise the private key without a certificate is reported.
        (vec!["kv.store=consul", "kv.consul.host=https://c:1", "kv.consul.tls_key_path=x"], "kv.consul.tls_key_path"),
        (vec!["kv.store=consul", "kv.consul.host=http://c:1", "kv.consul.tls_enabled=true"], "kv.consul.host"),
        (vec!["kv.store=consul", "kv.consul.tls_ca_path=x"], "kv.consul.tls_enabled"),
        (vec!["kv.store=consul", "kv.consul.watch_rate_limit=-1"], "kv.consul.watch_rate_limit"),
        (vec!["kv.store=consul", "kv.prefix=/x"], "kv.prefix"),
        (vec!["rings.0.name=a", "rings.0.replication_factor=0"], "rings[0].replication_factor"),
        (vec!["rings.0.name=a", "rings.0.heartbeat_timeout=15s"], "rings[0].heartbeat_timeout"),
        (vec!["rings.0.name=a", "rings.0.heartbeat_period=500ms"], "rings[0].heartbeat_period"),
        (vec!["rings.0.name=a", "rings.0.num_tokens=0"], "rings[0].num_tokens"),
        (vec!["rings.0.name=a", "rings.0.num_tokens=4097"], "rings[0].num_tokens"),
        (vec!["rings.0.name=a", "rings.1.name=a"], "rings[1].name"),
        (vec!["rings.0.key=a"], "rings[0].name"),
        (vec!["rings.0.name=a", "rings.0.key="], "rings[0].key"),
        (vec!["rings.0.name=a", "rings.0.zone_awareness_enabled=true"], "rings[0].zone_awareness_enabled"),
        (vec!["rings.0.name=a", "node.address="], "node.address"),
        (
            vec!["node.id=x", "rings.0.name=a", "rings.0.token_generation_strategy=spread-minimizing"],
            "rings[0].token_generation_strategy",
        ),
        (vec!["node.address=nowhere"], "node.address"),
        (vec!["node.address=::1:80"], "node.address"),
        (vec!["node.address=h:0"], "node.address"),
        (vec!["node.id="], "node.id"),
        (vec!["node.id=a\nb"], "node.id"),
        (vec![id.as_str()], "node.id"),
        (vec![label.as_str()], "memberlist.cluster_label"),
        (vec!["memberlist.transport=tcp", "memberlist.udp_buffer_size=11MiB"], "memberlist.udp_buffer_size"),
        (vec!["memberlist.transport=tcp", "memberlist.max_concurrent_writes=1"], "memberlist.max_concurrent_writes"),
        (vec!["memberlist.transport=tcp", "memberlist.packet_dial_timeout=0s"], "memberlist.packet_dial_timeout"),
        (vec!["memberlist.tls_enabled=true"], "memberlist.tls_enabled"),
        (vec!["memberlist.advertise_addr=gossip.local:7946"], "memberlist.advertise_addr"),
        (vec!["memberlist.rejoin_seed_nodes=dns+noport"], "memberlist.rejoin_seed_nodes[0]"),
        (vec!["node.instance_interface_names=eth0"], "node.instance_interface_names"),
        (vec!["kv.store=consul", "kv.consul.host=unix://consul.sock"], "kv.consul.host"),
        (vec!["kv.store=consul", "kv.consul.host=unix:///c.sock", "kv.consul.tls_enabled=true"], "kv.consul.host"),
        (
            vec![
                "kv.store=etcd",
                "kv.etcd.endpoints=h:1",
                "kv.etcd.username=u",
                "kv.etcd.password=x",
                "kv.etcd.password_file=/f",
            ],
            "kv.etcd.password_file",
        ),
        (vec!["kv.store=multi", "migration.enabled=true", "memberlist.randomize_node_name=true"], "migration.enabled"),
        (vec!["memberlist.tls_ca_path=x"], "memberlist.tls_enabled"),
        (vec!["memberlist.tls_enabled=true", "memberlist.tls_cert_path=x"], "memberlist.tls_key_path"),
        (vec!["memberlist.tls_enabled=true", "memberlist.tls_min_version=VersionTLS11"], "memberlist.tls_min_version"),
        (vec!["memberlist.tls_enabled=true", "memberlist.tls_min_version=1.2"], "memberlist.tls_min_version"),
        (
            vec!["memberlist.tls_enabled=true", "memberlist.tls_cipher_suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
            "memberlist.tls_cipher_suites",
        ),
        (vec!["memberlist.join_members=ok:1,dns+noport"], "memberlist.join_members[1]"),
        (vec!["memberlist.cidrs_allowed=10.0.0.0/8,10.0.0.1"], "memberlist.cidrs_allowed[1]"),
        (
            vec!["memberlist.cidrs_allowed=10.0.0.0/8", "memberlist.advertise_addr=192.0.2.1"],
            "memberlist.cidrs_allowed",
        ),
        (vec!["memberlist.join_members=dnssrv+"], "memberlist.join_members[0]"),
        (vec!["memberlist.join_members=dnssrvnoa+a/b"], "memberlist.join_members[0]"),
        (
            vec!["rings.0.name=a", "rings.0.token_generation_strategy=spread-minimizing"],
            "rings[0].token_generation_strategy",
        ),
        (vec!["rings.0.name=a", "rings.0.merge_strategy=dskit", "kv.store=multi"], "rings[0].merge_strategy"),
        (vec!["memberlist.min_join_backoff=2m"], "memberlist.min_join_backoff"),
        (vec!["memberlist.probe_interval=0s", "memberlist.probe_timeout=1ms"], "memberlist.probe_interval"),
        (vec!["memberlist.probe_timeout=1s"], "memberlist.probe_timeout"),
        (vec!["memberlist.udp_buffer_size=1MiB"], "memberlist.udp_buffer_size"),
        (vec!["runtime_config.file=a.yaml", "runtime_config.period=0s"], "runtime_config.period"),
        (vec!["runtime_config.file=http://x/y"], "runtime_config.file[0]"),
        (vec!["migration.enabled=true"], "migration.enabled"),
        (vec!["http.listen=localhost:8080"], "http.listen"),
        (vec!["http.metrics_prefix=cortex"], "http.metrics_prefix"),
        (vec!["http.metrics_prefix=my-app_"], "http.metrics_prefix"),
        (vec!["rings.0.name=a", "memberlist.notify_interval=45s"], "rings[0].heartbeat_timeout"),
    ] {
        let found = problems(&assignments);
        assert!(found.iter().any(|found| found == key), "{assignments:?}: {found:?}");
    }
}

#[test]
fn invalid_gossip_encryption_settings_are_rejected() {
    let key = "MDEyMzQ1Njc4OWFiY2RlZg==";
    let keys = |keys: &[&str]| format!("memberlist.encryption_keys={}", keys.join(","));
    for (assignments, refused) in [
        (vec![keys(&["c2VjcmV0"])], "memberlist.encryption_keys[0]"),
        (vec![keys(&[key, "hunter2"])], "memberlist.encryption_keys[1]"),
        (vec![keys(&[key; 9])], "memberlist.encryption_keys"),
        (vec![keys(&[key]), "memberlist.gossip_verify_outgoing=false".to_owned()], "memberlist.gossip_verify_outgoing"),
    ] {
        let found = problems(&assignments.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(found, [refused], "{assignments:?}");
    }
}

#[test]
fn all_problems_are_listed_at_once() {
    let error = sets(&["memberlist.udp_buffer_size=1B", "memberlist.tls_enabled=true", "http.listen=x", "node.id="])
        .unwrap_err();
    let text = error.to_string();
    for part in [
        "node.id: ",
        "memberlist.udp_buffer_size: ",
        "memberlist.tls_enabled: needs memberlist.transport tcp",
        "http.listen: ",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn valid_setting_combinations_are_accepted() {
    for assignments in [
        vec![],
        vec!["kv.store=multi"],
        vec!["kv.store=inmemory", "http.listen=", "node.address="],
        vec!["kv.store=consul", "kv.consul.host=http://[::1]:8500"],
        vec!["memberlist.profile=grafana", "memberlist.advertise_addr=10.1.2.3"],
        vec![
            "memberlist.transport=tcp",
            "memberlist.tls_enabled=true",
            "memberlist.tls_cert_path=a",
            "memberlist.tls_key_path=b",
            "memberlist.tls_ca_path=c",
            "memberlist.tls_min_version=VersionTLS12",
            "memberlist.tls_cipher_suites=TLS_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ],
        vec!["memberlist.join_members=a,b:1,dns+c:2,10.0.0.1,[::1]:7946"],
        vec!["rings.0.name=a", "http.listen=[::]:0"],
        vec!["memberlist.encryption_keys=MDEyMzQ1Njc4OWFiY2RlZg==,MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="],
        vec![
            "memberlist.encryption_keys=MDEyMzQ1Njc4OWFiY2RlZg==",
            "memberlist.gossip_verify_incoming=false",
            "memberlist.gossip_verify_outgoing=false",
        ],
        vec!["memberlist.gossip_verify_outgoing=false"],
        vec!["memberlist.compression=lzw"],
        vec!["memberlist.compression=snappy"],
        vec!["http.metrics_prefix=cortex_", "rings.0.name=a", "memberlist.notify_interval=1s"],
    ] {
        if let Err(error) = sets(&assignments) {
            panic!("{assignments:?}: {error}");
        }
    }
}

#[test]
fn profile_supplies_defaults_for_unset_keys() {
    let config = sets(&["memberlist.profile=wan", "memberlist.gossip_nodes=9"]).unwrap().config;
    let settings = config.memberlist.settings();
    assert_eq!((settings.gossip_nodes, settings.gossip_interval), (9, Duration::from_millis(500)));
    assert_eq!((settings.probe_interval.as_secs(), settings.suspicion_mult), (5, 6));
    let grafana = Profile::Grafana.settings();
    assert_eq!(
        (grafana.probe_timeout.as_secs(), grafana.stream_timeout.as_secs(), grafana.disable_tcp_pings),
        (2, 2, true)
    );
    // The profile's 10 MiB packet size applies only to TCP.
    assert_eq!(sets(&["memberlist.profile=grafana"]).unwrap().config.memberlist.settings().packet_budget, 1400);
    assert_eq!(Profile::Local.settings().retransmit_mult, 2);
}

#[test]
fn each_file_load_failure_has_a_distinct_error() {
    let dir = TempDir::new().unwrap();
    let load = |path: &Path| Config::loader().file(path).load().unwrap_err();
    assert!(matches!(load(&dir.path().join("none.yaml")), ConfigError::File(FileError::NotFound { .. })));
    let sub = dir.path().join("dir.yaml");
    fs::create_dir(&sub).unwrap();
    assert!(matches!(load(&sub), ConfigError::File(FileError::Unreadable { .. })));
    let (_d, ini) = written("a.ini", "x=1");
    assert!(matches!(load(&ini), ConfigError::Format { .. }));
    let (_d, large) = written("a.yaml", &"# x\n".repeat(300_000));
    assert!(matches!(load(&large), ConfigError::File(FileError::TooLarge { .. })));
    let (_d, two) = written("a.yaml", "node: {id: a}\n---\nnode: {id: b}\n");
    assert!(load(&two).to_string().contains("documents"));
    for (name, text) in [("a.yaml", "node: {id: a"), ("a.toml", "node = "), ("a.json", "{\"node\":")] {
        let (_d, path) = written(name, text);
        assert!(matches!(load(&path), ConfigError::Syntax { .. }), "{name}");
    }
    assert!(Config::load(dir.path().join("none.yaml")).is_err());
}

#[test]
fn secrets_are_never_printed() {
    let text = format!("{MINIMAL}kv: {{consul: {{acl_token: hunter2}}, etcd: {{password: hunter2}}}}\n");
    let loaded = load_yaml(&text).unwrap();
    assert_eq!(loaded.config.kv.consul.acl_token.expose(), "hunter2");
    let rows = serde_json::to_string(&loaded.rows()).unwrap();
    let printed =
        [format!("{loaded:?}"), loaded.to_yaml(), rows, serde_json::to_string(&loaded.config).unwrap()].join("\n");
    assert!(printed.contains("********") && !printed.contains("hunter2"));
    // Secrets stay out of errors too, even when the error is about the secret.
    let wrong = load_yaml(&format!("{MINIMAL}memberlist: {{encryption_keys: [hunter2, 5]}}\n")).unwrap_err();
    let refused = load_yaml(&format!("{MINIMAL}memberlist: {{encryption_keys: [hunter2]}}\n")).unwrap_err();
    let misspelt = sets(&["kv.consul.acl_tokn=hunter2"]).unwrap_err();
    for error in [wrong, refused, misspelt] {
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
    }
}

#[test]
fn printed_config_round_trips() {
    let (_dir, path) = written("all.yaml", ALL_KEYS);
    let loaded = Config::loader()
        .file(&path)
        .set("rings.1.name=second")
        .set("rings.1.key=second")
        .set("kv.store=multi")
        .load()
        .unwrap();
    let yaml = loaded.to_yaml();
    assert!(yaml.contains("id: \"ingester-1\"  # file "), "{yaml}");
    assert!(yaml.contains("store: \"multi\"  # --set"), "{yaml}");
    assert_eq!(load_yaml(&yaml).unwrap().config, loaded.config);
    let rows = loaded.rows();
    assert_eq!(rows.len(), loaded.origins.len());
    assert_eq!(rows[0].key, "node.id");
}

#[test]
fn builder_produces_the_same_config_as_yaml() {
    let built = Config::builder("ingester-1")
        .zone("zone-a")
        .address("10.0.0.5:9095")
        .bind("127.0.0.1".parse().unwrap(), 0)
        .join_members(["a:1"])
        .cluster_label("prod")
        .profile(Profile::Local)
        .multi(StoreKind::Consul, StoreKind::Memberlist)
        .consul_host("consul:8500")
        .ring("ingester")
        .ring_with(RingConfig::named("b").with(|ring| {
            ring.num_tokens = 64;
            ring.key = "b".to_owned();
        }))
        .runtime_config_file("runtime.yaml")
        .http_listen("")
        .with(|config| config.memberlist.max_join_retries = 0)
        .build()
        .unwrap();
    let loaded = load_yaml(
        "node: {id: ingester-1, zone: zone-a, address: '10.0.0.5:9095'}\n\
         memberlist: {bind_addr: 127.0.0.1, bind_port: 0, join_members: 'a:1', cluster_label: prod, profile: local, max_join_retries: 0}\n\
         kv: {store: multi, multi: {primary: consul, secondary: memberlist}, consul: {host: 'consul:8500'}}\n\
         rings: [{name: ingester}, {name: b, key: b, num_tokens: 64}]\n\
         runtime_config: {file: runtime.yaml}\nhttp: {listen: ''}\n",
    );
    assert_eq!(built, loaded.unwrap().config);
    assert!(matches!(Config::builder("").build(), Err(ConfigError::Invalid(_))));
}

#[test]
fn config_deserializes_when_nested_in_a_host_config() {
    #[derive(serde::Deserialize)]
    struct Host {
        annulus: Config,
    }
    let text = r#"{"annulus": {"node": {"id": "a"}, "memberlist": {"join_members": "a,b", "leave_timeout": "5s", "udp_buffer_size": "1KiB"}}}"#;
    let host: Host = serde_json::from_str(text).unwrap();
    assert_eq!(host.annulus.memberlist.join_members, ["a", "b"]);
    assert_eq!(host.annulus.memberlist.leave_timeout, Duration::from_secs(5));
    assert!(serde_json::from_str::<Host>(r#"{"annulus": {"kv": {"consul": {"hots": "x"}}}}"#).is_err());
}

#[test]
fn the_checked_in_reference_is_the_generated_one() {
    let path = annulus_testkit::root().join("docs/reference/configuration.md");
    let expected = configuration_reference();
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap();
    assert_eq!(found, expected, "run this test with ANNULUS_WRITE_DOCS=1 to write {}", path.display());
}

/// Generates text that resembles configuration, which gets further into the loader than random bytes.
fn fragments() -> impl Strategy<Value = String> {
    let words = prop::sample::select(vec![
        "memberlist",
        "kv",
        "rings",
        "multi_kv_config",
        "primary",
        "mirror_enabled",
        ":",
        " ",
        "\n",
        "  ",
        "- ",
        "[",
        "]",
        "{",
        "}",
        ",",
        "&a ",
        "*a",
        "\"",
        "'",
        "#",
        "|",
        ">",
        "!!int ",
        "? ",
        "---",
        "\t",
        "true",
        "7946",
        "0x",
        ".inf",
        "~",
        "<<",
        "%",
        "${a",
        "}",
        "ingester",
        "kvstore",
        "-memberlist.join=",
        "\r",
        "=",
        "\u{feff}",
        "é",
    ]);
    prop::collection::vec(words, 0..60).prop_map(|words| words.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) })]

    #[test]
    fn arbitrary_config_input_never_panics(noise in prop::collection::vec(any::<u8>(), 0..200), text in fragments(), set in ".{0,40}") {
        let dir = TempDir::new().unwrap();
        for name in ["a.yaml", "a.toml", "a.json"] {
            let path = dir.path().join(name);
            for bytes in [noise.as_slice(), text.as_bytes()] {
                fs::write(&path, bytes).unwrap();
                let _ = Config::loader().file(&path).load();
                let _ = Config::loader().file(&path).expand_env_from([("a", "b")]).load();
                let _ = Converter::new(Program::Loki).file(&path).and_then(Converter::convert);
            }
        }
        let _ = Config::loader().set(set.as_str()).set(format!("rings.{set}=1")).load();
    }
}

/// Parses a runtime file.
fn runtime(text: &[u8]) -> Result<RuntimeConfig, RuntimeError> {
    RuntimeConfig::parse(text, Path::new("r.yaml"))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(2000) })]

    #[test]
    fn arbitrary_runtime_config_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = runtime(&bytes);
    }

    #[test]
    fn runtime_config_never_yields_multi_as_the_primary(text in "(multi_kv_config: ?)?[\\[\\]{}&*a-z:,' \\n\\t!|>?#-]{0,60}") {
        if let Ok(config) = runtime(text.as_bytes()) {
            prop_assert_ne!(config.multi_kv_config.primary, Some(StoreName::MULTI));
        }
    }

    #[test]
    fn runtime_config_round_trips_through_yaml(
        mirror_enabled in any::<Option<bool>>(),
        primary in prop::option::of(prop::sample::select(vec!["consul", "memberlist", "etcd", "inmemory"])),
    ) {
        let primary = primary.map(|name| name.parse().unwrap());
        let written = RuntimeConfig { multi_kv_config: MultiKvConfig { mirror_enabled, primary } };
        prop_assert_eq!(runtime(written.to_yaml().as_bytes()).unwrap(), written);
    }
}

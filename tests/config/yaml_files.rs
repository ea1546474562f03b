//! Tests hand-written configuration files: every valid YAML style is accepted, and mistakes are reported.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use annulus::Node;
use annulus::config::{
    Config, ConfigError, ConfigProblem, ConfigReport, FileError, MultiKvConfig, RuntimeConfig, StoreName,
};
use annulus::http::Server;
use annulus::internal::runtime::{MAX_RUNTIME_FILE_BYTES, Poll, RuntimeError, RuntimeLoader};
use annulus_dskit::convert::{Converter, Program};
use annulus_testkit::certificates::{Authority, MemberFiles, days_ago, in_days};
use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::TempDir;

const NODE: &str = "node: { id: n1, address: '10.0.0.5:9095' }\n";

const FLIPPED: MultiKvConfig = MultiKvConfig { mirror_enabled: Some(true), primary: Some(StoreName::MEMBERLIST) };

fn write(dir: &TempDir, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.path().join(name);
    fs::write(&path, content).unwrap();
    path
}

fn load(name: &str, text: &str) -> Result<Config, ConfigError> {
    let dir = TempDir::new().unwrap();
    Ok(Config::loader().file(write(&dir, name, text)).load()?.config)
}

fn yaml(text: &str) -> Config {
    load("a.yaml", text).unwrap_or_else(|error| panic!("{text:?}: {error}"))
}

fn with(assignments: &[&str]) -> Config {
    let loader = Config::loader().set("node.id=n-1").set("node.address=10.0.0.5:9095").set("rings.0.name=r");
    let loader = loader.preset("memberlist.encryption_keys=MDEyMzQ1Njc4OWFiY2RlZg==");
    assignments.iter().fold(loader, |loader, set| loader.set(*set)).load().unwrap().config
}

fn keys(found: &[ConfigProblem]) -> Vec<&str> {
    found.iter().map(|one| one.key.as_str()).collect()
}

/// Loads a runtime file, and returns its section and the keys reported as misplaced.
fn runtime(content: impl AsRef<[u8]>) -> (MultiKvConfig, Vec<String>) {
    let dir = TempDir::new().unwrap();
    let mut loader = RuntimeLoader::new(vec![write(&dir, "runtime.yaml", content)]);
    match loader.poll() {
        Poll::Changed(config) => (config.multi_kv_config, loader.misnamed().to_vec()),
        other => panic!("{other:?}"),
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Returns the same YAML in each of the styles that editors and generators produce.
fn styles(text: &str) -> Vec<String> {
    let commented = format!("# comment\n{text}");
    vec![
        format!("{text}---\n"),
        format!("---\n---\n{text}...\n---\n# end\n"),
        format!("%YAML 1.1\n---\n{text}"),
        text.replace(": ", ":\t"),
        text.replace(": ", ":\t\t").replace(":\n", ":\t\n"),
        commented.replace('\n', "\r"),
        commented.replace('\n', "\r\n"),
        text.replace("true", "yes"),
        text.replace("true", "On"),
    ]
}

#[test]
fn every_yaml_file_accepts_the_same_styles() {
    let ours = "node:\n  id: n1\nmemberlist:\n  randomize_node_name: true\n";
    for text in styles(ours) {
        assert_eq!(yaml(&text), yaml(ours), "{text:?}");
        let dir = TempDir::new().unwrap();
        let file = write(&dir, "a.yaml", text.replace("n1", "${ID}"));
        assert_eq!(Config::loader().file(file).expand_env_from([("ID", "n1")]).load().unwrap().config, yaml(ours));
    }
    for text in styles("multi_kv_config:\n  mirror_enabled: true\n  primary: memberlist\n") {
        assert_eq!(runtime(&text), (FLIPPED, Vec::new()), "{text:?}");
    }
    let theirs = "ingester:\n  ring:\n    instance_availability_zone: a\n    zone_awareness_enabled: true\n";
    let convert = |text: &str| Converter::new(Program::Mimir).text(text).convert().unwrap().yaml;
    for text in styles(theirs) {
        assert_eq!(convert(&text), convert(theirs), "{text:?}");
    }
}

#[test]
fn values_from_a_template_equal_their_plain_forms() {
    for (text, templated, plain) in [
        ("rings: [{name: r, num_tokens: @}]", "'64'", "64"),
        ("rings: [{name: r, join: @}]", "\"False\"", "false"),
        ("kv: {consul: {watch_rate_limit: @}}", "'0.5'", "0.5"),
        ("kv: {store: @}", "InMemory", "inmemory"),
        ("memberlist: {profile: @}", "'WAN '", "wan"),
        ("kv: {consul: {watch_burst_size: @}}", "1.048576e+06", "1048576"),
        ("kv: {consul: {watch_burst_size: @}}", "'2e+06'", "2000000"),
    ] {
        let with = |value| yaml(&format!("{NODE}{}", text.replace('@', value)));
        assert_eq!(with(templated), with(plain), "{templated}");
    }
}

#[test]
fn an_empty_value_causes_a_warning_if_a_default_replaces_it() {
    let dir = TempDir::new().unwrap();
    let empty = "kv:\n  prefix:\n  consul:\n    acl_token:\nmemberlist:\n  cluster_label:\n  join_members:\nhttp:\n\
                 rings:\n- name: r\n  replication_factor:\n";
    let loader = Config::loader().file(write(&dir, "a.yaml", format!("{NODE}{empty}")));
    let warnings = loader.clone().load().unwrap().config.warnings();
    assert_eq!(keys(&warnings), ["kv.prefix", "rings[0].replication_factor"]);
    assert!(warnings[1].reason.contains("the default, 3, applies"), "{warnings:?}");
    let filled = loader.set("kv.prefix=a/").set("rings.0.replication_factor=3").load().unwrap();
    assert_eq!(filled.config.warnings(), []);
    assert_eq!(yaml(&filled.to_yaml()).warnings(), []);
}

#[test]
fn a_misnamed_variable_is_reported_and_not_applied() {
    let dir = TempDir::new().unwrap();
    let file = write(&dir, "a.yaml", format!("{NODE}rings: [{{name: r}}]\nkv: {{root: '${{ANNULUS_KV_ROOT}}'}}"));
    let loader = Config::loader().file(file).expand_env_from([("ANNULUS_KV_ROOT", "a/")]).set("node.zone=z");
    let load = |name: &str| loader.clone().environment_from([(name, "77")]).load().unwrap();
    for (name, correct) in [
        ("ANNULUS_KV__CONSUL__ACL_TOKEN", "ANNULUS__KV__CONSUL__ACL_TOKEN"),
        ("ANNULUS_RINGS_0_NUM_TOKENS", "ANNULUS__RINGS__0__NUM_TOKENS"),
        ("ANNULUS_RINGS__1__NAME", "ANNULUS__RINGS__1__NAME"),
        ("annulus__node__id", "ANNULUS__NODE__ID"),
    ] {
        let reasons: Vec<_> = load(name).config.warnings().into_iter().map(|warning| warning.reason).collect();
        assert_eq!(reasons, [format!("the environment variable {name} is ignored; rename it to {correct}")]);
        assert_eq!(load(name).rows(), load("OTHER").rows());
    }
    // These belong to the command, a Kubernetes service, the file and `--set`.
    for name in ["ANNULUS_NODE", "ANNULUS_HTTP_PORT", "ANNULUS_KV_ROOT", "ANNULUS_NODE_ZONE"] {
        assert_eq!(load(name).config.warnings(), [], "{name}");
    }
    let error = Config::loader().environment_from([("ANNULUS_NODE_ID", "a")]).load().unwrap_err().to_string();
    assert!(error.contains("rename it to ANNULUS__NODE__ID"), "{error}");
}

#[test]
fn an_invisible_character_is_named_as_the_cause() {
    for (name, text, cause) in [
        ("a.yaml", "# a\u{a0}b\nnode:\n  id:\u{202f}a\n  zone: b", "line 3 contains a non-breaking space (U+202F)"),
        ("a.yaml", "node:\n\u{a0}\u{a0}id: a", "non-breaking space (U+00A0)"),
        ("a.yaml", "node:\n  id\u{200b}: a", "invisible character (U+200B)"),
        ("a.yaml", "kv:\n  consul:\n    acl_token:\u{a0}hunter2", "non-breaking space"),
        ("a.yaml", "node:\u{a0}{}", "line 1 contains a non-breaking space"),
        ("a.toml", "[node]\nid\u{a0}= 'a'", "line 2 contains a non-breaking space"),
        ("a.json", "{\"node\":\u{2003}{}}", "line 1 contains an invisible character (U+2003)"),
    ] {
        let error = load(name, text).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{text:?}: {error}");
    }
}

#[test]
fn strings_keep_tabs_and_boolean_words() {
    let config = yaml(
        "node:\n  id:\ton\n  zone: no\nkv:\n  etcd:\n    username: 'a:\tb:\t \t \tc'\n    password: |-\n      a:\tb\n",
    );
    assert_eq!((&*config.node.id, &*config.node.zone), ("on", "no"));
    assert_eq!((&*config.kv.etcd.username, config.kv.etcd.password.expose()), ("a:\tb:\t \t \tc", "a:\tb"));
    assert!(!with(&["rings.0.join=off"]).rings[0].join);
}

#[test]
fn aliases_are_limited_by_what_they_copy() {
    let rings: String = (0..200).map(|n| format!("  - {{name: r{n}, key: r{n}, <<: *defaults}}\n")).collect();
    let config = yaml(&format!("{NODE}x-defaults: &defaults {{num_tokens: 8}}\nrings:\n{rings}"));
    assert!(config.rings.len() == 200 && config.rings.iter().all(|ring| ring.num_tokens == 8));

    let wide = format!("x-a: &a {}\nx-b: [{}]\n", "x".repeat(100_000), "*a, ".repeat(1000));
    let deep: String = (1..70).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1)).collect();
    for (text, part) in [
        (wide, "aliases expand"),
        (format!("x-0: &a0 x\n{deep}"), "nested deeper"),
        ("x-a: &a [*a]\n".to_owned(), "contains it"),
        ("node: {id: b}\n".to_owned(), "`node` appears twice"),
    ] {
        let error = load("a.yaml", &format!("{NODE}{text}")).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn merge_keys_work_in_a_runtime_file() {
    for text in [
        "d: &d {primary: consul, mirror_enabled: true}\nmulti_kv_config: {<<: *d, primary: memberlist}",
        "a: &a {primary: memberlist}\nb: &b {primary: etcd, mirror_enabled: 'yes'}\nmulti_kv_config: {<<: [*a, *b]}",
        "a: &a {primary: memberlist}\nb: &b {<<: *a, mirror_enabled: true}\nmulti_kv_config: *b",
        "d: &d {multi_kv_config: {primary: memberlist, mirror_enabled: true}}\n<<: *d",
        "<<: {multi_kv_config: {primary: memberlist, mirror_enabled: true}}",
        "multi_kv_config: &self {<<: *self, primary: memberlist, mirror_enabled: true}",
    ] {
        assert_eq!(runtime(text), (FLIPPED, Vec::new()), "{text}");
    }
}

#[test]
fn runtime_keys_outside_their_section_are_reported() {
    for (text, place) in [
        ("multi_kv_config:\n  mirror_enabled: true\nprimary: memberlist\n", "`primary`"),
        ("multi_kv_config:\nmirror_enabled: true\n", "`mirror_enabled`"),
        ("multi_kv_config:\n\u{a0}\u{a0}primary: memberlist\n", "`\\u{a0}\\u{a0}primary`"),
        ("multi_kv_config: {}\noverrides:\n  a: {}\n  primary: consul\n", "`overrides.primary`"),
        ("kv: {multi: {primary: consul}}", "`kv.multi.primary`"),
        ("kv.multi.mirror-enabled: true", "`kv.multi.mirror-enabled`"),
        ("multi_kv_config: {}\nmulti_kv_config.primary: consul", "`multi_kv_config.primary`"),
        ("unused: &unused {primary: consul}", "`unused.primary`"),
        ("data:\n  runtime.yaml: |\n    multi_kv_config:\n      primary: consul\n", "`data.runtime.yaml`"),
        (r#"{"multi_kv_config": {}, "primary": "consul"}"#, "`primary`"),
        (r#"{"multi_kv_config": {"primary": "etcd", "primary": "consul"}}"#, "`multi_kv_config.primary (all but"),
    ] {
        let (_, places) = runtime(text);
        assert!(places.len() == 1 && places[0].starts_with(place), "{text}: {places:?}");
    }
    assert_eq!(runtime("overrides: {primary: {rate: 1}, a: {primary: eu, log_mirror_enabled: true}}").1, [""; 0]);
}

#[test]
fn repeated_json_keys_and_ignored_yaml_tags_cause_warnings() {
    let json = r#"{"node": {"id": "a", "id": "b"}, "memberlist": {"cluster_label": "prod"}, "memberlist": {},
                   "rings": [{"name": "r", "join": true, "join": false}], "x-note": 1, "x-note": 2}"#;
    let config = load("a.json", json).unwrap();
    assert_eq!(config.node.id, "b");
    assert_eq!(keys(&config.warnings()), ["node.id", "memberlist", "rings[0].join"]);
    let tagged = yaml("node: {id: !env POD, zone: !!str 1}\nmemberlist: {cluster_label: ! a}");
    assert_eq!(keys(&tagged.warnings()), ["node.id"]);
}

#[test]
fn stray_characters_cause_warnings_and_change_no_value() {
    for (set, key, part) in [
        ("node.zone=zone-a ", "node.zone", "whitespace"),
        ("node.id=\u{feff}n1", "node.id", "invisible"),
        ("rings.0.key=a\u{200b}b", "rings[0].key", "invisible"),
        ("memberlist.cluster_label=\"prod\"", "memberlist.cluster_label", "quote"),
        ("node.data_dir=\u{201c}/data\u{201d}", "node.data_dir", "quote"),
        ("rings.0.excluded_zones=[a]", "rings[0].excluded_zones[0]", "bracket"),
        ("kv.prefix=rings/ # shared", "kv.prefix", "comment"),
        ("node.zone=a,", "node.zone", "separator"),
        ("kv.etcd.password=hunter2\n", "kv.etcd.password", "line break"),
        ("kv.consul.acl_token='hunter2'", "kv.consul.acl_token", "quotes"),
        ("rings.0.spread_minimizing_zones=a,${ZONE}", "rings[0].spread_minimizing_zones[1]", "--expand-env"),
    ] {
        let warnings = with(&[set]).warnings();
        assert_eq!(keys(&warnings), [key], "{set}");
        assert!(warnings[0].reason.contains(part) && !warnings[0].reason.contains("hunter2"), "{warnings:?}");
    }
    assert_eq!(with(&["node.zone=zone-a "]).node.zone, "zone-a ");
    let meant = ["node.id=bob's-box", "node.zone=Zürich 1", "node.address=[2001:db8::1]:9095", "kv.etcd.password=a' #"];
    assert_eq!(with(&meant).warnings(), []);
    let text = format!("{NODE}partition_rings: [{{name: p, key: p, join: false, instance_ring: '$(RING)'}}]");
    assert!(load("a.yaml", &text).unwrap_err().to_string().contains("contains `$(RING)`"));
}

#[track_caller]
fn assert_problem(report: &ConfigReport, key: &str, part: &str) {
    assert!(report.problems.iter().any(|one| one.key.starts_with(key) && one.reason.contains(part)), "{report:?}");
}

#[test]
fn the_check_refuses_values_that_are_too_long_and_a_node_warns() {
    let key = |bytes: usize| format!("rings.0.key={}", "k".repeat(bytes - "collectors/".len()));
    let address = |bytes: usize| format!("node.address={}:1", "k".repeat(bytes - 2));
    let longest = Node::check(&with(&[&key(512), &address(1024)]));
    assert!(longest.problems.is_empty() && longest.warnings.is_empty(), "{longest:?}");
    let config = with(&[&key(513), &address(1025)]);
    assert_eq!(keys(&Node::check(&config).problems), ["rings[0].key", "node.address"]);
    assert_eq!(config.warnings(), Node::check(&config).problems);
    assert_eq!(Node::check(&with(&[&key(513), "kv.store=consul"])).problems, []);
}

#[test]
fn the_check_loads_secrets_and_runtime_files() {
    let dir = TempDir::new().unwrap();
    let empty = write(&dir, "empty", "");
    let absent = dir.path().join("absent");
    let etcd = ["kv.store=etcd", "kv.etcd.endpoints=127.0.0.1:1", "kv.etcd.username=u"];
    for (others, key, section) in [
        (&["kv.store=consul"][..], "kv.consul.acl_token_file", "kv.consul"),
        (&etcd[..], "kv.etcd.password_file", "kv.etcd"),
        (&["http.listen=127.0.0.1:1"][..], "http.admin_token_file", "http.admin_token_file"),
    ] {
        let check = |path: &Path| Server::check(&with(&[others, &[&*format!("{key}={}", path.display())]].concat()));
        assert_problem(&check(&empty), section, "empty");
        let report = check(&absent);
        assert_eq!((keys(&report.problems), keys(&report.unchecked)), (vec![], vec![key]));
    }
    assert_problem(&Node::check(&with(&["kv.store=consul", "kv.consul.acl_token=a\nb"])), "kv.consul", "token");

    let check = |text: &str| {
        Node::check(&with(&["kv.store=multi", &format!("runtime_config.file={}", write(&dir, "r", text).display())]))
    };
    assert_problem(&check("multi_kv_config: {primry: consul}"), "runtime_config.file", "primry");
    assert_eq!(keys(&check("primary: consul").warnings), ["runtime_config.file"]);
}

#[test]
fn the_check_loads_certificates() {
    let authority = Authority::new("ours");
    let dir = TempDir::new().unwrap();
    let (certificate, key) = authority.certificate(&["10.0.0.5"], in_days(365));
    let ca = write(&dir, "ca", authority.pem());
    let wrong_key = authority.certificate(&["10.0.0.5"], in_days(365)).1;
    for (section, others) in [
        ("http", &["http.listen=127.0.0.1:1"][..]),
        ("kv.consul", &["kv.store=consul", "kv.consul.tls_enabled=true"]),
        ("kv.etcd", &["kv.store=etcd", "kv.etcd.endpoints=127.0.0.1:1", "kv.etcd.tls_enabled=true"]),
        ("memberlist", &["memberlist.transport=tcp", "memberlist.tls_enabled=true", "memberlist.bind_addr=10.0.0.5"]),
    ] {
        let check = |certificate: &str, key: &str| {
            let files =
                [("cert", write(&dir, "cert", certificate)), ("key", write(&dir, "key", key)), ("ca", ca.clone())];
            let files = files.map(|(name, path)| format!("{section}.tls_{name}_path={}", path.display()));
            Server::check(&with(&[others, &files.each_ref().map(String::as_str)].concat()))
        };
        let good = check(&certificate, &key);
        assert!(good.problems.is_empty() && good.unchecked.is_empty(), "{section}: {good:?}");
        assert_problem(&check("not PEM", &key), section, "");
        assert_problem(&check(&certificate, &wrong_key), section, "");
        let (expired, expired_key) = authority.certificate(&["10.0.0.5"], days_ago(1));
        assert_problem(&check(&expired, &expired_key), section, "expired");
    }
}

#[test]
fn the_check_does_not_assume_that_the_node_has_this_machines_address() {
    let authority = Authority::new("ours");
    let files = MemberFiles::of(&authority);
    let mut config = with(&[]);
    files.apply(&mut config);
    config.memberlist.tls_server_name.clear();
    files.set_certificate(authority.certificate(&["10.0.0.5"], in_days(365)));
    let report = Node::check(&config);
    assert_eq!((keys(&report.problems), keys(&report.unchecked)), (vec![], vec!["memberlist.tls_cert_path"]));
    config.memberlist.advertise_addr = "10.0.0.6".to_owned();
    assert_problem(&Node::check(&config), "memberlist", "10.0.0.6");
    config.memberlist.advertise_addr.clear();
    files.set_certificate(Authority::new("theirs").certificate(&["10.0.0.5"], in_days(365)));
    assert_problem(&Node::check(&config), "memberlist", "");
}

#[tokio::test]
async fn an_empty_key_does_not_make_a_node_unhealthy() {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, "node: { id: a }\nkv:\n  store: inmemory\n  prefix:\n").unwrap();
    let config = annulus::Config::loader().file(file.path()).load().unwrap().config;
    assert!(config.warnings().iter().any(|warning| warning.key == "kv.prefix"));
    let problems = annulus::Node::builder(config).start().await.unwrap().problems();
    assert!(problems.iter().all(|problem| problem.code != "configuration"), "{problems:?}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_runtime_file_may_be_large_or_compressed() {
        let section = "multi_kv_config: {mirror_enabled: true, primary: memberlist}\n";
        let tenants: String = (0..100_000).map(|n| format!("  t{n}: {{rate: 1}}\n")).collect();
        assert_eq!(runtime(format!("overrides:\n{tenants}{section}")), (FLIPPED, Vec::new()));

        let compressed = gzip(section.as_bytes());
        assert_eq!(runtime(&compressed), (FLIPPED, Vec::new()));
        let parse = |bytes: &[u8]| RuntimeConfig::parse(bytes, Path::new("runtime.yaml.gz"));
        for cut in 2..compressed.len() {
            assert!(parse(&compressed[..cut]).unwrap_err().to_string().contains("gzip"), "{cut}");
        }
        let members = usize::try_from(MAX_RUNTIME_FILE_BYTES >> 20).unwrap() + 1;
        let bomb = gzip(&vec![b' '; 1 << 20]).repeat(members);
        assert!(matches!(parse(&bomb), Err(RuntimeError::File(FileError::TooLarge { .. }))));
    }
}

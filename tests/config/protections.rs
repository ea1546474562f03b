//! Tests that weak security settings are refused or reported, and that secrets in the wrong place are not shown.

use annulus::config::{Config, ConfigError, ConfigProblem, Loader, Secret, StoreKind};
use annulus::node::Health;
use annulus::testing::Cluster;
use annulus_testkit::certificates::{Authority, MemberFiles};
use tempfile::TempDir;

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
const KEYS_VARIABLE: &str = "ANNULUS__MEMBERLIST__ENCRYPTION_KEYS";

/// Returns a loader for a file, and the directory that holds the file.
fn file(text: &str) -> (TempDir, Loader) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("a.yaml");
    std::fs::write(&path, format!("node: {{ id: n1, address: '10.0.0.5:9095' }}\n{text}\n")).unwrap();
    (dir, Config::loader().file(path))
}

fn warnings(loader: Loader) -> Vec<ConfigProblem> {
    loader.load().unwrap().config.warnings()
}

/// Returns the reasons for which a node would refuse to start.
fn refusals(config: &Config) -> Vec<ConfigProblem> {
    match config.validate() {
        Ok(()) => Vec::new(),
        Err(ConfigError::Invalid(problems)) => problems,
        Err(error) => panic!("{error}"),
    }
}

fn errors(loader: Loader) -> Vec<ConfigProblem> {
    refusals(&loader.load().unwrap().config)
}

#[track_caller]
fn assert_names(found: &[ConfigProblem], key: &str, part: &str) {
    assert!(found.iter().any(|problem| problem.key == key && problem.reason.contains(part)), "{key}: {found:?}");
}

#[test]
fn an_empty_source_that_erases_a_protection_is_refused() {
    let (dir, loader) = file(&format!(
        "memberlist: {{ encryption_keys: ['{KEY}'], cidrs_allowed: [10.0.0.0/8] }}\n\
         http: {{ admin_token_file: /token, tls_ca_path: /ca }}\n\
         kv:\n  store: multi\n  lease_stores: [etcd]\n  consul: {{ acl_token: t }}\n  \
         etcd: {{ endpoints: ['etcd:2379'], username: u, password_file: /password }}"
    ));
    assert_eq!(errors(loader.clone()), []);
    for key in [
        "memberlist.encryption_keys",
        "memberlist.cidrs_allowed",
        "http.admin_token_file",
        "http.tls_ca_path",
        "kv.consul.acl_token",
        "kv.etcd.password_file",
    ] {
        let variable = format!("ANNULUS__{}", key.replace('.', "__").to_uppercase());
        assert_names(&errors(loader.clone().environment_from([(&variable, "")])), key, &variable);
        assert_names(&errors(loader.clone().set(format!("{key}="))), key, "--set");
    }
    let later = dir.path().join("later.yaml");
    std::fs::write(&later, "memberlist: { encryption_keys: [] }").unwrap();
    assert_names(&errors(loader.clone().file(later)), "memberlist.encryption_keys", "later.yaml");

    let replaced = loader.clone().set("kv.consul.acl_token=").set("kv.consul.acl_token_file=/consul");
    assert_eq!(errors(replaced), []);
    let unused = loader.clone().set("kv.store=memberlist").set("kv.consul.acl_token=");
    assert_eq!(errors(unused), []);
    let mut supplied_later = loader.environment_from([(KEYS_VARIABLE, "")]).load().unwrap().config;
    supplied_later.memberlist.encryption_keys = vec![Secret::new(KEY)];
    assert_eq!(refusals(&supplied_later), []);
}

#[test]
fn an_empty_variable_in_a_file_is_refused() {
    for value in ["${KEY}", "'${KEY}'", "[${KEY}]"] {
        let (_dir, loader) = file(&format!("memberlist:\n  encryption_keys: {value}"));
        let found = errors(loader.clone().expand_env_from([("KEY", "")]));
        assert_names(&found, "memberlist.encryption_keys", "variable KEY is empty");
        assert_eq!(errors(loader.expand_env_from([("KEY", KEY)])), []);
    }
    let (_dir, optional) = file("memberlist:\n  encryption_keys: ${KEY:-}");
    assert_eq!(errors(optional.expand_env_from([("KEY", "")])), []);
}

#[test]
fn an_empty_variable_does_not_keep_the_secret_of_an_earlier_file() {
    for value in ["${KEY}", "'${KEY}'"] {
        let (directory, shared) = file(&format!("memberlist: {{ encryption_keys: ['{KEY}'] }}"));
        let production = directory.path().join("production.yaml");
        std::fs::write(&production, format!("memberlist:\n  encryption_keys: {value}\n")).unwrap();
        let found = errors(shared.file(production).expand_env_from([("KEY", "")]));
        assert_names(&found, "memberlist.encryption_keys", "variable KEY is empty");
    }
}

#[tokio::test]
async fn an_empty_variable_for_the_gossip_keys_stops_the_start_even_if_no_file_has_keys() {
    let (_dir, loader) = file("memberlist: { bind_addr: [127.0.0.1], bind_port: 0 }");
    let config = loader.environment_from([(KEYS_VARIABLE, "")]).load().unwrap().config;
    let report = annulus::Node::check(&config);
    assert_names(&report.problems, "memberlist.encryption_keys", KEYS_VARIABLE);
    let error = annulus::Node::builder(config).start().await.unwrap_err();
    assert!(error.to_string().contains(KEYS_VARIABLE), "{error}");
}

#[test]
fn unfinished_encryption_is_a_warning_and_a_notice() {
    for step in 1..=3 {
        let cluster = Cluster::builder(3).configure(move |_, config| {
            config.memberlist.encryption_keys = vec![Secret::new(KEY)];
            config.memberlist.gossip_verify_outgoing = step >= 2;
            config.memberlist.gossip_verify_incoming = step >= 3;
        });
        let cluster = cluster.start();
        cluster.advance(std::time::Duration::from_secs(60));
        let warnings = cluster.node(0).config().warnings();
        let verdict = cluster.node(0).verdict();
        let notice = verdict.notices.iter().find(|notice| notice.code == "encryption_unfinished");
        assert_eq!(warnings.iter().any(|warning| warning.key == "memberlist.gossip_verify_incoming"), step < 3);
        assert_eq!(notice.map(|notice| notice.text.contains("is not encrypted")), (step < 3).then_some(step == 1));
        assert_eq!(verdict.health, Health::Healthy, "{verdict:?}");
    }
}

#[test]
fn tls_that_admits_every_certificate_of_the_system_is_refused_with_and_without_gossip() {
    let files = MemberFiles::of(&Authority::new("ours"));
    for store in [StoreKind::Memberlist, StoreKind::Consul] {
        let mut config = Config::builder("n1").store(store).build().unwrap();
        files.apply(&mut config);
        assert_eq!(refusals(&config), []);
        config.memberlist.tls_ca_path.clear();
        assert_names(&refusals(&config), "memberlist.tls_ca_path", "public CA");
        config.memberlist.tls_server_name = "members".to_owned();
        assert_eq!(refusals(&config), []);
    }
}

#[test]
fn credentials_in_the_address_of_an_unused_store_are_hidden() {
    for address in ["http://ring:hunter2@store:1", "ring:hunter2@store:1 ", "http://store:1/?token=hunter2"] {
        let (_dir, loader) =
            file(&format!("kv: {{ consul: {{ host: '{address}' }}, etcd: {{ endpoints: ['{address}'] }} }}"));
        let loaded = loader.load().unwrap();
        assert_eq!(loaded.config.kv.consul.host, address);
        let json = serde_json::to_string(&loaded.config).unwrap();
        for shown in [json, loaded.to_yaml(), format!("{loaded:?} {:?}", loaded.config.warnings())] {
            assert!(shown.contains("store:1") && !shown.contains("hunter2"), "{shown}");
        }
    }
}

#[test]
fn an_error_about_a_typo_names_the_place_but_not_the_secret() {
    let assert_hidden = |loader: Loader, place: &str| {
        let error = loader.load().unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(place) && !shown.contains("hunter2"), "{shown}");
    };
    for (text, place) in [
        ("kv:\n  consul:\n    acl_token:hunter2", "acl_token:"),
        ("kv:\n  consul:\n    acl_tokn hunter2", "acl_tokn"),
        ("kv:\n  etcd:\n    password=hunter2", "password="),
        ("kv: { consul: { acl_token:hunter2 } }", "did you mean `kv.consul.acl_token`"),
        ("kv: { consul: { acl_token:hunter2, acl_token:hunter2 } }", "appears twice"),
        ("kv: { etcd: { password: a,hunter2 } }", "kv.etcd.password"),
        ("kv: { consul: 'http://ring:hunter2@consul' }", "kv.consul"),
        ("kv: { store: 'etcd://ring:hunter2@etcd' }", "kv.store"),
        ("kv: { consul: { host: 'http://ring:a$hunter2@consul' } }", "kv.consul.host"),
        ("kv:\n  etcd:\n    tls_enabled: true\n      password:hunter2", "kv.etcd.tls_enabled"),
        ("kv:\n  store: consul\n  consul:\n    host: consul:8500\n      acl_token:hunter2", "kv.consul.host"),
        ("memberlist:\n  encryption_keys:hunter2", "encryption_keys:"),
        ("memberlist: { encryption_keys: a,hunter2== }", "memberlist.encryption_keys"),
        ("memberlist: { join_members: ['ring:hunter2@seed:7946'] }", "memberlist.join_members"),
        ("rings:\n- acl_token:hunter2", "rings[0]"),
        ("http: { advertise: 'http://ring:hunter2@node' }", "http.advertise"),
    ] {
        let (_dir, loader) = file(text);
        assert_hidden(loader, place);
    }
    let (_dir, loader) = file("kv: { etcd: { password: '${PASSWORD:=hunter2}' } }");
    assert_hidden(loader.expand_env_from([("A", "a")]), "PASSWORD");
    for assignment in ["kv.consul.acl_token:hunter2", "kv.consul.acl_token hunter2=="] {
        assert_hidden(Config::loader().set(assignment), "kv.consul.acl_token");
    }
    assert_hidden(Config::loader().environment_from([("ANNULUS__KV__ETCD__PASSWORD:hunter2", "")]), "PASSWORD");
}

#[test]
fn a_secret_that_yaml_appends_to_another_value_is_warned_of() {
    let (_dir, loader) = file("memberlist:\n  cluster_label: prod\n    encryption_keys:hunter2");
    let found = warnings(loader);
    assert_names(&found, "memberlist.cluster_label", "neither applied nor hidden");
    assert!(!format!("{found:?}").contains("hunter2"), "{found:?}");
}

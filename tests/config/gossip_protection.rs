//! Beyond loopback, a node gossips only with a key, or with a label and a decision about plaintext.

use std::net::Ipv4Addr;
use std::sync::Arc;

use annulus::config::{Config, ConfigBuilder, StoreKind};
use annulus::internal::transport::MemoryNetwork;
use annulus::{Node, NodeBuilder};
use annulus_testkit::certificates::{Authority, MemberFiles};
use annulus_testkit::cluster::fleet::until;

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
const KEYS: &str = "memberlist.encryption_keys";

fn is_refused(config: &Config) -> bool {
    Node::check(config).problems.iter().any(|problem| problem.key == KEYS)
}

/// Returns a builder for a node that counts as reachable by other hosts, but opens no socket.
fn on_a_network(config: Config) -> NodeBuilder {
    let endpoint = MemoryNetwork::new().endpoint("10.0.0.1:7946".parse().unwrap());
    Node::builder(config).transport(Arc::new(endpoint)).like_production()
}

#[tokio::test]
async fn the_check_and_the_start_refuse_the_same_settings() {
    for (settings, expected) in [
        ("", true),
        ("memberlist.cluster_label=prod", true),
        ("memberlist.gossip_verify_incoming=false", true),
        ("memberlist.bind_addr=127.0.0.1,10.0.0.1", true),
        ("memberlist.bind_addr=127.0.0.1 memberlist.advertise_addr=10.0.0.1", true),
        ("node.observer=true", true),
        ("kv.store=multi kv.multi.primary=inmemory kv.multi.secondary=memberlist", true),
        ("memberlist.encryption_keys=KEY", false),
        ("memberlist.cluster_label=prod memberlist.gossip_verify_incoming=false", false),
        ("memberlist.cluster_label= memberlist.gossip_verify_incoming=false", false),
        ("memberlist.bind_addr=127.0.0.1,::1", false),
        ("kv.store=inmemory", false),
    ] {
        let loader = Config::loader().set("node.id=n1");
        let loader = settings.split_whitespace().fold(loader, |loader, one| loader.set(one.replace("KEY", KEY)));
        let config = loader.load().unwrap().config;
        assert_eq!(is_refused(&config), expected, "{settings}");
        match on_a_network(config).start().await {
            Ok(node) => {
                assert!(!expected, "{settings}");
                node.stop().await;
            }
            Err(error) => {
                let choices = [KEYS, "cluster_label", "TLS", "gossip_verify_incoming", "bind_addr"];
                assert!(expected, "{settings}: {error}");
                assert!(choices.iter().all(|choice| error.to_string().contains(choice)), "{error}");
            }
        }
    }
}

#[test]
fn a_program_can_make_every_choice_and_may_add_its_key_after_the_build() {
    let refuses = |builder: ConfigBuilder| is_refused(&builder.build().unwrap());
    let plaintext = || Config::builder("n1").with(|config| config.memberlist.gossip_verify_incoming = false);
    assert!(refuses(plaintext()));
    assert!(!refuses(plaintext().cluster_label("")));

    let files = MemberFiles::of(&Authority::new("ours"));
    let tls = || Config::builder("n1").with(|config| files.apply(config));
    assert!(refuses(tls()));
    assert!(!refuses(tls().cluster_label("")));

    assert!(!refuses(Config::builder("n1").encryption_key(KEY)));
    assert!(Config::builder("n1").encryption_key("").build().is_err());
    assert!(!refuses(Config::builder("n1").store(StoreKind::Consul)));

    let mut config = Config::builder("n1").build().unwrap();
    assert!(is_refused(&config));
    config.memberlist.encryption_keys = vec![KEY.into()];
    assert!(!is_refused(&config));
}

#[test]
fn an_empty_variable_is_no_decision_to_have_no_label() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("annulus.yaml");
    for (label, expected) in [("${LABEL}", true), ("${LABEL:-}", false)] {
        let text =
            format!("node: {{ id: n1 }}\nmemberlist: {{ cluster_label: '{label}', gossip_verify_incoming: false }}");
        std::fs::write(&file, text).unwrap();
        let config = Config::loader().file(&file).expand_env_from([("LABEL", "")]).load().unwrap().config;
        let problems = Node::check(&config).problems;
        assert_eq!(problems.iter().any(|problem| problem.key == "memberlist.cluster_label"), expected, "{problems:?}");
    }
}

#[tokio::test]
async fn an_unprotected_node_on_loopback_does_not_contact_a_seed_on_another_host() {
    let endpoint = MemoryNetwork::new().endpoint("127.0.0.1:7946".parse().unwrap());
    let config = Config::builder("n1").bind(Ipv4Addr::LOCALHOST.into(), 7946).join_members(["10.0.0.2:7946"]);
    let node = Node::builder(config.build().unwrap()).transport(Arc::new(endpoint)).like_production();
    let node = node.start().await.unwrap();
    until("the problem names the choice", async || node.problems().iter().any(|problem| problem.text.contains(KEYS)))
        .await;
    node.stop().await;
}

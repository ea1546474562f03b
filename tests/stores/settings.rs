//! Tests the address forms and key prefixes that Consul and etcd document, from validation to a real server.

use annulus::Node;
use annulus::config::{Config, ConfigError};
use annulus::internal::ConsulStore;
use annulus::kv::Store as _;
use annulus::stores::consul::ConsulOptions;
use annulus_testkit::checks::store_scenarios::{WAIT_TIMEOUT, codecs};
use annulus_testkit::faults::proxy::FaultProxy;
use annulus_testkit::servers::consul::{Consul, certificates};
use annulus_testkit::servers::etcd::Etcd;

fn load(settings: &[&str]) -> Result<Config, ConfigError> {
    let common = ["node.id=n1", "node.address=127.0.0.1:9095", "rings.0.name=ring", "rings.0.replication_factor=1"];
    let loader = common.iter().chain(settings).fold(Config::loader(), |loader, setting| loader.set(*setting));
    loader.load().map(|loaded| loaded.config)
}

/// Starts a node and waits until it reads its own instance back from the store.
async fn join(settings: &[&str]) -> Node {
    let node = Node::builder(load(settings).unwrap()).start().await.unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, node.ring("ring").unwrap().wait_for_instances(1)).await.unwrap().unwrap();
    node
}

#[test]
fn documented_address_forms_are_valid() {
    for endpoints in ["https://a:2379", "https://a:2379/,b:2379", "HTTP://a:2379/", "http://[::1]:2379,b:2379"] {
        let config = load(&["kv.store=etcd", &format!("kv.etcd.endpoints={endpoints}")]).unwrap();
        assert_eq!(config.kv.etcd.uses_tls(), endpoints.starts_with("https"), "{endpoints}");
    }
    for host in ["https://consul.example", "http://c:8500/", "https://[::1]", "HTTPS://c:8501/consul/"] {
        let config = load(&["kv.store=consul", &format!("kv.consul.host={host}")]).unwrap();
        assert_eq!(config.kv.consul.uses_tls(), !host.starts_with("http:"), "{host}");
        assert!(
            ConsulStore::new(ConsulOptions { host: host.to_owned(), ..ConsulOptions::default() }, codecs()).is_ok()
        );
    }
}

#[test]
fn invalid_addresses_are_rejected_with_their_cause_and_without_secrets() {
    for (setting, cause) in [
        ("kv.etcd.endpoints=https://a:2379,http://b:2379", "`http://b:2379` disables TLS"),
        ("kv.etcd.endpoints=https://a", "usually 2379"),
        ("kv.etcd.endpoints=http://a:2379/v3", "has a path"),
        ("kv.etcd.endpoints=unix:///run/etcd.sock", "unix:// is not supported"),
        ("kv.etcd.endpoints=https://root:hunter2@a:2379", "kv.etcd.password"),
        ("kv.etcd.endpoints=https://0.0.0.0:2379/", "not a host address"),
        ("kv.consul.host=consul", "usually 8500"),
        ("kv.consul.host=http://c:8500/v1/kv", "path of Consul's API"),
        ("kv.consul.host=c:8500/consul", "no scheme"),
        ("kv.consul.host=http://c:8500?token=hunter2", "has a query"),
        ("kv.consul.host=tcp://c:8500", "tcp:// is not supported"),
        ("kv.consul.host=http://0.0.0.0", "not a host address"),
    ] {
        let store = if setting.starts_with("kv.etcd") { "kv.store=etcd" } else { "kv.store=consul" };
        let error = load(&[store, setting]).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{setting}: {error}");
    }
}

#[test]
fn a_prefix_may_begin_with_a_slash_unless_consul_is_used() {
    load(&["kv.prefix=/rings/"]).unwrap();
    for store in ["kv.store=consul", "kv.store=multi"] {
        let error = load(&["kv.prefix=/rings/", store]).unwrap_err().to_string();
        assert!(error.contains("kv.prefix: must not begin with a slash"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_etcd_under_a_prefix_that_begins_with_a_slash() {
    let Some(etcd) = Etcd::start() else { return };
    let endpoints = format!("kv.etcd.endpoints=http://{}/", etcd.host());
    let node = join(&["kv.store=etcd", &endpoints, "kv.prefix=/rings/"]).await;
    assert!(etcd.bytes("/rings/ring").is_some());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_https_endpoint_enables_tls_to_etcd() {
    let Some(files) = certificates() else { return };
    let path = |name: &str| files.path().join(name).display().to_string();
    let arguments = [
        format!("--cert-file={}", path("dc1-server-consul-0.pem")),
        format!("--key-file={}", path("dc1-server-consul-0-key.pem")),
    ];
    let Some(etcd) = Etcd::start_with("etcd-3.5", &arguments) else { return };
    let endpoints = format!("kv.etcd.endpoints=https://{}", etcd.host());
    let authority = format!("kv.etcd.tls_ca_path={}", path("consul-agent-ca.pem"));
    join(&["kv.store=etcd", &endpoints, &authority]).await.stop().await;
}

#[tokio::test]
async fn the_path_of_a_consul_url_precedes_every_request() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    for path in ["/", "/consul/"] {
        let options = ConsulOptions { host: format!("http://{}{path}", proxy.host()), ..ConsulOptions::default() };
        let found = ConsulStore::new(options, codecs()).unwrap().get("key").await;
        // The proxy does not strip the path prefix, so Consul rejects the request under `/consul/`.
        assert_eq!(found.is_ok(), path == "/", "{found:?}");
        let request = proxy.requests().pop().unwrap();
        assert!(request.starts_with(&format!("GET {path}v1/kv/key?")), "{request}");
    }
}

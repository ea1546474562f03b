//! Tests that the certificates for HTTPS, Consul and etcd are reloaded and monitored, and that unsupported certificates
//! are explained. `membership/tls.rs` covers the certificates for gossip.

use std::fs;

use annulus::Node;
use annulus::config::{Config, StoreKind};
use annulus::internal::EtcdStore;
use annulus::kv::Store as _;
use annulus::stores::etcd::{EtcdOptions, EtcdTls};
use annulus_testkit::certificates::{Authority, MemberFiles, days_ago, in_days};
use annulus_testkit::checks::problems::{wait_for_problem, wait_until_cleared};
use annulus_testkit::checks::store_scenarios::codecs;
use annulus_testkit::cluster::fleet::{self, until};
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::{metric_value, root};

fn path(files: &MemberFiles, file: &str) -> String {
    files.path(file).display().to_string()
}

/// Starts a node with an expired certificate, then breaks the file, then renews the certificate.
async fn is_monitored(label: &str, configure: impl FnOnce(&mut Config, [String; 3])) {
    let authority = Authority::new("ca");
    let files = MemberFiles::of(&authority);
    files.set_certificate(authority.certificate(&["127.0.0.1"], days_ago(1)));
    let mut config = fleet::config(1);
    configure(&mut config, ["cert", "key", "ca"].map(|file| path(&files, file)));
    let node = Node::builder(config).serve().await.unwrap();
    let expiry = |label: &str| {
        metric_value(
            &node.metrics(),
            &format!("annulus_tls_certificate_expiry_timestamp_seconds{{certificate=\"{label}\"}}"),
        )
    };

    let expired = wait_for_problem(&node, "certificate_expires").await;
    assert!(expired.subject == label && expired.text.contains("expired at"), "{expired}");
    let before = expiry(label);
    assert!(before > 0.0);

    fs::write(files.path("cert"), "").unwrap();
    let broken = wait_for_problem(&node, "certificate_not_used").await;
    assert!(broken.subject == label && broken.text.contains("no PEM certificate"), "{broken}");

    files.set_certificate(authority.certificate(&["127.0.0.1"], in_days(300)));
    wait_until_cleared(&node, "certificate_not_used").await;
    wait_until_cleared(&node, "certificate_expires").await;
    assert!(expiry(label) > before);
    assert_eq!(expiry(&format!("{label}_authority")) > 0.0, label != "http");
    node.stop().await;
}

/// Returns a listener that never responds, and its address.
fn silent_server() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn the_https_certificate_is_monitored() {
    is_monitored("http", |config, [cert, key, _]| {
        config.http.listen = "127.0.0.1:0".to_owned();
        config.http.tls_cert_path = cert;
        config.http.tls_key_path = key;
    })
    .await;
}

#[tokio::test]
async fn the_certificates_for_consul_are_monitored() {
    let (_server, address) = silent_server();
    is_monitored("consul", |config, files| {
        config.kv.store = StoreKind::Consul;
        let consul = &mut config.kv.consul;
        consul.host = address;
        consul.tls_enabled = true;
        [consul.tls_cert_path, consul.tls_key_path, consul.tls_ca_path] = files;
    })
    .await;
}

#[tokio::test]
async fn the_certificates_for_etcd_are_monitored() {
    let (_server, address) = silent_server();
    is_monitored("etcd", |config, files| {
        config.kv.store = StoreKind::Etcd;
        let etcd = &mut config.kv.etcd;
        etcd.endpoints = vec![address];
        etcd.tls_enabled = true;
        [etcd.tls_cert_path, etcd.tls_key_path, etcd.tls_ca_path] = files;
    })
    .await;
}

#[tokio::test]
async fn etcd_connections_use_renewed_files() {
    let authority = Authority::new("ca");
    let server = MemberFiles::of(&authority);
    let client = MemberFiles::of(&authority);
    let arguments = [
        format!("--cert-file={}", path(&server, "cert")),
        format!("--key-file={}", path(&server, "key")),
        format!("--trusted-ca-file={}", path(&server, "ca")),
        "--client-cert-auth".to_owned(),
    ];
    let Some(etcd) = Etcd::start_with("etcd-3.5", &arguments) else { return };
    client.trust(&[&Authority::new("other")]);
    client.set_certificate(authority.certificate(&["client"], days_ago(1)));
    let [cert_path, key_path, ca_path] = ["cert", "key", "ca"].map(|file| Some(client.path(file)));
    let tls = Some(EtcdTls { ca_path, cert_path, key_path, server_name: None });
    let store = EtcdStore::new(EtcdOptions { endpoints: vec![etcd.host()], tls, ..EtcdOptions::default() }, codecs());
    let store = store.unwrap();

    let error = store.get("key").await.unwrap_err().to_string();
    assert!(error.contains("etcd's certificate is not signed by the authorities in"), "{error}");
    client.trust(&[&authority]);
    assert!(store.get("key").await.is_err(), "the client certificate has expired");
    client.set_certificate(authority.certificate(&["client"], in_days(1)));
    until("etcd accepts the renewed certificate", async || store.get("key").await.is_ok()).await;
}

#[tokio::test]
async fn unsupported_certificates_are_rejected_with_a_remedy() {
    let authority = Authority::new("ca");
    let data = root().join("tests/data/certificates");
    let read = |name: &str| fs::read_to_string(data.join(name)).unwrap();
    let good = || authority.certificate(&["127.0.0.1"], in_days(30));
    // The smallest PKCS #8 structure that names the curve P-521. It contains no key.
    let key =
        |label: &str| format!("-----BEGIN {label}-----\nMBcCAQAwEAYHKoZIzj0CAQYFK4EEACMEAA==\n-----END {label}-----\n");
    for (cert, key, ca, expected) in [
        (authority.pem(), authority.key(), authority.pem(), "CA:FALSE"),
        (read("version-1.pem"), good().1, read("p521-ca.pem"), "Issue a version 3 certificate"),
        (read("signed-with-p521.pem"), good().1, read("p521-ca.pem"), "Use a CA with a P-256"),
        (good().0, key("PRIVATE KEY"), authority.pem(), "such as P-521"),
        (good().0, key("ENCRYPTED PRIVATE KEY"), authority.pem(), "is encrypted"),
        (good().0, good().1, authority.pem(), "does not belong to"),
    ] {
        let files = MemberFiles::of(&authority);
        files.set_certificate((cert, key));
        fs::write(files.path("ca"), ca).unwrap();
        let mut config = fleet::config(1);
        files.apply(&mut config);
        let error = Node::builder(config).start().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

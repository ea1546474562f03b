//! Tests TLS against a real Consul: mutual authentication, errors that suggest a fix, and certificate replacement on a
//! running node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus::internal::ConsulStore;
use annulus::kv::{Store as _, StoreError};
use annulus::stores::consul::{ConsulOptions, ConsulTls};
use annulus_testkit::checks::store_scenarios::{codecs, next, notes, set};
use annulus_testkit::child_process::{clean_command, example};
use annulus_testkit::servers::consul::{Consul, certificates};
use futures_util::StreamExt as _;

fn open(host: String, tls: ConsulTls) -> Result<Arc<ConsulStore>, StoreError> {
    let config = ConsulOptions {
        host,
        tls: Some(tls),
        http_client_timeout: Duration::from_secs(5),
        watch_rate_limit: 0.0,
        ..ConsulOptions::default()
    };
    ConsulStore::new(config, codecs())
}

/// Returns TLS options that trust the CA in this directory.
fn knows(certificates: &Path) -> ConsulTls {
    ConsulTls { ca_path: Some(certificates.join("consul-agent-ca.pem")), ..ConsulTls::default() }
}

/// Returns TLS options that trust the CA and present a client certificate from it.
fn client(certificates: &Path) -> ConsulTls {
    let file = |name: &str| Some(certificates.join(name));
    ConsulTls {
        cert_path: file("dc1-client-consul-0.pem"),
        key_path: file("dc1-client-consul-0-key.pem"),
        ..knows(certificates)
    }
}

/// Returns the error from using Consul with these options.
async fn reason(host: String, tls: ConsulTls) -> String {
    match open(host, tls).unwrap().get("key").await {
        Err(StoreError::Unavailable { reason, .. }) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn store_operations_work_over_tls() {
    let Some(ours) = certificates() else { return };
    let Some(consul) = Consul::start_tls(ours.path(), false) else { return };
    let store = open(consul.https_host(), knows(ours.path())).unwrap();
    let mut watch = store.watch_key("key");
    assert!(next(&mut watch).await.entry.is_none());
    set(&store, "key", "a", "1").await.unwrap();
    assert_eq!(notes(&next(&mut watch).await).get("a"), Some("1"));
    assert!(consul.request("GET", "/v1/kv/key?raw", b"").contains('1'), "the value should be in Consul");

    // An `https://` URL is enough to enable TLS. Verification also succeeds with the DNS name in the certificate.
    let named = ConsulTls { server_name: Some("server.dc1.consul".to_owned()), ..knows(ours.path()) };
    let store = open(format!("https://{}", consul.https_host()), named).unwrap();
    set(&store, "key", "a", "2").await.unwrap();
    assert_eq!(store.list("").await.unwrap(), ["key"]);
    store.delete("key").await.unwrap();
}

#[tokio::test]
async fn tls_errors_state_the_cause_and_the_fix() {
    let (Some(ours), Some(theirs)) = (certificates(), certificates()) else { return };
    let Some(consul) = Consul::start_tls(ours.path(), true) else { return };
    let host = || consul.https_host();
    set(&open(host(), client(ours.path())).unwrap(), "key", "a", "1").await.unwrap();

    let stranger = ConsulTls { ca_path: knows(theirs.path()).ca_path, ..client(ours.path()) };
    let text = reason(host(), stranger).await;
    assert!(text.contains("not signed by the authorities in") && text.contains("consul-agent-ca.pem"), "{text}");
    let misnamed = ConsulTls { server_name: Some("consul.elsewhere".to_owned()), ..client(ours.path()) };
    let text = reason(host(), misnamed).await;
    assert!(text.contains("not valid for consul.elsewhere") && text.contains("server.dc1.consul"), "{text}");
    assert!(text.contains("kv.consul.tls_server_name"), "{text}");
    let text = reason(host(), knows(ours.path())).await;
    assert!(text.contains("requires a client certificate: set kv.consul.tls_cert_path"), "{text}");
    let theirs = ConsulTls { ca_path: knows(ours.path()).ca_path, ..client(theirs.path()) };
    let text = reason(host(), theirs).await;
    assert!(text.contains("rejected the client certificate in"), "{text}");
    let text = reason(consul.host(), client(ours.path())).await;
    assert!(text.contains("does not use TLS on this port"), "{text}");

    // A plaintext client against a TLS port.
    let plain = ConsulOptions { host: host(), ..ConsulOptions::default() };
    let refused = ConsulStore::new(plain, codecs()).unwrap().get("key").await.unwrap_err().to_string();
    assert!(refused.contains("HTTPS"), "{refused}");

    let unchecked = ConsulTls { ca_path: None, insecure_skip_verify: true, ..client(ours.path()) };
    let unchecked = ConsulTls { server_name: Some("consul.elsewhere".to_owned()), ..unchecked };
    set(&open(host(), unchecked).unwrap(), "key", "a", "2").await.unwrap();
}

#[tokio::test]
async fn replaced_certificates_are_used_for_the_next_connection() {
    let (Some(ours), Some(theirs)) = (certificates(), certificates()) else { return };
    let Some(consul) = Consul::start_tls(ours.path(), false) else { return };
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("ca.pem");
    let ca = |of: &tempfile::TempDir| std::fs::copy(of.path().join("consul-agent-ca.pem"), &path).unwrap();
    ca(&theirs);
    let tls = ConsulTls { ca_path: Some(path.clone()), ..ConsulTls::default() };
    let store = open(consul.https_host(), tls).unwrap();
    store.get("key").await.unwrap_err();
    ca(&ours);
    store.get("key").await.unwrap();
    // A partly written file is ignored.
    std::fs::write(&path, "-----BEGIN CERTIFICATE-----\n").unwrap();
    let mut others = (0..4).map(|_| store.get("key")).collect::<futures_util::stream::FuturesUnordered<_>>();
    while let Some(read) = others.next().await {
        read.unwrap();
    }
}

#[test]
fn invalid_tls_options_are_rejected_and_debug_hides_the_private_key() {
    let Some(ours) = certificates() else { return };
    let good = || client(ours.path());
    let host = || "consul.example:8501".to_owned();
    let file = |name: &str| Some(ours.path().join(name));
    for (unusable, says) in [
        (ConsulTls { ca_path: file("missing.pem"), ..good() }, "missing.pem"),
        (ConsulTls { key_path: None, ..good() }, "certificate and its key must be set together"),
        (ConsulTls { key_path: file("consul-agent-ca.pem"), ..good() }, "no PEM private key"),
        (ConsulTls { ca_path: file("dc1-client-consul-0-key.pem"), ..good() }, "no PEM certificate"),
        (ConsulTls { key_path: file("dc1-server-consul-0-key.pem"), ..good() }, "cannot be used"),
        (ConsulTls { server_name: Some("not a name".to_owned()), ..good() }, "set kv.consul.tls_server_name"),
    ] {
        let refused = open(host(), unusable.clone()).unwrap_err().to_string();
        assert!(refused.contains(says), "{unusable:?}: {refused}");
    }
    assert!(open(format!("http://{}", host()), good()).is_err(), "TLS options with http:// must fail");
    let key = std::fs::read_to_string(file("dc1-client-consul-0-key.pem").unwrap()).unwrap();
    let secret = key.lines().nth(1).unwrap();
    let shown = format!("{:?}", open(host(), good()).unwrap());
    assert!(!shown.contains(secret) && !shown.contains("PRIVATE"), "{shown}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test]
    async fn consul_tls_example_joins_the_ring() {
        let (Some(ours), Some(program)) = (certificates(), example("consul_tls")) else { return };
        let Some(consul) = Consul::start_tls(ours.path(), false) else { return };
        let authority = ours.path().join("consul-agent-ca.pem");
        let done = clean_command(program.to_str().unwrap()).arg(consul.https_host()).arg(authority).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&done.stdout), "shop-1 is in the ring\n", "{done:?}");
    }
}

//! Shared fixtures for the tests and benchmarks of Annulus: real servers and peers, fault-injecting proxies, fleets of
//! nodes, and the store contract. Not published.
//!
//! | module | contents |
//! |---|---|
//! | `cluster` | clusters of nodes: in this process, in virtual time, or as processes |
//! | `servers` | real Consul, etcd and other servers on loopback |
//! | `peers` | programs that speak our protocols: memberlist, Serf, Alertmanager, dskit |
//! | `faults` | fault injection between nodes, and between a node and its store |
//! | `checks` | workloads, monitors and assertions that several tests share |
//! | `measure` | timing, process statistics and reports for benchmarks |
//! | `limits` | the limits between hosts, for benchmarks and soaks on loopback |
//! | `network` | network namespaces on a bridge |
//! | `rows` | a row and an in-memory store, for replicated rows |
//! | `certificates` | certificate authorities and TLS files |
//! | `child_process` | child processes that stop with their test |

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::unwrap_used, reason = "test support: a panic fails the test that called")]

pub mod certificates;
pub mod checks;
pub mod child_process;
pub mod cluster;
pub mod faults;
pub mod limits;
pub mod measure;
pub mod network;
pub mod peers;
pub mod rows;
pub mod servers;

use std::fs::File;
use std::io::Write as _;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus::Node;
use annulus::http::{Api, Method, in_process};
use http_body_util::BodyExt as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
// Linked for the sake of build times; see Cargo.toml.
use {unicode_ident as _, unicode_segmentation as _};

/// Polls until the condition holds. Returns `false` on timeout.
#[must_use = "a condition that does not come true must fail the test"]
pub async fn wait_until(deadline: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let end = Instant::now() + deadline;
    loop {
        if condition().await {
            return true;
        }
        if Instant::now() >= end {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns a builder for an HTTP client that ignores proxy variables and trusts no certificate.
///
/// Every test and benchmark starts from this builder. The workspace compiles reqwest without a crypto provider, so
/// `reqwest::Client::new()` panics. Installing a process-wide provider would hide the same mistake in the library.
pub fn http_client() -> reqwest::ClientBuilder {
    let tls = ClientConfig::builder_with_provider(Arc::new(annulus::internal::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls)
}

/// Calls a node's HTTP handler in process, and returns the status and body.
pub async fn page(node: &Node, path: &str) -> (u16, String) {
    api_request(node, Method::GET, path, "").await
}

/// Like [`page`], for any method and body.
pub async fn api_request(node: &Node, method: Method, path: &str, body: &str) -> (u16, String) {
    let response = Api::new(node.clone()).handle(in_process(method, path, body.to_owned()).unwrap()).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// The top of the repository: where `tests/data`, `docs` and `target/peers` are.
#[must_use]
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the first sample whose line starts with `name`, which may include labels. Returns 0 if there is none.
#[must_use]
pub fn metric_value(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find(|line| line.starts_with(name));
    line.map_or(0.0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

/// Skips the current test because an external program is missing. The caller then returns.
///
/// # Panics
/// When `ANNULUS_TEST_REQUIRE` is `all`.
pub fn skip_or_fail(reason: &str) {
    assert!(std::env::var("ANNULUS_TEST_REQUIRE").as_deref() != Ok("all"), "required, but missing: {reason}");
    skip(reason);
}

/// Reports that the current test cannot run on this machine. The caller then returns.
///
/// The test harness counts such a test as passed and hides its output, so the report bypasses the harness's capture. It
/// is also appended to the file `ANNULUS_TEST_SKIPS`, from which `scripts/test` makes its summary.
pub fn skip(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("ANNULUS_TEST_SKIPS") {
        File::options().append(true).create(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
}

/// Free TCP and UDP ports on 127.0.0.1, reserved until [`PortLease::release`].
///
/// Use it for programs that cannot report a port chosen by the OS. Another process can still take a port between the
/// release and the program's bind, so the caller must be ready to retry with other ports.
pub struct PortLease {
    held: Vec<(TcpListener, UdpSocket)>,
}

impl PortLease {
    /// Holds `count` different ports.
    ///
    /// # Panics
    /// When the system has no ports left.
    pub fn new(count: usize) -> Self {
        let mut held = Vec::with_capacity(count);
        for _ in 0..count * 50 {
            if held.len() == count {
                break;
            }
            // Stay below the ephemeral range, because tests open thousands of outgoing connections.
            let addr = ("127.0.0.1", rand::random_range(10_000..32_768));
            if let (Ok(tcp), Ok(udp)) = (TcpListener::bind(addr), UdpSocket::bind(addr)) {
                held.push((tcp, udp));
            }
        }
        assert_eq!(held.len(), count, "no free ports");
        Self { held }
    }

    /// Returns the ports without releasing them.
    pub fn ports(&self) -> Vec<u16> {
        self.held.iter().map(|(tcp, _)| tcp.local_addr().unwrap().port()).collect()
    }

    /// Releases the ports. Call it just before the program binds them.
    pub fn release(self) -> Vec<u16> {
        self.ports()
    }
}

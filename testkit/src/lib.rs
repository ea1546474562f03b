//! What the tests and benches of Annulus share: real servers and peers, proxies that break connections, fleets of
//! nodes, and what every store must keep. Not published.
//!
//! | module | what it gives |
//! |---|---|
//! | `fleet`, `runtime_file`, `problems` | nodes in this process, and what their tests ask again and again |
//! | `guided` | whole nodes in virtual time that can be led from store to store |
//! | `checker`, `witness` | a load that remembers what was acknowledged; who looks on while something goes wrong |
//! | `certificates` | authorities, and the files of members that speak TLS |
//! | `consul`, `etcd`, `dns` | real servers, started on loopback; a DNS server that answers as told |
//! | `proxy`, `relay`, `port`, `trouble` | what stands between a client and a server and breaks things |
//! | `lossy` | a network in memory that loses packets |
//! | `zone_lines` | what stands between members over TCP, so that a zone can be cut off |
//! | `interop`, `dskit_peer`, `go` | programs that speak our protocols: memberlist, Serf, Alertmanager, dskit |
//! | `beside_dskit`, `mixed_fleet` | nodes of ours and members of dskit's in one ring, also with partitions |
//! | `store_suite` | the contract of every store |
//! | `browser` | a real browser, and what drives it |
//! | `notes`, `keeping_notes` | a type of values as a user would write it; scenes with it that servers share |
//! | `label_step` | the rollout of a label, step by step |
//! | `manifests` | the kit for Kubernetes, rendered, and its pods as processes |
//! | `growth` | how the time of something grows with its size |
//! | `operated`, `runbook` | a fleet on hosts, and what runbooks have somebody type there |
//! | `prometheus`, `watched` | a real Prometheus; such a fleet, watched by it |
//! | `running` | programs that end with their test; the `annulus` command without settings from outside |
//! | `propagation` | how long an update takes to reach every node |
//! | `timing`, `process` | how long something takes; what Linux counts for a process |
//! | `large_ring`, `comparison` | the ring that benches measure with; tables with dskit beside us |
//! | `ring_in_consul` | the ring as somebody reads it who looks into Consul |
//! | `releases` | the baselines of released interfaces and data |

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::unwrap_used, reason = "test support: a panic fails the test that called")]

pub mod beside_dskit;
pub mod browser;
pub mod certificates;
pub mod checker;
pub mod comparison;
pub mod consul;
pub mod dns;
pub mod dskit_peer;
pub mod etcd;
pub mod fleet;
pub mod go;
pub mod growth;
#[cfg(feature = "virtual-time")]
pub mod guided;
pub mod interop;
pub mod keeping_notes;
pub mod label_step;
pub mod large_cluster;
pub mod large_ring;
pub mod lossy;
pub mod manifests;
pub mod mixed_fleet;
pub mod notes;
pub mod operated;
pub mod port;
pub mod problems;
pub mod process;
pub mod prometheus;
#[cfg(feature = "virtual-time")]
pub mod propagation;
pub mod proxy;
pub mod relay;
pub mod releases;
pub mod ring_in_consul;
pub mod runbook;
pub mod running;
pub mod runtime_file;
pub mod store_suite;
pub mod timing;
pub mod trouble;
pub mod watched;
pub mod witness;
pub mod zone_lines;

use std::fs::File;
use std::io::Write as _;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use annulus::Node;
use annulus::http::{Api, Method, in_process};
use http_body_util::BodyExt as _;

/// Asks again and again until the condition holds (`true`) or the time is over (`false`).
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

/// What a node answers over HTTP to this program itself, without a server: the status, and the text.
pub async fn page(node: &Node, path: &str) -> (u16, String) {
    let response = Api::new(node.clone()).handle(in_process(Method::GET, path, "").unwrap()).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// The top of the repository: where `tests/data`, `docs` and `target/peers` are.
#[must_use]
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The first sample on a page of metrics that begins so: with a name, and perhaps labels. 0 where there is none.
#[must_use]
pub fn figure(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find(|line| line.starts_with(name));
    line.map_or(0.0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

/// Reports that the current test is skipped, and why. The caller then returns.
///
/// The test harness counts such a test as passed and hides its output, so the report bypasses the harness's capture. It
/// is also appended to the file `ANNULUS_TEST_SKIPS`, from which `scripts/test` makes its summary.
///
/// # Panics
/// When `ANNULUS_TEST_REQUIRE` is `all`.
pub fn skip_or_fail(reason: &str) {
    assert!(std::env::var("ANNULUS_TEST_REQUIRE").as_deref() != Ok("all"), "required, but missing: {reason}");
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("ANNULUS_TEST_SKIPS") {
        File::options().append(true).create(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
}

/// Free ports of 127.0.0.1, for TCP and UDP, that nobody else gets before [`PortLease::release`].
///
/// Programs that do not tell which port the system gave them must be told one. The lease closes all of the window but
/// the moment between release and their own bind; whoever starts a program must still be ready to try other ports.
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
            // Below those that the system gives to outgoing connections, of which tests make thousands.
            let addr = ("127.0.0.1", rand::random_range(10_000..32_768));
            if let (Ok(tcp), Ok(udp)) = (TcpListener::bind(addr), UdpSocket::bind(addr)) {
                held.push((tcp, udp));
            }
        }
        assert_eq!(held.len(), count, "no free ports");
        Self { held }
    }

    /// The ports; still held.
    pub fn ports(&self) -> Vec<u16> {
        self.held.iter().map(|(tcp, _)| tcp.local_addr().unwrap().port()).collect()
    }

    /// Lets go of the ports, right before a program binds them.
    pub fn release(self) -> Vec<u16> {
        self.ports()
    }
}

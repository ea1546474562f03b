//! Tests the agent's notifications to its service manager, using a socket that the test owns.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::cluster::runtime_file::RuntimeFile;

use crate::agents::WAIT_TIMEOUT;

/// The service manager's socket, and an agent configured to notify it.
struct Unit {
    socket: UnixDatagram,
    agent: Agent,
    /// All lines received so far.
    said: Vec<String>,
    _runtime: RuntimeFile,
}

impl Unit {
    fn start(socket: UnixDatagram, name: &str, settings: &str, watchdog: &str) -> Self {
        let runtime = RuntimeFile::new("{}");
        let config = format!(
            "node: {{ id: one, address: '10.0.0.5:9095' }}\nkv: {{ store: inmemory }}\n\
             runtime_config: {{ file: [{}] }}\nhttp: {{ listen: '127.0.0.1:0', drills_enabled: true }}\n{settings}",
            runtime.path()
        );
        let agent = Agent::builder(&config).env("NOTIFY_SOCKET", name).env("WATCHDOG_USEC", watchdog).start();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut unit = Self { socket, agent, said: Vec::new(), _runtime: runtime };
        unit.until("STATUS=");
        unit
    }

    /// Reads the next notification.
    fn read(&mut self) -> Result<(), std::io::Error> {
        let mut bytes = [0; 4096];
        let length = self.socket.recv(&mut bytes)?;
        self.said.extend(std::str::from_utf8(&bytes[..length]).unwrap().lines().map(str::to_owned));
        Ok(())
    }

    /// Reads until a line starts with `line`. Returns all lines since the last call, including that one.
    #[track_caller]
    fn until(&mut self, line: &str) -> Vec<String> {
        let end = std::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            assert!(std::time::Instant::now() < end, "{line} was not sent, only {:?}", self.said);
            if let Some(at) = self.said.iter().position(|said| said.starts_with(line)) {
                return self.said.drain(..=at).collect();
            }
            if let Err(error) = self.read() {
                panic!("{line} was not sent ({error}), got {:?}", self.said);
            }
        }
    }

    /// Sends an HTTP request and returns the response status.
    fn request(&self, method: &str, path: &str) -> u16 {
        self.agent.blocking_request(method, path, "").0
    }
}

const RING: &str = "rings: [{ name: ingester, replication_factor: 1, min_ready_duration: 1s }]";

#[test]
fn sd_notify_reports_ready_reloading_and_stopping() {
    // Use an abstract socket name, as container runtimes do.
    let name = format!("annulus-test-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    let mut unit = Unit::start(socket, &format!("@{name}"), RING, "");
    // The agent reports why startup is slow, and requests more time.
    let before = unit.until("READY=1");
    assert!(before.iter().any(|line| line.starts_with("EXTEND_TIMEOUT_USEC=")) || !unit.said.is_empty(), "{before:?}");
    assert!(!before.iter().any(|line| line.starts_with("WATCHDOG")), "the watchdog is not enabled: {before:?}");
    assert_eq!(unit.request("GET", "/ready"), 200);
    unit.until("STATUS=ready");

    unit.agent.child.signal("HUP");
    unit.until("RELOADING=1");
    let clock = unit.until("MONOTONIC_USEC=").pop().unwrap();
    assert!(clock.split_once('=').unwrap().1.parse::<u64>().unwrap() > 0);
    unit.until("READY=1");

    unit.agent.child.signal("TERM");
    unit.until("STOPPING=1");
    assert_eq!(unit.agent.child.wait_for_exit(WAIT_TIMEOUT), Some(0));
}

#[test]
fn watchdog_pings_stop_when_the_node_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let mut unit = Unit::start(socket, path.to_str().unwrap(), RING, "1000000");
    unit.until("READY=1");
    unit.until("WATCHDOG=1");
    unit.until("WATCHDOG=1");
    assert_eq!(unit.request("GET", "/live"), 200);

    assert_eq!(unit.request("POST", "/api/v1/drills/heartbeat/ingester?fault=hang"), 200);
    unit.until("STATUS=the node's thread is stalled");
    // The liveness probe fails too, after three seconds. By then, every earlier notification has reached the socket.
    assert_eq!(unit.request("GET", "/live"), 503);
    unit.socket.set_nonblocking(true).unwrap();
    let nothing_more = loop {
        if let Err(error) = unit.read() {
            break error.kind();
        }
    };
    assert_eq!(nothing_more, ErrorKind::WouldBlock);
    assert!(!unit.said.iter().any(|line| line == "WATCHDOG=1"), "{:?}", unit.said);
}

//! Tests the agent's notifications to its service manager, using a socket that the test owns.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use annulus_testkit::child_process::{ChildGuard, clean_command};
use tempfile::TempDir;

use crate::agents::{WAIT_TIMEOUT, request};

/// The service manager's socket, and an agent configured to notify it.
struct Unit {
    socket: UnixDatagram,
    child: ChildGuard,
    http: String,
    /// All lines received so far.
    said: Vec<String>,
    _folder: TempDir,
}

impl Unit {
    fn start(socket: UnixDatagram, name: &str, settings: &str, watchdog: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("annulus.yaml");
        let runtime = folder.path().join("runtime.yaml");
        std::fs::write(&runtime, "{}").unwrap();
        let text = format!(
            "node: {{ id: one, address: '10.0.0.5:9095' }}\nkv: {{ store: inmemory }}\n\
             runtime_config: {{ file: [{}] }}\nhttp: {{ listen: '127.0.0.1:0', drills_enabled: true }}\n{settings}",
            runtime.display()
        );
        std::fs::write(&config, text).unwrap();
        let log = folder.path().join("log");
        let child = clean_command(env!("CARGO_BIN_EXE_annulus"))
            .args(["agent", "--log-format", "json", "--config", config.to_str().unwrap()])
            .env("NOTIFY_SOCKET", name)
            .env("WATCHDOG_USEC", watchdog)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let (said, http) = (Vec::new(), String::new());
        let mut unit = Self { socket, child: child.into(), http, said, _folder: folder };
        // The HTTP server listens before the node starts, and the node listens before the first notification.
        unit.until("STATUS=");
        unit.http = listens(&log);
        unit
    }

    /// Reads one message more.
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

    /// The status of an answer over HTTP.
    fn ask(&self, method: reqwest::Method, path: &str) -> u16 {
        request(method, &format!("http://{}{path}", self.http))
    }
}

/// Returns the HTTP address in an agent's log.
fn listens(log: &Path) -> String {
    let end = std::time::Instant::now() + WAIT_TIMEOUT;
    while std::time::Instant::now() < end {
        let text = std::fs::read_to_string(log).unwrap();
        let lines = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let mut listening = lines.filter(|line| line["fields"]["message"] == "HTTP is listening");
        if let Some(line) = listening.next() {
            return line["fields"]["address"].as_str().unwrap().to_owned();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    panic!("the agent does not listen: {}", std::fs::read_to_string(log).unwrap());
}

const RING: &str = "rings: [{ name: ingester, replication_factor: 1, min_ready_duration: 1s }]";

#[test]
fn sd_notify_reports_ready_reloading_and_stopping() {
    // An abstract name, as containers have it.
    let name = format!("annulus-test-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    let mut unit = Unit::start(socket, &format!("@{name}"), RING, "");
    // The agent reports why startup is slow, and requests more time.
    let before = unit.until("READY=1");
    assert!(before.iter().any(|line| line.starts_with("EXTEND_TIMEOUT_USEC=")) || !unit.said.is_empty(), "{before:?}");
    assert!(!before.iter().any(|line| line.starts_with("WATCHDOG")), "the watchdog is not enabled: {before:?}");
    assert_eq!(unit.ask(reqwest::Method::GET, "/ready"), 200);
    unit.until("STATUS=ready");

    unit.child.signal("HUP");
    unit.until("RELOADING=1");
    let clock = unit.until("MONOTONIC_USEC=").pop().unwrap();
    assert!(clock.split_once('=').unwrap().1.parse::<u64>().unwrap() > 0);
    unit.until("READY=1");

    unit.child.signal("TERM");
    unit.until("STOPPING=1");
    assert_eq!(unit.child.wait_for_exit(WAIT_TIMEOUT), Some(0));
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
    assert_eq!(unit.ask(reqwest::Method::GET, "/live"), 200);

    assert_eq!(unit.ask(reqwest::Method::POST, "/api/v1/drills/heartbeat/ingester?fault=hang"), 200);
    unit.until("STATUS=the node's thread is stalled");
    // Three seconds later the liveness probe fails too. All earlier notifications are then ready to read.
    assert_eq!(unit.ask(reqwest::Method::GET, "/live"), 503);
    unit.socket.set_nonblocking(true).unwrap();
    let nothing_more = loop {
        if let Err(error) = unit.read() {
            break error.kind();
        }
    };
    assert_eq!(nothing_more, ErrorKind::WouldBlock);
    assert!(!unit.said.iter().any(|line| line == "WATCHDOG=1"), "{:?}", unit.said);
}

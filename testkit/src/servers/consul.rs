//! A real Consul server on free loopback ports, which stops when dropped.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::child_process::ChildGuard;
use crate::{PortLease, skip_or_fail};

/// How long a server may take to start and elect itself. It needs a fraction of a second on an idle machine.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The accessor id of the token for requests that have none. A new leader creates it after the management token.
const ANONYMOUS_TOKEN: &str = "00000000-0000-0000-0000-000000000002";

/// A running Consul (`consul agent -dev`). It keeps its data in memory, so a restart loses everything.
pub struct Consul {
    program: PathBuf,
    /// The ports for HTTP, server RPC, Serf LAN and Serf WAN, followed by HTTPS if the server has certificates.
    ports: Vec<u16>,
    /// Its `-hcl` settings.
    settings: Vec<String>,
    child: ChildGuard,
    log: tempfile::NamedTempFile,
}

impl Consul {
    /// Starts a server and waits until it is the leader. Reports a skip and returns `None` if Consul is not installed.
    ///
    /// # Panics
    /// If Consul fails to start, or is missing while `ANNULUS_TEST_REQUIRE` is `all`.
    pub fn start() -> Option<Self> {
        Self::start_with(&[])
    }

    /// Starts a server that also serves HTTPS, with files from [`certificates`]. `verify_incoming` requires client
    /// certificates. See [`Consul::https_host`].
    ///
    /// # Panics
    /// As [`Consul::start`].
    pub fn start_tls(certificates: &Path, verify_incoming: bool) -> Option<Self> {
        let file = |name: &str, path: &str| format!("{name} = \"{}\"", certificates.join(path).display());
        Self::start_with(&[
            file("ca_file", "consul-agent-ca.pem"),
            file("cert_file", "dc1-server-consul-0.pem"),
            file("key_file", "dc1-server-consul-0-key.pem"),
            format!("verify_incoming_https = {verify_incoming}"),
        ])
    }

    /// Starts a server that limits values to `bytes` bytes.
    ///
    /// # Panics
    /// As [`Consul::start`].
    pub fn start_with_value_limit(bytes: usize) -> Option<Self> {
        Self::start_with(&[format!("limits {{ kv_max_value_size = {bytes} }}")])
    }

    /// Starts a server with ACLs that deny anonymous requests, and with this management token. Waits until the
    /// server knows its tokens.
    ///
    /// # Panics
    /// As [`Consul::start`].
    pub fn start_acl(management: &str) -> Option<Self> {
        // `master` is the setting's older name, which all versions accept.
        let tokens = format!("tokens {{\n master = \"{management}\"\n }}");
        let consul =
            Self::start_with(&[format!("acl {{\n enabled = true\n default_policy = \"deny\"\n {tokens}\n}}")])?;
        consul.wait_for_tokens(management);
        Some(consul)
    }

    /// A server reports itself as the leader before it has created its tokens, and responds with "ACL not found" until
    /// then.
    fn wait_for_tokens(&self, management: &str) {
        let path = format!("/v1/acl/token/{ANONYMOUS_TOKEN}?token={management}");
        let end = Instant::now() + START_DEADLINE;
        while !self.http_get(&path).is_ok_and(|answer| answer.starts_with("HTTP/1.0 200")) {
            assert!(Instant::now() < end, "consul created no tokens in time: {}", self.log());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Starts a server that also listens on this Unix socket.
    ///
    /// # Panics
    /// As [`Consul::start`].
    pub fn start_at_socket(path: &Path) -> Option<Self> {
        Self::start_with(&[format!("addresses {{\n http = \"127.0.0.1 unix://{}\"\n}}", path.display())])
    }

    /// Starts a server with these HCL settings.
    ///
    /// # Panics
    /// As [`Consul::start`].
    pub fn start_with(settings: &[String]) -> Option<Self> {
        let Some(program) = program() else {
            skip_or_fail("consul is missing; run scripts/fetch-peers");
            return None;
        };
        let mut problem = String::new();
        for _ in 0..5 {
            let ports = PortLease::new(if settings.is_empty() { 4 } else { 5 }).release();
            match Self::launch(&program, ports, settings.to_vec()) {
                Ok(consul) => return Some(consul),
                Err(reason) => problem = reason,
            }
        }
        panic!("consul did not start: {problem}");
    }

    fn launch(program: &Path, ports: Vec<u16>, settings: Vec<String>) -> Result<Self, String> {
        let log = tempfile::NamedTempFile::new().unwrap();
        let port = |name: &str, index: usize| format!("-{name}-port={}", ports[index]);
        let child = Command::new(program)
            .args(["agent", "-dev", "-bind=127.0.0.1", "-client=127.0.0.1", "-log-level=warn"])
            .args(["-dns-port=-1", "-grpc-port=-1", "-disable-host-node-id"])
            .args([port("http", 0), port("server", 1), port("serf-lan", 2), port("serf-wan", 3)])
            .args(ports.get(4).map(|port| format!("-https-port={port}")))
            .args(settings.iter().flat_map(|setting| ["-hcl", setting]))
            .env_remove("CONSUL_HTTP_TOKEN")
            .stdin(Stdio::null())
            .stdout(log.reopen().unwrap())
            .stderr(log.reopen().unwrap())
            .spawn()
            .map_err(|error| format!("{}: {error}", program.display()))?;
        let mut consul = Self { program: program.to_owned(), ports, settings, child: child.into(), log };
        consul.wait_for_leader()?;
        Ok(consul)
    }

    fn wait_for_leader(&mut self) -> Result<(), String> {
        // Consul returns the leader's address in quotes. Compare it in full, because another test's server may have
        // taken the port, and two fleets that shared a Consul would merge. In that case this server exits and is
        // restarted on other ports.
        let leader = format!("\"127.0.0.1:{}\"", self.ports[1]);
        let end = Instant::now() + START_DEADLINE;
        while Instant::now() < end {
            if let Some(status) = self.child.try_wait().unwrap() {
                return Err(format!("it ended with {status}: {}", self.log()));
            }
            if self.http_get("/v1/status/leader").is_ok_and(|answer| answer.contains(&leader)) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(format!("it found no leader in time: {}", self.log()))
    }

    fn http_get(&self, path: &str) -> std::io::Result<String> {
        self.exchange("GET", path, b"")
    }

    /// Sends a blocking request without an HTTP library, so that no code under test is involved. Returns the whole
    /// response, including headers.
    ///
    /// # Panics
    /// When the server cannot be reached.
    pub fn request(&self, method: &str, path: &str, body: &[u8]) -> String {
        // Retry: when Consul redirects a request, it closes the connection unread, which can discard the response.
        for _ in 0..5 {
            match self.exchange(method, path, body) {
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
                answer => return answer.unwrap(),
            }
        }
        panic!("{method} {path}: Consul closes every connection");
    }

    /// Takes a snapshot for [`Consul::restore`].
    ///
    /// # Panics
    /// If the server is unreachable or returns no snapshot.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut answer = self.exchange_bytes("GET", "/v1/snapshot", b"").unwrap();
        let head = answer.windows(4).position(|window| window == b"\r\n\r\n").expect("an answer") + 4;
        assert!(answer.starts_with(b"HTTP/1.0 200"), "{}", String::from_utf8_lossy(&answer[..head]));
        answer.split_off(head)
    }

    /// Restores a snapshot. Later writes are lost, and the indexes go back to those of the snapshot.
    ///
    /// # Panics
    /// If the server is unreachable or rejects the snapshot.
    pub fn restore(&self, snapshot: &[u8]) {
        let answer = self.request("PUT", "/v1/snapshot", snapshot);
        assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    }

    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> std::io::Result<String> {
        let answer = self.exchange_bytes(method, path, body)?;
        String::from_utf8(answer).map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))
    }

    fn exchange_bytes(&self, method: &str, path: &str, body: &[u8]) -> std::io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect_timeout(&self.addr(), Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(stream, "{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(body)?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        Ok(answer)
    }

    /// Address of the HTTP API.
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports[0]))
    }

    /// `HOST:PORT` of the HTTP API.
    pub fn host(&self) -> String {
        self.addr().to_string()
    }

    /// `HOST:PORT` of the HTTPS API.
    ///
    /// # Panics
    /// When it was not started with certificates.
    pub fn https_host(&self) -> String {
        SocketAddr::from(([127, 0, 0, 1], self.ports[4])).to_string()
    }

    /// `http://HOST:PORT` of the HTTP API.
    pub fn url(&self) -> String {
        format!("http://{}", self.addr())
    }

    /// Returns whether the server has the key, bypassing Annulus.
    ///
    /// # Panics
    /// When the request fails.
    pub fn has_key(&self, key: &str) -> bool {
        let answer = self.request("GET", &format!("/v1/kv/{key}"), b"");
        let status = answer.split(' ').nth(1).unwrap_or_default();
        assert!(["200", "404"].contains(&status), "{answer}");
        status == "200"
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap_or_default()
    }

    /// Suspends the process with SIGSTOP, which may take a moment to take effect. Its connections stay open but get no
    /// response.
    pub fn pause(&self) {
        self.child.pause();
    }

    /// Resumes a suspended process.
    pub fn resume(&self) {
        self.child.resume();
    }

    /// Kills the server. Its ports refuse connections from then on.
    pub fn stop(&mut self) {
        self.child.stop();
    }

    /// Kills the server and starts an empty one on the same ports, which resets the indexes.
    ///
    /// # Panics
    /// When the new one does not start.
    pub fn restart(&mut self) {
        self.stop();
        let mut problem = String::new();
        for _ in 0..5 {
            match Self::launch(&self.program, self.ports.clone(), self.settings.clone()) {
                Ok(fresh) => {
                    *self = fresh;
                    return;
                }
                Err(reason) => problem = reason,
            }
        }
        panic!("consul did not start again: {problem}");
    }
}

/// Uses Consul to create a CA and certificates for 127.0.0.1: `consul-agent-ca.pem`, `dc1-server-consul-0.pem` and
/// `dc1-client-consul-0.pem`, with keys in `*-key.pem`. Reports a skip and returns `None` if Consul is not installed.
///
/// # Panics
/// If Consul fails to create them, or is missing while `ANNULUS_TEST_REQUIRE` is `all`.
pub fn certificates() -> Option<tempfile::TempDir> {
    let Some(program) = program() else {
        skip_or_fail("consul is missing; run scripts/fetch-peers");
        return None;
    };
    let directory = tempfile::tempdir().unwrap();
    for arguments in [&["ca", "create"][..], &["cert", "create", "-server"], &["cert", "create", "-client"]] {
        let made = Command::new(&program).arg("tls").args(arguments).current_dir(directory.path()).output().unwrap();
        assert!(made.status.success(), "{arguments:?}: {made:?}");
    }
    Some(directory)
}

/// Finds Consul: `$ANNULUS_CONSUL`, the download of `scripts/fetch-peers`, or the first `consul` on the path.
pub fn program() -> Option<PathBuf> {
    if let Some(program) = std::env::var_os("ANNULUS_CONSUL") {
        return Some(program.into());
    }
    let fetched = crate::root().join("target/peers/consul/usr/bin/consul");
    if fetched.is_file() {
        return Some(fetched);
    }
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join("consul")).find(|program| program.is_file())
}

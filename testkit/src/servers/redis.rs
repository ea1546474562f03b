//! A real Redis server on a free loopback port, which stops when dropped.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::child_process::ChildGuard;
use crate::servers::wait_for_log;
use crate::{PortLease, skip_or_fail};

/// A running Redis that syncs every write to its own directory, so that a restart keeps everything.
pub struct Redis {
    program: PathBuf,
    port: u16,
    child: ChildGuard,
    directory: tempfile::TempDir,
}

impl Redis {
    /// Starts a server and waits until it accepts connections. Reports a skip and returns `None` if Redis is missing.
    ///
    /// # Panics
    /// If Redis fails to start, or is missing while `ANNULUS_TEST_REQUIRE` is `all`.
    pub async fn start() -> Option<Self> {
        let given = std::env::var_os("ANNULUS_REDIS_SERVER").map(PathBuf::from);
        let program = given.unwrap_or_else(|| crate::peers::peers().join("redis-server/run"));
        if !program.is_file() {
            skip_or_fail("redis-server is missing; run scripts/fetch-peers");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let mut log = String::new();
        for _ in 0..5 {
            let port = PortLease::new(1).release()[0];
            match launch(&program, port, directory.path()).await {
                Ok(child) => return Some(Self { program, port, child, directory }),
                Err(output) => log = output,
            }
        }
        panic!("Redis did not start: {log}");
    }

    /// Returns the URL for clients.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Returns the address for clients.
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// Makes the server a replica of `primary`. Its clients stay connected.
    ///
    /// # Panics
    /// If the server rejects the command.
    pub fn demote(&self, primary: SocketAddr) {
        let mut stream = TcpStream::connect(self.addr()).unwrap();
        write!(stream, "REPLICAOF {} {}\r\n", primary.ip(), primary.port()).unwrap();
        let mut response = [0; 3];
        stream.read_exact(&mut response).unwrap();
        assert_eq!(&response, b"+OK");
    }

    /// Kills the server. Its port refuses connections from then on.
    pub fn kill(&mut self) {
        self.child.stop();
    }

    /// Kills the server if it runs, and starts it again with its data.
    ///
    /// # Panics
    /// If it does not start again.
    pub async fn restart(&mut self) {
        self.kill();
        self.child = launch(&self.program, self.port, self.directory.path()).await.expect("Redis should restart");
    }
}

/// Starts the server. Returns its log if that fails.
async fn launch(program: &Path, port: u16, directory: &Path) -> Result<ChildGuard, String> {
    let path = directory.join("log");
    let log = File::create(&path).unwrap();
    let child = Command::new(program)
        .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
        .args(["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--dir"])
        .arg(directory)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let mut child = ChildGuard::from(child);
    wait_for_log(&mut child, &path, "Ready to accept connections").await?;
    Ok(child)
}

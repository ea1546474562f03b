//! A real PostgreSQL server on a free loopback port, which stops when dropped.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::child_process::ChildGuard;
use crate::servers::wait_for_log;
use crate::{PortLease, skip_or_fail};

/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

/// A running PostgreSQL with a directory of its own, so that a restart keeps everything.
pub struct Postgres {
    /// The directory of the server's programs.
    bin: PathBuf,
    /// Whether the programs run as `nobody`.
    unprivileged: bool,
    port: u16,
    child: Option<ChildGuard>,
    directory: tempfile::TempDir,
}

impl Postgres {
    /// Creates a database, starts a server and waits until it accepts connections. Reports a skip and returns `None` if
    /// PostgreSQL is missing.
    ///
    /// # Panics
    /// If PostgreSQL fails to start, or is missing while `ANNULUS_TEST_REQUIRE` is `all`.
    pub async fn start() -> Option<Self> {
        let Some(mut bin) = programs() else {
            skip_or_fail("postgres is missing; run scripts/fetch-peers");
            return None;
        };
        let directory = tempfile::tempdir().unwrap();
        let unprivileged = directory.path().metadata().unwrap().uid() == 0;
        if unprivileged {
            chown(directory.path(), Some(NOBODY), Some(NOBODY)).unwrap();
            bin = accessible(bin, directory.path());
        }
        let mut server = Self { bin, unprivileged, port: 0, child: None, directory };
        let mut initdb = server.command("initdb");
        initdb.args(["--username=annulus", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"]);
        let output = tokio::process::Command::from(initdb).output().await.unwrap();
        assert!(output.status.success(), "initdb failed: {}", String::from_utf8_lossy(&output.stderr));
        let mut log = String::new();
        for _ in 0..5 {
            server.port = PortLease::new(1).release()[0];
            match server.launch().await {
                Ok(()) => return Some(server),
                Err(output) => log = output,
            }
        }
        panic!("PostgreSQL did not start: {log}");
    }

    /// Returns the URL for clients.
    pub fn url(&self) -> String {
        format!("postgresql://annulus@127.0.0.1:{}/postgres", self.port)
    }

    /// Stops the server without a checkpoint, so that the next start recovers as after a crash.
    pub fn kill(&mut self) {
        // Use SIGQUIT, because SIGKILL would leave the server's child processes behind.
        if let Some(mut child) = self.child.take()
            && child.is_running()
        {
            child.signal("QUIT");
            let _ = child.wait();
        }
    }

    /// Kills the server if it runs, and starts it again with its data.
    ///
    /// # Panics
    /// If it does not start again.
    pub async fn restart(&mut self) {
        self.kill();
        self.launch().await.expect("PostgreSQL should restart");
    }

    /// Starts the server. Returns its log if that fails.
    async fn launch(&mut self) -> Result<(), String> {
        let path = self.directory.path().join("log");
        let log = File::create(&path).unwrap();
        let mut command = self.command("postgres");
        command.args(["-h", "127.0.0.1", "-p", &self.port.to_string(), "-k", ""]);
        // The tests stop the process, never the machine, so no write is lost without fsync.
        command.args(["-c", "fsync=off", "-c", "shared_buffers=16MB", "-c", "jit=off"]);
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        wait_for_log(self.child.insert(child.into()), &path, "ready to accept connections").await
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin.join(program));
        // The libraries that were unpacked with the server are in usr/lib/ARCHITECTURE.
        let folders = self.bin.ancestors().nth(3).and_then(|lib| lib.read_dir().ok()).into_iter().flatten().flatten();
        let libraries =
            folders.map(|folder| folder.path()).filter(|folder| folder.to_string_lossy().ends_with("-linux-gnu"));
        command.env_clear().env("LD_LIBRARY_PATH", std::env::join_paths(libraries).unwrap());
        command.env("PGDATA", self.directory.path().join("data"));
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        if self.unprivileged {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Finds the directory of the programs: that of `$ANNULUS_POSTGRES`, or the download of `scripts/fetch-peers`.
fn programs() -> Option<PathBuf> {
    let fetched = || {
        let version = crate::peers::peers().join("postgres/usr/lib/postgresql").read_dir().ok()?.next()?.ok()?;
        Some(version.path().join("bin/postgres"))
    };
    let program = std::env::var_os("ANNULUS_POSTGRES").map(PathBuf::from).or_else(fetched)?;
    Some(program.canonicalize().ok()?.parent()?.to_owned())
}

/// Returns `bin` if every user can access it. Otherwise, for example if it is in root's home directory, copies the
/// unpacked package to `directory` and returns the copy's `bin`.
fn accessible(bin: PathBuf, directory: &Path) -> PathBuf {
    if bin.ancestors().all(|folder| folder.metadata().unwrap().mode() & 1 == 1) {
        return bin;
    }
    let usr = bin.ancestors().nth(4).filter(|usr| usr.ends_with("usr")).expect("Debian's layout of PostgreSQL");
    assert!(Command::new("cp").arg("-a").args([usr, directory]).status().unwrap().success());
    directory.join("usr").join(bin.strip_prefix(usr).unwrap())
}

//! Runs `kubectl proxy`, which authenticates requests as the user's context specifies.
//!
//! Any client of the proxy acts with the user's rights. It therefore listens on a Unix socket in a directory that only
//! the user can enter, never on a TCP port.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use crate::output::escape;
use crate::output::log::print_stderr;

const SOCKET: &str = "api";

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits the proxy to the methods and resources that this command needs, whatever the user's rights are.
const FILTERS: [&str; 2] = [
    "--reject-methods=^(POST|PUT|PATCH|DELETE)$",
    "--accept-paths=^/api/v1/namespaces/[^/]+/(pods|services|configmaps)(/|$)",
];

/// A running proxy. Dropping it kills the process and removes the directory.
pub(super) struct Kubectl {
    _child: Child,
    directory: TempDir,
}

impl Kubectl {
    /// Starts the proxy and waits until it listens.
    pub(super) async fn start(context: Option<&str>) -> anyhow::Result<Self> {
        ensure!(cfg!(unix), "--namespace needs Unix sockets, which this platform lacks; pass the processes' URLs");
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let directory =
            builder.prefix("annulus-").tempdir().context("cannot create a directory for kubectl's socket")?;

        let mut command = Command::new("kubectl");
        command.args(["proxy", "--append-server-path", "--unix-socket"]).arg(directory.path().join(SOCKET));
        command.args(FILTERS).args(context.map(|name| format!("--context={name}")));
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.map_err(|error| match error.kind() {
            ErrorKind::NotFound => anyhow!("--namespace needs kubectl, which is not on PATH; install it"),
            _ => anyhow!("cannot run kubectl: {error}"),
        })?;
        let (stdout, stderr) = child.stdout.as_mut().zip(child.stderr.take()).context("kubectl has no output")?;
        let messages = tokio::spawn(print_messages(stderr));
        let listening = async {
            let mut lines = BufReader::new(stdout).lines();
            while let Some(line) = lines.next_line().await? {
                if line.starts_with("Starting to serve") {
                    return Ok(());
                }
            }
            messages.await?;
            bail!("`kubectl proxy` failed to start; check that `kubectl get pods` works")
        };
        timeout(START_TIMEOUT, listening).await.context("`kubectl proxy` did not start")??;
        Ok(Self { _child: child, directory })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.path().join(SOCKET)
    }
}

/// Prints kubectl's errors and login instructions. Omits its log of failed requests, which the report covers.
async fn print_messages(stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        if !line.contains(".go:") {
            print_stderr(&format!("kubectl: {}", escape(&line)));
        }
    }
}

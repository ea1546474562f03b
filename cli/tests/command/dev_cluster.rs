//! A fixture that runs `annulus dev` and points other commands at it, as a user's second terminal would.

#![cfg(unix)]

use std::fmt::Debug;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::annulus_command;
use serde_json::Value;
use tempfile::TempDir;

/// A timeout that only a hung process reaches.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

/// Returns the command with these arguments, a clean environment and no standard input.
pub(crate) fn annulus(arguments: &str) -> Command {
    let mut command = annulus_command();
    command.args(arguments.split_whitespace()).stdin(Stdio::null());
    command
}

/// Returns the lines of a pipe. The pipe is read to its end even if the receiver is dropped.
pub(crate) fn lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        BufReader::new(pipe).lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
    });
    receiver
}

/// Polls a value until it meets the condition, and returns it.
#[track_caller]
pub(crate) fn eventually<T: Debug>(poll: impl Fn() -> T, condition: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let value = poll();
        if condition(&value) {
            return value;
        }
        assert!(Instant::now() < deadline, "the condition was never met: {value:#?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Runs a command that must succeed, and returns its JSON output.
#[track_caller]
pub(crate) fn json_of(mut command: Command) -> Value {
    let output = command.args(["--output", "json"]).output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

pub(crate) struct DevCluster {
    process: ChildGuard,
    /// Standard output up to the point where the cluster was ready.
    pub(crate) printed: String,
    /// The environment variables that point other commands at this cluster.
    variables: Vec<(String, String)>,
    /// The process's `TMPDIR`.
    temporary: TempDir,
}

impl DevCluster {
    /// Starts `annulus dev` with JSON output, and returns the cluster and its description.
    pub(crate) fn start(options: &str) -> (Self, Value) {
        let mut cluster = Self::spawn(&format!("dev --output json {options}"), "{");
        let overview: Value = serde_json::from_str(&cluster.printed).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        cluster.variables = vec![
            ("ANNULUS_NODE".to_owned(), text(&overview["nodes"][0]["url"])),
            ("ANNULUS_DEV".to_owned(), text(&overview["control"])),
        ];
        (cluster, overview)
    }

    /// Starts `annulus dev` with text output. Call [`Self::paste_export`] before running commands.
    pub(crate) fn start_in_terminal(options: &str) -> Self {
        Self::spawn(&format!("dev {options}"), "Press Ctrl-C")
    }

    fn spawn(arguments: &str, last_line: &str) -> Self {
        let temporary = TempDir::new().unwrap();
        let mut command = annulus(arguments);
        let mut process =
            ChildGuard::from(command.env("TMPDIR", temporary.path()).stdout(Stdio::piped()).spawn().unwrap());
        let stdout = lines(process.stdout.take().unwrap());
        let mut printed = String::new();
        loop {
            let line = stdout.recv_timeout(DEADLINE).expect("the cluster did not become ready");
            printed.extend([&line, "\n"]);
            if line.starts_with(last_line) {
                return Self { process, printed, variables: Vec::new(), temporary };
            }
        }
    }

    /// Sets the variables of the printed `export` line, and returns their names.
    pub(crate) fn paste_export(&mut self) -> Vec<String> {
        let export = self.printed.lines().find_map(|line| line.trim().strip_prefix("export ")).unwrap();
        let pairs = export.split(' ').map(|assignment| assignment.split_once('=').unwrap());
        self.variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        self.variables.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns a command that is pointed at this cluster.
    pub(crate) fn command(&self, arguments: &str) -> Command {
        assert!(!self.variables.is_empty(), "`annulus {arguments}` comes before the `export` line");
        let mut command = annulus(arguments);
        command.envs(self.variables.clone());
        command
    }

    pub(crate) fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        json_of(self.command(arguments))
    }

    /// Waits until the first node sees this instance as healthy or unhealthy, and returns the instance.
    #[track_caller]
    pub(crate) fn wait_for_health(&self, id: &str, healthy: bool) -> Value {
        let instance = || find(&self.json("ring ingester --tokens")["instances"], "id", id);
        eventually(instance, |instance| instance["healthy"] == healthy)
    }

    /// Sends a signal and returns the exit code, after checking that no file is left.
    #[track_caller]
    pub(crate) fn stop(mut self, signal: &str) -> Option<i32> {
        assert_eq!(fs::read_dir(self.temporary.path()).unwrap().count(), 1, "expected one cluster directory");
        self.process.signal(signal);
        let code = self.process.wait_for_exit(DEADLINE);
        assert_eq!(fs::read_dir(self.temporary.path()).unwrap().count(), 0, "files are left");
        code
    }
}

/// Returns the item of a list whose `field` has this value, or null.
pub(crate) fn find(list: &Value, field: &str, value: &str) -> Value {
    list.as_array().unwrap().iter().find(|item| item[field] == value).cloned().unwrap_or_default()
}

//! Starts and stops the processes.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::wait_until;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::clients::{Clients, DISTRIBUTOR, Port, QUERIER, TENANTS};

pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

/// The processes that run at first. They are also the seeds.
pub(crate) const FIRST: [&str; 5] = ["a-1", "b-1", "c-1", DISTRIBUTOR, QUERIER];

/// Returns the command that runs a process.
pub(crate) type Program = fn(&Clients, &str) -> Command;

pub(crate) struct Fleet {
    pub(crate) clients: Arc<Clients>,
    /// The clients' tasks, which end only by a panic.
    pub(crate) tasks: Vec<JoinHandle<()>>,
    pub(crate) processes: BTreeMap<&'static str, ChildGuard>,
    /// Runs the processes that start from now on.
    pub(crate) program: Program,
    directory: TempDir,
}

pub(crate) fn is_ingester(process: &str) -> bool {
    ![DISTRIBUTOR, QUERIER].contains(&process)
}

pub(crate) fn seeds(clients: &Clients) -> String {
    FIRST.map(|seed| clients.address(seed, Port::Gossip)).join(",")
}

/// Returns the example's own command.
pub(crate) fn example(clients: &Clients, process: &str) -> Command {
    command_of(env!("CARGO_BIN_EXE_ingester"), clients, process)
}

/// Returns the command for a build of the example.
pub(crate) fn command_of(program: &str, clients: &Clients, process: &str) -> Command {
    let mut command = clean_command(program);
    if is_ingester(process) {
        command.args(["ingester", process, "--zone", &process[..1]]);
        command.args(["--address", &clients.address(process, Port::Messages)]);
    } else {
        command.args([process, process]);
    }
    command.args(["--http", &clients.address(process, Port::Http)]);
    command.args(["--gossip", &clients.port(process, Port::Gossip).to_string(), "--join", &seeds(clients)]);
    command.args(["--config", "annulus.yaml", "--data", "."]);
    command
}

impl Fleet {
    pub(crate) fn new(program: Program, config: &str) -> Self {
        let clients = Clients::new();
        let tasks = vec![tokio::spawn(clients.clone().write_forever()), tokio::spawn(clients.clone().read_forever())];
        let directory = tempfile::tempdir().unwrap();
        let fleet = Self { clients, tasks, processes: BTreeMap::new(), program, directory };
        fleet.configure(config);
        fleet
    }

    /// Starts the first processes, founds their layout, and gives them load.
    pub(crate) async fn start(&mut self) {
        self.spawn(&FIRST);
        let path = "annulus/api/v1/rings/ingester/rows/lines/found";
        self.until("it is founded", async || self.clients.call(QUERIER, Method::POST, path, Value::Null).await).await;
        self.wait_for(QUERIER, "logs/nobody", |_: &Value| true).await;
        self.admit(&FIRST).await;
    }

    /// Returns the path of a file. Each process has a folder with its id.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Sets the configuration of the processes that start from now on.
    pub(crate) fn configure(&self, config: &str) {
        fs::write(self.path("annulus.yaml"), config).unwrap();
    }

    pub(crate) fn spawn(&mut self, processes: &[&'static str]) {
        for &process in processes {
            let log = File::options().create(true).append(true).open(self.path(&format!("{process}.out"))).unwrap();
            let mut command = (self.program)(&self.clients, process);
            command.current_dir(&self.directory).stdout(log.try_clone().unwrap()).stderr(log);
            assert!(self.processes.insert(process, command.spawn().unwrap().into()).is_none());
        }
    }

    /// Waits until processes are ready, and adds them to the load balancer.
    pub(crate) async fn admit(&self, processes: &[&'static str]) {
        for process in processes {
            let ready = async || self.clients.call(process, Method::GET, "annulus/ready", Value::Null).await;
            self.until(&format!("{process} is ready"), ready).await;
        }
        self.clients.balanced.write().await.extend(processes);
    }

    pub(crate) async fn add(&mut self, processes: &[&'static str]) {
        self.spawn(processes);
        self.admit(processes).await;
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(crate) fn kill(&mut self, process: &str) {
        self.processes.remove(process).unwrap().stop();
    }

    pub(crate) async fn exit_code(&mut self, process: &str) -> Option<i32> {
        let mut child = self.processes.remove(process).unwrap();
        assert!(wait_until(DEADLINE, async || !child.is_running()).await, "{process} still runs");
        child.wait_for_exit(DEADLINE)
    }

    /// Takes a process out of the load balancer, stops it for a restart, and waits for its clean exit.
    pub(crate) async fn stop(&mut self, process: &str) {
        self.clients.balanced.write().await.remove(process);
        if is_ingester(process) {
            self.clients.call(process, Method::DELETE, "removal", Value::Null).await.unwrap();
        }
        self.processes[process].signal("TERM");
        assert_eq!(self.exit_code(process).await, Some(0), "{process}");
    }

    /// Waits until the clients have written to every tenant, and read every tenant.
    pub(crate) async fn progress(&self) {
        let counts = || {
            let ledger = self.clients.ledger.lock();
            [ledger.writes, ledger.reads]
        };
        let goals = counts().map(|count| count + TENANTS.len() + 1);
        let reached =
            async || counts().iter().zip(&goals).all(|(count, goal)| count >= goal).then_some(()).ok_or(goals);
        self.until("the clients have made progress", reached).await;
    }

    /// Waits until the JSON at a path meets a condition, and returns it.
    pub(crate) async fn wait_for<T: DeserializeOwned + Debug>(
        &self,
        process: &str,
        path: &str,
        condition: impl Fn(&T) -> bool,
    ) -> T {
        let attempt = async || {
            let found = self.clients.get(process, path).await?;
            if condition(&found) { Ok(found) } else { Err(format!("{found:?}")) }
        };
        self.until(&format!("{path} of {process} is as expected"), attempt).await
    }

    /// Repeats an attempt until it succeeds. Panics as soon as a client has.
    pub(crate) async fn until<T, E: Debug>(&self, goal: &str, attempt: impl AsyncFn() -> Result<T, E>) -> T {
        let mut last = None;
        let succeeds = async || {
            sleep(Duration::from_millis(50)).await;
            assert!(!self.tasks.iter().any(JoinHandle::is_finished), "a client has failed");
            last.insert(attempt().await).is_ok()
        };
        let _ = wait_until(DEADLINE, succeeds).await;
        last.unwrap().unwrap_or_else(|error| panic!("timed out waiting until {goal}: {error:?}"))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.processes.clear();
        if !std::thread::panicking() {
            return;
        }
        let files = fs::read_dir(&self.directory).unwrap().map(|file| file.unwrap().path());
        for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "out")) {
            println!("==> {}\n{}", path.display(), fs::read_to_string(&path).unwrap_or_default());
        }
    }
}

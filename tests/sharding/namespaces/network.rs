//! Runs each process of a test in a network namespace of its own. All of them are this test program.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::network::{ROLE, address, connect, copy_of_test, enter, shell, with_bridge};
use serde::Serialize;

use super::service::{self, MARK, Order, Report, Setup};

pub(super) const GOSSIP_PORT: u16 = 7946;

/// Runs a scenario in a network of its own. The test's other statements run in every copy.
pub(super) fn in_network(scenario: impl FnOnce()) {
    match std::env::var(ROLE).as_deref() {
        Ok("service") => actix::System::new().block_on(service::run()),
        _ => with_bridge(scenario),
    }
}

/// A process of the service, in its own namespace.
pub(super) struct Host {
    number: u8,
    process: ChildGuard,
    output: BufReader<ChildStdout>,
}

fn gossip(number: u8) -> SocketAddr {
    (address(number), GOSSIP_PORT).into()
}

impl Host {
    /// Connects a host to the bridge. Its node does not run yet.
    pub(super) fn new(number: u8) -> Self {
        let mut child = copy_of_test("-n", "service").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut host = Self { number, process: child.into(), output };
        // The first report shows that the process has entered its namespace.
        host.receive();

        connect(number, host.process.id());
        host
    }

    pub(super) fn start(&mut self, etcd: Option<SocketAddr>) {
        let seeds = [1, 2].map(|seed| gossip(seed).to_string()).to_vec();
        self.send(&Setup { id: format!("n{}", self.number), gossip: gossip(self.number), seeds, etcd, has_key: true });
        self.receive();
    }

    /// Returns a command that runs its arguments in the host's namespace.
    pub(super) fn command(&self) -> Command {
        enter(self.process.id())
    }

    pub(super) fn shell(&self, script: &str) {
        assert!(self.command().args(["sh", "-ec", script]).status().unwrap().success(), "{script}");
    }

    /// Unplugs the host from the bridge or plugs it in again. Its own interface stays up.
    pub(super) fn set_connected(&self, is_connected: bool) {
        shell(&format!("ip link set v{} {}", self.number, if is_connected { "master br0" } else { "nomaster" }));
    }

    pub(super) fn send(&mut self, line: &impl Serialize) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{}", serde_json::to_string(line).unwrap()).unwrap();
    }

    pub(super) fn receive(&mut self) -> Report {
        let mut lines = (&mut self.output).lines().map(Result::unwrap);
        let report = lines.find_map(|line| Some(serde_json::from_str(line.split_once(MARK)?.1).unwrap()));
        report.expect("the process is running")
    }

    pub(super) fn order(&mut self, order: Order) -> Report {
        self.send(&order);
        self.receive()
    }
}

//! Runs a test in a network namespace with a bridge, and each of its processes in a further namespace on that bridge.
//! All of them are this test program. The namespaces end with their processes, and have no link to the machine's network.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{ChildStdout, Command, Stdio};

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::skip_or_fail;
use serde::Serialize;

use super::service::{self, MARK, Order, Report, Setup};

pub(super) const BRIDGE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 254);
pub(super) const GOSSIP_PORT: u16 = 7946;

/// The variable that selects the part which a copy of the test plays.
const ROLE: &str = "NAMESPACE_TEST_ROLE";

/// Returns a command that runs the current test again, in new namespaces.
fn copy_of_test(namespaces: &str, role: &str) -> Command {
    let mut command = Command::new("unshare");
    command.arg(namespaces).arg(std::env::current_exe().unwrap()).env(ROLE, role);
    command.args([std::thread::current().name().unwrap(), "--exact", "--ignored", "--nocapture", "--test-threads=2"]);
    command
}

fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// Runs a scenario in a network of its own. The test's other statements run in every copy.
pub(super) fn in_network(scenario: impl FnOnce()) {
    match std::env::var(ROLE).as_deref() {
        Ok("service") => actix::System::new().block_on(service::run()),
        Ok(_) => {
            shell(&format!("ip link set lo up; ip link add br0 up type bridge; ip addr add {BRIDGE}/24 dev br0"));
            scenario();
        }
        Err(_) => {
            let works = |namespaces: &&str| {
                let check = [*namespaces, "sh", "-ec", "ip link add type veth; tc qdisc; nft list ruleset"];
                Command::new("unshare").args(check).output().is_ok_and(|output| output.status.success())
            };
            match ["-n", "-Urn"].into_iter().find(works) {
                Some(namespaces) => assert!(copy_of_test(namespaces, "scenario").status().unwrap().success()),
                None => skip_or_fail("network namespaces, ip, tc or nft are not available"),
            }
        }
    }
}

/// A process of the service, in its own namespace.
pub(super) struct Host {
    number: u8,
    process: ChildGuard,
    output: BufReader<ChildStdout>,
}

fn gossip(number: u8) -> SocketAddr {
    ([192, 0, 2, number], GOSSIP_PORT).into()
}

impl Host {
    /// Connects a host to the bridge. Its node does not run yet.
    pub(super) fn new(number: u8) -> Self {
        let mut child = copy_of_test("-n", "service").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut host = Self { number, process: child.into(), output };
        // The first report shows that the process has entered its namespace.
        host.receive();

        let pid = host.process.id();
        shell(&format!("ip link add v{number} up master br0 type veth peer name eth0 netns {pid}"));
        host.shell(&format!("ip link set lo up; ip link set eth0 up; ip addr add {}/24 dev eth0", gossip(number).ip()));
        host
    }

    pub(super) fn start(&mut self, etcd: Option<SocketAddr>) {
        let seeds = [1, 2].map(|seed| gossip(seed).to_string()).to_vec();
        self.send(&Setup { id: format!("n{}", self.number), gossip: gossip(self.number), seeds, etcd });
        self.receive();
    }

    /// Returns a command that runs its arguments in the host's namespace.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-n", "-t", &self.process.id().to_string()]);
        command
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

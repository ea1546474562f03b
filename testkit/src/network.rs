//! Runs a test in a network namespace with a bridge, to which it connects further namespaces. They end with their
//! processes, and have no link to the machine's network.

use std::io::Read as _;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use crate::child_process::ChildGuard;
use crate::skip_or_fail;

pub const BRIDGE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 254);

/// The variable that selects the part which a copy of the test plays.
pub const ROLE: &str = "NAMESPACE_TEST_ROLE";

/// Returns a command that runs the current test again, in new namespaces.
pub fn copy_of_test(namespaces: &str, role: &str) -> Command {
    let mut command = Command::new("unshare");
    command.arg(namespaces).arg(std::env::current_exe().unwrap()).env(ROLE, role);
    command.args([std::thread::current().name().unwrap(), "--exact", "--include-ignored", "--nocapture"]);
    command.arg("--test-threads=2");
    command
}

pub fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// Runs a scenario in a copy of the current test that has a network of its own.
pub fn with_bridge(scenario: impl FnOnce()) {
    if std::env::var_os(ROLE).is_some() {
        shell(&format!("ip link set lo up; ip link add br0 up type bridge; ip addr add {BRIDGE}/24 dev br0"));
        return scenario();
    }
    let works = |namespaces: &&str| {
        let check = [*namespaces, "sh", "-ec", "ip link add type veth; tc qdisc; nft list ruleset"];
        Command::new("unshare").args(check).output().is_ok_and(|output| output.status.success())
    };
    match ["-n", "-Urn"].into_iter().find(works) {
        Some(namespaces) => assert!(copy_of_test(namespaces, "scenario").status().unwrap().success()),
        None => skip_or_fail("network namespaces, ip, tc or nft are not available"),
    }
}

/// Returns the address of the host with this number, which must not be 0.
pub const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, number)
}

/// Returns a command that runs its arguments in the network namespace of a process.
pub fn enter(pid: u32) -> Command {
    let mut command = crate::child_process::clean_command("nsenter");
    command.args(["-n", "-t", &pid.to_string()]);
    command
}

/// Connects the namespace of a process to the bridge, through the port `v<number>`.
pub fn connect(number: u8, pid: u32) {
    shell(&format!("ip link add v{number} up master br0 type veth peer name eth0 netns {pid}"));
    let script = format!("ip link set lo up; ip link set eth0 up; ip addr add {}/24 dev eth0", address(number));
    assert!(enter(pid).args(["sh", "-ec", &script]).status().unwrap().success(), "{script}");
}

/// Creates a namespace that is connected to the bridge, and returns the process that keeps it.
pub fn new_host(number: u8) -> ChildGuard {
    let mut command = Command::new("unshare");
    command.args(["-n", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = ChildGuard::from(command.spawn().unwrap());
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    connect(number, holder.id());
    holder
}

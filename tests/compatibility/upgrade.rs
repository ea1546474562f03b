//! A service with a gossip key, values on disk and sharded actors is upgraded from the last release and rolled back,
//! under load. Ports are fixed, because the test has a network namespace of its own.

#![cfg(target_os = "linux")]

mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::network::{BRIDGE, ROLE, copy_of_test, with_bridge};
use tempfile::TempDir;

const SECOND: Duration = Duration::from_secs(1);
const NODES: u16 = 3;
const WORDS: usize = 200;

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

#[derive(Clone, Copy, Debug)]
enum Release {
    Last,
    This,
}

struct Fleet {
    last_release: OsString,
    directory: TempDir,
    processes: BTreeMap<u16, ChildGuard>,
}

impl Fleet {
    /// Writes a node's configuration.
    fn configure(&self, number: u16) -> PathBuf {
        let disk = self.directory.path().join(format!("n{number}"));
        let config = format!(
            "node: {{ id: n{number}, address: '{BRIDGE}:900{number}', data_dir: '{}' }}\n\
             rings: [{{ name: servers, min_ready_duration: 0s }}]\n\
             memberlist: {{ bind_addr: [{BRIDGE}], bind_port: 700{number}, \
             join_members: ['{BRIDGE}:7000', '{BRIDGE}:7001'], encryption_keys: ['{KEY}'] }}\n",
            disk.display()
        );
        let file = disk.with_extension("yaml");
        std::fs::write(&file, config).unwrap();
        file
    }

    fn start(&mut self, number: u16, release: Release) {
        let mut command = match release {
            Release::Last => clean_command(self.last_release.to_str().unwrap()),
            // Without namespaces, the copy stays in this network.
            Release::This => copy_of_test("--", "service"),
        };
        command.env("SERVICE_CONFIG", self.configure(number));
        self.processes.insert(number, command.spawn().unwrap().into());
    }

    /// Restarts one node at a time.
    fn roll(&mut self, release: Release) {
        println!("rolling to {release:?}");
        for number in 0..NODES {
            let mut process = self.processes.remove(&number).unwrap();
            process.signal("INT");
            assert_eq!(process.wait_for_exit(120 * SECOND), Some(0));
            self.start(number, release);
            until_all_are_ready();
        }
    }
}

fn request(number: u16, line: &str) -> Result<String, String> {
    let exchange = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect((BRIDGE, 9000 + number))?;
        stream.write_all(format!("{line}\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    response.strip_prefix("ok ").map(str::to_owned).ok_or(response)
}

/// Waits until every node's response to `line` passes the check.
fn until_all(line: &str, is_right: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + 120 * SECOND;
    for number in 0..NODES {
        loop {
            let response = request(number, line);
            if response.as_deref().is_ok_and(&is_right) {
                break;
            }
            assert!(Instant::now() < deadline, "n{number} responds to {line} with {response:?}");
            sleep(SECOND / 10);
        }
    }
}

fn until_all_are_ready() {
    until_all("ready", |owners| owners == "n0 n1 n2");
}

/// What the fleet has acknowledged.
#[derive(Default)]
struct Ledger {
    keys: BTreeSet<String>,
    counts: BTreeMap<usize, u64>,
}

impl Ledger {
    /// Counts a word, and checks that no earlier count of it was lost.
    fn count(&mut self, number: u16, word: usize) -> Result<(), String> {
        let count = request(number, &format!("count {word}"))?.parse().unwrap();
        let earlier = self.counts.insert(word, count).unwrap_or(0);
        assert!(count > earlier, "the count of word {word} went from {earlier} to {count}");
        Ok(())
    }

    /// Writes and counts through all nodes in turn. Requests fail while their node restarts.
    fn of_load(is_over: &AtomicBool) -> Self {
        let mut ledger = Self::default();
        for (round, number) in (0..NODES).cycle().enumerate().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let _ = ledger.count(number, round % WORDS);
            if request(number, &format!("put {round}")).is_ok() {
                ledger.keys.insert(round.to_string());
            }
            sleep(SECOND / 50);
        }
        ledger
    }
}

fn upgrade_and_roll_back(fleet: &mut Fleet) {
    for release in [Release::This, Release::Last, Release::This] {
        fleet.roll(release);
    }
}

/// `ANNULUS_SERVICE_BEFORE` is `upgrade/service.rs`, compiled against the last release.
#[test]
#[ignore = "scripts/soak upgrade"]
fn a_service_with_a_key_keeps_its_values_and_states_through_an_upgrade_and_a_rollback() {
    if std::env::var(ROLE).as_deref() == Ok("service") {
        return service::main().unwrap();
    }
    let Some(last_release) = std::env::var_os("ANNULUS_SERVICE_BEFORE") else {
        return annulus_testkit::skip("ANNULUS_SERVICE_BEFORE is not set");
    };
    with_bridge(|| {
        let mut fleet = Fleet { last_release, directory: tempfile::tempdir().unwrap(), processes: BTreeMap::new() };
        (0..NODES).for_each(|number| fleet.start(number, Release::Last));
        until_all_are_ready();

        let is_over = AtomicBool::new(false);
        let mut ledger = scope(|scope| {
            let load = scope.spawn(|| Ledger::of_load(&is_over));
            let rolled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| upgrade_and_roll_back(&mut fleet)));
            is_over.store(true, Ordering::Relaxed);
            rolled.unwrap();
            load.join().unwrap()
        });

        assert_eq!(ledger.counts.len(), WORDS);
        (0..WORDS).for_each(|word| ledger.count(0, word).unwrap());
        until_all("keys", |keys| ledger.keys.is_subset(&keys.split(' ').map(str::to_owned).collect()));
        let calls: u64 = ledger.counts.values().sum();
        println!("SOAK upgrade: {} values and {calls} counts acknowledged, none lost", ledger.keys.len());
    });
}

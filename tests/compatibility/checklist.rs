//! A fleet of the last release without a key or a label follows the changelog's checklist under load, and then turns on
//! encryption. Ports are fixed, because the test has a network namespace of its own.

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

use annulus::Config;
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::network::{BRIDGE, ROLE, copy_of_test, with_bridge};
use tempfile::TempDir;

const SECOND: Duration = Duration::from_secs(1);
const NODES: u16 = 3;
const WORDS: usize = 200;

const CHECKLIST: &str = "cluster_label: '', gossip_verify_incoming: false, durable: true";
const KEY: &str = "encryption_keys: ['MDEyMzQ1Njc4OWFiY2RlZg=='], durable: true";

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
    /// Writes a node's configuration, with further settings of `memberlist`.
    fn configure(&self, number: u16, settings: &str) -> PathBuf {
        let disk = self.directory.path().join(format!("n{number}"));
        let config = format!(
            "node: {{ id: n{number}, address: '{BRIDGE}:900{number}', data_dir: '{}' }}\n\
             rings: [{{ name: servers, min_ready_duration: 0s }}]\n\
             memberlist: {{ bind_addr: [{BRIDGE}], bind_port: 700{number}, \
             join_members: ['{BRIDGE}:7000', '{BRIDGE}:7001'], {settings} }}\n",
            disk.display()
        );
        let file = disk.with_extension("yaml");
        std::fs::write(&file, config).unwrap();
        file
    }

    fn start(&mut self, number: u16, release: Release, settings: &str) {
        let mut command = match release {
            Release::Last => clean_command(self.last_release.to_str().unwrap()),
            // Without namespaces, the copy stays in this network.
            Release::This => copy_of_test("--", "service"),
        };
        command.env("SERVICE_CONFIG", self.configure(number, settings));
        self.processes.insert(number, command.spawn().unwrap().into());
    }

    /// Restarts one node at a time.
    fn roll(&mut self, release: Release, settings: &str) {
        println!("rolling to {release:?} with {settings}");
        for number in 0..NODES {
            let mut process = self.processes.remove(&number).unwrap();
            process.signal("INT");
            assert_eq!(process.wait_for_exit(120 * SECOND), Some(0));
            self.start(number, release, settings);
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

fn follow_checklist(fleet: &mut Fleet) {
    fleet.roll(Release::Last, CHECKLIST);
    for release in [Release::This, Release::Last, Release::This] {
        fleet.roll(release, CHECKLIST);
    }

    let accepts_plaintext = format!("{KEY}, cluster_label: '', gossip_verify_incoming: false");
    fleet.roll(Release::This, &format!("{accepts_plaintext}, gossip_verify_outgoing: false"));
    fleet.roll(Release::This, &accepts_plaintext);
    fleet.roll(Release::This, KEY);
}

/// `ANNULUS_SERVICE_BEFORE` is `checklist/service.rs`, compiled against the last release.
#[test]
#[ignore = "scripts/soak upgrade"]
fn a_fleet_without_key_or_label_follows_the_checklist_and_loses_nothing() {
    if std::env::var(ROLE).as_deref() == Ok("service") {
        return service::main().unwrap();
    }
    let Some(last_release) = std::env::var_os("ANNULUS_SERVICE_BEFORE") else {
        return annulus_testkit::skip("ANNULUS_SERVICE_BEFORE is not set");
    };
    with_bridge(|| {
        let mut fleet = Fleet { last_release, directory: tempfile::tempdir().unwrap(), processes: BTreeMap::new() };
        let unprepared = Config::load(fleet.configure(0, "")).map(|config| annulus::Node::check(&config).problems);
        assert!(format!("{unprepared:?}").contains("cluster_label"), "{unprepared:?}");
        (0..NODES).for_each(|number| fleet.start(number, Release::Last, ""));
        until_all_are_ready();

        let is_over = AtomicBool::new(false);
        let mut ledger = scope(|scope| {
            let load = scope.spawn(|| Ledger::of_load(&is_over));
            let rolled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| follow_checklist(&mut fleet)));
            is_over.store(true, Ordering::Relaxed);
            rolled.unwrap();
            load.join().unwrap()
        });

        assert_eq!(ledger.counts.len(), WORDS);
        (0..WORDS).for_each(|word| ledger.count(0, word).unwrap());
        until_all("keys", |keys| ledger.keys.is_subset(&keys.split(' ').map(str::to_owned).collect()));
        let calls: u64 = ledger.counts.values().sum();
        println!("SOAK checklist: {} values and {calls} counts acknowledged, none lost", ledger.keys.len());
    });
}

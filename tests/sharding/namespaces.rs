//! The soak `states`: real processes keep their shards' states through faults of a real network. Ports are fixed,
//! because each process has a network namespace of its own.

#![cfg(target_os = "linux")]

mod network;
mod service;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Instant;

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::faults::firewall::Firewall;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::network::BRIDGE;
use annulus_testkit::servers::etcd::Etcd;

use self::network::{GOSSIP_PORT, Host, in_network};
use self::service::{MESSAGE_PORT, Order, Report, SHARDS, Setup};
use super::counters::SECOND;

const LARGE: usize = 340 << 20;
const MBIT_PER_SECOND: f64 = 200.0;

fn until(host: &mut Host, condition: impl Fn(&Report) -> bool) -> Report {
    let deadline = Instant::now() + 120 * SECOND;
    loop {
        let report = host.order(Order::Report);
        if condition(&report) {
            return report;
        }
        assert!(Instant::now() < deadline, "{report:?}");
        sleep(SECOND / 5);
    }
}

/// Waits until this many instances run all shards, and each shard has handled further calls.
fn settle(caller: &mut Host, instances: usize) -> Report {
    let is_settled = |report: &Report| {
        report.owners.len() == instances && report.owners.values().flatten().count() == SHARDS as usize
    };
    let before = until(caller, is_settled);
    let calls = |report: &Report, shard: u32| report.calls.get(&shard).copied().unwrap_or(0);
    until(caller, |now| is_settled(now) && (0..SHARDS).all(|shard| calls(now, shard) > calls(&before, shard) + 5))
}

/// Starts three owners, of which the first calls all shards.
fn fleet(etcd: Option<SocketAddr>) -> [Host; 3] {
    let mut hosts = [1, 2, 3].map(Host::new);
    hosts.iter_mut().for_each(|host| host.start(etcd));
    until(&mut hosts[0], |report| report.owners.len() == 3);
    hosts[0].order(Order::Call);
    settle(&mut hosts[0], 3);
    hosts
}

fn fill_and_throttle(host: &mut Host) {
    host.order(Order::Pad(LARGE));
    host.shell(&format!("tc qdisc add dev eth0 root tbf rate {MBIT_PER_SECOND}mbit burst 256kb latency 50ms"));
}

fn assert_intact(scenario: &str, report: &Report) {
    let Report { emptied, failed_calls, longest_call, .. } = report;
    let calls: u64 = report.calls.values().sum();
    println!("{scenario}: {calls} calls succeeded and {failed_calls} failed; the longest took {longest_call:.1?}");
    assert_eq!(*emptied, BTreeSet::new(), "{:?}", report.problems);
    assert_eq!(report.problems.get("shard_state_lost"), None);
}

#[test]
#[ignore = "scripts/soak states"]
fn soak_an_isolated_owner_loses_only_its_own_shards() {
    in_network(|| {
        let [mut caller, mut other, isolated] = fleet(None);
        let exposed = caller.order(Order::Report).owners.remove("n3").unwrap();
        isolated.set_connected(false);
        sleep(60 * SECOND);
        isolated.set_connected(true);

        let report = settle(&mut caller, 3);
        println!("isolation: {} shards emptied; the isolated node had {}", report.emptied.len(), exposed.len());
        assert_eq!(report.emptied, exposed);
        let losses = [report, other.order(Order::Report)].map(|report| report.problems["shard_state_lost"].clone());
        let losses = losses.concat().replace(':', ",");
        assert!(exposed.iter().all(|shard| losses.contains(&format!("shard {shard},"))), "{losses}");
    });
}

#[test]
#[ignore = "scripts/soak states"]
fn soak_a_frozen_lease_store_empties_no_shard() {
    in_network(|| {
        let Some(etcd) = Etcd::start() else { return };
        let address = SocketAddr::from((BRIDGE, 2379));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _relay = runtime.block_on(Firewall::start(address, etcd.addr()));
        let mut hosts = fleet(Some(address));

        for seconds in [4, 8, 8, 20] {
            etcd.pause();
            sleep(seconds * SECOND);
            etcd.resume();
            let report = settle(&mut hosts[0], 3);
            assert_intact(&format!("lease store frozen for {seconds} s"), &report);
            assert!(seconds > 4 || report.failed_calls == 0);
        }
    });
}

#[test]
#[ignore = "scripts/soak states"]
fn soak_a_large_node_leaves_over_a_slow_link() {
    in_network(|| {
        let [mut caller, _other, mut leaver] = fleet(None);
        fill_and_throttle(&mut leaver);
        assert_eq!(leaver.order(Order::Leave).unfinished, [""; 0]);

        let report = settle(&mut caller, 2);
        assert_intact("large leave", &report);
        assert_eq!(report.last_error, None);
    });
}

#[test]
#[ignore = "scripts/soak states"]
fn soak_a_drain_continues_after_a_cut() {
    in_network(|| {
        let [mut caller, _other, mut leaver] = fleet(None);
        fill_and_throttle(&mut leaver);
        leaver.send(&Order::Drain);
        sleep(4 * SECOND);
        leaver.set_connected(false);
        sleep(9 * SECOND);
        leaver.set_connected(true);

        assert_eq!(leaver.receive().unfinished, [""; 0]);
        assert_eq!(leaver.order(Order::Leave).unfinished, [""; 0]);
        assert_intact("drain with a cut", &settle(&mut caller, 2));
    });
}

#[test]
#[ignore = "scripts/soak states"]
fn soak_a_node_behind_a_firewall_gets_no_shards() {
    in_network(|| {
        let [mut caller, _second, _third] = fleet(None);
        let mut blocked = Host::new(4);
        blocked.shell(&format!(
            "nft add table ip wall; nft 'add chain ip wall input {{ type filter hook input priority 0; }}'; \
             nft add rule ip wall input tcp dport {MESSAGE_PORT} drop"
        ));
        blocked.start(None);
        let port = format!("port {MESSAGE_PORT}");
        until(&mut blocked, |report| report.problems.values().any(|text| text.contains(&port)));
        sleep(40 * SECOND);
        assert!(!settle(&mut caller, 3).owners.contains_key("n4"));

        blocked.shell("nft delete table ip wall");
        settle(&mut caller, 4);
        assert_eq!(blocked.order(Order::Leave).unfinished, [""; 0]);
        let report = settle(&mut caller, 3);
        assert_intact("firewall", &report);
        assert_eq!(report.last_error, None);
    });
}

/// `ANNULUS_ACTORS_BEFORE` is the example `sharded_actors` of an earlier release, which listens only on loopback.
#[test]
#[ignore = "scripts/soak upgrade"]
fn states_move_to_and_from_the_previous_release() {
    let Some(program) = std::env::var_os("ANNULUS_ACTORS_BEFORE") else {
        return annulus_testkit::skip("ANNULUS_ACTORS_BEFORE is not set");
    };
    in_network(|| {
        let gossip = SocketAddr::from(([127, 0, 0, 1], GOSSIP_PORT));
        let mut new = Host::new(1);
        new.send(&Setup { id: "new".to_owned(), gossip, seeds: Vec::new(), etcd: None, has_key: false });
        new.receive();
        new.order(Order::Call);
        settle(&mut new, 1);
        new.order(Order::Pad(64 << 20));

        let old = new.command().arg(program).args(["old", "9001", "7001", &gossip.to_string()]).spawn();
        let old = ChildGuard::from(old.unwrap());
        settle(&mut new, 2);
        assert_eq!(new.order(Order::Drain).unfinished, [""; 0]);
        settle(&mut new, 1);
        new.order(Order::Resume);
        settle(&mut new, 2);
        old.signal("INT");

        let report = settle(&mut new, 1);
        assert_intact("previous release", &report);
        assert_eq!(report.last_error, None);
    });
}

#[test]
#[ignore = "scripts/soak states"]
fn benchmark_of_drains() {
    in_network(|| {
        let [mut caller, mut other, mut host] = fleet(None);
        let mut drain = |host: &mut Host| {
            let began = Instant::now();
            assert_eq!(host.order(Order::Drain).unfinished, [""; 0]);
            let seconds = began.elapsed().as_secs_f64();
            host.order(Order::Resume);
            settle(&mut caller, 3);
            seconds
        };

        let small: Samples = (0..15).map(|_| drain(&mut host) * 1e3).collect();
        let pauses: Samples = other.order(Order::Report).pauses.iter().map(|pause| pause.as_secs_f64() * 1e3).collect();
        println!("drain of small states: {}; pause of a shard: {}", small.with_unit("ms"), pauses.with_unit("ms"));

        fill_and_throttle(&mut host);
        let ideal = LARGE as f64 * 8.0 / (MBIT_PER_SECOND * 1e6);
        let used: Samples = (0..3).map(|_| 100.0 * ideal / drain(&mut host)).collect();
        println!("drain of 340 MiB at {MBIT_PER_SECOND} Mbit/s: {} of the link; the aim is 80 %", used.with_unit("%"));

        let report = caller.order(Order::Report);
        assert_intact("all drains", &report);
        assert_eq!(report.last_error, None);
    });
}

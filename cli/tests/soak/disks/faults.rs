//! One node's disk is full, read-only or damaged. The mounts exist only in that process's namespace.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use annulus_testkit::child_process::with_mounts;
use annulus_testkit::cluster::agent::{Agent, annulus_command};
use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT};
use annulus_testkit::{skip, skip_or_fail, wait_until};
use serde_json::json;

use super::{NODES, confirmed_path, key_path};
use crate::is_whole;

/// The number of the node whose disk fails.
const FAULTY: usize = 0;

const SMALL_DISK_BYTES: usize = 8 << 20;

async fn write(agent: &Agent, name: &str, disks: usize) {
    let (status, body) = agent.request("PUT", &confirmed_path(name, disks), &json!({ "name": name }).to_string()).await;
    assert_eq!(status, 200, "{disks} disks did not confirm {name} on {}: {body}\n{}", agent.id, agent.log());
}

async fn assert_all_have(fleet: &DiskFleet, name: &str) {
    for agent in fleet.agents() {
        let has_value = async || agent.get_json(&key_path(name)).await["value"]["name"]["value"] == name;
        assert!(wait_until(WAIT_TIMEOUT, has_value).await, "{} lacks {name}:\n{}", agent.id, agent.log());
    }
}

/// Returns a fleet with a value on every disk, after killing the faulty node.
async fn prepare() -> DiskFleet {
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;
    write(fleet.agent(FAULTY), "before", NODES).await;
    fleet.kill(FAULTY);
    fleet
}

/// Returns a command that runs `annulus` after `script`, in which `$0` is the faulty node's data directory.
fn annulus_with_mounts(fleet: &DiskFleet, script: &str) -> Option<Command> {
    let Some(mut command) = with_mounts(script, &fleet.data_dir(FAULTY)) else {
        let report = if is_whole() { skip_or_fail } else { skip };
        report("this machine does not allow mount namespaces");
        return None;
    };
    command.arg(annulus_command().get_program());
    Some(command)
}

/// Waits for the problem, and requires it to name the file.
async fn assert_problem(fleet: &DiskFleet, code: &str) {
    let agent = fleet.agent(FAULTY);
    let file = fleet.values_file(FAULTY).display().to_string();
    let names_file = async || agent.problem(code).await.is_some_and(|text| text.contains(&file));
    assert!(wait_until(WAIT_TIMEOUT, names_file).await, "no problem {code} names {file}:\n{}", agent.log());
}

/// Returns the time of each instance's last heartbeat, as the agent sees it.
async fn heartbeats(agent: &Agent) -> Vec<i64> {
    let ring = agent.get_json(&format!("/api/v1/rings/{RING}")).await;
    ring["instances"].as_array().unwrap().iter().map(|instance| instance["timestamp"].as_i64().unwrap()).collect()
}

async fn assert_ring_works(fleet: &DiskFleet) {
    let newest = heartbeats(fleet.agent(FAULTY)).await.into_iter().max();
    for agent in fleet.agents() {
        let all_continue = async || heartbeats(agent).await.into_iter().min() > newest;
        assert!(wait_until(WAIT_TIMEOUT, all_continue).await, "{} misses heartbeats:\n{}", agent.id, agent.log());
        assert_eq!(agent.active_instances(RING).await.len(), NODES, "on {}", agent.id);

        for path in ["/ready", &format!("/api/v1/rings/{RING}/lookup?key=tenant")] {
            let (status, body) = agent.get(path).await;
            assert_eq!(status, 200, "{path} on {}: {body}", agent.id);
        }
    }
}

/// Requires that the failed disk is reported and confirms nothing, and that everything else works.
async fn assert_only_the_disk_has_failed(fleet: &DiskFleet) {
    assert_problem(fleet, "disk_failed").await;
    for agent in fleet.agents() {
        let path = format!("{}?disks={NODES}&within_ms=500", key_path(&agent.id));
        let (status, body) = agent.request("PUT", &path, r#"{"entry": 1}"#).await;
        assert_eq!(status, 503, "the failed disk was counted on {}: {body}", agent.id);
    }

    write(fleet.agent(FAULTY + 1), "during", NODES - 1).await;
    assert_all_have(fleet, "before").await;
    assert_all_have(fleet, "during").await;
    assert_ring_works(fleet).await;
}

#[tokio::test]
async fn a_full_disk_is_reported_and_the_ring_keeps_working() {
    let mut fleet = prepare().await;
    let script = format!(r#"mount -t tmpfs -o size={SMALL_DISK_BYTES},mode=700 tmpfs "$0""#);
    let Some(command) = annulus_with_mounts(&fleet, &script) else { return };
    fleet.spawn(FAULTY, command);
    fleet.ready().await;
    let agent = fleet.agent(FAULTY);
    write(agent, "with-space", NODES).await;

    let filler = format!("/proc/{}/root{}/filler", agent.child.id(), fleet.data_dir(FAULTY).display());
    assert_eq!(fs::write(&filler, vec![0; SMALL_DISK_BYTES + 1]).unwrap_err().kind(), ErrorKind::StorageFull);
    // These values exceed the free pages inside the file.
    let large = json!({ "text": "x".repeat(128 << 10) }).to_string();
    for number in 0..16 {
        let (status, body) = agent.request("PUT", &key_path(&format!("large/{number}")), &large).await;
        assert_eq!(status, 200, "an unconfirmed write failed: {body}");
    }
    assert_only_the_disk_has_failed(&fleet).await;

    fs::remove_file(filler).unwrap();
    let has_recovered = wait_until(WAIT_TIMEOUT, async || agent.problem("disk_failed").await.is_none());
    assert!(has_recovered.await, "the disk has space again, but is still reported:\n{}", agent.log());
    write(agent, "after", NODES).await;
    println!("SOAK disks: a full disk was reported, and confirmed nothing until it had space; the ring kept working");
}

#[tokio::test]
async fn a_read_only_disk_is_reported_and_the_ring_keeps_working() {
    let mut fleet = prepare().await;
    let Some(command) = annulus_with_mounts(&fleet, r#"mount --bind -o ro "$0" "$0""#) else { return };
    fleet.spawn(FAULTY, command);
    fleet.ready().await;

    assert_only_the_disk_has_failed(&fleet).await;
    println!("SOAK disks: a read-only disk was reported, and confirmed nothing; the ring kept working");
}

#[tokio::test]
async fn a_truncated_file_is_set_aside_and_the_ring_keeps_working() {
    let mut fleet = prepare().await;
    let file = File::options().write(true).open(fleet.values_file(FAULTY)).unwrap();
    // This keeps the header, but none of the pages that it refers to.
    file.set_len(4096).unwrap();
    fleet.start().await;

    // The peers end the doubt, so only the notice is certain to remain.
    let notices = fleet.agent(FAULTY).get_json("/api/v1/verdict").await["notices"].to_string();
    assert!(notices.contains("disk_replaced") && notices.contains("damaged"), "{notices}");
    assert_eq!(file.metadata().unwrap().nlink(), 1, "the damaged file was deleted");
    assert_all_have(&fleet, "before").await;
    write(fleet.agent(FAULTY), "after", NODES).await;
    assert_ring_works(&fleet).await;
    println!("SOAK disks: a truncated file was reported and set aside; its node caught up, and the ring kept working");
}

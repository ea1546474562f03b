//! The command waits for disks.

use std::path::Path;

use annulus_testkit::cluster::agent::Agent;

fn start(directory: &Path) -> Agent {
    let config = format!(
        "node: {{ id: only, data_dir: '{}' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, durable: true }}\n\
         http: {{ listen: '127.0.0.1:0' }}\n",
        directory.display()
    );
    Agent::start_with(&config, &[])
}

#[test]
fn a_repeated_recursive_delete_still_waits_for_the_disks() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start(directory.path());
    agent.text(&["kv", "put", "--raw", "annulus/kv/x/a", "v"]);
    let delete = |disks| agent.ask(&["kv", "delete", "--recurse", "annulus/kv/x/", "--disks", disks]);
    for attempt in [delete("2"), delete("2")] {
        assert!(String::from_utf8_lossy(&attempt.stderr).contains("not on enough disks"), "{attempt:?}");
    }
    assert!(delete("1").status.success());
}

#[test]
fn a_write_and_a_delete_name_the_disks_that_confirmed_them() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start(directory.path());
    let put = |disks| ["kv", "put", "annulus/kv/a", r#"{"x": 1}"#, "--disks", disks];

    let too_many = agent.ask(&put("2"));
    let error = String::from_utf8_lossy(&too_many.stderr);
    assert!(too_many.status.code() == Some(1) && error.contains("not on enough disks"), "{error}");

    assert!(agent.text(&put("1")).contains("on the disk of only"));
    assert!(agent.text(&["kv", "delete", "annulus/kv/a", "--disks", "majority"]).contains("on the disk of only"));
    for invalid in ["many", "0"] {
        assert_eq!(agent.blocking_request("DELETE", &format!("/api/v1/kv/annulus/kv/a?disks={invalid}"), "").0, 400);
    }
}

#[test]
fn after_a_loss_an_export_fails_and_an_import_reaches_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("values.redb");
    std::fs::write(&file, "damaged").unwrap();
    let agent = start(directory.path());

    let export = agent.ask(&["kv", "export"]);
    let error = String::from_utf8_lossy(&export.stderr);
    assert!(export.status.code() == Some(1) && error.contains("disk_set_aside"), "{error}");

    let backup = annulus_testkit::root().join("tests/data/backup-v1.jsonl");
    agent.text(&["kv", "import", backup.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&std::fs::read(file).unwrap()).contains("annulus/kv/settings"));

    assert_eq!(agent.ask(&["status"]).status.code(), Some(1));
    let status = agent.text(&["status", "--allow-doubts"]);
    assert!(status.contains("iB, synced") && status.contains("Last complete export: none is known"), "{status}");
    assert!(agent.text(&["explain", "disk_replaced"]).contains("set aside"));
    assert!(agent.text(&["kv", "catch-up", "--skip"]).contains("node only could not use"));
    agent.text(&["kv", "export", "--dry-run"]);
    let is_unknown = || agent.blocking_request("GET", "/metrics", "").1.contains("last_export_timestamp_seconds 0");
    assert!(is_unknown());
    agent.text(&["kv", "export"]);
    assert!(!is_unknown());
}

#[test]
fn files_that_are_symbolic_links_are_written_to_their_volume() {
    let directory = tempfile::tempdir().unwrap();
    let volume = tempfile::tempdir().unwrap();
    let names = ["values.redb", "tokens"];
    for name in names {
        std::os::unix::fs::symlink(volume.path().join(name), directory.path().join(name)).unwrap();
    }
    let config = format!(
        "node: {{ id: only, address: '127.0.0.1:9095', data_dir: '{0}' }}\n\
         rings: [{{ name: r, replication_factor: 1, min_ready_duration: 0s, tokens_file_path: '{0}/tokens' }}]\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, durable: true }}\n\
         http: {{ listen: '127.0.0.1:0' }}\n",
        directory.path().display()
    );
    let agent = Agent::start_with(&config, &[]);
    agent.text(&["kv", "put", "--raw", "annulus/kv/a", "v", "--disks", "1"]);
    agent.eventually(&["members", "--output", "json"], |_| volume.path().join("tokens").exists());

    for name in names {
        assert!(directory.path().join(name).is_symlink() && volume.path().join(name).is_file(), "{name}");
    }
    assert!(volume.path().join("tokens.lock").exists());
}

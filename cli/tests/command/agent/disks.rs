//! The command waits for disks.

use annulus_testkit::cluster::agent::Agent;

#[test]
fn a_write_and_a_delete_name_the_disks_that_confirmed_them() {
    let directory = tempfile::tempdir().unwrap();
    let config = format!(
        "node: {{ id: only, data_dir: '{}' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, durable: true }}\n\
         http: {{ listen: '127.0.0.1:0' }}\n",
        directory.path().display()
    );
    let agent = Agent::start_with(&config, &[]);
    let put = |disks| ["kv", "put", "annulus/kv/a", r#"{"x": 1}"#, "--disks", disks];

    let too_many = agent.ask(&put("2"));
    let error = String::from_utf8_lossy(&too_many.stderr);
    assert!(too_many.status.code() == Some(1) && error.contains("not on enough disks"), "{error}");

    assert!(agent.text(&put("1")).contains("on the disk of only"));
    assert!(agent.text(&["kv", "delete", "annulus/kv/a", "--disks", "majority"]).contains("on the disk of only"));
    assert_eq!(agent.blocking_request("DELETE", "/api/v1/kv/annulus/kv/a?disks=many", "").0, 400);
}

//! An operator sees and ends a catch-up that has stalled.

use annulus_testkit::cluster::agent::Agent;

fn start(id: &str, settings: &str) -> Agent {
    let config = format!(
        "node: {{ id: {id} }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, {settings} }}\n\
         http: {{ listen: '127.0.0.1:0' }}\n"
    );
    Agent::start_with(&config, &[])
}

#[test]
fn the_command_and_the_probe_name_a_stalled_catch_up_until_it_is_skipped() {
    let source = start("source", "max_keys: 100");
    for key in ["annulus/kv/a", "annulus/kv/b", "annulus/kv/c"] {
        source.text(&["kv", "put", key, r#"{"x": 1}"#]);
    }
    let seed = source.logged_address("gossip is listening").unwrap();
    let small = start("small", &format!("max_keys: 2, join_members: ['{seed}']"));

    let stalled = small.ask(&["kv", "catch-up"]);
    let error = String::from_utf8_lossy(&stalled.stderr);
    assert!(stalled.status.code() == Some(1) && error.contains("memberlist.max_keys (2)"), "{error}");
    let (status, body) = small.blocking_request("GET", "/ready", "");
    assert!(status == 503 && body.contains("catching up on"), "{status} {body}");
    assert!(String::from_utf8_lossy(&small.ask(&["status"]).stdout).contains("catching up on"));
    assert_eq!(small.blocking_request("GET", "/api/v1/kv/annulus/kv/c", "").0, 503);

    small.text(&["kv", "catch-up", "--skip"]);
    assert_eq!(small.text(&["kv", "catch-up"]).trim(), "the node has caught up");
    assert_eq!(small.blocking_request("GET", "/ready", "").0, 200);
}

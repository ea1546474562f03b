//! `annulus inspect` with seeds that are not members: closed ports, sidecars and other clusters.

use std::net::TcpListener;

use annulus_testkit::cluster::agent::Agent;
use serde_json::json;
use tokio::net::TcpSocket;

use super::{Mock, assert_gate, consul, cortex, cortex_config, gossip_address, inspect, node, response};

/// Serves a Mimir process that has finished its migration, and whose gossip port is at `gossip`.
fn mimir(name: &str, target: &str, gossip: &str, label: &str, seeds: &[String]) -> Mock {
    let ring = json!({"instance_id": name, "replication_factor": 1, "kvstore": {"store": "memberlist"}});
    let (host, port) = gossip.rsplit_once(':').unwrap();
    let memberlist = json!({
        "node_name": name, "cluster_label": label, "join_members": seeds, "bind_addr": [host], "bind_port": port,
    });
    let config = format!("target: {target}\ningester: {}\nmemberlist: {memberlist}\n", json!({"ring": ring}));
    Mock::start(move |path| match path {
        "/config" => response("200 OK", config.clone()),
        "/metrics" => response("200 OK", "up 1"),
        _ => response("404 Not Found", ""),
    })
}

/// A cluster of one ingester with the label `prod`.
struct Ours {
    _member: Agent,
    process: Mock,
}

impl Ours {
    fn with_seeds(seeds: &[String]) -> Self {
        let member = node("ours", "transport: tcp, cluster_label: prod");
        member.eventually_in_ring("ACTIVE");
        let process = mimir("ours", "ingester", &gossip_address(&member), "prod", seeds);
        Self { _member: member, process }
    }
}

fn http_port(process: &Mock) -> String {
    format!("--http-port={}", process.host.rsplit(':').next().unwrap())
}

/// Returns a socket that keeps its port, but refuses connections.
fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

/// Starts a proxy that accepts connections and closes them. Returns its address.
fn sidecar() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    address
}

#[test]
fn a_process_that_only_a_seed_leads_to_is_reported_but_gets_no_vote_and_no_yaml() {
    let other = node("theirs", "transport: tcp");
    let seeds = [gossip_address(&other)];
    let theirs = mimir("theirs", "ingester", &seeds[0], "", &seeds);
    let ours = Ours::with_seeds(&seeds);
    let run = inspect(&[&ours.process.host, &http_port(&theirs)]);
    assert_gate(&run, "islands", "closed", r#""prod" on ours and "" on theirs"#);
    assert_gate(&run, "label", "open", "prod");
    let report = run.json();
    assert_eq!([&report["changes"], &report["blame"]], [&json!([]), &json!(["theirs"])], "{report}");
    assert_eq!([&report["processes"][0]["in_fleet"], &report["processes"][1]["in_fleet"]], [true, false]);
}

#[test]
fn a_larger_cluster_that_accepts_the_label_is_not_taken_for_the_fleet() {
    let first = node("theirs-1", "transport: tcp, cluster_label: prod");
    let seeds = [gossip_address(&first)];
    let _second = node("theirs-2", &format!("transport: tcp, cluster_label: prod, join_members: {seeds:?}"));
    first.eventually(&["members", "--output", "json"], |list| list["members"].as_array().unwrap().len() == 2);
    let ours = Ours::with_seeds(&seeds);
    let run = inspect(&[&ours.process.host]);
    assert_gate(&run, "islands", "closed", &seeds[0]);
    assert_eq!(run.json()["rings"][0]["instances"], 1);
}

#[test]
fn the_first_step_is_blocked_if_the_configured_seeds_lead_to_a_running_cluster() {
    let other = node("theirs", "transport: tcp");
    let seed = gossip_address(&other);
    let config = cortex_config(&consul(), None).replace("  join_members:\n", &format!("  join_members: {seed}\n"));
    let process = cortex(config, "1-wired");
    let run = inspect(&[&process.host]);
    assert_gate(&run, "islands", "closed", "a restart would join");
    assert_eq!(run.json()["changes"], json!([]));
}

#[test]
fn a_sidecar_does_not_block_once_its_process_shows_that_it_does_not_gossip() {
    let seeds = [sidecar()];
    let frontend = mimir("frontend", "query-frontend", &seeds[0], "prod", &seeds);
    let ours = Ours::with_seeds(&seeds);
    assert_gate(&inspect(&[&ours.process.host]), "islands", "closed", "add its URL");
    assert_gate(&inspect(&[&ours.process.host, &frontend.host]), "islands", "open", "");
    assert_gate(&inspect(&[&ours.process.host, &http_port(&frontend), "--rollback"]), "islands", "open", "");
}

#[test]
fn seeds_that_send_no_state_do_not_hide_a_later_one() {
    let closed = [(); 100].map(|()| closed_port());
    let mut seeds = Vec::from_iter(closed.iter().map(|socket| socket.local_addr().unwrap().to_string()));
    seeds.extend([(); 4].map(|()| sidecar()));
    let ours = Ours::with_seeds(&seeds);
    assert_gate(&inspect(&[&ours.process.host]), "islands", "closed", "4 seeds respond");
}

#[test]
fn seeds_beyond_the_limit_make_the_verdict_unknown() {
    let closed = closed_port();
    let port = closed.local_addr().unwrap().port();
    // Each spelling of the address counts as a name.
    let seeds = Vec::from_iter((1..=1025).map(|zeros| format!("127.0.0.1:{}{port}", "0".repeat(zeros))));
    let ours = Ours::with_seeds(&seeds);
    assert_gate(&inspect(&[&ours.process.host]), "islands", "unknown", "1 seed was not checked");
}

//! The quick verdict on real processes and sockets: a crash needs no suspicion, and no other fault looks like one.

#![cfg(target_os = "linux")]

mod fleet;

use std::net::SocketAddr;

use annulus_testkit::certificates::{Authority, MemberFiles};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::until;
use annulus_testkit::faults::relay::Relay;
use serde_json::json;

use self::fleet::{Fleet, GOSSIP_PORT, KEY, await_idle_connections, deaths};

#[tokio::test]
async fn a_killed_process_is_declared_dead_with_each_transport() {
    let files = MemberFiles::of(&Authority::new("ours"));
    for mut settings in [
        json!({}),
        json!({ "transport": "tcp" }),
        json!({ "encryption_keys": [KEY], "cluster_label": "crashes" }),
        json!({
            "transport": "tcp",
            "tls_enabled": true,
            "tls_server_name": "members",
            "tls_cert_path": files.path("cert"),
            "tls_key_path": files.path("key"),
            "tls_ca_path": files.path("ca"),
        }),
    ] {
        println!("{settings}");
        // Without regular probes, only the close of an idle connection can start the check.
        settings["probe_interval"] = json!("24h");
        let mut fleet = Fleet::start(3, &settings).await;
        fleet.kill_last().await;
        fleet.assert_deaths(&["n2"]).await;
    }
}

#[tokio::test]
async fn a_leave_a_pause_and_a_restarted_transport_are_not_deaths() {
    let mut fleet = Fleet::start(4, &json!({})).await;

    let mut leaver = fleet.agents.pop().unwrap();
    leaver.child.signal("TERM");
    assert_eq!(leaver.ends_with(), Some(0));
    fleet.await_state("n3", "left").await;

    let paused = fleet.agents.pop().unwrap();
    paused.child.pause();
    fleet.await_state("n2", "suspect").await;
    paused.child.resume();
    fleet.agents.push(paused);
    fleet.await_health().await;

    for agent in &fleet.agents {
        assert_eq!(agent.request("POST", "/api/v1/drills/transport?fault=panic", "").await.0, 200);
    }
    let restarts = r#"annulus_actor_restarts_total{actor="transport",reason="panic"} 1"#;
    fleet
        .await_all("the transport has restarted", async |agent| agent.get("/metrics").await.1.contains(restarts))
        .await;

    fleet.kill_last().await;
    fleet.assert_deaths(&["n2"]).await;
}

#[tokio::test]
async fn a_verdict_does_not_hit_a_process_that_restarts_at_once() {
    const RESTARTS: usize = 3;
    let mut fleet = Fleet::start(4, &json!({})).await;
    for _ in 0..RESTARTS {
        await_idle_connections(&fleet.agents[1]).await;
        fleet.agents[1].restart();
        fleet.await_health().await;
    }
    fleet.kill_last().await;

    // Each verdict on a killed process may come before or after its restart, but each process dies only once.
    for agent in &fleet.agents {
        assert!(deaths(agent).iter().filter(|name| *name == "n1").count() <= RESTARTS, "{}", agent.log());
        assert!(deaths(agent).iter().all(|name| name == "n1" || name == "n3"), "{}", agent.log());
    }
}

#[tokio::test]
async fn a_proxy_that_closes_connections_is_no_evidence() {
    let mut fleet = Fleet::start(2, &json!({ "transport": "tcp" })).await;
    let ip = fleet.lease_address();
    let proxy = Relay::start(SocketAddr::new(ip, GOSSIP_PORT)).await;
    let SocketAddr::V4(outside) = proxy.host().parse().unwrap() else { unreachable!() };
    let settings = json!({ "transport": "tcp", "advertise_addr": outside.ip(), "advertise_port": outside.port() });
    fleet.add(annulus_command(), ip, &settings).await;
    fleet.await_health().await;

    for _ in 0..3 {
        let before = proxy.connections();
        proxy.cut();
        until("peers have connected again", async || proxy.connections() >= before + 5).await;
    }
    fleet.await_health().await;
    fleet.assert_deaths(&[]).await;

    // The proxy still accepts connections, so the crash is left to the suspicion.
    fleet.agents.pop();
    fleet.await_state("n2", "suspect").await;
    fleet.assert_deaths(&[]).await;
}

mod slow {
    use annulus_testkit::child_process::ChildGuard;
    use annulus_testkit::cluster::agent::Agent;
    use annulus_testkit::network::{address, enter, new_host, with_bridge};

    use super::*;

    #[test]
    fn a_firewall_that_rejects_running_members_causes_no_death() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        with_bridge(|| runtime.block_on(reject_a_pair_and_two_groups()));
    }

    async fn reject_a_pair_and_two_groups() {
        let hosts: Vec<_> = (1..=6).map(new_host).collect();
        let mut fleet = Fleet::empty();
        for (number, host) in hosts.iter().enumerate() {
            let mut command = enter(host.id());
            command.arg(annulus_command().get_program());
            fleet.add(command, address(number as u8 + 1).into(), &json!({ "encryption_keys": [KEY] })).await;
        }
        fleet.await_health().await;

        let pair: [&[usize]; 2] = [&[0], &[1]];
        let groups: [&[usize]; 2] = [&[0, 1, 2], &[3, 4, 5]];
        for ([left, right], symptom) in [(pair, ["reached_by", "helpers"]), (groups, ["state", "suspect"])] {
            let links =
                || left.iter().flat_map(|&one| right.iter().flat_map(move |&other| [[one, other], [other, one]]));
            links().for_each(|[from, to]| reject(&hosts[to], from));
            for [from, to] in links() {
                let what = format!("n{from} shows {symptom:?} for n{to}");
                until(&what, async || shows(&fleet.agents[from], &format!("n{to}"), symptom).await).await;
            }
            hosts.iter().for_each(|host| nft(host, "flush ruleset"));
            fleet.await_health().await;
            fleet.assert_deaths(&[]).await;
        }
        fleet.kill_last().await;
    }

    /// Makes a host reject all traffic of an agent, as it would if no process listened.
    fn reject(host: &ChildGuard, agent: usize) {
        let rule = format!("add rule ip wall input ip saddr {}", address(agent as u8 + 1));
        nft(host, "add table ip wall; add chain ip wall input { type filter hook input priority 0; }");
        // Resets pass, so that the agent's own firewall can reject this host too.
        nft(host, &format!("{rule} tcp flags & rst == 0 reject with tcp reset; {rule} meta l4proto udp reject"));
    }

    fn nft(host: &ChildGuard, commands: &str) {
        assert!(enter(host.id()).args(["nft", commands]).status().unwrap().success(), "{commands}");
    }

    async fn shows(agent: &Agent, name: &str, [field, value]: [&str; 2]) -> bool {
        let members = agent.get_json("/api/v1/members").await;
        members["members"].as_array().into_iter().flatten().any(|one| one["name"] == name && one[field] == value)
    }
}

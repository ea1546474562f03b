//! Checks that nodes report membership faults: isolation from the cluster, blocked packets and unreachable addresses.
//!
//! The tests run real nodes on an in-memory network, so they control every address and fault. Each takes a few seconds,
//! waiting for probes and join attempts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus::config::{Config, MemberlistConfig, ReadyWithoutSeeds, StoreKind};
use annulus::internal::transport::{MemoryNetwork, MemoryTransport, Transport};
use annulus::{Node, Problem, Severity};
use annulus_core::wire::message::{Alive, Message, VSN, WireIp};
use annulus_core::wire::{PacketOptions, encode_message, encode_packets};
use annulus_testkit::cluster::fleet::{
    RING, config, id, is_complete, live_members, ring_text, until, until_with_state,
};
use annulus_testkit::faults::lossy::LossyTransport;
use annulus_testkit::page;
use annulus_testkit::servers::etcd::Etcd;
use rand::SeedableRng as _;
use serde_json::Value;

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7946))
}

/// Starts a node on the network with these seeds and configuration changes.
async fn start(
    network: &MemoryNetwork,
    number: u8,
    seeds: &[SocketAddr],
    change: impl FnOnce(&mut MemberlistConfig),
) -> Node {
    let config = with(number, seeds, change);
    start_on(config, Arc::new(network.endpoint(addr(number)))).await
}

fn with(number: u8, seeds: &[SocketAddr], change: impl FnOnce(&mut MemberlistConfig)) -> Config {
    let mut config = config(usize::from(number));
    config.memberlist.join_members = seeds.iter().map(SocketAddr::to_string).collect();
    config.memberlist.rejoin_interval = Duration::from_secs(1);
    change(&mut config.memberlist);
    config
}

async fn start_on(config: Config, transport: Arc<dyn Transport>) -> Node {
    Node::builder(config).transport(transport).start().await.unwrap()
}

fn problem(node: &Node, code: &str, subject: &str) -> Option<Problem> {
    node.problems().into_iter().find(|problem| problem.code == code && problem.subject == subject)
}

/// Returns all problems except `configuration`, which concerns this machine's addresses and does not apply to an
/// in-memory network.
fn problems(node: &Node) -> Vec<Problem> {
    node.problems().into_iter().filter(|problem| problem.code != "configuration").collect()
}

/// Waits until a node reports that it reaches a member by this path.
async fn until_reached(node: &Node, member: &str, way: &str) {
    until(&format!("{} reaches {member} by {way}", node.id()), async || {
        let shown = json(node, "/api/v1/members").await;
        let members = shown["members"].as_array().unwrap();
        members.iter().any(|one| one["name"] == member && one["reached_by"] == way)
    })
    .await;
}

async fn until_problem(node: &Node, code: &str, subject: &str) -> Problem {
    let name = format!("{} says {code} of {subject}", node.id());
    until_with_state(&name, || node.problems(), async || problem(node, code, subject).is_some()).await;
    problem(node, code, subject).unwrap()
}

async fn until_over(node: &Node, code: &str, subject: &str) {
    let name = format!("{code} of {subject} is over on {}", node.id());
    until_with_state(&name, || node.problems(), async || problem(node, code, subject).is_none()).await;
}

async fn json(node: &Node, path: &str) -> Value {
    serde_json::from_str(&page(node, path).await.1).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistyped_label_reports_alone_on_the_node_and_foreign_label_on_its_seeds() {
    let network = MemoryNetwork::new();
    let prod = |memberlist: &mut MemberlistConfig| memberlist.cluster_label = "prod".into();
    let one = start(&network, 1, &[], prod).await;
    let two = start(&network, 2, &[addr(1)], prod).await;
    until("the cluster is complete", async || is_complete(&one, 2) && is_complete(&two, 2)).await;
    let lost = start(&network, 3, &[addr(1), addr(2)], |memberlist| {
        memberlist.cluster_label = "prdo".into();
    })
    .await;

    // The node is not ready, and reports why.
    until("it is alone", async || {
        problem(&lost, "alone", &id(3)).is_some_and(|alone| alone.severity == Severity::NotReady)
    })
    .await;
    let (status, text) = page(&lost, "/ready").await;
    assert_eq!(status, 503, "{text}");
    for part in
        ["alone (node-3): no other member has been seen", "\"prdo\"", "10.0.0.1:7946", "memberlist.cluster_label"]
    {
        assert!(text.contains(part), "{part} in {text}");
    }
    for seed in [addr(1), addr(2)] {
        let unreachable = until_problem(&lost, "seed_unreachable", &seed.to_string()).await;
        assert!(unreachable.text.contains("closed the connection without an answer"), "{unreachable}");
    }
    let shown = json(&lost, "/api/v1/members").await;
    let seed = &shown["seeds"][0];
    assert_eq!((&seed["seed"], &seed["outcome"]), (&"10.0.0.1:7946".into(), &"closed".into()), "{shown}");
    assert!(seed["last_attempt_ms_ago"].is_u64() && seed["last_success_ms_ago"].is_null(), "{shown}");
    assert!(lost.metrics().contains(r#"annulus_seeds{outcome="closed"} 2"#), "{}", lost.metrics());
    let refused = lost.join(vec![addr(1)]).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "10.0.0.1:7946: the peer closed the connection without an answer",
        "the address appears only once"
    );

    // The other nodes report the rejected node's address and label, and stay healthy themselves.
    for node in [&one, &two] {
        let foreign = until_problem(node, "foreign_label", "10.0.0.3").await;
        assert!(foreign.text.contains("\"prdo\"") && foreign.text.contains("\"prod\""), "{foreign}");
        assert!(node.ready().is_ok() && problem(node, "alone", node.id()).is_none(), "{:?}", node.problems());
    }

    // With the right label it joins, and the problems clear.
    lost.stop().await;
    let found = start(&network, 3, &[addr(1), addr(2)], prod).await;
    until_with_state(
        "all three are one",
        || ring_text(&found),
        async || is_complete(&found, 3) && is_complete(&one, 3),
    )
    .await;
    assert!(problems(&found).is_empty(), "{:?}", problems(&found));
    assert!(found.seeds().iter().all(|seed| seed.outcome == "member"), "{:?}", found.seeds());
    for node in [one, two, found] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_restarted_with_another_label_reports_the_label_of_its_seeds() {
    let network = MemoryNetwork::new();
    let start_as = async |number: u8, seeds: &[SocketAddr], label: &str| {
        start(&network, number, seeds, |memberlist| memberlist.cluster_label = label.into()).await
    };
    let one = start_as(1, &[], "prod").await;
    let two = start_as(2, &[addr(1)], "prod").await;
    until("the cluster is complete", async || is_complete(&one, 2) && is_complete(&two, 2)).await;
    // Restart the second node with another label, while the first still lists it as a member and probes it.
    two.stop().await;
    let two = start_as(2, &[addr(1)], "prdo").await;
    until_with_state(
        "it knows their label",
        || two.seeds(),
        async || two.seeds().iter().all(|seed| seed.outcome == "label"),
    )
    .await;
    let reason = two.seeds()[0].reason.clone().unwrap();
    assert!(reason.contains("\"prod\"") && reason.contains("\"prdo\""), "{reason}");
    until_problem(&one, "foreign_label", "10.0.0.2").await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_without_seeds_never_blocks_readiness_at_startup_and_after_seed_loss() {
    let network = MemoryNetwork::new();
    let never = |memberlist: &mut MemberlistConfig| {
        memberlist.ready_without_seeds = ReadyWithoutSeeds::Never;
        memberlist.max_join_retries = 1;
        memberlist.min_join_backoff = Duration::from_millis(50);
        memberlist.max_join_backoff = Duration::from_millis(50);
    };
    let node = start(&network, 2, &[addr(1)], never).await;
    let alone = until_problem(&node, "alone", &id(2)).await;
    assert!(
        alone.severity == Severity::NotReady && alone.text.contains("nothing is listening at this address"),
        "{alone}"
    );
    until("it registered all the same", async || is_complete(&node, 1)).await;
    assert!(node.ready().is_err());

    let seed = start(&network, 1, &[], |_| {}).await;
    until("they found each other", async || live_members(&node).len() == 2).await;
    until_with_state("it is ready", || node.problems(), async || node.ready().is_ok()).await;
    until_over(&node, "seed_unreachable", "10.0.0.1:7946").await;
    assert_eq!(node.seeds()[0].outcome, "member");

    // A later partition is reported in the same way.
    seed.stop().await;
    until("it is alone again", async || problem(&node, "alone", &id(2)).is_some()).await;
    assert!(node.ready().is_err_and(|reasons| format!("{reasons:?}").contains("no other member is known any more")));
    until_problem(&node, "seed_unreachable", "10.0.0.1:7946").await;
    let last_success = node.seeds()[0].last_success_ms_ago;
    assert!(last_success.is_some(), "{:?}", node.seeds());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_and_unresolvable_seeds_are_reported_although_another_seed_responds() {
    let network = MemoryNetwork::new();
    // The DNS label is too long, so the resolver fails without sending a query.
    let nowhere = format!("dns+{}.invalid:7946", "n".repeat(64));
    let one = start(&network, 1, &[], |_| {}).await;
    let two = start(&network, 2, &[addr(1), addr(9)], |memberlist| memberlist.join_members.push(nowhere.clone())).await;
    until("they are a cluster", async || live_members(&two).len() == 2).await;
    assert!(
        until_problem(&two, "seed_unreachable", "10.0.0.9:7946")
            .await
            .text
            .contains("nothing is listening at this address")
    );
    let unresolved = until_problem(&two, "seed_unresolved", &nowhere).await;
    assert!(unresolved.text.contains("so it cannot be contacted"), "{unresolved}");
    until("it is ready all the same", async || two.ready().is_ok()).await;
    let mut outcomes: Vec<_> = two.seeds().into_iter().map(|seed| seed.outcome).collect();
    outcomes.sort_unstable();
    assert_eq!(outcomes, ["member", "refused", "unresolved"]);
    one.stop().await;
    two.stop().await;
}

/// Wraps a transport to pass streams but drop packets above `largest`, like a firewall that allows only TCP or only
/// small packets.
fn firewalled(inner: MemoryTransport, largest: &Arc<AtomicUsize>) -> Arc<LossyTransport> {
    let largest = largest.clone();
    Arc::new(
        LossyTransport::new(inner).with_inbound_filter(move |packet| packet.len() <= largest.load(Ordering::SeqCst)),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_udp_is_reported_by_the_affected_member_and_its_peers() {
    let network = MemoryNetwork::new();
    let one = start(&network, 1, &[], |_| {}).await;
    let two = start(&network, 2, &[addr(1)], |_| {}).await;
    let largest = Arc::new(AtomicUsize::new(0));
    let deaf = start_on(with(3, &[addr(1)], |_| {}), firewalled(network.endpoint(addr(3)), &largest)).await;

    for (node, other) in [(&one, &two), (&two, &one)] {
        let problem = until_problem(node, "udp_blocked", &id(3)).await;
        assert!(problem.text.contains("over TCP only") && problem.text.contains(&id(3)), "{problem}");
        assert!(live_members(node).contains(&id(3)), "the member stays alive");
        assert!(node.metrics().contains("annulus_probes_tcp_only_total "), "{}", node.metrics());
        until_reached(node, &id(3), "stream").await;
        until_reached(node, other.id(), "packets").await;
        let shown = json(node, "/api/v1/members").await;
        let of_itself = shown["members"].as_array().unwrap().iter().find(|one| one["name"] == node.id()).unwrap();
        assert!(of_itself["reached_by"].is_null(), "the local member has no reached_by: {shown}");
    }
    // The member behind the firewall receives no packets from any peer, so it reports itself as the cause.
    let own = until_problem(&deaf, "udp_blocked", &id(3)).await;
    assert!(
        own.text.contains("2 of 2 members") && own.text.contains("UDP packets probably do not reach this node"),
        "{own}"
    );

    largest.store(usize::MAX, Ordering::SeqCst);
    for node in [&one, &two, &deaf] {
        until_over(node, "udp_blocked", &id(3)).await;
    }
    for node in [one, two, deaf] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_receives_only_small_packets_reports_broadcasts_lost() {
    let network = MemoryNetwork::new();
    let often = |memberlist: &mut MemberlistConfig| {
        memberlist.pull_push_interval = Some(Duration::from_millis(700));
        // Each heartbeat lists all tokens, so it exceeds the firewall's packet limit.
        memberlist.compression = annulus::config::Compression::None;
        memberlist.compact_gossip = false;
    };
    let one = start(&network, 1, &[], often).await;
    let largest = Arc::new(AtomicUsize::new(200));
    let two = start_on(with(2, &[addr(1)], often), firewalled(network.endpoint(addr(2)), &largest)).await;
    let lost = until_problem(&two, "broadcasts_lost", &id(2)).await;
    assert!(lost.text.contains("only by push/pull"), "{lost}");
    assert!(problem(&one, "broadcasts_lost", &id(1)).is_none(), "{:?}", one.problems());
    assert!(two.metrics().contains(r#"annulus_news_total{way="push_pull"}"#), "{}", two.metrics());
    largest.store(usize::MAX, Ordering::SeqCst);
    until_over(&two, "broadcasts_lost", &id(2)).await;
    one.stop().await;
    two.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_etcd_endpoint_is_reported_although_failover_succeeds() {
    let Some(etcd) = Etcd::start() else { return };
    let nowhere = annulus_testkit::PortLease::new(1).release()[0];
    let nowhere = format!("127.0.0.1:{nowhere}");
    let mut config = config(1);
    config.kv.store = StoreKind::Etcd;
    config.kv.etcd.endpoints = vec![nowhere.clone(), etcd.host()];
    let node = Node::builder(config).start().await.unwrap();
    until_with_state("it is in its ring", || ring_text(&node), async || is_complete(&node, 1)).await;
    let failed = until_problem(&node, "store_server_failed", &nowhere).await;
    assert!(failed.text.contains("kv.etcd.endpoints"), "{failed}");
    assert!(problem(&node, "store_server_failed", &etcd.host()).is_none(), "{:?}", node.problems());
    until("it is ready all the same", async || node.ready().is_ok()).await;
    assert!(problem(&node, "etcd_clusters_differ", "").is_none(), "{:?}", node.problems());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_direct_path_is_reported_although_indirect_probes_succeed() {
    let network = MemoryNetwork::new();
    let one = start(&network, 1, &[], |_| {}).await;
    let two = start(&network, 2, &[addr(1)], |_| {}).await;
    let three = start(&network, 3, &[addr(1)], |_| {}).await;
    until("they are a cluster", async || [&one, &two, &three].iter().all(|node| live_members(node).len() == 3)).await;
    network.partition(&[addr(1)], &[addr(2)]);
    until_problem(&one, "direct_path_lost", &id(2)).await;
    until_problem(&two, "direct_path_lost", &id(1)).await;
    assert!(live_members(&one).contains(&id(2)), "the member stays alive");
    until_reached(&one, &id(2), "helpers").await;
    assert!(problems(&three).is_empty(), "{:?}", problems(&three));
    network.heal();
    until_over(&one, "direct_path_lost", &id(2)).await;
    for node in [one, two, three] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alive_message_with_an_undialable_address_is_rejected_and_reported() {
    let network = MemoryNetwork::new();
    let node = start(&network, 1, &[], |_| {}).await;
    let stranger = network.endpoint(addr(7));
    let announce = |name: &str, ip: [u8; 4], port| {
        let alive = Alive {
            incarnation: 1,
            node: name.into(),
            addr: WireIp::from(std::net::IpAddr::from(ip)),
            port,
            meta: bytes::Bytes::new(),
            vsn: Some(VSN),
        };
        let mut nonces = rand::rngs::StdRng::seed_from_u64(1);
        let parts = [encode_message(&Message::Alive(alive))];
        for packet in encode_packets(&parts, &PacketOptions::default(), false, &mut nonces) {
            stranger.try_send_packet(addr(1), &packet).unwrap();
        }
    };
    announce("anywhere", [0, 0, 0, 0], 7946);
    announce("portless", [10, 0, 0, 8], 0);
    announce("here", [127, 0, 0, 1], 7946);
    let refused = until_problem(&node, "undialable_member", "anywhere").await;
    assert!(refused.text.contains("0.0.0.0:7946") && refused.text.contains("memberlist.advertise_addr"), "{refused}");
    until_problem(&node, "undialable_member", "portless").await;
    let loopback = until_problem(&node, "advertises_loopback", "here").await;
    assert!(loopback.text.contains("127.0.0.1:7946"), "{loopback}");
    assert_eq!(live_members(&node).iter().filter(|name| *name == "anywhere" || *name == "portless").count(), 0);
    until("it is counted", async || {
        let metrics = node.metrics();
        metrics.contains(r#"annulus_packets_refused_total{reason="alive_address_unspecified"} 1"#)
            && metrics.contains(r#"annulus_packets_refused_total{reason="alive_port_zero"} 1"#)
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advertising_loopback_with_remote_seeds_raises_a_warning() {
    let network = MemoryNetwork::new();
    let here: SocketAddr = "127.0.0.1:7946".parse().unwrap();
    let node = start_on(with(2, &[addr(1)], |_| {}), Arc::new(network.endpoint(here))).await;
    let own = until_problem(&node, "advertises_loopback", &id(2)).await;
    assert!(own.text.contains("127.0.0.1:7946") && own.text.contains("10.0.0.1:7946"), "{own}");
    // The seed that accepts the node reports the same problem, and names that node.
    let seed = start(&network, 1, &[], |_| {}).await;
    until_problem(&seed, "advertises_loopback", &id(2)).await;
    node.stop().await;
    seed.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistyped_ring_key_reports_unknown_ring_and_the_key_that_peers_use() {
    let network = MemoryNetwork::new();
    let one = start(&network, 1, &[], |_| ()).await;
    let two = start(&network, 2, &[addr(1)], |_| ()).await;
    until("the ring is complete", async || is_complete(&one, 2) && is_complete(&two, 2)).await;
    let elsewhere = async |number: u8| {
        let mut config = with(number, &[addr(1)], |_| ());
        config.kv.prefix = "colectors/".into();
        start_on(config, Arc::new(network.endpoint(addr(number)))).await
    };
    let lost = elsewhere(3).await;
    let apart = until_problem(&lost, "unknown_ring", RING).await;
    for part in [r#""colectors/ring""#, r#""collectors/ring""#, "2 other members", "kv.prefix"] {
        assert!(apart.text.contains(part), "{part} in {apart}");
    }
    // The node is alone in its ring, so it also reports too few instances for lookups.
    let few = until_problem(&lost, "too_few_instances", RING).await;
    assert!(few.text.starts_with("1 of 1 instances are healthy, and a lookup needs 2"), "{few}");
    // Nodes that have their own ring stay healthy when they learn of another.
    for node in [&one, &two] {
        assert!(problems(node).is_empty(), "{:?}", problems(node));
    }
    // Once a second instance joins the misspelt ring, it counts as an ordinary ring and both problems clear.
    let fellow = elsewhere(4).await;
    until_over(&lost, "unknown_ring", RING).await;
    until_over(&lost, "too_few_instances", RING).await;
    assert!(problem(&fellow, "unknown_ring", RING).is_none(), "{:?}", fellow.problems());
    for node in [one, two, lost, fellow] {
        node.stop().await;
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn endpoints_of_two_etcd_clusters_are_reported_for_the_store_and_for_leases() {
        let Some(mut one) = Etcd::start() else { return };
        let Some(mut other) = Etcd::start() else { return };
        one.enable_accounts("node", "secret", "team/");
        other.enable_accounts("node", "secret", "team/");
        for store in [StoreKind::Etcd, StoreKind::InMemory] {
            let mut config = config(1);
            config.kv.store = store;
            config.kv.root = "team/".to_owned();
            config.kv.lease_stores = vec!["etcd".to_owned()];
            config.kv.etcd.endpoints = vec![one.host(), one.host(), other.host()];
            config.kv.etcd.username = "node".to_owned();
            config.kv.etcd.password = "secret".into();
            let node = Node::builder(config).start().await.unwrap();
            let text = until_problem(&node, "etcd_clusters_differ", "").await.text;
            assert!(text.contains(&one.host()) && text.contains(&other.host()), "{text}");
            node.stop().await;
        }
    }
}

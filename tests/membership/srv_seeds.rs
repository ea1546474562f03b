//! Tests seed discovery through SRV records, with a small DNS server on real sockets.

use std::net::SocketAddr;

use annulus::{Config, Node};
use annulus_testkit::api_request;
use annulus_testkit::cluster::fleet::{self, Fleet, id, live_members, until};
use annulus_testkit::servers::dns::DnsServer;
use reqwest::Method;

const SERVICE: &str = "_gossip._tcp.annulus.test.";

/// Starts a node that joins by resolving this name on this DNS server.
async fn start(number: usize, name: &str, dns: &DnsServer) -> Node {
    let mut config = fleet::config(number);
    config.memberlist.join_members = vec![name.to_owned()];
    config.memberlist.rejoin_interval = std::time::Duration::from_secs(1);
    Node::builder(config).dns_server(dns.addr()).start().await.unwrap()
}

fn addr(node: &Node) -> SocketAddr {
    node.gossip_addr().unwrap()
}

async fn know_each_other(nodes: &[&Node]) {
    until("all know each other", async || nodes.iter().all(|node| live_members(node).len() == nodes.len())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn srv_seeds_resolve_to_member_addresses_and_ports() {
    let dns = DnsServer::start().await;
    let seeds = Fleet::start(2, |_, _| {}).await;
    let [first, second] = [&seeds.nodes[0], &seeds.nodes[1]];
    // Both hosts have the same address, so the ports must come from the SRV records.
    dns.set_a("one.annulus.test.", &["127.0.0.1"]);
    dns.set_a("two.annulus.test.", &["127.0.0.1"]);
    dns.set_srv(SERVICE, &[("one.annulus.test.", addr(first).port()), ("two.annulus.test.", addr(second).port())]);
    let by_records = start(3, &format!("dnssrv+{SERVICE}"), &dns).await;

    // The test server does not know the target, so the system resolver resolves it.
    dns.set_srv("_noa._tcp.annulus.test.", &[("localhost.", addr(first).port())]);
    let by_targets = start(4, "dnssrvnoa+_noa._tcp.annulus.test", &dns).await;

    // An explicit port in the seed overrides the record's.
    dns.set_srv("_port._tcp.annulus.test.", &[("one.annulus.test.", 1)]);
    let by_port = start(5, &format!("dnssrv+_port._tcp.annulus.test:{}", addr(second).port()), &dns).await;

    know_each_other(&[first, second, &by_records, &by_targets, &by_port]).await;
    for node in [&by_records, &by_targets, &by_port] {
        node.stop().await;
    }
    seeds.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_srv_response_fails_the_join_and_is_retried() {
    let dns = DnsServer::start().await;
    dns.set_srv(SERVICE, &[]);
    let seeds = Fleet::start(1, |_, _| {}).await;
    let mut config: Config = fleet::config(2);
    config.memberlist.join_members = vec![format!("dnssrv+{SERVICE}")];
    config.memberlist.abort_if_cluster_join_fails = true;
    config.memberlist.max_join_retries = 1;
    let lonely = Node::builder(config).dns_server(dns.addr()).start().await.unwrap();
    let end = tokio::time::timeout(fleet::WAIT_TIMEOUT, lonely.closed()).await.expect("the node should stop");
    assert!(format!("{end:?}").contains("could not join any seed"), "{end:?}");

    // A node that may run alone finds the others once they appear in DNS.
    let patient = start(3, &format!("dnssrv+{SERVICE}"), &dns).await;
    let asked = dns.query_count();
    until("it asked again", async || dns.query_count() > asked + 2).await;
    assert_eq!(live_members(&patient), [id(3)]);
    dns.set_a("one.annulus.test.", &["127.0.0.1"]);
    dns.set_srv(SERVICE, &[("one.annulus.test.", addr(&seeds.nodes[0]).port())]);
    know_each_other(&[&seeds.nodes[0], &patient]).await;
    patient.stop().await;
    seeds.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_resolves_only_itself_keeps_querying_for_peers() {
    let dns = DnsServer::start().await;
    dns.set_a("one.annulus.test.", &["127.0.0.1"]);
    let first = start(1, &format!("dnssrv+{SERVICE}"), &dns).await;
    dns.set_srv(SERVICE, &[("one.annulus.test.", addr(&first).port())]);
    until("it serves alone", async || fleet::ring_ids(&first) == [id(1)]).await;

    // An unrelated node appears under the same DNS name.
    let other = Fleet::start(1, |_, config| config.node.id = "other".into()).await;
    dns.set_srv(
        SERVICE,
        &[("one.annulus.test.", addr(&first).port()), ("one.annulus.test.", addr(&other.nodes[0]).port())],
    );
    know_each_other(&[&first, &other.nodes[0]]).await;
    first.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn underscores_resolve_and_silent_names_do_not_delay_the_join() {
    let dns = DnsServer::start().await;
    let seeds = Fleet::start(1, |_, _| {}).await;
    let port = addr(&seeds.nodes[0]).port();
    dns.set_a("stack_node-1.annulus.test.", &["127.0.0.1"]);
    dns.set_srv("_gossip._tcp.my_stack.test.", &[("a.silent.test.", port), ("stack_node-1.annulus.test.", port)]);
    let mut config = fleet::config(2);
    config.memberlist.join_members =
        ["dnssrv+_gossip._tcp.silent.test.", "dnssrv+_gossip._tcp.my_stack.test."].map(str::to_owned).into();
    let node = Node::builder(config).dns_server(dns.addr()).start().await.unwrap();
    let status = node.joined().await.unwrap();
    // The lookup that gets no DNS response is still running. Its outcome becomes `unresolved` only after it times out.
    assert_eq!(status[0].outcome, "not_tried", "{status:?}");
    assert!(status[1].last_success_ms_ago.is_some(), "{status:?}");
    node.stop().await;
    seeds.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_hands_its_values_to_a_replacement_that_dns_has_only_just_listed() {
    let dns = DnsServer::start().await;
    dns.set_a("one.annulus.test.", &["127.0.0.1"]);
    let first_seed = Fleet::start(1, |_, _| {}).await;
    dns.set_srv(SERVICE, &[("one.annulus.test.", addr(&first_seed.nodes[0]).port())]);
    let mut config = fleet::config(2);
    config.memberlist.join_members = vec![format!("dnssrv+{SERVICE}")];
    config.memberlist.rejoin_interval = std::time::Duration::from_secs(600);
    let old = Node::builder(config).dns_server(dns.addr()).start().await.unwrap();
    know_each_other(&[&first_seed.nodes[0], &old]).await;
    first_seed.nodes[0].leave().await;
    assert_eq!(api_request(&old, Method::PUT, "/api/v1/kv/annulus/kv/a", r#"{"x":1}"#).await.0, 200);

    let replacement = Fleet::start(1, |_, config| config.node.id = "replacement".into()).await;
    dns.set_srv(SERVICE, &[("one.annulus.test.", addr(&replacement.nodes[0]).port())]);
    assert_eq!(old.leave().await.unfinished, [""; 0]);
    assert!(replacement.nodes[0].store().get("annulus/kv/a").await.unwrap().is_some());
    replacement.stop().await;
}

//! Checks that a node reports a seed that uses the other transport (UDP or TCP-only), and does not mistake other faults
//! for this one.

use std::net::SocketAddr;
use std::time::Duration;

use annulus::Node;
use annulus::config::{MemberlistConfig, Secret, TransportKind};
use annulus_core::wire::grafana::encode_packet;
use annulus_testkit::checks::problems::{problem, wait_for_problem};
use annulus_testkit::cluster::fleet::{config, until_with_state};
use annulus_testkit::cluster::with_dskit::dskit;
use annulus_testkit::peers::loopback::Loopback;
use annulus_testkit::peers::memberlist::{GoPeer, Library, Settings};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

type Change = fn(&mut MemberlistConfig);

const PLAIN: Change = |_| {};
const LABELLED: Change = |memberlist| memberlist.cluster_label = "prod".into();
const ENCRYPTED: Change = |memberlist| memberlist.encryption_keys = vec![Secret::from("AQEBAQEBAQEBAQEBAQEBAQ==")];

/// Starts a seed, or a node that joins `seed`.
async fn start(transport: TransportKind, seed: Option<SocketAddr>, change: Change) -> Node {
    let mut config = config(if seed.is_some() { 2 } else { 1 });
    config.memberlist.transport = transport;
    config.memberlist.join_members = seed.iter().map(SocketAddr::to_string).collect();
    config.memberlist.rejoin_interval = Duration::from_secs(1);
    change(&mut config.memberlist);
    Node::builder(config).start().await.unwrap()
}

/// Joins a seed of the other transport, and waits until both problems name the transports.
async fn assert_mismatch(transport: TransportKind, seed: SocketAddr, change: Change) {
    let expected = match transport {
        TransportKind::Udp => "the peer uses the transport tcp, and this node uses udp",
        TransportKind::Tcp => "the peer uses the transport udp, and this node uses tcp",
    };
    let node = start(transport, Some(seed), change).await;
    let names_it = |code: &str| problem(&node, code).is_some_and(|problem| problem.text.contains(expected));
    until_with_state(expected, || node.problems(), async || names_it("alone") && names_it("seed_unreachable")).await;
    node.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_directions_are_reported_with_and_without_a_label_or_keys() {
    let case = async |change: Change| {
        let udp = start(TransportKind::Udp, None, change).await;
        let tcp = start(TransportKind::Tcp, None, change).await;
        tokio::join!(
            assert_mismatch(TransportKind::Tcp, udp.gossip_addr().unwrap(), change),
            assert_mismatch(TransportKind::Udp, tcp.gossip_addr().unwrap(), change),
        );
        wait_for_problem(&udp, "foreign_transport").await;
        for seed in [udp, tcp] {
            assert_eq!(problem(&seed, "foreign_label").or_else(|| problem(&seed, "foreign_keys")), None);
            seed.leave().await;
        }
    };
    tokio::join!(case(PLAIN), case(LABELLED), case(ENCRYPTED));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_packet_of_the_transport_tcp_is_not_reported_as_another_label_or_key() {
    for change in [LABELLED, ENCRYPTED] {
        let seed = start(TransportKind::Udp, None, change).await;
        let mut stream = TcpStream::connect(seed.gossip_addr().unwrap()).await.unwrap();
        stream.write_all(&encode_packet("127.0.0.1:7946", b"packet").unwrap()).await.unwrap();
        wait_for_problem(&seed, "foreign_transport").await;
        assert_eq!(problem(&seed, "foreign_label").or_else(|| problem(&seed, "foreign_keys")), None);
        seed.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_label_is_not_reported_as_another_transport() {
    let case = async |transport: TransportKind| {
        let seed = start(transport, None, LABELLED).await;
        let node = start(transport, seed.gossip_addr(), |memberlist| memberlist.cluster_label = "test".into()).await;
        wait_for_problem(&node, "seed_unreachable").await;
        assert_eq!(node.seeds()[0].outcome, "closed");
        // The node's test for a transport mismatch must not confuse the seed, which still reports only the wrong label.
        assert!(wait_for_problem(&seed, "foreign_label").await.text.contains(r#"the label "test""#));
        assert_eq!(problem(&seed, "foreign_transport"), None);
        tokio::join!(node.leave(), seed.leave());
    };
    tokio::join!(case(TransportKind::Udp), case(TransportKind::Tcp));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_dskit_seed_is_reported_as_tcp() {
        let Some(peer) = dskit("dskit-1", &["-memberlist.cluster-label="]).await else { return };
        assert_mismatch(TransportKind::Udp, peer.gossip(), PLAIN).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_memberlist_seed_is_reported_as_udp() {
        let address = Loopback::lease();
        let Some(peer) = GoPeer::start(Library::Hashicorp, "go-1", &address, Settings::fast()).await else { return };
        assert_mismatch(TransportKind::Tcp, peer.addr(), PLAIN).await;
    }
}

//! Fast reconnection of restarted nodes.

use std::time::Duration;

use super::fixture::{addr, outputs, shared};
use super::harness::Net;
use crate::clock::Now;
use crate::swim::lifecycle::fast_rejoin::FastRejoin;
use crate::swim::{Input, Output, SwimConfig};
use crate::wire::message::MemberState;

#[test]
fn seeds_get_one_packet_per_round_unless_rejoining_is_off() {
    for (interval, packets) in [(30, 2), (0, 0)] {
        let now = Now::read();
        let mut shared = shared(now, 3);
        shared.config.rejoin_interval = Duration::from_secs(interval);
        let mut fast_rejoin = FastRejoin::default();
        fast_rejoin.set_enabled(now.mono, true, &mut shared);
        assert_eq!(fast_rejoin.due(now.mono, &[1, 2, 8].map(addr), &mut shared), None);
        let sent = outputs(&mut shared);
        assert_eq!(sent.len(), packets);
        assert!(sent.iter().all(|output| matches!(output, Output::SendPacket { .. })));
    }
}

#[test]
fn lone_seed_is_found_within_two_seconds_only_if_enabled() {
    for enabled in [true, false] {
        let mut net = Net::cluster(7, 2, &SwimConfig::lan());
        net.input(0, Input::SetSeeds(vec![([10, 0, 0, 1], 7999).into()]));
        net.input(0, Input::SetFastRejoin(enabled));
        net.run(Duration::from_secs(15));
        let seed = net.add("seed", 7999, &SwimConfig::lan());
        net.run(Duration::from_secs(2));
        assert_eq!(net.member(seed, "n0").is_some(), enabled);
    }
}

#[test]
fn successor_on_another_address_waits_until_peers_accept_it() {
    let mut net = Net::cluster(7, 3, &SwimConfig::lan());
    net.nodes[2].up = false;
    let successor = net.add("n2", 7999, &SwimConfig::lan());
    let seeds = vec![net.nodes[0].addr];
    net.input(successor, Input::Join { id: 1, seeds });
    net.run(Duration::from_secs(10));
    assert!(net.nodes[successor].swim.awaits_name());
    net.until(Duration::from_secs(15), "it has its name", |net| !net.nodes[successor].swim.awaits_name());
    net.run(Duration::from_secs(1));
    assert!((0..2).all(|peer| net.member(peer, "n2").is_some_and(|member| member.port == 7999)));
}

#[test]
fn successor_keeps_waiting_after_responses_from_nodes_that_never_knew_its_predecessor() {
    for seed in 0..8 {
        let config = SwimConfig::lan();
        let mut net = Net::cluster(seed, 3, &config);
        net.nodes[2].up = false;
        let is_suspect = |net: &Net, peer| net.member(peer, "n2").is_some_and(|one| one.state == MemberState::Suspect);
        net.until(Duration::from_secs(10), "n2 is suspected", |net| is_suspect(net, 0) && is_suspect(net, 1));
        // A push/pull adds no suspects, so the name is free at this node.
        let newcomer = net.add("newcomer", 7998, &config);
        let successor = net.add("n2", 7999, &config);
        net.input(successor, Input::SetFastRejoin(true));
        for (node, peer) in [(newcomer, 0), (successor, 0), (successor, newcomer), (successor, successor)] {
            let seeds = vec![net.nodes[peer].addr];
            net.input(node, Input::Join { id: peer as u64, seeds });
            net.run(Duration::from_millis(100));
            assert_eq!(net.nodes[successor].swim.awaits_name(), node == successor, "seed {seed}, peer {peer}");
        }
        net.until(Duration::from_secs(60), "it has its name", |net| !net.nodes[successor].swim.awaits_name());
        net.run(Duration::from_secs(1));
        assert!((0..2).all(|peer| net.member(peer, "n2").is_some_and(|member| member.port == 7999)), "seed {seed}");
    }
}

#[test]
fn successor_stops_waiting_for_a_peer_that_dies() {
    let config = SwimConfig::lan();
    let mut net = Net::cluster(7, 3, &config);
    net.nodes[2].up = false;
    let successor = net.add("n2", 7999, &config);
    let seeds = vec![net.nodes[0].addr];
    net.input(successor, Input::SetFastRejoin(true));
    net.input(successor, Input::Join { id: 1, seeds });
    net.run(Duration::from_millis(100));
    assert!(net.nodes[successor].swim.awaits_name());
    net.nodes[0].up = false;
    net.until(Duration::from_secs(60), "it has its name", |net| !net.nodes[successor].swim.awaits_name());
    assert!(net.member(1, "n2").is_some_and(|member| member.port == 7999));
}

#[test]
fn every_peer_knows_that_a_dead_member_was_replaced() {
    let config = SwimConfig::lan();
    let mut net = Net::cluster(11, 40, &config);
    net.nodes[38].up = false;
    net.nodes[39].up = false;
    let successor = net.add("n39", 7999, &config);
    let seeds = vec![net.nodes[0].addr];
    net.input(successor, Input::Join { id: 1, seeds });
    let all_see_dead = |net: &Net, name: &str| {
        (0..38).all(|peer| net.member(peer, name).is_some_and(|member| member.state == MemberState::Dead))
    };
    let replaced = |net: &Net, name: &str| {
        (0..38).filter(|peer| net.nodes[*peer].swim.replaced().iter().any(|one| one.as_str() == name)).count()
    };
    assert_eq!(replaced(&net, "n39"), 0);
    net.until(Duration::from_secs(30), "the predecessor is dead", |net| all_see_dead(net, "n39"));
    assert_eq!(replaced(&net, "n39"), 38);
    net.until(Duration::from_secs(30), "the other member is dead", |net| all_see_dead(net, "n38"));
    assert_eq!(replaced(&net, "n38"), 0);
}

//! Zone-aware gossip: it reduces cross-zone traffic, and the cluster survives the loss of a bridge.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::fixture::{addr, shared};
use super::harness::{Net, Node};
use super::secs;
use crate::clock::Now;
use crate::swim::members::place::{NodeRole, Place};
use crate::swim::members::trailer::Trailer;
use crate::swim::zones::Traffic;
use crate::swim::{Input, Member, SwimConfig};
use crate::test_support::seeds::seeds;
use crate::wire::message::MemberState;

use NodeRole::{Bridge, Member as Plain};

/// Returns the metadata of an Annulus node with this zone and role.
fn at(zone: &str, role: NodeRole) -> Bytes {
    Trailer { front: Place { zone, role }.encode().unwrap(), ..Trailer::default() }.around(&Bytes::new())
}

fn ours_at(zone: &str, role: NodeRole) -> Bytes {
    let front = Place { zone, role }.encode().unwrap();
    Trailer { front, own_types: true, compact: true, ..Trailer::default() }.around(&Bytes::new())
}

/// Builds a cluster of nodes with this metadata, whose stores exchange the broadcasts they have received.
fn net(seed: u64, config: &SwimConfig, metas: &[Bytes]) -> Net {
    let mut net = Net::new(seed);
    net.repairs = true;
    for (i, meta) in metas.iter().enumerate() {
        net.add_with_meta(&format!("n{i:02}"), 7000 + i as u16, config, meta.clone());
    }
    net.join_all_to_first();
    net.until(secs(60), "the cluster forms", |net| net.all_alive(metas.len()));
    net
}

/// Returns metadata for three zones of `size` nodes. The first `bridges` nodes of each zone are bridges.
fn three_zones(size: usize, bridges: usize) -> Vec<Bytes> {
    let zones = ["zone-a", "zone-b", "zone-c"].into_iter();
    zones.flat_map(|zone| (0..size).map(move |i| at(zone, if i < bridges { Bridge } else { Plain }))).collect()
}

/// Broadcasts from node `from` and returns the time until every running node has received the message.
fn spread(net: &mut Net, from: usize, limit: Duration) -> Duration {
    let news = Bytes::from(format!("news of {from} at {:?}", net.elapsed()));
    net.broadcast(from, "key", news.clone());
    net.until(limit, "all heard it", |net| net.nodes.iter().all(|node| !node.up || node.heard.contains(&news)))
}

#[test]
fn updates_reach_all_zones_within_two_seconds() {
    for bridges in [1, 2] {
        for seed in seeds(0..4) {
            let mut net = net(seed, &SwimConfig::lan(), &three_zones(10, bridges));
            net.run(secs(10));
            for from in [0, 9, 15, 29] {
                let took = spread(&mut net, from, secs(3));
                assert!(took < secs(2), "{took:?}");
            }
        }
    }
}

#[test]
fn updates_cross_zones_within_seconds_after_the_only_bridge_dies() {
    for (profile, config, limit) in [("lan", SwimConfig::lan(), 10), ("grafana", SwimConfig::grafana(), 40)] {
        let mut slowest = Duration::ZERO;
        for seed in seeds(0..20) {
            let mut net = net(seed, &config, &three_zones(5, 1));
            net.run(secs(10));
            net.nodes[5].up = false;
            // The failure is still undetected. A broadcast sent now stays within its zone, and has used up its
            // retransmissions by the time the failure is detected.
            let news = [6, 0].map(|from| {
                let news = Bytes::from(format!("news of {from}"));
                net.broadcast(from, "key", news.clone());
                news
            });
            let has_all = |node: &Node| !node.up || news.iter().all(|news| node.heard.contains(news));
            let all = |net: &Net| net.nodes.iter().all(has_all);
            slowest = slowest.max(net.until(secs(limit), "both zones hear of the other", all));
            // Once all nodes have detected the failure, broadcasts spread normally again.
            let noticed = |net: &Net| net.views("n05").iter().all(|state| *state != Some(MemberState::Alive));
            net.until(secs(limit), "all notice", noticed);
            assert!(spread(&mut net, 7, secs(5)) < secs(3));
            assert!(spread(&mut net, 12, secs(5)) < secs(3));
        }
        println!("a zone without its bridge, with profile {profile}: news got through within {slowest:?}");
    }
}

#[test]
fn zone_without_a_bridge_sends_and_receives_updates_through_its_members() {
    let mut metas = three_zones(5, 1);
    metas[5] = at("zone-b", Plain);
    let mut net = net(2, &SwimConfig::lan(), &metas);
    net.run(secs(10));
    for from in [0, 4, 5, 9, 14] {
        assert!(spread(&mut net, from, secs(5)) < secs(2));
    }
    let stats = net.nodes[0].swim.stats();
    assert!(stats.zone_choices_without_bridge > 0 && stats.zone_choices >= stats.zone_choices_without_bridge);
}

#[test]
fn partitioned_zone_catches_up_soon_after_healing() {
    for (seed, cut) in [(0, 3), (1, 20), (2, 45), (3, 180)] {
        let mut net = net(seed, &SwimConfig::lan(), &three_zones(4, 1));
        net.run(secs(10));
        net.nodes[8..].iter_mut().for_each(|node| node.group = 1);
        let news = [0, 8, 11].map(|from| {
            let news = Bytes::from(format!("news of {from}"));
            net.broadcast(from, "key", news.clone());
            news
        });
        net.run(secs(cut));
        assert!(net.nodes[..8].iter().all(|node| node.heard.contains(&news[0]) && !node.heard.contains(&news[1])));
        assert!(net.nodes[8..].iter().all(|node| node.heard.contains(&news[2]) && !node.heard.contains(&news[0])));
        net.nodes.iter_mut().for_each(|node| node.group = 0);
        let all = |net: &Net| news.iter().all(|news| net.nodes.iter().all(|node| node.heard.contains(news)));
        let took = net.until(secs(90), "everybody heard everything", all);
        let whole = net.until(secs(90), "everybody sees everybody", |net| net.all_alive(12));
        println!(
            "a zone that was cut off for {cut} s heard everything {took:?} after it was back, whole {whole:?} later"
        );
    }
}

#[test]
fn bridge_cut_off_from_other_zones_demotes_itself_and_members_take_over() {
    let mut net = net(3, &SwimConfig::lan(), &three_zones(4, 1));
    net.run(secs(10));
    let role = |net: &Net| net.member(7, "n04").unwrap().place().unwrap().role;
    assert_eq!(role(&net), Bridge);
    for other in (0..4).chain(8..12) {
        net.cuts.insert((other.min(4), other.max(4)));
    }
    net.until(secs(40), "it says so", |net| role(net) == Plain);
    assert!(net.all_alive(12), "all members still see each other as alive");
    for from in [4, 6, 0, 11] {
        assert!(spread(&mut net, from, secs(10)) < secs(3));
    }
    net.cuts.clear();
    net.until(secs(40), "it is a bridge again", |net| role(net) == Bridge);
}

#[test]
fn members_without_zone_metadata_send_and_receive_all_updates() {
    for seed in seeds(0..4) {
        let mut metas = three_zones(5, 1);
        // Mix in four special nodes: an Annulus node and a dskit node without zone-aware routing, a dskit bridge, and a
        // node with only application metadata.
        metas[1] = Trailer { compact: true, ..Trailer::default() }.around(&Bytes::from_static(b"\x01\x01\x01x"));
        metas[7] = Bytes::new();
        metas[10] = Place { zone: "zone-c", role: Bridge }.encode().unwrap();
        metas[13] = Bytes::from_static(b"rack 7");
        let mut net = net(seed, &SwimConfig::lan(), &metas);
        net.run(secs(10));
        for from in [1, 7, 13, 14] {
            assert!(spread(&mut net, from, secs(5)) < secs(2));
        }
    }
}

#[test]
fn a_hundred_nodes_in_three_zones_that_join_one_seed_at_once_know_each_other_within_two_seconds() {
    let mut net = Net::new(5);
    for (i, meta) in three_zones(34, 2).into_iter().enumerate() {
        net.add_with_meta(&format!("n{i:03}"), 7000 + i as u16, &SwimConfig::lan(), meta);
    }
    net.join_all_to_first();
    net.until(secs(2), "everybody sees everybody", |net| net.nodes.iter().all(|node| node.swim.alive_count() == 102));
}

#[test]
fn bridge_forwards_members_learned_on_join_to_its_zone() {
    let config = SwimConfig { push_pull_interval: Duration::ZERO, ..SwimConfig::lan() };
    for seed in seeds(0..20) {
        // Let the second node finish its extra push/pulls after joining. The remaining nodes then join all at once.
        let mut net = net(seed, &config, &[at("zone-b", Bridge), at("zone-a", Plain)]);
        net.run(secs(15));
        let first = net.nodes[0].addr;
        for (i, meta) in (2..).zip([at("zone-a", Bridge), at("zone-b", Plain), at("zone-c", Bridge)]) {
            let node = net.add_with_meta(&format!("n0{i}"), 7000 + i, &config, meta);
            net.input(node, Input::Join { id: 1, seeds: vec![first] });
        }
        net.until(secs(3), "everybody sees everybody", |net| net.all_alive(5));
    }
}

/// Builds node "n1" with this zone and role, and peers "n2", "n3" and so on from `others`.
fn among(own: &str, role: NodeRole, others: &[(Bytes, MemberState)]) -> crate::swim::shared::Shared {
    let mut shared = shared(Now::read(), 1 + others.len() as u8);
    shared.update_meta(ours_at(own, role));
    for (number, (meta, state)) in (2..).zip(others) {
        shared.members.change(&format!("n{number}").as_str().into(), |member| {
            member.set_announced(meta.clone());
            member.state = *state;
        });
    }
    shared
}

/// Runs peer selection many times and returns the distinct results as lists of member numbers.
fn choices(shared: &mut crate::swim::shared::Shared, traffic: Traffic, count: usize) -> BTreeSet<Vec<u16>> {
    let number = |member: &Member| member.name.as_str()[1..].parse::<u16>().unwrap();
    let once = |_| {
        let mut chosen: Vec<u16> =
            shared.choose(traffic, count, Member::is_live).iter().map(|one| number(one)).collect();
        chosen.sort_unstable();
        chosen
    };
    (0..200).map(once).collect()
}

#[test]
fn member_gossips_in_its_zone_and_a_bridge_adds_one_live_remote_bridge() {
    use MemberState::{Alive, Dead, Suspect};
    let others = [
        (at("a", Bridge), Alive),
        (at("a", Plain), Alive),
        (at("b", Bridge), Dead),
        (at("b", Bridge), Alive),
        (at("b", Plain), Alive),
        (at("c", Bridge), Suspect),
        (at("c", Plain), Alive),
    ];
    let set = |choices: &[&[u16]]| choices.iter().map(|choice| choice.to_vec()).collect::<BTreeSet<_>>();
    let mut member = among("a", Plain, &others);
    assert_eq!(choices(&mut member, Traffic::Gossip, 3), set(&[&[2, 3]]));
    let states = choices(&mut member, Traffic::State, 1);
    assert!(states.is_superset(&set(&[&[2], &[3], &[5], &[8]])), "occasionally any member: {states:?}");
    // "n7" is suspect, so "n8" represents its zone.
    let mut bridge = among("a", Bridge, &others);
    assert_eq!(choices(&mut bridge, Traffic::Gossip, 3), set(&[&[2, 3, 5], &[2, 3, 8]]));
    assert_eq!(choices(&mut bridge, Traffic::State, 1), set(&[&[2], &[3], &[5], &[8]]));
    assert_eq!(choices(&mut bridge, Traffic::Gossip, 0), set(&[&[]]));
    // No other member supports comparisons.
    assert_eq!(choices(&mut bridge, Traffic::Comparison, 1), set(&[&[]]));
}

#[test]
fn annulus_only_messages_cross_zones_via_annulus_members_when_bridges_run_dskit() {
    use MemberState::Alive;
    let others = [
        (at("a", Bridge), Alive),
        (ours_at("a", Plain), Alive),
        (at("b", Bridge), Alive),
        (ours_at("b", Plain), Alive),
    ];
    let mut member = among("a", Plain, &others);
    let told = member.choose(Traffic::Gossip, 3, Member::is_live);
    assert_eq!(told.len(), 2, "the members of its zone, the bridge among them");
    let more: Vec<_> = member.missing_ours(&told, Member::is_live).iter().map(|one| one.name.to_string()).collect();
    assert_eq!(more, ["n5"]);
    assert!(choices(&mut member, Traffic::Comparison, 1).contains(&vec![5]));
}

#[test]
fn members_in_zones_beyond_the_zone_limit_are_gossiped_to_directly() {
    let others: Vec<_> = (0..40).map(|i| (at(&format!("zone-{i}"), Bridge), MemberState::Alive)).collect();
    let mut member = among("a", Plain, &[&others[..], &[(at("a", Bridge), MemberState::Alive)]].concat());
    let chosen: BTreeSet<u16> = choices(&mut member, Traffic::Gossip, 3).into_iter().flatten().collect();
    assert_eq!(chosen.len(), 40 - 15 + 1);
}

#[test]
fn only_one_indirect_probe_helper_comes_from_a_third_zone() {
    let others = [
        (at("a", Plain), MemberState::Alive),
        (at("b", Plain), MemberState::Alive),
        (at("b", Plain), MemberState::Alive),
        (at("c", Plain), MemberState::Alive),
        (at("c", Plain), MemberState::Alive),
    ];
    let mut node = among("a", Plain, &others);
    let target = node.members.get(&"n3".into()).unwrap().clone();
    for _ in 0..100 {
        let helpers = node.helpers(&target);
        assert_eq!(helpers.len(), 3);
        assert_eq!(helpers.iter().filter(|helper| helper.place().unwrap().zone == "c").count(), 1);
        assert!(helpers.iter().all(|helper| helper.socket_addr() != Some(addr(3))));
    }
}

#[derive(Clone, Debug)]
enum Fault {
    Kill(usize),
    CutOff { zone: usize, seconds: u64 },
    Leave(usize),
    Wait(u64),
}

fn fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        3 => (0..12_usize).prop_map(Fault::Kill),
        2 => (0..4_usize, 1..60_u64).prop_map(|(zone, seconds)| Fault::CutOff { zone, seconds }),
        1 => (0..12_usize).prop_map(Fault::Leave),
        1 => (1..20_u64).prop_map(Fault::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn updates_reach_all_surviving_nodes_for_any_zone_layout_and_faults(
        seed in any::<u64>(),
        places in proptest::collection::vec((0..4_usize, 0..4_usize), 12),
        faults in proptest::collection::vec(fault(), 0..5),
    ) {
        const ZONES: [&str; 4] = ["zone-a", "zone-b", "zone-c", "zone-d"];
        let meta = |(zone, kind): &(usize, usize)| match kind {
            0 => Bytes::new(),
            1 => at(ZONES[*zone], Bridge),
            _ => at(ZONES[*zone], Plain),
        };
        let mut net = net(seed, &SwimConfig::lan(), &places.iter().map(meta).collect::<Vec<_>>());
        for (number, fault) in faults.into_iter().enumerate() {
            let left = net.nodes.iter().filter(|node| node.up).count();
            match fault {
                Fault::Kill(node) if left > 3 => net.nodes[node].up = false,
                Fault::Leave(node) if left > 3 && net.nodes[node].up => {
                    net.input(node, Input::Leave);
                    net.run(secs(5));
                    net.nodes[node].up = false;
                }
                Fault::CutOff { zone, seconds } => {
                    for (node, place) in net.nodes.iter_mut().zip(&places) {
                        node.group = u32::from(place.0 == zone);
                    }
                    let from = net.nodes.iter().position(|node| node.up).unwrap();
                    net.broadcast(from, "key", Bytes::from(format!("cut {number}")));
                    net.run(secs(seconds));
                    net.nodes.iter_mut().for_each(|node| node.group = 0);
                }
                Fault::Wait(seconds) => net.run(secs(seconds)),
                Fault::Kill(_) | Fault::Leave(_) => {}
            }
        }
        let up: Vec<usize> = (0..12).filter(|node| net.nodes[*node].up).collect();
        let said: Vec<Bytes> = up.iter().map(|node| Bytes::from(format!("last {node}"))).collect();
        for (node, news) in up.iter().zip(&said) {
            net.broadcast(*node, "key", news.clone());
        }
        let all = |net: &Net| up.iter().all(|node| said.iter().all(|news| net.nodes[*node].heard.contains(news)));
        net.until(secs(120), "all who are left heard all", all);
    }
}

mod slow {
    use super::*;

    #[test]
    fn zone_routing_cuts_cross_zone_traffic_to_a_sixth_without_losing_updates() {
        // Full ring heartbeats make up most of the traffic between non-Annulus members.
        let run = |metas: Vec<Bytes>| {
            let mut net = net(1, &SwimConfig::lan(), &metas);
            for (i, node) in net.nodes.iter_mut().enumerate() {
                // Attribute traffic to zones even if the nodes announce none.
                node.zone = Some(["zone-a", "zone-b", "zone-c"][i / 10].to_owned());
            }
            net.run(secs(15));
            net.sent = [0; 2];
            for beat in 0..3 {
                for node in 0..30 {
                    let heartbeat = Bytes::from([format!("{beat} of {node}").into_bytes(), vec![b'x'; 300]].concat());
                    net.broadcast(node, "key", heartbeat);
                    net.run(secs(15) / 30);
                }
            }
            let sent = net.sent.map(|bytes| bytes / 45);
            net.until(secs(30), "all heard all", |net| net.nodes.iter().all(|node| node.heard.len() == 90));
            sent
        };
        let without = run(vec![Bytes::new(); 30]);
        println!("bytes a second within and between three zones of ten nodes: {without:?}");
        for (bridges, part) in [(2, 6), (1, 8)] {
            let with = run(three_zones(10, bridges));
            println!("the same, with zone-aware routing and so many bridges in each: {bridges}, {with:?}");
            assert!(with[1] * part < without[1], "{with:?} {without:?}");
            assert!(with.iter().sum::<u64>() <= without.iter().sum::<u64>() * 11 / 10, "{with:?} {without:?}");
        }
    }
}

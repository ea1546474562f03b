//! Labels keep two clusters apart, and a cluster can check whether it is ready for a new label.

use std::net::SocketAddr;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::harness::Net;
use super::secs;
use crate::swim::{Contact, ContactErrorKind, ForeignLabels, Input, MAX_FOREIGN_LABELS, SwimConfig};
use crate::wire::message::{Message, Nack, Ping};
use crate::wire::{Label, PacketOptions, WireError, encode_message, encode_packets};

fn label(text: &str) -> Label {
    Label::new(text).unwrap()
}

fn config(own: &str, verify_label: bool, accepted: &[&str]) -> SwimConfig {
    let accepted_labels = accepted.iter().map(|text| label(text)).collect();
    let packet = PacketOptions { label: label(own), verify_label, accepted_labels, ..PacketOptions::default() };
    SwimConfig { packet, ..SwimConfig::lan() }
}

fn join(net: &mut Net, node: usize, to: usize) -> (usize, String) {
    let seed = net.nodes[to].addr;
    let done = net.nodes[node].joins.len();
    net.input(node, Input::Join { id: 7, seeds: vec![seed] });
    net.until(secs(60), "the join ends", |net| net.nodes[node].joins.len() > done);
    let (_, joined, errors) = &net.nodes[node].joins[done];
    (*joined, errors.join("; "))
}

#[test]
fn a_node_that_accepts_any_label_cannot_pull_a_verifying_one_into_its_cluster() {
    // The `open` node does not verify labels, so it responds to any sender. The `strict` node must reject that
    // response. Stock memberlist would merge it, because it cannot identify the cluster that a response comes from.
    for open in ["", "other"] {
        let mut net = Net::new(3);
        let strict = net.add("strict", 7000, &config("prod", true, &[]));
        let open_node = net.add("open", 7001, &config(open, false, &[]));
        net.nodes[open_node].user_state = Bytes::from_static(b"the ring of another cluster");
        let (joined, error) = join(&mut net, strict, open_node);
        assert_eq!(joined, 0);
        assert!(error.contains("a different label"), "{error}");
        let contact = &net.nodes[strict].contacts[0];
        assert!(matches!(&contact.1, Contact::Failed(error) if error.kind == ContactErrorKind::Label), "{contact:?}");
        net.run(secs(30));
        assert!(net.nodes[strict].states.is_empty(), "none of its state was merged");
        assert!(net.member(strict, "open").is_none());
        let foreign: Vec<_> = net.nodes[strict].swim.foreign_labels().iter().map(|(label, _)| label.clone()).collect();
        assert_eq!(foreign, [label(open)]);
    }
}

#[test]
fn unlabelled_node_cannot_join_a_labelled_one_that_accepts_any_label() {
    let mut net = Net::new(4);
    let plain = net.add("plain", 7000, &config("", true, &[]));
    let labelled = net.add("labelled", 7001, &config("prod", false, &[]));
    assert_eq!(join(&mut net, plain, labelled).0, 0);
    net.run(secs(30));
    assert!(net.member(plain, "labelled").is_none());
}

#[test]
fn nodes_that_accept_each_other_join_whatever_they_send() {
    let mut net = Net::new(5);
    let old = net.add("old", 7000, &config("old", true, &["new"]));
    let new = net.add("new", 7001, &config("new", true, &["old"]));
    assert_eq!(join(&mut net, new, old).0, 1);
    net.until(secs(10), "they are one cluster", |net| net.all_alive(2));
    net.run(secs(30));
    assert!(net.all_alive(2));
    assert_eq!(net.nodes[old].swim.heard_labels().of(net.nodes[new].addr).cloned(), Some(label("new")));
    assert_eq!(net.nodes[new].swim.heard_labels().of(net.nodes[old].addr).cloned(), Some(label("old")));
}

#[test]
fn label_check_lists_accepting_members_despite_packet_loss() {
    let mut net = Net::new(6);
    net.add("asks", 7000, &config("", false, &[]));
    for i in 1..6 {
        net.add(&format!("open{i}"), 7000 + i, &config("", false, &[]));
    }
    // These members were missed in the first round of the rollout, so they accept only unlabelled traffic.
    net.add("shut1", 7006, &config("", true, &[]));
    net.add("shut2", 7007, &config("", true, &[]));
    net.join_all_to_first();
    net.until(secs(30), "the cluster forms", |net| net.all_alive(8));
    net.loss = 0.2;
    net.input(0, Input::CheckLabel { id: 1, label: label("prod") });
    net.until(secs(10), "the check ends", |net| !net.nodes[0].label_checks.is_empty());
    let names = |list: &[_]| {
        let mut names: Vec<String> = list.iter().map(ToString::to_string).collect();
        names.sort();
        names
    };
    let (id, accept, silent) = net.nodes[0].label_checks[0].clone();
    assert_eq!((id, names(&accept)), (1, (1..6).map(|i| format!("open{i}")).collect()));
    assert_eq!(names(&silent), ["shut1", "shut2"]);
    // Nodes that accept the ping do not record it as a foreign label, and no member becomes suspect.
    assert_eq!(net.nodes[1].swim.foreign_labels().iter().count(), 0);
    assert_eq!(
        net.nodes[6].swim.foreign_labels().iter().map(|(label, _)| label.clone()).collect::<Vec<_>>(),
        [label("prod")]
    );
    assert_eq!(net.nodes[6].strangers, [], "a check is not reported as the traffic of another cluster");

    // With no peers to query, the check finishes immediately.
    let alone = net.add("alone", 7100, &config("", true, &[]));
    net.input(alone, Input::CheckLabel { id: 2, label: label("prod") });
    assert_eq!(net.nodes[alone].label_checks, [(2, vec![], vec![])]);
}

/// Delivers a packet that has a label but no meaningful content.
fn packet_under(net: &mut Net, node: usize, from: SocketAddr, text: &str) {
    let nothing = Message::Nack(Nack { seq_no: 1 });
    let options = PacketOptions { label: label(text), ..PacketOptions::default() };
    let mut nonces: StdRng = SeedableRng::seed_from_u64(0);
    for bytes in encode_packets(&[encode_message(&nothing)], &options, false, &mut nonces) {
        net.input(node, Input::Packet { from, bytes });
    }
}

#[test]
fn labels_from_unknown_peers_do_not_crowd_out_member_labels() {
    let mut net = Net::cluster(9, 3, &config("", false, &[]));
    let member = net.nodes[1].addr;
    let other = net.nodes[2].addr;
    net.until(secs(60), "it hears from both", |net| {
        [member, other].iter().all(|from| net.nodes[0].swim.heard_labels().of(*from).is_some())
    });
    for i in 0..255 {
        packet_under(&mut net, 0, SocketAddr::from(([10, 9, 0, 1], 1_000 + i)), &format!("made-up-{i}"));
    }
    packet_under(&mut net, 0, member, "next");
    assert_eq!(net.nodes[0].swim.heard_labels().of(member), Some(&label("next")));
    assert!(net.nodes[0].swim.heard_labels().of(other).is_some(), "member labels are retained");
}

#[test]
fn foreign_labels_are_counted_in_bounded_memory() {
    let mut net = Net::new(7);
    let node = net.add("n", 7000, &config("prod", true, &[]));
    for i in 0..10_000_u32 {
        let from = SocketAddr::from(([10, 9, (i >> 8) as u8, i as u8], 7946));
        packet_under(&mut net, node, from, &format!("cluster-{i}"));
    }
    let foreign = net.nodes[node].swim.foreign_labels();
    assert_eq!(foreign.iter().count(), MAX_FOREIGN_LABELS);
    assert_eq!(foreign.iter().map(|(_, count)| count).sum::<u64>() + foreign.others(), 10_000);
    assert_eq!(net.nodes[node].swim.stats().packets_refused["label_mismatch"], 10_000);
    assert!(net.nodes[node].swim.heard_labels().len() <= 300, "unknown peers are evicted");
}

#[test]
fn merging_foreign_labels_adds_their_counts() {
    let mut a = ForeignLabels::default();
    let mut b = ForeignLabels::default();
    a.count(&label("x"));
    b.count(&label("x"));
    b.count(&Label::NONE);
    a.merge(&b);
    assert_eq!(a.iter().collect::<Vec<_>>(), [(&Label::NONE, 1), (&label("x"), 2)]);
    assert_eq!(WireError::WrongLabel { got: label("x") }.reason(), "label_mismatch");
}

#[test]
fn contact_outcomes_are_classified_and_rejected_senders_are_recorded() {
    let mut net = Net::new(9);
    let strict = net.add("strict", 7000, &config("prod", true, &[]));
    let mistyped = net.add("mistyped", 7001, &config("prdo", true, &[]));
    let friend = net.add("friend", 7002, &config("prod", true, &[]));
    let (joined, error) = join(&mut net, mistyped, strict);
    assert_eq!((joined, error.as_str()), (0, "10.0.0.1:7000: the peer closed the connection without an answer"));
    let kind = |contact: &Contact| match contact {
        Contact::Failed(error) => Some(error.kind),
        Contact::Answered | Contact::OwnAddress => None,
    };
    assert_eq!(kind(&net.nodes[mistyped].contacts[0].1), Some(ContactErrorKind::Closed));
    assert_eq!(join(&mut net, friend, strict).0, 1);
    assert_eq!(net.nodes[friend].contacts.last().unwrap().1, Contact::Answered);
    net.nodes[strict].up = false;
    net.input(mistyped, Input::Join { id: 8, seeds: vec![net.nodes[strict].addr] });
    net.run(secs(30));
    assert_eq!(
        kind(&net.nodes[mistyped].contacts.last().unwrap().1),
        Some(ContactErrorKind::Timeout),
        "the peer is unreachable"
    );
    // A packet with another label is rejected, and its sender is reported.
    let ping = Message::Ping(Ping { seq_no: 1, node: "friend".into(), source: None });
    let options = PacketOptions { label: label("prdo"), ..PacketOptions::default() };
    let bytes = encode_packets(&[encode_message(&ping)], &options, false, &mut StdRng::seed_from_u64(1)).remove(0);
    let from = net.nodes[mistyped].addr;
    net.input(friend, Input::Packet { from, bytes });
    assert_eq!(net.nodes[friend].strangers, [from]);
}

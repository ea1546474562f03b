//! Tests encrypted gossip over real sockets: which nodes may join, and how a running cluster enables encryption.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use annulus::config::{Compression, Secret};
use annulus::node::KeyChangeError;
use annulus::swim::MemberState;
use annulus::wire::{Key, KeyError};
use annulus::{Config, Fault, Node, NodeEvent};
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{Fleet, id, live_members, member_state, restarts, ring_ids, until};
use futures_util::StreamExt as _;

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
const OTHER_KEY: &str = "ZmVkY2JhOTg3NjU0MzIxMA==";

fn with_key(config: &mut Config, key: &str) {
    config.memberlist.cluster_label = "encrypted".into();
    config.memberlist.encryption_keys = vec![Secret::new(key)];
    config.memberlist.compression = Compression::Lzw;
}

/// Starts a node that the fleet must reject.
async fn stranger(fleet: &Fleet, number: usize, customise: impl Fn(&mut Config)) -> Node {
    let mut config = fleet.config(number);
    config.memberlist.join_members.clear();
    customise(&mut config);
    Node::builder(config).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_with_the_same_encryption_key_can_join() {
    let fleet = Fleet::start(3, |_, config| with_key(config, KEY)).await;
    let members = || fleet.nodes.iter().map(|node| node.gossip_addr().unwrap()).collect::<Vec<_>>();

    let other_key = stranger(&fleet, 4, |config| with_key(config, OTHER_KEY)).await;
    let no_key = stranger(&fleet, 5, |config| config.memberlist.encryption_keys.clear()).await;
    for stranger in [&other_key, &no_key] {
        let refused = stranger.join(members()).await;
        assert!(refused.is_err(), "{} joined: {refused:?}", stranger.id());
        let refused = fleet.nodes[0].join(vec![stranger.gossip_addr().unwrap()]).await;
        assert!(refused.is_err(), "{} was joined: {refused:?}", stranger.id());
        assert_eq!(live_members(stranger), [stranger.id()]);
        until("the stranger has a ring of its own", async || ring_ids(stranger) == [stranger.id()]).await;
    }
    for node in &fleet.nodes {
        for stranger in [4, 5] {
            assert_eq!(member_state(node, &id(stranger)), None);
        }
    }
    // A fourth node with the key can join.
    let mut fleet = fleet;
    fleet.add(6).await;
    fleet.complete().await;
    for node in fleet.nodes.iter().chain([&other_key, &no_key]) {
        let printed = format!("{}{:?}", node.metrics(), node.config());
        assert!(!printed.contains(KEY) && !printed.contains(OTHER_KEY), "a key is never shown");
    }
    other_key.stop().await;
    no_key.stop().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_key_fails_startup_without_leaking_the_key() {
    let fleet = Fleet::empty(|_, _| {});
    let mut config = fleet.config(1);
    config.memberlist.encryption_keys = vec![Secret::new("aHVudGVyMg==")];
    let error = Node::builder(config).start().await.err().unwrap().to_string();
    assert!(error.contains("memberlist.encryption_keys") && !error.contains("aHVudGVyMg"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn installing_a_key_on_an_unencrypted_node_is_rejected() {
    let fleet = Fleet::start(2, |_, _| {}).await;
    let key = Key::from_base64(KEY).unwrap();
    assert_eq!(fleet.nodes[0].install_key(key).await, Err(KeyChangeError::NotEncrypted));
    assert_eq!(fleet.nodes[0].keys(), []);
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rolling_switch_to_encryption_marks_no_member_failed() {
        let step = Arc::new(AtomicUsize::new(0));
        let mut fleet = Fleet::start(3, {
            let step = step.clone();
            move |_, config| {
                let step = step.load(Ordering::SeqCst);
                if step > 0 {
                    config.memberlist.encryption_keys = vec![Secret::new(KEY)];
                    config.memberlist.gossip_verify_outgoing = step >= 2;
                    config.memberlist.gossip_verify_incoming = step >= 3;
                }
            }
        })
        .await;
        for next in 1..=3 {
            step.store(next, Ordering::SeqCst);
            for number in 1..=3 {
                let leaving = fleet.take(&id(number));
                let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
                leaving.leave().await;
                fleet.add(number).await;
                fleet.complete().await;
                for (node, events) in fleet.nodes.iter().zip(&mut events) {
                    assert_eq!(live_members(node).len(), 3, "step {next}, node {number} restarted");
                    assert_eq!(member_state(node, &id(number)), Some(MemberState::Alive));
                    // No running node was declared dead, and each departing node sent a leave message.
                    while let Some(event) = futures_util::FutureExt::now_or_never(events.next()).flatten() {
                        assert!(!matches!(event, NodeEvent::MemberFailed { .. }), "step {next}: {event:?}");
                    }
                }
            }
        }
        // Now encryption is required.
        let plain = stranger(&fleet, 4, |config| config.memberlist.encryption_keys.clear()).await;
        let refused = plain.join(fleet.nodes.iter().filter_map(Node::gossip_addr).collect()).await;
        assert!(refused.is_err(), "{refused:?}");
        plain.stop().await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn key_rotation_under_load_survives_actor_crashes() {
        const NEW_KEY: &str = OTHER_KEY;
        let mut fleet = Fleet::start(4, |_, config| {
            with_key(config, KEY);
            // No node may be declared dead, even on a busy machine.
            config.memberlist.suspicion_mult = Some(12);
        })
        .await;
        let work = Workload::start(&fleet.nodes);
        let new = Key::from_base64(NEW_KEY).unwrap();
        let old = Key::from_base64(KEY).unwrap().id();
        let new_id = new.id();
        let first = &fleet.nodes[0];
        assert_eq!(first.use_key(&new_id).await, Err(KeyChangeError::Key(KeyError::Unknown)));
        assert_eq!(first.remove_key(&old).await, Err(KeyChangeError::Key(KeyError::Primary)));

        let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
        for node in &fleet.nodes {
            node.install_key(new.clone()).await.unwrap();
            work.wait_for_progress().await;
        }
        // The restarted actors use the current keys, not the configured ones.
        for (node, actor) in fleet.nodes.iter().zip(["membership", "transport"]) {
            node.drill(actor, Fault::Panic).unwrap();
            until("the actor is back", async || restarts(node, actor) == 1).await;
        }
        for node in &fleet.nodes {
            node.use_key(&new_id).await.unwrap();
            work.wait_for_progress().await;
        }
        for node in &fleet.nodes {
            node.remove_key(&old).await.unwrap();
            let keys = node.keys();
            assert_eq!(keys.len(), 1);
            assert_eq!((keys[0].id.as_str(), keys[0].primary, keys[0].configured), (new_id.as_str(), true, false));
            work.wait_for_progress().await;
        }
        fleet.complete().await;
        for events in &mut events {
            while let Some(event) = futures_util::FutureExt::now_or_never(events.next()).flatten() {
                assert!(!matches!(event, NodeEvent::MemberFailed { .. }), "{event:?}");
            }
        }
        let report = work.stop().await;
        report.assert_no_failures();
        report.assert_nothing_lost(&fleet.nodes).await;

        // The old key is now rejected, and the new one is accepted.
        let late = stranger(&fleet, 5, |config| with_key(config, KEY)).await;
        let members: Vec<_> = fleet.nodes.iter().filter_map(Node::gossip_addr).collect();
        assert!(late.join(members.clone()).await.is_err());
        late.stop().await;
        let mut config = fleet.config(6);
        with_key(&mut config, NEW_KEY);
        let joined = Node::builder(config).start().await.unwrap();
        fleet.nodes.push(joined);
        fleet.complete().await;
        fleet.stop().await;
    }
}

//! Runs scenarios from the dskit and memberlist test suites in mixed clusters, where no other test here does.
//! `tests/interop/README.md` lists all their scenarios and the tests that cover each.
//!
//! Takes about 15 s: dskit's timestamps have one-second resolution, so it waits for the next second when two changes
//! conflict, and it takes four seconds to leave.

use std::time::Duration;

use annulus::ring::{Desc, InstanceState};
use annulus::{HandOver, Node};
use annulus_testkit::checks::problems::wait_for_problem;
use annulus_testkit::cluster::fleet::{RING, RING_KEY, until, until_with_state};
use annulus_testkit::cluster::with_dskit::{
    Tokens, builder, deleted, dskit, dskit_ring, gossip, heartbeats, members, node, put, ring_of_size, rings,
    wait_for_address, wait_for_ring, wait_for_tokens, write,
};
use annulus_testkit::peers::dskit::DskitPeer;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::sync::watch;

/// An instance's states in order. After the last, it is removed.
const STATES: [&str; 4] = ["PENDING", "JOINING", "ACTIVE", "LEAVING"];

/// Returns an instance's state and last heartbeat as an Annulus node sees them, or `None` if it is absent.
fn we_show(node: &Node, id: &str) -> Option<(String, i64)> {
    let desc = node.ring(RING).unwrap().desc();
    let there = desc.instances.get(id).filter(|it| it.state != InstanceState::Left);
    there.map(|it| (it.state.to_string(), it.timestamp))
}

/// Returns an instance's state and last heartbeat as dskit sees them.
async fn they_show(peer: &DskitPeer, id: &str) -> Option<(String, i64)> {
    peer.ring(RING_KEY).await.remove(id).map(|it| (it.state.to_owned(), it.timestamp))
}

async fn both_show(node: &Node, peer: &DskitPeer, id: &str, state: &str) {
    let ours = || we_show(node, id).is_some_and(|(it, _)| it == state);
    until_with_state(&format!("we see {id} as {state}"), || we_show(node, id), async || ours()).await;
    let theirs = async || they_show(peer, id).await.is_some_and(|(it, _)| it == state);
    until(&format!("dskit sees {id} as {state}"), theirs).await;
}

/// Polls both views of an instance forever. Its state and heartbeat may only advance, and it must not reappear after
/// removal.
async fn only_goes_forward(node: &Node, peer: &DskitPeer, id: &str) {
    let mut last: [Option<(usize, i64)>; 2] = [None, None];
    loop {
        let seen = [we_show(node, id), they_show(peer, id).await];
        for (last, seen) in last.iter_mut().zip(seen) {
            let before = *last;
            let now = match seen {
                Some((state, beat)) => {
                    let state = STATES.iter().position(|it| **it == state).expect("a live instance state");
                    Some((state, beat))
                }
                None => before.map(|(_, beat)| (STATES.len(), beat)),
            };
            if let (Some(before), Some(now)) = (before, now) {
                assert!(now.0 >= before.0 && now.1 >= before.1, "{id} regressed from {before:?} to {now:?}");
            }
            *last = now;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_states_propagate_in_order_both_ways_and_never_regress() {
    let Some(first) = dskit("theirs-1", &[]).await else { return };
    let one = node(1, &[first.gossip()], |_| {}).await;
    wait_for_ring(&[&one], &[&first], &["node-1", "theirs-1"]).await;

    let through = format!("-memberlist.join={}", gossip(&one));
    let theirs = async {
        let walker = dskit("walker", &["-state=JOINING", &through]).await.unwrap();
        both_show(&one, &first, "walker", "JOINING").await;
        for state in ["ACTIVE", "LEAVING"] {
            walker.call(&format!("/state?to={state}")).await;
            both_show(&one, &first, "walker", state).await;
        }
        walker.leave().await;
    };
    // The Annulus instance stays in JOINING and in LEAVING until its application releases it.
    let (gate, opened) = watch::channel(false);
    let hand_over = move |_: HandOver| {
        let mut opened = opened.clone();
        async move { opened.wait_for(|open| *open).await.map(drop) }
    };
    let ours = async {
        let walker = builder(2, &[first.gossip()], |config| config.rings[0].replication_factor = 1);
        let walker = walker.try_hand_over(RING, hand_over).start().await.unwrap();
        both_show(&one, &first, "node-2", "JOINING").await;
        gate.send_replace(true);
        both_show(&one, &first, "node-2", "ACTIVE").await;
        gate.send_replace(false);
        let leaving = tokio::spawn(async move { walker.leave().await });
        both_show(&one, &first, "node-2", "LEAVING").await;
        gate.send_replace(true);
        let report = leaving.await.unwrap();
        assert!(report.unfinished.is_empty(), "{report:?}");
    };
    let all = async {
        tokio::join!(theirs, ours);
        wait_for_ring(&[&one], &[&first], &["node-1", "theirs-1"]).await;
        // Push/pull brings neither instance back.
        heartbeats(&one, 2).await;
    };
    tokio::select! {
        () = only_goes_forward(&one, &first, "walker") => {}
        () = only_goes_forward(&one, &first, "node-2") => {}
        () = all => {}
    }
    wait_for_ring(&[&one], &[&first], &["node-1", "theirs-1"]).await;

    // dskit also sees when an instance becomes read-only, as it does before a scale-down.
    one.ring(RING).unwrap().set_read_only(true).await.unwrap();
    until("dskit sees that we take reads only", async || first.ring(RING_KEY).await["node-1"].read_only).await;
    one.stop().await;
}

/// The key of a ring that all members write concurrently.
const TOGETHER: &str = "together";

/// A subset of that ring's instances.
type Part = [(String, Vec<u32>)];

/// Writes the instances concurrently, with one compare-and-swap each.
async fn we_write(node: &Node, part: &Part) {
    let writes = part.iter().map(|(id, tokens)| async move {
        write(node, TOGETHER, &Tokens::from([(id.clone(), tokens.clone())])).await;
    });
    join_all(writes).await;
}

async fn they_write(peer: &DskitPeer, part: &Part) {
    join_all(part.iter().map(|(id, tokens)| put(peer, TOGETHER, id, tokens))).await;
}

/// Removes the instances concurrently, with one compare-and-swap each.
async fn we_remove(node: &Node, part: &Part) {
    let removals = part.iter().map(|(id, _)| async move {
        let without = |old: Option<Desc>| {
            let mut desc = old.unwrap_or_default();
            desc.instances.remove(id);
            Ok(Some(desc))
        };
        rings(node).cas(TOGETHER, without).await.unwrap();
    });
    join_all(removals).await;
}

async fn they_remove(peer: &DskitPeer, part: &Part) {
    let removals = part.iter().map(|(id, _)| async move {
        peer.call(&format!("/remove?key=collectors/{TOGETHER}&id={id}")).await;
    });
    join_all(removals).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_are_not_lost_while_nodes_join_with_a_large_state() {
    let Some(first) = dskit("theirs-1", &[]).await else { return };
    let one = node(1, &[first.gossip()], |_| {}).await;
    let two = node(2, &[first.gossip()], |_| {}).await;
    let through = format!("-memberlist.join={}", gossip(&two));
    let second = dskit("theirs-2", &[&through]).await.unwrap();
    let large = ring_of_size(150);
    write(&one, "large", &large).await;
    wait_for_tokens(&[&one, &two], &[&first, &second], "large", &large).await;

    let all: Tokens = (1..=16).map(|number| (format!("instance-{number:02}"), vec![number])).collect();
    let entries: Vec<(String, Vec<u32>)> = all.clone().into_iter().collect();
    let parts: Vec<&Part> = entries.chunks(4).collect();
    let ((), (), (), (), three, third) = tokio::join!(
        we_write(&one, parts[0]),
        we_write(&two, parts[1]),
        they_write(&first, parts[2]),
        they_write(&second, parts[3]),
        async { node(3, &[first.gossip()], |_| {}).await },
        async { dskit("theirs-3", &[&through]).await.unwrap() },
    );
    let nodes = [&one, &two, &three];
    let peers = [&first, &second, &third];
    wait_for_tokens(&nodes, &peers, TOGETHER, &all).await;
    wait_for_tokens(&nodes, &peers, "large", &large).await;

    // Each member removes the instances that another wrote.
    tokio::join!(
        we_remove(&one, parts[3]),
        we_remove(&three, parts[0]),
        they_remove(&first, parts[1]),
        they_remove(&third, parts[2]),
    );
    wait_for_tokens(&nodes, &peers, TOGETHER, &Tokens::new()).await;
    heartbeats(&one, 2).await;
    wait_for_tokens(&nodes, &peers, TOGETHER, &Tokens::new()).await;
    join_all(nodes.map(Node::stop)).await;
}

/// Returns the node's number of keys, including tombstones.
fn keys(node: &Node) -> f64 {
    let metrics = node.metrics();
    let count = metrics.lines().find_map(|line| line.strip_prefix("memberlist_client_kv_store_count "));
    count.unwrap().parse().unwrap()
}

/// Returns dskit's store entry for a key, or null once dskit has forgotten it.
async fn entry(peer: &DskitPeer, key: &str) -> Value {
    peer.call("/memberlist").await["Store"][format!("collectors/{key}")].clone()
}

/// dskit ignores writes to a deleted key while it remembers the deletion, which is one second here. Annulus remembers
/// deletions for longer, because it rejects a deletion that arrives after that period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_key_can_be_recreated_by_annulus_or_dskit() {
    let Some(first) = dskit("theirs-1", &["-memberlist.obsolete-entries-timeout=1s"]).await else { return };
    let soon = Duration::from_secs(3);
    let one = node(1, &[first.gossip()], |config| config.memberlist.obsolete_entries_timeout = soon).await;
    wait_for_ring(&[&one], &[&first], &["node-1", "theirs-1"]).await;
    let [old, new] = [("old", 1), ("new", 2)].map(|(id, token)| Tokens::from([(id.to_owned(), vec![token])]));
    for key in ["by-us", "by-dskit"] {
        put(&first, key, "old", &old["old"]).await;
        wait_for_tokens(&[&one], &[&first], key, &old).await;
    }
    let known = keys(&one);
    rings(&one).delete("by-us").await.unwrap();
    first.call("/delete?key=collectors/by-dskit").await;
    until("dskit hears what we deleted", async || deleted(&first, "by-us").await).await;
    until("we hear what dskit deleted", async || rings(&one).get("by-dskit").await.unwrap().is_none()).await;

    // Annulus treats the key as new immediately. dskit does so once it has forgotten the deletion.
    write(&one, "by-us", &new).await;
    wait_for_tokens(&[&one], &[], "by-us", &new).await;
    let has_it = async || entry(&first, "by-us").await["Deleted"] == false && dskit_ring(&first, "by-us").await == new;
    until("dskit has the new key", has_it).await;

    until("dskit has forgotten its own delete", async || entry(&first, "by-dskit").await.is_null()).await;
    until_with_state("we have, too", || keys(&one), async || keys(&one) < known).await;
    put(&first, "by-dskit", "new", &new["new"]).await;
    for key in ["by-us", "by-dskit"] {
        wait_for_tokens(&[&one], &[&first], key, &new).await;
    }
    heartbeats(&one, 2).await;
    for key in ["by-us", "by-dskit"] {
        wait_for_tokens(&[&one], &[&first], key, &new).await;
        assert_eq!(entry(&first, key).await["Deleted"], false, "{key}");
    }
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_member_name_is_reported_and_the_first_member_keeps_it() {
    let Some(witness) = dskit("witness", &[]).await else { return };
    let one = node(1, &[witness.gossip()], |_| {}).await;
    let two = node(2, &[witness.gossip()], |_| {}).await;
    let everyone = ["node-1", "node-2", "witness"];
    members(&[&one, &two], &[&witness], &everyone).await;

    let through = format!("-memberlist.join={}", gossip(&one));
    let twin = dskit("twin", &["-memberlist.nodename=node-1", &through]).await.unwrap();
    let text = wait_for_problem(&one, "name_taken").await.text;
    assert!(text.contains("node-1") && text.contains(&twin.gossip().to_string()), "{text}");
    // The duplicate's instance still joins the ring. Only the member list rejects it, because its name is taken.
    wait_for_ring(&[&one, &two], &[&witness, &twin], &["node-1", "node-2", "twin", "witness"]).await;
    wait_for_address(&[&one, &two], &[&witness], "node-1", gossip(&one)).await;

    // The duplicate's leave message carries the first member's name, so the first member refutes it.
    twin.leave().await;
    wait_for_ring(&[&one, &two], &[&witness], &everyone).await;
    heartbeats(&two, 2).await;
    wait_for_address(&[&one, &two], &[&witness], "node-1", gossip(&one)).await;
    members(&[&one, &two], &[&witness], &everyone).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeds_restarted_empty_recover_all_state_from_peers() {
    let Some(first) = dskit("theirs-1", &[]).await else { return };
    let one = node(1, &[first.gossip()], |_| {}).await;
    let seeds = [first.gossip(), gossip(&one)];
    let two = node(2, &seeds, |_| {}).await;
    let joins = seeds.map(|seed| format!("-memberlist.join={seed}"));
    let second = dskit("theirs-2", &[&joins[0], &joins[1]]).await.unwrap();
    let everyone = ["node-1", "node-2", "theirs-1", "theirs-2"];
    wait_for_ring(&[&one, &two], &[&first, &second], &everyone).await;
    let kept = Tokens::from([("kept".to_owned(), vec![1, 2])]);
    put(&first, "kept", "kept", &kept["kept"]).await;
    wait_for_tokens(&[&one, &two], &[&first, &second], "kept", &kept).await;

    // Both are killed and restart at the same addresses, without seeds.
    drop(first);
    one.stop().await;
    let port = format!("-memberlist.bind-port={}", seeds[0].port());
    let first = dskit("theirs-1", &[&port]).await.unwrap();
    let one = node(1, &[], |config| config.memberlist.bind_port = seeds[1].port()).await;
    members(&[&one, &two], &[&first, &second], &everyone).await;
    wait_for_ring(&[&one, &two], &[&first, &second], &everyone).await;
    wait_for_tokens(&[&one, &two], &[&first, &second], "kept", &kept).await;
    one.stop().await;
    two.stop().await;
}

//! Tests write confirmation. The result lists which nodes have the write and which do not. The write is kept either
//! way.

use std::time::Duration;

use annulus::kv::{CasOutcome, LwwMap};
use annulus::node::{Concern, Unconfirmed, Witness};
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::cluster::fleet::{Fleet, WAIT_TIMEOUT, live_members};
use annulus_testkit::page;
use serde_json::{Value, json};

async fn write(node: &Node, entry: &str) -> CasOutcome {
    let now = annulus::clock::Now::read();
    let write = |map: Option<LwwMap<Value>>| {
        let mut map = map.unwrap_or_default();
        map.insert(now, entry, json!(1));
        Ok(Some(map))
    };
    node.kv::<LwwMap<Value>>(JSON_PREFIX).cas("flags", write).await.unwrap()
}

async fn has(node: &Node, entry: &str) -> bool {
    let map = node.kv::<LwwMap<Value>>(JSON_PREFIX).get("flags").await.unwrap();
    map.is_some_and(|map| map.get(entry).is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirm_returns_the_peers_that_have_the_write() {
    let fleet = Fleet::start(5, |_, _| {}).await;
    let key = format!("{JSON_PREFIX}flags");
    let writer = fleet.nodes[0].clone();
    for (number, (concern, at_least)) in
        [(Concern::Nodes(1), 0), (Concern::Nodes(5), 4), (Concern::Majority, 2), (Concern::MajorityOfZones, 1)]
            .into_iter()
            .enumerate()
    {
        let entry = format!("entry {number}");
        let written = write(&writer, &entry).await;
        let by = writer.confirm(&key, &written, concern, WAIT_TIMEOUT).await.unwrap();
        assert!(by.len() >= at_least, "{concern:?}: {by:?}");
        for witness in by {
            let node = fleet.nodes.iter().find(|node| node.id() == witness.node).unwrap();
            assert!(has(node, &entry).await, "{} confirmed a write it lacks", witness.node);
            assert!(witness.clock_ahead_ms.abs() < 60_000);
        }
    }

    // The same over HTTP, as a script would use it.
    let put = annulus::http::in_process(
        annulus::http::Method::PUT,
        &format!("/api/v1/kv/{key}?confirm=majority"),
        "{\"a\": 2}",
    );
    let answer = annulus::http::Api::new(writer.clone()).handle(put.unwrap()).await;
    assert_eq!(answer.status(), 200);

    // Require more confirmations than there are nodes. The write is kept, and the nodes that have it are listed.
    let written = write(&writer, "too many").await;
    let short = Duration::from_millis(600);
    let error = writer.confirm(&key, &written, Concern::Nodes(6), short).await.unwrap_err();
    assert_eq!((error.by.len(), error.silent.len()), (4, 0), "{error}");
    assert!(error.to_string().ends_with("there is no other live member"), "{error}");

    assert!(page(&writer, "/metrics").await.1.contains("annulus_comparisons_total"));
    fleet.stop().await;
}

#[test]
fn confirm_timeout_names_the_dead_peer_and_keeps_the_write() {
    let mut cluster = Cluster::new(5);
    cluster.kill(4);
    let writer = cluster.node(0);
    let key = format!("{JSON_PREFIX}flags");
    let written = cluster.run(write(writer, "without the fifth"));
    let error = cluster.run(writer.confirm(&key, &written, Concern::Nodes(5), Duration::from_secs(1))).unwrap_err();
    assert_eq!((error.by.len(), &error.silent[..]), (3, &["node-4".to_owned()][..]), "{error}");
    let said = error.to_string();
    assert!(said.contains("written locally but not confirmed") && said.ends_with("no response from node-4"), "{said}");
    assert!(cluster.nodes().all(|node| cluster.run(has(node, "without the fifth"))));
}

#[test]
fn only_the_larger_side_of_a_partition_confirms_a_fixed_majority() {
    let cluster = Cluster::new(5);
    cluster.cut(&[0, 1], &[2, 3, 4]);
    let sees = |number, count| live_members(cluster.node(number)).len() == count;
    cluster.until("each side considers the other dead", || sees(0, 2) && sees(2, 3));
    let key = format!("{JSON_PREFIX}flags");
    let confirm = |number, concern| {
        let writer = cluster.node(number);
        let written = cluster.run(write(writer, &format!("{number} {concern:?}")));
        cluster.run(writer.confirm(&key, &written, concern, Duration::from_secs(2)))
    };
    assert_eq!(confirm(0, Concern::majority_of(5)).unwrap_err().by.len(), 1);
    assert!(confirm(0, Concern::majority_of(4)).is_err(), "half is not a majority");
    assert_eq!(confirm(2, Concern::majority_of(5)).unwrap().len(), 2);

    let put = |number: usize, concern: &str| {
        let path = format!("/api/v1/kv/{key}?confirm={concern}");
        let request = annulus::http::in_process(annulus::http::Method::PUT, &path, "{\"a\": 2}").unwrap();
        cluster.run(annulus::http::Api::new(cluster.node(number).clone()).handle(request)).status().as_u16()
    };
    assert_eq!([put(0, "majority-of-5"), put(2, "majority-of-5")], [503, 200]);
    assert_eq!([put(2, "majority-of-0"), put(2, "majority-of-")], [400, 400]);
}

/// Writes through a node, and waits for `concern`.
fn confirm_through(cluster: &Cluster, number: usize, concern: Concern) -> Result<Vec<Witness>, Unconfirmed> {
    let writer = cluster.node(number);
    let written = cluster.run(write(writer, &format!("{number} {concern:?}")));
    cluster.run(writer.confirm(&format!("{JSON_PREFIX}flags"), &written, concern, Duration::from_secs(2)))
}

#[test]
fn a_majority_follows_a_fleet_that_shrinks_by_crashes_and_leaves() {
    let mut cluster = Cluster::new(5);
    for number in [4, 3, 2] {
        cluster.kill(number);
        cluster.advance(Duration::from_secs(60));
    }
    assert_eq!(confirm_through(&cluster, 0, Concern::Majority).unwrap().len(), 1);
    cluster.leave(1);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(confirm_through(&cluster, 0, Concern::Majority).unwrap().len(), 0);
}

#[test]
fn crashed_nodes_that_are_replaced_under_new_names_do_not_block_a_majority() {
    let mut cluster = Cluster::new(2);
    let mut newest = 1;
    for _ in 0..5 {
        cluster.advance(Duration::from_secs(2));
        cluster.kill(newest);
        newest = cluster.add();
    }
    cluster.advance(Duration::from_secs(120));
    assert_eq!(confirm_through(&cluster, 0, Concern::Majority).unwrap().len(), 1);
    assert_eq!(confirm_through(&cluster, newest, Concern::Majority).unwrap().len(), 1);
}

#[test]
fn a_client_confirms_relative_keys_and_the_node_blames_no_peer_for_one() {
    let mut cluster = Cluster::new(3);
    let node = cluster.node(0);
    let flags = node.kv::<LwwMap<Value>>(JSON_PREFIX);
    let written = cluster.run(write(node, "entry"));
    let all = Concern::Nodes(3);
    let within = Duration::from_secs(2);

    assert_eq!(cluster.run(flags.confirm("flags", &written, all, within)).unwrap().len(), 2);
    let error = cluster.run(flags.confirm_on_disks("flags", all, within)).unwrap_err();
    assert!(error.to_string().contains("no working disk"), "{error}");
    let error = cluster.run(node.confirm("flags", &written, all, within)).unwrap_err();
    assert!(error.silent.is_empty() && error.to_string().contains("with its prefix"), "{error}");

    cluster.kill(0);
    let error = cluster.run(flags.confirm("flags", &written, all, within)).unwrap_err();
    assert!(error.to_string().contains("no running node"), "{error}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn confirming_a_write_under_another_key_fails_and_changes_nothing() {
        let cluster = Cluster::new(3);
        let node = cluster.node(0);
        let values = node.kv::<LwwMap<Value>>(JSON_PREFIX);
        let change = |key: &str, entry: &str, is_set: bool| {
            cluster.run(values.cas(key, |map| {
                let mut map = map.unwrap_or_default();
                match is_set {
                    true => map.insert(node.now(), entry, json!(1)),
                    false => _ = map.remove(node.now(), entry),
                }
                Ok(Some(map))
            }))
        };
        change("flags", "kept", true).unwrap();
        change("other", "kept", true).unwrap();
        let insert = change("other", "stray", true).unwrap();
        let removal = change("other", "kept", false).unwrap();

        let confirm =
            |key, written| cluster.run(values.confirm(key, written, Concern::Nodes(3), Duration::from_secs(2)));
        for written in [&insert, &removal] {
            let error = confirm("flags", written).unwrap_err();
            assert!(error.to_string().contains("does not have this write"), "{error}");
        }
        cluster.advance(Duration::from_secs(5));
        assert!(
            cluster.nodes().all(|node| cluster.run(async { has(node, "kept").await && !has(node, "stray").await }))
        );

        // The key's own writes can be confirmed after they were replaced, and after their tombstones have aged.
        change("other", "stray", false).unwrap();
        cluster.advance(Duration::from_secs(400));
        assert!(confirm("other", &insert).is_ok() && confirm("other", &removal).is_ok());
    }

    #[test]
    fn the_smaller_side_of_a_partition_never_becomes_a_majority() {
        for (smaller, larger) in [(&[0][..], &[1, 2][..]), (&[0, 1], &[2, 3, 4])] {
            let size = smaller.len() + larger.len();
            let cluster =
                Cluster::builder(size).configure(|number, config| config.node.zone = format!("zone-{number}")).start();
            cluster.advance(Duration::from_secs(10));
            cluster.cut(smaller, larger);
            cluster.advance(Duration::from_secs(300));
            assert_eq!(live_members(cluster.node(0)).len(), smaller.len());

            for concern in [Concern::Majority, Concern::MajorityOfZones] {
                let error = confirm_through(&cluster, 0, concern).unwrap_err();
                assert_eq!(error.silent.len(), larger.len(), "{error}");
                confirm_through(&cluster, size - 1, concern).unwrap();
            }
        }
    }
}

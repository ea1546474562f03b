//! `annulus kv import --merge`.

use std::time::Duration;

use annulus::Config;
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::{Counter, LwwMap, MergeMap};
use annulus::testing::MemoryBackend;
use annulus_testkit::cluster::fleet::until;

use super::application::{KEYS, with_types};
use super::{all_have, member, mirrored, on_backend, single};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_keeps_saved_and_newer_changes_in_both_stores() {
    let lost = single(with_types).await;
    lost.fill("saved").await;
    lost.fill("removed").await;
    let backup = lost.export();

    for [primary, secondary] in [["old", "memberlist"], ["memberlist", "old"]] {
        let network = MemoryNetwork::new();
        let backend = MemoryBackend::default();
        let build = |builder| with_types(builder).backend("old", backend.clone());
        let app = member(&network, 1, |config| mirrored(config, primary, secondary), build).await;
        let in_gossip = member(&network, 2, |_| {}, with_types).await;
        let in_old = on_backend(&backend, with_types).await;
        app.fill("newer").await;
        app.fill("removed").await;
        app.remove("removed").await;

        let before = app.values().await;
        app.import(&backup, "--merge --dry-run", 0, &["counter/a: would be merged"]);
        assert_eq!(app.values().await, before);
        app.import(&backup, "--merge", 0, &["counter/a: merged", "1 unchanged, 0 skipped, 3 merged"]);
        app.import(&backup, "--merge", 0, &["4 unchanged"]);

        assert_eq!(app.node.kv::<Counter>("counter/").get("a").await.unwrap().unwrap().value(), 20);
        let map = app.node.kv::<LwwMap<f64>>("map/").get("a ?ü").await.unwrap().unwrap();
        assert_eq!(map.iter().map(|(name, _)| name).collect::<Vec<_>>(), ["newer", "saved"]);
        all_have(&[&in_gossip, &in_old], &app.values().await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_respects_tombstones_that_readers_no_longer_see() {
    let lost = single(with_types).await;
    lost.fill("saved").await;
    lost.fill("removed").await;

    let short = |config: &mut Config| config.memberlist.left_ingesters_timeout = Duration::from_secs(1);
    let app = member(&MemoryNetwork::new(), 1, short, with_types).await;
    app.fill("removed").await;
    app.remove("removed").await;
    for key in &KEYS[2..] {
        let recent = || app.node.store().at_hand(key).map(|value| value.without_tombstones(None).1);
        until("the tombstones are old", async || recent() == Some(0)).await;
    }

    app.import(&lost.export(), "--merge", 0, &["4 merged"]);
    let map = app.node.kv::<LwwMap<f64>>("map/").get("a ?ü").await.unwrap().unwrap();
    assert!(map.get("saved").is_some() && map.get("removed").is_none(), "{map:?}");
    let tenants = app.node.kv::<MergeMap<Counter>>("tenants/").get("a").await.unwrap().unwrap();
    assert!(tenants.get("saved").is_some() && tenants.get("removed").is_none(), "{tenants:?}");
}

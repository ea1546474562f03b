//! A key whose value has no entries is migrated like any other, in virtual time.

use std::convert::Infallible;
use std::time::Duration;

use annulus::config::StoreName;
use annulus::http::Method;
use annulus::kv::LwwMap;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::api_request;

const PREFIX: &str = "values/";

fn start(old: &'static str, new: &'static str) -> Cluster {
    Cluster::builder(3)
        .backend("old", MemoryBackend::default())
        .backend("new", MemoryBackend::default())
        .configure(move |_, config| {
            config.kv.set_multi(old.parse::<StoreName>().unwrap(), new.parse::<StoreName>().unwrap());
            config.migration.enabled = true;
        })
        .build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX))
        .start()
}

/// Creates a key, and removes its only entry.
fn create_empty(cluster: &Cluster, key: &str) {
    let node = cluster.node(0);
    for is_removal in [false, true] {
        let edit = |map: &mut LwwMap<u32>| {
            match is_removal {
                true => _ = map.remove(node.now(), "entry"),
                false => map.insert(node.now(), "entry", 1),
            }
            Ok::<(), Infallible>(())
        };
        cluster.run(node.kv::<LwwMap<u32>>(PREFIX).update(key, edit)).unwrap();
    }
}

fn keys(cluster: &Cluster, number: usize) -> Vec<String> {
    cluster.run(cluster.node(number).kv::<LwwMap<u32>>(PREFIX).list()).unwrap()
}

#[test]
fn an_empty_key_returns_from_a_backup() {
    let cluster = Cluster::builder(3).build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX)).start();
    create_empty(&cluster, "empty");
    let (status, backup) = cluster.run(api_request(cluster.node(0), Method::GET, "/api/v1/export", ""));
    assert_eq!(status, 200, "{backup}");
    cluster.run(cluster.node(0).kv::<LwwMap<u32>>(PREFIX).delete("empty")).unwrap();
    cluster.until("the key is deleted everywhere", || keys(&cluster, 2).is_empty());

    let (status, report) = cluster.run(api_request(cluster.node(0), Method::POST, "/api/v1/import", &backup));
    assert_eq!(status, 200, "{report}");
    cluster.until("the key is back everywhere", || keys(&cluster, 2) == ["empty"]);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_empty_key_exists_after_the_flip_and_a_deleted_one_does_not() {
        for (old, new) in [("old", "memberlist"), ("memberlist", "new"), ("old", "new")] {
            let cluster = start(old, new);
            create_empty(&cluster, "deleted");
            create_empty(&cluster, "empty");
            cluster.run(cluster.node(0).kv::<LwwMap<u32>>(PREFIX).delete("deleted")).unwrap();
            // The entry's tombstone expires.
            cluster.advance(Duration::from_secs(600));
            assert_eq!(keys(&cluster, 1), ["empty"]);

            cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Flipped))).unwrap();
            cluster.until("the order has ended", || !cluster.run(cluster.node(0).guide_status()).unwrap().leads);
            for number in 0..3 {
                assert_eq!(cluster.node(number).primary_store().as_str(), new);
                assert_eq!(keys(&cluster, number), ["empty"], "from {old} to {new}");
            }
        }
    }
}

//! `Kv::load_and_watch`, in gossip and in a central store.

use std::time::Duration;

use annulus::Node;
use annulus::kv::{Counter, Kv, LwwRegister, StoreError};
use annulus::testing::{Cluster, MemoryBackend};
use futures_util::{FutureExt as _, StreamExt as _};

const SPREAD: Duration = Duration::from_secs(10);

fn limits(node: &Node) -> Kv<LwwRegister<u32>> {
    node.kv("limits/")
}

async fn set(node: &Node, key: u32, limit: u32) {
    let write = |register: &mut LwwRegister<u32>| {
        register.set(node.now(), limit);
        Ok::<_, String>(())
    };
    limits(node).update(&key.to_string(), write).await.unwrap();
}

fn central() -> Cluster {
    Cluster::builder(2).backend("central", MemoryBackend::default()).start()
}

#[test]
fn a_key_that_cannot_be_read_fails_the_load() {
    let cluster = central();
    cluster.run(set(cluster.node(0), 1, 1));

    let error = cluster.run(cluster.node(1).kv::<Counter>("limits/").load_and_watch()).unwrap_err();

    assert!(matches!(&error, StoreError::Decode { key, .. } if key == "limits/1"), "{error}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_copy_is_complete_when_the_call_returns_and_then_follows_the_store() {
        for start in [|| Cluster::new(2), central] {
            let cluster = start();
            let writer = cluster.node(0);
            let reader = limits(cluster.node(1));
            assert!(cluster.run(reader.load_and_watch()).unwrap().existing.is_empty());
            (0..300).for_each(|key| cluster.run(set(writer, key, 1)));
            cluster.advance(6 * SPREAD);

            // One poll starts the listing, so these keys are deleted between that and the watch.
            let mut loading = Box::pin(reader.load_and_watch());
            assert!(cluster.run(async { loading.as_mut().now_or_never() }).is_none());
            cluster.advance(SPREAD);
            for key in ["0", "99"] {
                cluster.run(limits(writer).delete(key)).unwrap();
            }
            cluster.advance(SPREAD);
            let mut watch = cluster.run(loading).unwrap();
            assert_eq!(watch.existing.len(), 298);

            cluster.run(set(writer, 7, 2));
            let (key, value) = cluster.run(watch.changes.next()).unwrap();
            assert_eq!((key.as_str(), value.unwrap().get()), ("7", Some(&2)));
            cluster.run(limits(writer).delete("8")).unwrap();
            assert_eq!(cluster.run(watch.changes.next()), Some(("8".to_owned(), None)));
        }
    }
}

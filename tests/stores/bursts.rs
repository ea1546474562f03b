//! Bursts of gossip writes spread quickly and keep their order, also when packets are lost.

use std::convert::Infallible;
use std::time::Duration;

use annulus::Node;
use annulus::kv::{CasOutcome, LwwMap};
use annulus::node::Concern;
use annulus::testing::Cluster;
use futures_util::future::join_all;

type Map = LwwMap<String>;

const PREFIX: &str = "app/";
const KEYS: usize = 64;
const SEEDS: u64 = 8;
const SECOND: Duration = Duration::from_secs(1);

fn cluster(nodes: usize, seed: u64) -> Cluster {
    let builder = Cluster::builder(nodes).seed(seed).configure(|_, config| config.rings[0].num_tokens = 4);
    let cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
    cluster.advance(5 * SECOND);
    cluster
}

/// Writes an entry of about `len` bytes that do not compress.
async fn write(node: &Node, key: usize, entry: &str, len: usize) -> CasOutcome {
    let change = |map: &mut Map| {
        let noise = (0..len / 16).map(|part| format!("{:x}", (2 * (key * len + part) + 7).wrapping_pow(23)));
        map.insert(node.now(), entry, noise.collect());
        Ok::<_, Infallible>(())
    };
    node.kv::<Map>(PREFIX).update(&key.to_string(), change).await.unwrap()
}

/// Returns the number of copies of the keys that the nodes lack.
fn missing(cluster: &Cluster, keys: usize) -> usize {
    cluster.nodes().map(|node| keys - cluster.run(node.kv::<Map>(PREFIX).list()).unwrap().len()).sum()
}

/// Returns the mean time that a write takes to reach a peer, once packets have been lost for `lossy_for`.
fn mean_delay(nodes: usize, keys: usize, lossy_for: Duration) -> Duration {
    const STEP: Duration = Duration::from_millis(10);
    let mut total = Duration::ZERO;
    for seed in 0..SEEDS {
        let cluster = cluster(nodes, seed);
        cluster.lose(0.3);
        cluster.advance(lossy_for);
        cluster.run(join_all((0..keys).map(|key| write(cluster.node(0), key, "a", 100))));
        let began = cluster.elapsed();
        cluster.advance(Duration::from_millis(1));
        while let missing @ 1.. = missing(&cluster, keys) {
            assert!(cluster.elapsed() < began + 60 * SECOND, "seed {seed}: {missing} copies are missing");
            total += STEP * missing as u32;
            cluster.advance(STEP);
        }
    }
    total / (SEEDS as usize * keys * (nodes - 1)) as u32
}

#[test]
fn every_peer_has_a_burst_whose_writer_is_cut_off_after_the_acknowledgements() {
    for len in [100, 1000] {
        let cluster = cluster(3, 0);
        cluster.cut(&[1], &[2]);
        cluster.run(join_all((0..KEYS).map(|key| write(cluster.node(0), key, "a", len))));
        cluster.cut(&[0], &[1, 2]);
        cluster.advance(SECOND);
        assert_eq!(missing(&cluster, KEYS), 0, "{len} bytes");
    }
}

#[test]
fn changes_in_a_burst_keep_their_order_when_packets_are_lost() {
    for seed in 0..4 {
        let cluster = cluster(3, seed);
        cluster.lose(0.3);
        let writer = cluster.node(0);
        let kv = &writer.kv::<Map>(PREFIX);
        cluster.run(join_all((0..KEYS).map(|key| async move {
            write(writer, key, "old", if key % 16 < 3 { 2000 } else { 100 }).await;
            if key % 3 == 0 {
                let remove = |map: &mut Map| map.remove(writer.now(), "old").map(drop).ok_or("the entry is missing");
                kv.update(&key.to_string(), remove).await.unwrap();
            } else {
                kv.delete(&key.to_string()).await.unwrap();
            }
            if key % 3 < 2 {
                write(writer, key, "new", 100).await;
            }
        })));

        // The second check follows the last retransmission.
        for wait in [40, 80] {
            cluster.advance(wait * SECOND);
            for node in cluster.nodes() {
                for key in 0..KEYS {
                    let map = cluster.run(node.kv::<Map>(PREFIX).get(&key.to_string())).unwrap();
                    let names = map.as_ref().map(|map| map.iter().map(|(name, _)| name).collect::<Vec<_>>());
                    assert_eq!(names, (key % 3 < 2).then(|| vec!["new"]), "seed {seed}: key {key} on {}", node.id());
                }
            }
        }
    }
}

#[test]
fn a_request_for_confirmation_is_repeated_if_its_stream_fails() {
    for len in [2000, 100_000] {
        let cluster = cluster(3, 0);
        let writer = cluster.node(0);
        cluster.cut(&[0], &[1, 2]);
        let written = cluster.run(write(writer, 0, "a", len));
        let heal = async {
            tokio::time::sleep(SECOND / 2).await;
            cluster.heal();
        };
        let confirm = writer.confirm("app/0", &written, Concern::Nodes(3), SECOND);
        let (confirmed, ()) = cluster.run(async { tokio::join!(confirm, heal) });
        assert_eq!(confirmed.unwrap().len(), 2);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    /// The limits are the delays that one full round per write gives, with a margin for chance.
    #[test]
    fn writes_spread_quickly_when_three_packets_in_ten_are_lost() {
        for (nodes, keys, millis) in [(3, 1, 100), (3, KEYS, 10), (8, KEYS, 55)] {
            let delay = mean_delay(nodes, keys, 10 * SECOND);
            println!("{nodes} nodes, {keys} writes: {delay:?}");
            assert!(delay.as_millis() < millis);
        }
    }

    #[test]
    fn a_comparison_completes_a_burst_that_precedes_the_first_failed_probe() {
        let delay = mean_delay(3, KEYS, Duration::ZERO);
        assert!(delay < SECOND / 10, "{delay:?}");
    }
}

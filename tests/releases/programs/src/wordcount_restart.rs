//! Restarts three nodes on a simulated network.

use std::time::Duration;

use crate::wordcount::Count;
use annulus::key_hash;
use annulus::testing::{Cluster, RING};

/// Counts 100 different words through one node, and returns their new counts.
fn count_words(cluster: &Cluster, number: usize) -> Vec<u64> {
    let words = cluster.node(number).shard_tables().remove(0);
    let count = |word: String| cluster.run(words.ask(key_hash(&word), Count(word))).expect("the owner replies");
    (0..100).map(|index| count(format!("word-{index}"))).collect()
}

#[test]
fn counts_survive_a_rolling_restart() {
    let mut cluster = Cluster::builder(3)
        .service(|node, _| async move {
            let ring = node.ring(RING).expect("test nodes have this ring");
            crate::wordcount::start(ring).await.expect("the table starts");
        })
        .start();
    cluster.advance(Duration::from_secs(10));
    assert_eq!(count_words(&cluster, 0), [1; 100]);

    for number in 0..3 {
        let unfinished = cluster.leave(number);
        assert!(unfinished.is_empty(), "{unfinished:?}");
        cluster.restart(number);
        cluster.advance(Duration::from_secs(10));
    }

    assert_eq!(count_words(&cluster, 1), [2; 100]);
}

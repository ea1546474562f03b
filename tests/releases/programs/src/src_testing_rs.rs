// src/testing.rs
fn snippet_1() {
    let _ = || {
        use std::time::Duration;

        use annulus::testing::{Cluster, RING};
        use annulus::{Operation, key_hash};

        let mut cluster = Cluster::new(3);
        let ring = cluster.node(0).ring(RING).expect("every node has it");
        let key = key_hash("tenant-7");
        let owners = |ring: &annulus::RingHandle| ring.get(key, Operation::Write).map(|set| set.len());
        assert_eq!(owners(&ring), Ok(3));

        cluster.kill(2);
        cluster.advance(Duration::from_secs(60) * 2);
        assert_eq!(owners(&ring), Ok(2), "one of three may be gone");

        cluster.restart(2);
        cluster.complete();
        assert_eq!(owners(&ring), Ok(3));
    };
}

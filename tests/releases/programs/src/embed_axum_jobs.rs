//! An example of a service's own test: checks that a job moves when its instance dies. It runs real nodes in virtual
//! time, so it takes milliseconds.
//!
//! ```text
//! cargo test -p embed_axum
//! test a_job_has_another_worker_when_its_own_dies ... ok
//! ```

use std::time::Duration;

use annulus::testing::{Cluster, RING};
use annulus::{Node, Operation, key_hash};

/// The service's logic: returns the id of the instance that should run a job.
fn worker(node: &Node, job: &str) -> Option<String> {
    Some(node.ring(RING)?.owner(key_hash(job), Operation::Write)?.id.to_string())
}

#[test]
fn a_job_has_another_worker_when_its_own_dies() {
    let mut cluster = Cluster::new(3);
    let first = worker(cluster.node(0), "job-7").expect("the ring has instances");
    let dead = (0..3).find(|number| cluster.node(*number).id() == first).expect("the worker is one of the nodes");
    cluster.kill(dead);
    let asked = cluster.node((dead + 1) % 3);
    assert_eq!(worker(asked, "job-7"), Some(first.clone()), "the failure is not detected yet");
    // Longer than the heartbeat timeout of one minute.
    cluster.advance(Duration::from_secs(90));
    let second = worker(cluster.node((dead + 1) % 3), "job-7").expect("two are left");
    assert_ne!(second, first);
    assert_eq!(worker(cluster.node((dead + 2) % 3), "job-7"), Some(second), "both survivors agree");
}

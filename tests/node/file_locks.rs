//! A node takes the lock on its data directory late if it could not at startup.

use std::fs::File;

use annulus::testing::Cluster;

#[test]
fn not_locked_ends_once_the_node_holds_the_lock() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().display().to_string();
    let lock = directory.path().join(".lock");
    // Unlike a missing permission, this also stops root.
    std::fs::create_dir(&lock).unwrap();
    let cluster = Cluster::builder(1).configure(move |_, config| config.node.data_dir = data_dir.clone()).start();
    let problem = || cluster.node(0).problems().into_iter().find(|problem| problem.code == "not_locked");
    assert!(problem().is_some());

    std::fs::remove_dir(&lock).unwrap();
    let other = File::create(&lock).unwrap();
    other.try_lock().unwrap();
    cluster.until("the conflict is reported", || problem().unwrap().text.contains("in use by another node"));

    other.unlock().unwrap();
    cluster.until("the problem ends", || problem().is_none());
    assert!(other.try_lock().is_err());
}

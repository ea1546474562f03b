//! When a node takes and releases the lock on its data directory.

use std::fs::File;
use std::time::Duration;

use annulus::Node;
use annulus::internal::Env;
use annulus::testing::Cluster;
use annulus_testkit::cluster::fleet::config;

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

#[tokio::test]
async fn a_stop_waits_for_a_file_that_is_being_written() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("state");
    let env = Env::default();
    let node = Node::builder(config(1)).env(env.clone()).start().await.unwrap();

    let slow_write = {
        let node = node.clone();
        let file = file.clone();
        move || {
            while !node.is_leaving() {
                std::thread::yield_now();
            }
            std::thread::sleep(Duration::from_millis(200));
            File::create(file).unwrap();
        }
    };
    drop(env.spawn_blocking(slow_write));
    node.stop().await;
    assert!(file.exists());
}

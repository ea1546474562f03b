//! `annulus shards` against nodes that run a shard table.

use std::time::Duration;

use annulus::config::{RingConfig, StoreKind};
use annulus::http::Server;
use annulus::http::types::ShardTables;
use annulus::sharding::{LeaseStore, OwnedShard, Sharding};
use annulus::stores::memory::Memory;
use annulus::testing::MemoryBackend;
use annulus::{Config, Node};
use annulus_testkit::child_process::clean_command;
use annulus_testkit::wait_until;

const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a node with a table of eight shards, and returns it with its URL.
async fn start(id: &str, memory: &Memory, token_file: &str, [old, new]: [MemoryBackend; 2]) -> (Node, String) {
    let config = Config::builder(id).store(StoreKind::InMemory).address("127.0.0.1:1").http_listen("127.0.0.1:0");
    let config = config.with(|config| config.http.admin_token_file = token_file.into());
    let config = config.ring_with(RingConfig::named("workers")).build().unwrap();
    let server = Server::from_config(&config.http).await.unwrap().unwrap();
    let builder = Node::builder(config).backend("old", old).backend("new", new);
    let node = builder.http_by_host().memory_store(memory.clone()).start().await.unwrap();
    let url = format!("http://{}", server.local_addr());
    tokio::spawn(server.run(node.clone(), std::future::pending()));
    let run = |shard: OwnedShard| async move { drop(shard.stopping().await) };
    Sharding::builder(&node.ring("workers").unwrap(), "jobs", 8).start(run).await.unwrap();
    (node, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_are_listed_drained_and_resumed_and_their_leases_moved() {
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token").to_str().unwrap().to_owned();
    std::fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    let memory = Memory::new();
    let leases = <[MemoryBackend; 2]>::default();
    let ((a, url), (b, _)) =
        tokio::join!(start("a", &memory, &token, leases.clone()), start("b", &memory, &token, leases));
    let run = |arguments: &[&str]| {
        let mut command = clean_command(env!("CARGO_BIN_EXE_annulus"));
        let output = command.arg("shards").args(arguments).args(["--node", &url]).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let is_shared = async || {
        let status = a.shard_tables()[0].status();
        let is_at_rest = status.shards.iter().all(|shard| shard.owner.is_some() && shard.owner == shard.target);
        is_at_rest && status.instances.iter().filter(|instance| instance.shards > 0).count() == 2
    };
    assert!(wait_until(DEADLINE, is_shared).await);

    let (code, text) = run(&["--table", "jobs", "--where", "owner=b"]);
    assert!(code == 0 && text.contains("8 shards without leases: 8 running, 0 moving, 0 unowned"), "{text}");
    let listed: ShardTables = serde_json::from_str(&run(&["--output", "json"]).1).unwrap();
    let of_b = listed.tables[0].shards.iter().filter(|shard| shard.owner.as_deref() == Some("b"));
    let expected: Vec<_> =
        of_b.map(|shard| format!("{} b running - - {} 0 - count", shard.shard, shard.moves)).collect();
    let rows = text.lines().skip_while(|line| !line.starts_with("SHARD")).skip(1).take_while(|line| !line.is_empty());
    assert_eq!(rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>(), expected);

    let table = a.shard_tables().remove(0);
    let key = (0..64).map(|step| u32::MAX / 64 * step).find(|key| &*table.owner(*key).unwrap().id == "a").unwrap();
    let is_hot = async || table.locate(key).await.is_ok() && !table.status().hottest(1).is_empty();
    assert!(wait_until(DEADLINE, is_hot).await);
    let (_, text) = run(&[]);
    assert!(text.contains(&format!("hottest shards: {} on a (", table.shard_of(key))), "{text}");

    let (code, text) = run(&["--table", "jbos"]);
    assert!(code == 1 && text.contains("this node has: jobs on ring workers"), "{text}");
    for change in ["drain", "resume"] {
        let (code, text) = run(&[change]);
        assert!(code == 1 && text.contains("--token-file"), "{text}");
    }
    assert!(is_shared().await);

    assert_eq!(run(&["drain", "--token-file", &token]), (0, "shard table jobs on ring workers: a is drained\n".into()));
    assert!(b.shard_tables()[0].status().shards.iter().all(|shard| shard.owner.as_deref() == Some("b")));
    let (_, text) = run(&[]);
    assert!(text.contains("a accepts no shards"), "{text}");
    let (code, text) = run(&["resume", "--ring", "workers", "--token-file", &token]);
    assert!(code == 0 && text.contains("a accepts shards"), "{text}");
    assert!(wait_until(DEADLINE, is_shared).await);

    let expect = |arguments: &[&str], status: i32, expected: &str| {
        let (code, text) = run(&[&["move-leases", "--token-file", &token], arguments].concat());
        assert!(code == status && text.contains(expected), "{arguments:?}: {code}, {text}");
    };
    expect(&["--to", "new"], 1, "runs no such shard table with leases");
    for node in [&a, &b] {
        let ring = node.ring("workers").unwrap();
        let stores = LeaseStore::named(["old", "new"]);
        let table = Sharding::singleton(&ring, "job", stores, |_| std::future::pending()).await.unwrap();
        table.settled().await.unwrap();
    }
    assert!(run(&["move-leases", "--to", "new"]).1.contains("--token-file"));
    expect(&[], 2, "--to");
    expect(&["--to", "nwe"], 1, "b has no lease store nwe, only old and new");
    expect(&["--to", "new", "--dry-run"], 0, "the leases are in old; nothing blocks a move to new");
    expect(&["--cancel"], 0, "the leases are in old, and are not moving");
    expect(&["--to", "new", "--table", "job"], 0, "the leases are in new, and no instance uses another");
    assert!(run(&[]).1.contains("the leases are in new\n"));

    let idle = |shard: OwnedShard| async move { drop(shard.stopping().await) };
    let balanced =
        Sharding::builder(&a.ring("workers").unwrap(), "rooms", 8).balance_by_load().start(idle).await.unwrap();
    balanced.settled().await.unwrap();
    for (command, paused) in [("pause-balancing", true), ("resume-balancing", false)] {
        assert!(run(&[command]).1.contains("--token-file"));
        let (code, text) = run(&[command, "--token-file", &token]);
        assert!(code == 0 && text.starts_with("shard table rooms on ring workers: balancing is"), "{text}");
        assert_eq!(run(&[]).1.contains("balancing is paused"), paused);
    }
    tokio::join!(a.stop(), b.stop());
}

//! `annulus rows` and `annulus status` against nodes that run replicated rows.

use std::time::Duration;

use annulus::config::{RingConfig, StoreKind};
use annulus::http::Server;
use annulus::http::types::{RowSets, RowsHealth, RowsProgress};
use annulus::rows::Replicated;
use annulus::stores::memory::Memory;
use annulus::{Config, Node};
use annulus_testkit::checks::releases::{Facts, assert_compatible};
use annulus_testkit::child_process::clean_command;
use annulus_testkit::rows::{MemoryDisk, TestRow};
use annulus_testkit::{PortLease, wait_until};
use tokio::task::{LocalSet, spawn_blocking};

use super::json_fields::note;

const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a node, and returns it with its URL. It is not in development mode, and keeps its place when it stops.
async fn start(id: &str, memory: &Memory, has_rows: bool) -> (Node, String) {
    let ring = RingConfig::named("ingester").with(|ring| {
        ring.join = has_rows;
        ring.min_ready_duration = Duration::ZERO;
        ring.unregister_on_shutdown = false;
    });
    let port = PortLease::new(1);
    let address = format!("127.0.0.1:{}", port.ports()[0]);
    let config = Config::builder(id).store(StoreKind::InMemory).address(&address).http_listen("127.0.0.1:0");
    let config = config.ring_with(ring).build().unwrap();
    let server = Server::from_config(&config.http).await.unwrap().unwrap();
    let builder = Node::builder(config).http_by_host().memory_store(memory.clone());
    let builder = if has_rows { builder.replicated_rows("ingester", "profiles") } else { builder };
    let node = builder.start().await.unwrap();
    let url = format!("http://{}", server.local_addr());
    tokio::spawn(server.run(node.clone(), std::future::pending()));
    port.release();
    if has_rows {
        let rows = Replicated::<TestRow>::builder(&node.ring("ingester").unwrap(), "profiles");
        rows.allow_unauthenticated().start(MemoryDisk::new()).await.unwrap();
    }
    (node, url)
}

/// Returns the exit code and both outputs.
async fn run(url: &str, arguments: &str) -> (i32, String) {
    let mut command = clean_command(env!("CARGO_BIN_EXE_annulus"));
    command.args(arguments.split(' ')).args(["--node", url]);
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Repeats a command until it has this exit code and prints all `parts`.
async fn expect(url: &str, arguments: &str, code: i32, parts: &[&str]) -> String {
    let mut last = (0, String::new());
    let fits = async || {
        last = run(url, arguments).await;
        last.0 == code && parts.iter().all(|part| last.1.contains(part))
    };
    assert!(wait_until(DEADLINE, fits).await, "{arguments}: {last:?}");
    last.1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_json_fields_of_rows_are_returned() {
    assert_compatible("rows", &LocalSet::new().run_until(fields_of_a_founding()).await);
}

async fn fields_of_a_founding() -> Facts {
    let memory = Memory::new();
    let (first, url) = start("a", &memory, true).await;
    let nodes = [first, start("b", &memory, true).await.0, start("c", &memory, true).await.0];
    let mut facts = Facts::new();
    for command in ["rows found ingester profiles", "rows status"] {
        let output = expect(&url, &format!("{command} --output json"), 0, &[]).await;
        note(&mut facts, &format!("annulus {command} -> $"), &serde_json::from_str(&output).unwrap());
    }
    let http = annulus_testkit::http_client().build().unwrap();
    for path in ["/api/v1/rows", "/api/v1/rings/ingester/rows/profiles"] {
        let response = http.get(format!("{url}{path}")).send().await.unwrap().error_for_status().unwrap();
        note(&mut facts, &format!("GET {path} -> $"), &response.json().await.unwrap());
    }
    for node in nodes {
        node.stop().await;
    }
    facts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_founded_and_shown_and_their_loss_is_accepted() {
    LocalSet::new().run_until(found_and_lose()).await;
}

async fn found_and_lose() {
    let memory = Memory::new();
    let (a, url) = start("a", &memory, true).await;
    let mut others = vec![start("b", &memory, true).await.0, start("c", &memory, true).await.0];
    expect(&url, "rows status", 1, &["unfounded", "annulus rows found ingester profiles"]).await;
    expect(&url, "status", 1, &["The rows profiles are not founded"]).await;
    expect(&url, "rows found ingester profile", 1, &["it runs: profiles on ring ingester"]).await;
    expect(&url, "rows status ingester", 2, &["<NAME>"]).await;

    let founded = expect(&url, "rows found ingester profiles --output json", 0, &[]).await;
    assert!(serde_json::from_str::<RowsProgress>(&founded).unwrap().finished, "{founded}");
    let overview = "rows profiles on ring ingester: healthy: every row has 3 copies, among 3 members\n  change: none\n  \
                    this node: may stop; its disk is needed\n";
    expect(&url, "status", 0, &[overview]).await;
    let sets: RowSets = serde_json::from_str(&expect(&url, "rows status --output json", 0, &[]).await).unwrap();
    assert_eq!(sets.rows[0].health, RowsHealth::Healthy);
    let disks: Vec<&str> = sets.rows[0].members.iter().map(|member| member.disk.as_str()).collect();
    expect(&url, "rows status ingester profiles", 0, &[&[overview], &disks[..]].concat()).await;

    let accept = format!("rows accept-loss ingester profiles {} {}", disks[1], disks[2]);
    expect(&url, &accept, 1, &["responds"]).await;
    for node in others.drain(..) {
        node.stop().await;
    }
    for id in ["b", "c"] {
        others.push(start(id, &memory, true).await.0);
    }
    expect(&url, "rows status", 1, &["failing", "it has another disk", "must not stop now"]).await;
    expect(&url, &accept, 0, &[]).await;
    let status = expect(&url, "rows status", 0, &[disks[0]]).await;
    assert!(!status.contains(disks[1]), "{status}");

    let (reader, url) = start("reader", &memory, false).await;
    expect(&url, "rows status", 1, &["this node runs no replicated rows. Pass --node"]).await;
    expect(&url, "rows found ingester profiles", 1, &["it runs: none. Use an instance or a gateway"]).await;
    for node in others.iter().chain([&a, &reader]) {
        node.stop().await;
    }
}

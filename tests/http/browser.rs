//! Checks in a real browser that the web pages work, raise no errors and are accessible.
//!
//! Takes over ten seconds, because it starts a browser and loads each page in light and dark mode, at desktop and
//! phone width.
//!
//! `ANNULUS_WRITE_DOCS=1 cargo test --test library browser::` regenerates the screenshots in `docs/pages`.

pub(super) mod driver;
mod live_updates;
mod names;
mod sessions;
mod views;

use std::process::Stdio;
use std::time::Duration;

use annulus::clock::Now;
use annulus::http;
use annulus::kv::{StoreKind, Value};
use annulus::ring::Desc;
use annulus::{JSON_PREFIX, Node};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use annulus_testkit::checks::json_map::set_entry;
use annulus_testkit::cluster::fleet::{FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, two_stores, until};
use annulus_testkit::measure::large_ring;
use annulus_testkit::servers::browser::Browser;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// Serves the node over HTTP while it runs, and returns the URL.
async fn serve(node: &Node) -> String {
    let server = http::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let url = format!("http://{}", server.local_addr());
    let closed = node.clone();
    let node = node.clone();
    tokio::spawn(server.run(node, async move { drop(closed.closed().await) }));
    url
}

async fn join(node: &Node, ring: Desc) {
    let join = move |_: Option<&Value>| CasAction::Join(Value::new(ring.clone()));
    node.store().cas(RING_KEY, Box::new(join)).await.unwrap();
}

/// Runs the browser script, and calls `act` when the script prints `request`. Any other output fails the test.
async fn run_script(browser: &Browser, mut given: serde_json::Value, request: &str, act: impl AsyncFn()) {
    let pictures = std::env::var_os("ANNULUS_WRITE_DOCS").map(|_| annulus_testkit::root().join("docs/pages"));
    given["ring"] = json!(RING);
    given["pictures"] = json!(pictures);
    let mut script =
        Command::from(browser.script("look.cjs", given)).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(script.stdout.take().unwrap()).lines();
    let mut faults = Vec::new();
    let exit = tokio::time::timeout(Duration::from_secs(180), async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line == request {
                act().await;
            } else {
                faults.push(line);
            }
        }
        script.wait().await.unwrap()
    });
    let status = exit.await.expect("the browser should exit in time");
    assert!(status.success() && faults.is_empty(), "{status}: {faults:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn web_ui_views_and_admin_actions_work_in_a_real_browser() {
    let Some(browser) = Browser::find() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let fleet = Fleet::start(5, move |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
        config.rings[0].zone_awareness_enabled = true;
    })
    .await;
    fleet.mirrored().await;
    let first = &fleet.nodes[0];
    let mut dead =
        Instance { timestamp: Now::read().unix_secs() - 600, tokens: [7, 1 << 30].into(), ..Instance::default() };
    dead.zone = "zone-a".into();
    join(first, Desc { instances: [("node-6".into(), dead)].into_iter().collect(), ..Desc::default() }).await;
    until("it is in the ring", async || first.ring(RING).unwrap().snapshot().instances().len() == 6).await;
    set_entry(first, "flags", "dark", true).await;

    let large = Fleet::start(1, |_, config| config.kv.store = StoreKind::InMemory).await;
    join(&large.nodes[0], large_ring::desc(999, 128)).await;
    let guided = Fleet::start(1, |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.migration.enabled = true;
        config.migration.steady_for = std::time::Duration::from_secs(1);
    })
    .await;
    let mut nodes = Vec::new();
    for node in &fleet.nodes {
        nodes.push(serve(node).await);
    }
    let given = json!({
        "nodes": nodes,
        "guided": serve(&guided.nodes[0]).await,
        "large": serve(&large.nodes[0]).await,
        "dead": "node-6",
        "key": format!("{JSON_PREFIX}flags"),
    });
    run_script(&browser, given, "flip", async || runtime.write(FLIPPED)).await;
    guided.stop().await;
    large.stop().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_pages_report_a_dead_instance_a_lost_node_and_stale_content() {
    let Some(browser) = Browser::find() else { return };
    let fleet = Fleet::start(3, |_, _| {}).await;
    let mut nodes = Vec::new();
    for node in &fleet.nodes {
        nodes.push(serve(node).await);
    }
    let kill = async || fleet.nodes[2].stop().await;
    run_script(&browser, json!({ "incident": true, "nodes": nodes }), "kill", kill).await;
    fleet.stop().await;
}

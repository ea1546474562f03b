//! The ring and shards pages at phone width: the result of each link and form is in view.

use annulus::sharding::{OwnedShard, ShardState, Sharding};
use annulus_testkit::cluster::fleet::{Fleet, RING, until};
use serde_json::json;

use super::driver::{Tab, Window, serve_all};

const HEIGHT: f64 = 740.0;

fn phone() -> Option<Window> {
    Window::with(json!({ "viewport": { "width": 360, "height": HEIGHT }, "bypassCSP": true }))
}

#[track_caller]
fn assert_in_view(tab: &Tab<'_>, selector: &str, text: &str) {
    tab.see(selector, text);
    tab.call("waitForLoadState", json!([]));
    let area = tab.call_on(selector, "boundingBox", json!([]));
    let top = area["y"].as_f64().unwrap();
    assert!(top >= 0.0 && top + area["height"].as_f64().unwrap() <= HEIGHT, "{selector} is at {area}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_to_a_lookup_a_filter_or_a_sort_is_in_view() {
    let Some(window) = phone() else { return };
    let fleet = Fleet::start(3, |_, _| {}).await;
    let tab = window.open(&format!("{}/ring/{RING}", serve_all(&fleet).await[0]));
    tab.fill("key", "tenant-7");
    tab.press("Look up");
    assert_in_view(&tab, "#lookup ~ [role=status]", "belongs to");
    tab.wait_for_update();
    assert_in_view(&tab, "#lookup ~ [role=status]", "belongs to");

    tab.fill("q", "node-2");
    tab.press("Filter");
    tab.see("#instances form", "1 of 3");
    assert_in_view(&tab, "#instances tbody th", "node-2");
    tab.click("th a:text-is('Zone')");
    tab.see("th[aria-sort]", "Zone");
    assert_in_view(&tab, "#instances tbody th", "node-2");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shards_page_follows_a_drain_of_real_tables() {
    let Some(window) = phone() else { return };
    let fleet = Fleet::start(2, |_, _| {}).await;
    let mut tables = Vec::new();
    for (name, shards) in [("jobs", 12), ("mail", 600)] {
        for node in &fleet.nodes {
            let run = |shard: OwnedShard| async move { _ = shard.stopping().await };
            tables.push(Sharding::builder(&node.ring(RING).unwrap(), name, shards).start(run).await.unwrap());
        }
    }
    let is_spread = |table: &Sharding| {
        let status = table.status();
        status.count(ShardState::Running) == status.shards.len()
            && status.instances.iter().filter(|instance| instance.shards > 0).count() == 2
    };
    until("both nodes run shards of both tables", async || tables.iter().all(is_spread)).await;
    let urls = serve_all(&fleet).await;
    let watcher = window.open(&format!("{}/shards?table=jobs", urls[1]));
    for scheme in ["light", "dark"] {
        watcher.call("emulateMedia", json!([{ "colorScheme": scheme }]));
        watcher.inspect();
    }
    watcher.go_to(&format!("{}/shards", urls[1]));

    let tab = window.open(&urls[0]);
    tab.click("#shard-tables a:has-text('mail')");
    tab.click("a:text-is('512–599')");
    tab.see("#shards-0 strong", "512–599");
    assert_in_view(&tab, "#shards-0 tbody th", "512");
    assert_eq!(tab.count("#shards-0 tbody tr"), 88);
    tab.press("drain");
    assert_in_view(&tab, ".done", "shards");
    watcher.see("#table-1", "runs 600 shards");
    assert!(!watcher.text("#table-0").contains("runs 12 shards"));

    // The second click of a double click reaches the next page, and must not undo the drain.
    tab.call_on("button[value=resume]", "hover", json!([]));
    tab.call("mouse.down", json!([{ "clickCount": 2 }]));
    tab.call("mouse.up", json!([{ "clickCount": 2 }]));
    tab.wait_for_update();
    tab.see("#table-1", "drained");
    tab.press("resume");
    watcher.see("#table-1:not(:has-text('runs 600 shards'))", "all running");
    fleet.stop().await;
}

//! A link opens the key that it names, and text appears as it was written.

use annulus::JSON_PREFIX;
use annulus_testkit::checks::json_map::set_entry;
use annulus_testkit::cluster::fleet::Fleet;
use serde_json::{Value, json};

use super::driver::{Window, serve_all};

const PATHS: [&str; 8] =
    ["plain", "x/../plain", "x/./plain", "x/..", "x//plain", "x/%2e%2e/plain", r"x\..\plain", "a?b#c"];
const SPELLINGS: [&str; 3] = ["山田\u{3000}太郎", "می\u{200c}خواهم", "👩\u{200d}💻"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_open_their_own_key_and_spelling_stays_as_written() {
    let Some(window) = Window::start() else { return };
    let fleet = Fleet::start(1, |_, _| {}).await;
    let url = format!("{}/store", serve_all(&fleet).await[0]);
    let tab = window.open(&url);
    for key in PATHS.into_iter().chain(SPELLINGS) {
        set_entry(&fleet.nodes[0], key, "own", key).await;
        set_entry(&fleet.nodes[0], key, "disguised", "a\u{202e}b\u{200d}").await;
        let name = format!("{JSON_PREFIX}{key}");
        tab.go_to(&url);
        tab.fill("prefix", &name);
        tab.press("Show");
        tab.see(".rows", "Parent folder");
        tab.click(".rows a[href*='store/']");

        let text = tab.text("#value pre");
        assert_eq!(tab.text("h1"), name);
        assert!(text.contains(&json!(key).to_string()) && text.contains(r#""a\u202eb\u200d""#), "{text}");
        let download = tab.evaluate("fetch(document.querySelector('a[download]').href).then((file) => file.json())");
        assert_eq!(download["key"], name);
        assert_eq!(download["value"], serde_json::from_str::<Value>(&text).unwrap());
    }
    fleet.stop().await;
}

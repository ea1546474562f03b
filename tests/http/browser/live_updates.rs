//! Open pages follow the nodes while the user types, and keep the forms that are in use.

use annulus::JSON_PREFIX;
use annulus_testkit::checks::json_map::{set_entry, values};
use annulus_testkit::cluster::fleet::{Fleet, RING};
use serde_json::json;

use super::driver::{Window, serve_all};

/// Starts a node with the key `flags`. Returns it with the URL of the key's page.
async fn with_a_key() -> (Fleet, String) {
    let fleet = Fleet::start(1, |_, config| config.rings[0].replication_factor = 1).await;
    set_entry(&fleet.nodes[0], "flags", "colour", "zebra").await;
    let url = format!("{}/store/{JSON_PREFIX}flags", serve_all(&fleet).await[0]);
    (fleet, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_verdict_changes_while_the_focus_the_input_and_a_selection_stay() {
    let Some(window) = Window::start() else { return };
    let fleet = Fleet::start(3, |_, _| {}).await;
    let url = format!("{}/ring/{RING}", serve_all(&fleet).await[0]);
    let empty = window.open(&url);
    empty.click("[name=key]");
    let typed = window.open(&url);
    typed.fill("hash", "12");
    typed.call_on("[name=op]", "selectOption", json!(["read"]));
    typed.click("[name=only]");
    typed.fill("q", "noe");
    typed.call("keyboard.press", json!(["ArrowLeft"]));
    let question = window.open(&format!("{url}?forget=node-2"));
    question.fill("typed", "1");
    // The dead instance moves to the top of the table, past this row.
    let link = window.open(&url);
    link.call_on("tr[data-instance=node-2] a", "focus", json!([]));
    let selection = window.open(&url);
    selection.call_on("#lookup", "selectText", json!([]));
    let tabs = [&empty, &typed, &question, &link, &selection];
    tabs.iter().for_each(|tab| tab.see("#verdict h2", "Healthy"));

    fleet.nodes[2].stop().await;
    for tab in tabs {
        tab.see("#verdict h2", "Degraded");
        tab.see("header .health", "Degraded");
        tab.see("#instances tr[data-instance=node-3]:first-child", "unhealthy");
        tab.see("#instances form", "forget 1 unhealthy instance");
        assert_eq!(tab.count("#instances tbody tr"), 3);
    }
    assert_eq!(empty.count("[name=key]:focus"), 1);
    typed.call("keyboard.type", json!(["d"]));
    assert_eq!(["hash", "op", "q"].map(|field| typed.input(field)), ["12", "read", "node"]);
    assert_eq!(typed.count("[name=only]:checked"), 1);
    assert!(question.input("typed") == "1" && question.count("[name=typed]:focus") == 1);
    assert_eq!(link.count("tr[data-instance=node-2] a:focus"), 1);
    assert_eq!(selection.evaluate("getSelection().toString()"), "Key lookup");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_of_a_key_follows_its_delete_and_its_return() {
    let Some(window) = Window::start() else { return };
    let (fleet, url) = with_a_key().await;
    let reader = window.open_with_errors(&url);
    let writer = window.open_with_errors(&url);
    writer.fill("entry", "half typed");
    values(&fleet.nodes[0]).delete("flags").await.unwrap();
    for tab in [&reader, &writer] {
        tab.see("main", "This key was deleted");
        tab.see("header .health", "Healthy");
        assert!(!tab.text("html").contains("zebra") && tab.text("#live") == "· live");
    }
    assert_eq!(reader.count("main form"), 0);

    set_entry(&fleet.nodes[0], "flags", "colour", "okapi").await;
    for tab in [&reader, &writer] {
        tab.see("#value", "okapi");
        assert!(tab.count("#absent") == 0 && tab.count("main form") == 1 && tab.count("#value ~ * form") == 1);
    }
    assert!(writer.input("entry") == "half typed" && writer.count("[name=entry]:focus") == 1);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_in_use_keeps_its_version_and_then_its_refusal() {
    let Some(window) = Window::start() else { return };
    let (fleet, url) = with_a_key().await;
    let tab = window.open_with_errors(&url);
    set_entry(&fleet.nodes[0], "flags", "colour", "okapi").await;
    tab.see("#value", "okapi");
    let version = tab.input("version");
    assert_eq!(version, tab.text("#value dd"), "an unused form follows the key");
    tab.fill("entry", "colour");
    tab.fill("value", "\"tapir\"");
    tab.click("h1");
    set_entry(&fleet.nodes[0], "flags", "colour", "lemur").await;
    tab.see("#value", "lemur");
    assert_eq!(tab.input("version"), version);

    tab.press("Write");
    tab.see("#refused", "the key has changed");
    tab.click("h1");
    tab.wait_for_update();
    tab.see("#refused", "the key has changed");
    assert_eq!(tab.count("main form"), 1);
    assert_eq!([tab.input("entry"), tab.input("value")], ["colour", "\"tapir\""]);
    tab.press("Write");
    tab.see("#value", "tapir");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_is_submitted_once() {
    let Some(window) = Window::start() else { return };
    let (fleet, url) = with_a_key().await;
    let tab = window.open(&url);
    tab.fill("entry", "size");
    tab.fill("value", "7");
    tab.see("#live", "live");
    let cancelled = tab.evaluate(
        "{ const cancelled = [];
           addEventListener('submit', (event) => cancelled.push(event.defaultPrevented));
           document.querySelector('main form').requestSubmit();
           document.querySelector('main form').requestSubmit();
           cancelled }",
    );
    assert_eq!(cancelled, json!([false, true]));
    tab.see(".done", "The entry was written.");

    tab.fill("entry", "weight");
    tab.fill("value", "8");
    tab.call_on("main button", "dblclick", json!([{ "delay": 30 }]));
    tab.see("#value", "weight");
    tab.see(".done", "The entry was written.");
    fleet.stop().await;
}

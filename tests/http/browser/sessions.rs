//! Logins and logouts with two nodes on one host: over HTTP, over HTTPS and under a prefix.

use annulus::{Config, JSON_PREFIX};
use annulus_testkit::certificates::{Authority, MemberFiles};
use annulus_testkit::checks::json_map::set_entry;
use annulus_testkit::cluster::fleet::{Fleet, RING};
use serde_json::json;
use tempfile::NamedTempFile;

use super::driver::{Tab, Window, serve_all};

const TOKEN: &str = "0123456789abcdef";

/// Returns a function that gives a node the admin token. The token's file exists as long as the function.
fn with_token() -> impl Fn(usize, &mut Config) + Send + Sync + 'static {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, TOKEN).unwrap();
    move |_, config| config.http.admin_token_file = file.path().display().to_string()
}

/// Follows the page's link to the login, and enters the token.
#[track_caller]
fn log_in(tab: &Tab<'_>) {
    tab.click("a:has-text('log in')");
    tab.fill("token", TOKEN);
    tab.press("Log in");
    tab.see("footer button", "log out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_login_page_stays_live_and_leads_to_the_wanted_page_after_a_wrong_token() {
    let Some(window) = Window::start() else { return };
    let fleet = Fleet::start(1, with_token()).await;
    set_entry(&fleet.nodes[0], "flags", "colour", "zebra").await;
    let wanted = format!("{}/store/{JSON_PREFIX}flags", serve_all(&fleet).await[0]);
    let tab = window.open_with_errors(&wanted);
    tab.call("clock.install", json!([]));
    tab.click("a:text-is('Log in')");
    tab.fill("token", "wro");
    tab.see("#live", "live");
    tab.call("clock.fastForward", json!([30_000]));
    tab.wait_for_update();
    tab.call("keyboard.type", json!(["ng"]));
    assert_eq!(tab.input("token"), "wrong");

    tab.press("Log in");
    tab.see("#refused", "the admin token is incorrect");
    tab.wait_for_update();
    tab.see("#refused", "the admin token is incorrect");
    tab.fill("token", TOKEN);
    tab.press("Log in");
    tab.see("#value", "zebra");
    assert_eq!(tab.call("url", json!([])), wanted);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logout_clears_the_tabs_of_its_node_and_keeps_the_session_of_another() {
    let Some(window) = Window::start() else { return };
    let fleet = Fleet::start(2, with_token()).await;
    set_entry(&fleet.nodes[0], "flags", "colour", "zebra").await;
    let urls = serve_all(&fleet).await;
    let value = window.open_with_errors(&format!("{}/store/{JSON_PREFIX}flags", urls[0]));
    value.call("clock.install", json!([]));
    log_in(&value);
    value.see("#value", "zebra");
    let cookie = window.cookies().remove(0);
    let cookie = format!("{}={}", cookie["name"].as_str().unwrap(), cookie["value"].as_str().unwrap());
    let client = annulus_testkit::http_client().build().unwrap();
    let read = async || client.get(format!("{}/api/v1/kv", urls[0])).header("cookie", &cookie).send().await.unwrap();
    let other = window.open(&format!("{}/ring/{RING}?key=a", urls[1]));
    log_in(&other);
    other.see("main", "belongs to");
    assert_eq!(read().await.status(), 200);

    let overview = window.open(&urls[0]);
    value.fill("entry", "half typed");
    // Hidden tabs have slow timers. With none at all, only the other tab's message can cause an update.
    value.call("clock.pauseAt", json!([value.evaluate("Date.now() + 3000")]));
    overview.press("log out");
    value.see("main a", "Log in");
    value.call("clock.resume", json!([]));
    assert!(!value.text("html").contains("zebra") && value.count("form") == 0);
    assert_eq!(read().await.status(), 401);
    other.go_to(&format!("{}/store/{JSON_PREFIX}flags", urls[1]));
    other.see("#value", "zebra");

    log_in(&overview);
    value.see("#value", "zebra");
    value.wait_for_update();
    fleet.stop().await;
}

/// Uses every page of the first node, and logs in to both nodes. Returns the first node's cookie.
async fn use_the_pages(window: &Window, fleet: &Fleet, urls: &[String]) -> serde_json::Value {
    set_entry(&fleet.nodes[0], "x/../flags", "colour", "zebra").await;
    let wanted = format!("{}/store/{}", urls[0], format!("{JSON_PREFIX}x/../flags").replace('/', "%2F"));
    let tab = window.open_with_errors(&wanted);
    log_in(&tab);
    assert_eq!(tab.call("url", json!([])), wanted);
    let cookie = window.cookies().remove(0);
    tab.fill("entry", "size");
    tab.fill("value", "7");
    tab.press("Write");
    tab.see(".done", "The entry was written.");
    set_entry(&fleet.nodes[0], "x/../flags", "colour", "okapi").await;
    tab.see("#value", "okapi");

    // This tab accepts no failed request, so it also checks the assets and the stream of events.
    let tour = window.open(&urls[0]);
    tour.see("#verdict", "only 2 instances");
    for name in tour.evaluate("[...document.querySelectorAll('nav a')].map((a) => a.textContent)").as_array().unwrap() {
        tour.click(&format!("nav a:text-is({name})"));
        tour.see("nav [aria-current]", name.as_str().unwrap());
        tour.see("#live", "· live");
    }
    tour.go_to(&urls[1]);
    log_in(&tour);
    tour.press("log out");
    tour.see("footer a", "log in");
    tab.go_to(&wanted);
    tab.press("log out");
    tab.see("footer a", "log in");
    assert!(window.cookies().is_empty());
    cookie
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_work_over_https() {
    // The browser does not know the test's own authority.
    let Some(window) = Window::with(json!({ "ignoreHTTPSErrors": true })) else { return };
    let files = MemberFiles::of(&Authority::new("pages"));
    let with_token = with_token();
    let fleet = Fleet::start(2, move |number, config| {
        with_token(number, config);
        let path = |file| files.path(file).display().to_string();
        config.http.tls_cert_path = path("cert");
        config.http.tls_key_path = path("key");
        config.http.tls_ca_path = path("ca");
    })
    .await;
    let cookie = use_the_pages(&window, &fleet, &serve_all(&fleet).await).await;
    assert_eq!(cookie["secure"], true);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_work_under_a_prefix() {
    let Some(window) = Window::start() else { return };
    let fleet = Fleet::start(2, with_token()).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut app = axum::Router::new();
    let mut urls = Vec::new();
    for node in &fleet.nodes {
        let prefix = format!("/admin/{}", node.id());
        app = app.nest_service(&prefix, annulus::http::axum::router(node));
        urls.push(format!("http://{}{prefix}", listener.local_addr().unwrap()));
    }
    tokio::spawn(async move { axum::serve(listener, app).await });
    let cookie = use_the_pages(&window, &fleet, &urls).await;
    assert_eq!(cookie["path"], "/admin/node-1");
    fleet.stop().await;
}

//! Types and clicks in the pages while the nodes change. The steps of each test are in `interop/browser/visits.cjs`.

use std::net::SocketAddr;

use annulus::Config;
use annulus::http::Server;
use annulus::sharding::{OwnedShard, ShardState, Sharding};
use annulus_testkit::certificates::{Authority, MemberFiles};
use tempfile::NamedTempFile;

use super::*;

const TOKEN: &str = "0123456789abcdef";

/// Runs a visit that needs no action of the test.
async fn visit(browser: &Browser, name: &str, nodes: &[String]) {
    visit_with(browser, name, nodes, async || {}).await;
}

/// Runs a visit, and calls `act` when it requests that.
async fn visit_with(browser: &Browser, name: &str, nodes: &[String], act: impl AsyncFn()) {
    let given = json!({ "visit": name, "nodes": nodes, "token": TOKEN, "prefix": JSON_PREFIX });
    run_script(browser, "visits.cjs", given, "act", act).await;
}

/// Starts a fleet, and serves each node with the built-in server. Returns the fleet with the URLs.
async fn served(count: usize, customise: impl Fn(usize, &mut Config) + Send + Sync + 'static) -> (Fleet, Vec<String>) {
    let fleet = Fleet::start(count, customise).await;
    let mut urls = Vec::new();
    for node in &fleet.nodes {
        let mut config = node.config().http.clone();
        config.listen = "127.0.0.1:0".to_owned();
        let server = Server::from_config(&config).await.unwrap().unwrap();
        let scheme = if config.tls_cert_path.is_empty() { "http" } else { "https" };
        urls.push(format!("{scheme}://{}", server.local_addr()));
        let closed = node.clone();
        tokio::spawn(server.run(node.clone(), async move { drop(closed.closed().await) }));
    }
    (fleet, urls)
}

/// Returns a function that gives a node the admin token. The token's file exists as long as the function.
fn with_token() -> impl Fn(usize, &mut Config) + Send + Sync + 'static {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, TOKEN).unwrap();
    move |_, config| config.http.admin_token_file = file.path().display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_leads_to_the_wanted_page_and_a_logout_clears_every_tab() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(2, with_token()).await;
    visit(&browser, "sessions", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_work_over_https() {
    let Some(browser) = Browser::find() else { return };
    let files = MemberFiles::of(&Authority::new("pages"));
    let with_token = with_token();
    let (fleet, urls) = served(2, move |number, config| {
        with_token(number, config);
        let http = &mut config.http;
        [http.tls_cert_path, http.tls_key_path, http.tls_ca_path] =
            ["cert", "key", "ca"].map(|file| files.path(file).display().to_string());
    })
    .await;
    visit(&browser, "mounted", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_work_under_a_prefix() {
    let Some(browser) = Browser::find() else { return };
    let fleet = Fleet::start(2, with_token()).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut app = axum::Router::new();
    let mut urls = Vec::new();
    for node in &fleet.nodes {
        let prefix = format!("/admin/{}", node.id());
        app = app.nest_service(&prefix, annulus::http::axum::router(node));
        urls.push(format!("http://{address}{prefix}"));
    }
    tokio::spawn(async move { axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await });
    visit(&browser, "mounted", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_verdict_changes_while_a_field_keeps_its_focus_and_input() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(3, |_, _| {}).await;
    visit_with(&browser, "focus", &urls, async || fleet.nodes[2].stop().await).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_open_their_own_key_and_spelling_stays_as_written() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(1, |_, _| {}).await;
    visit(&browser, "names", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_key_page_follows_a_change_and_a_delete() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(1, |_, _| {}).await;
    visit(&browser, "deletion", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_is_sent_once_and_updates_keep_its_input_and_refusal() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(1, |_, _| {}).await;
    visit(&browser, "forms", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_to_a_lookup_or_filter_is_in_view_on_a_phone() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(3, |_, _| {}).await;
    visit(&browser, "phone", &urls).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shards_page_follows_a_drain_of_real_tables() {
    let Some(browser) = Browser::find() else { return };
    let (fleet, urls) = served(2, |_, _| {}).await;
    let mut tables = Vec::new();
    for (name, shards) in [("jobs", 12), ("mail", 600)] {
        for node in &fleet.nodes {
            let run = |shard: OwnedShard| async move { shard.stopping().await };
            tables.push((Sharding::builder(&node.ring(RING).unwrap(), name, shards).start(run).await.unwrap(), shards));
        }
    }
    for (table, shards) in &tables {
        let is_spread = async || {
            let status = table.status();
            status.count(ShardState::Running) == *shards as usize
                && status.instances.iter().filter(|instance| instance.shards > 0).count() == 2
        };
        until("both nodes run shards", is_spread).await;
    }
    visit(&browser, "shards", &urls).await;
    fleet.stop().await;
}

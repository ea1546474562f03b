//! Checks that the web pages show a node's state in any server and under any path, and that they escape names received
//! from the network.

use std::net::SocketAddr;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::{ByteSize, RingConfig, StoreKind};
use annulus::http::{Api, Method, UntilReady, in_process};
use annulus::kv::Value;
use annulus::ring::Desc;
use annulus::stores::memory::Memory;
use annulus::{Config, JSON_PREFIX, Node};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use annulus_testkit::cluster::fleet::{Fleet, two_stores};
use annulus_testkit::wait_until;
use http_body_util::BodyExt;
use reqwest::header::{ACCEPT, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, LOCATION, SET_COOKIE};
use reqwest::redirect::Policy;

const DEADLINE: Duration = Duration::from_secs(60);

/// A browser's `Accept` header.
const BROWSER: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

/// Names that would inject markup if unescaped, or make other names unreadable.
const HOSTILE: [&str; 4] =
    ["<script>alert(1)</script>", "\"><img src=x onerror=alert(1)>", "a\u{202e}b\n\u{200b}c", "javascript:alert(1)//"];

fn config() -> Config {
    let ring = RingConfig::named("ingester").with(|ring| {
        ring.replication_factor = 1;
        ring.num_tokens = 4;
        ring.min_ready_duration = Duration::ZERO;
        ring.key = "ring".to_owned();
    });
    Config::builder("n1").store(StoreKind::InMemory).address("10.0.0.5:9095").ring_with(ring).build().unwrap()
}

async fn started(config: Config) -> Node {
    let node = Node::builder(config).memory_store(Memory::new()).start().await.unwrap();
    for ring in node.rings() {
        tokio::time::timeout(DEADLINE, ring.wait_for_instances(1)).await.unwrap().unwrap();
    }
    node
}

/// Adds other instances to the ring, with heartbeats of this age.
async fn others(node: &Node, instances: impl Iterator<Item = String>, age: i64) {
    let now = Now::read().unix_secs();
    let mut more = Desc::default();
    for (number, id) in instances.enumerate() {
        let tokens =
            (0..128).map(|token| (number as u32 * 128 + token).wrapping_mul(2_654_435_761)).collect::<Vec<_>>();
        let mut one =
            Instance { timestamp: now - age, tokens: tokens.into(), zone: id.as_str().into(), ..Instance::default() };
        one.addr = format!("10.0.1.{}:1", number % 250).into();
        one.normalize();
        more.instances.insert(id.into(), one);
    }
    let count = more.instances.len() + 1;
    let join = move |_: Option<&Value>| CasAction::Join(Value::new(more.clone()));
    let key = format!("{}ring", node.config().kv.prefix);
    node.store().cas(&key, Box::new(join)).await.unwrap();
    let all = node.ring("ingester").unwrap();
    tokio::time::timeout(DEADLINE, all.wait_until(|ring| ring.instances().len() == count)).await.unwrap().unwrap();
}

/// Fetches a page as a local browser would.
async fn page(node: &Node, path: &str) -> (u16, String) {
    let mut request = in_process(Method::GET, path, "").unwrap();
    request.headers_mut().insert("accept", BROWSER.parse().unwrap());
    answered(Api::new(node.clone()).handle(request).await).await
}

/// Submits a form as a local browser would.
async fn send(node: &Node, path: &str, form: &str) -> (u16, String) {
    let request = in_process(Method::POST, path, form.to_owned()).unwrap();
    answered(Api::new(node.clone()).handle(request).await).await
}

async fn answered(response: annulus::http::Response) -> (u16, String) {
    let status = response.status().as_u16();
    let location = response.headers().get("location").map(|to| to.to_str().unwrap().to_owned());
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, location.unwrap_or_else(|| String::from_utf8(body.to_vec()).unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_listen_requires_a_server_and_stop_releases_the_port() {
    let mut config = config();
    config.http.listen = "127.0.0.1:0".to_owned();
    let builder = || Node::builder(config.clone()).memory_store(Memory::new());
    let refused = builder().start().await.unwrap_err().to_string();
    assert!(refused.contains("http.listen") && refused.contains("NodeBuilder::serve"), "{refused}");
    builder().http_by_host().start().await.unwrap().stop().await;

    // Restart on the same port repeatedly. Stopping the node must release it.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    config.http.listen = free.to_string();
    for _ in 0..3 {
        let node = Node::builder(config.clone()).memory_store(Memory::new()).serve().await.unwrap();
        let answer =
            annulus_testkit::http_client().build().unwrap().get(format!("http://{free}/live")).send().await.unwrap();
        assert_eq!(answer.status(), 200);
        node.stop().await;
    }
}

const PAGES: [&str; 9] =
    ["/", "/ring", "/ring/ingester", "/memberlist", "/store", "/migration", "/actors", "/config", "/runtime_config"];

#[tokio::test]
async fn hostile_names_are_escaped_on_every_page() {
    let mut gossips = config();
    gossips.kv.store = StoreKind::Memberlist;
    gossips.memberlist.bind_addr = vec![[127, 0, 0, 1].into()];
    gossips.memberlist.bind_port = 0;
    gossips.memberlist.message_history_buffer_bytes = ByteSize(1 << 20);
    let node = started(gossips).await;
    others(&node, HOSTILE.iter().map(|name| (*name).to_owned()), 600).await;
    let long = "x".repeat(255);
    for name in HOSTILE.into_iter().chain([long.as_str()]) {
        let body = serde_json::json!({ name: name }).to_string();
        let path = format!("/api/v1/kv/{JSON_PREFIX}hostile");
        let written = Api::new(node.clone()).handle(in_process(Method::PUT, &path, body).unwrap()).await;
        assert_eq!(written.status(), 200);
        node.raise_problem("test", name, annulus::Severity::Warning, name);
    }
    let all =
        [&format!("/store/{JSON_PREFIX}hostile"), "/ring/ingester?q=%3Cscript%3E", "/ring/ingester?key=%22%3E%3Cb%3E"];
    for path in PAGES.into_iter().chain(all.map(|path| path as &str)) {
        let (status, html) = page(&node, path).await;
        assert_eq!(status, 200, "{path}: {html}");
        for harm in ["<script>alert", "<img", "<b>", "\u{202e}", "href=\"javascript", "href='javascript"] {
            assert!(!html.contains(harm), "{path} has {harm:?}");
        }
        assert!(html.starts_with("<!DOCTYPE html>") && html.contains("<h1>"), "{path}");
    }
    let (_, shown) = page(&node, "/ring/ingester").await;
    assert!(shown.contains("a\\u202eb\\n\\u200bc") && shown.contains("▲ unhealthy"), "{shown}");
    node.stop().await;
}

#[tokio::test]
async fn forget_form_checks_the_typed_instance_count() {
    let node = started(config()).await;
    others(&node, (0..3).map(|number| format!("dead {number}")), 600).await;
    let left = async || node.ring("ingester").unwrap().snapshot().instances().len();
    let ring = "/ring/ingester";
    let (_, question) = page(&node, "/ring/ingester?forget=dead%201").await;
    assert!(question.contains("Forget 1 instance") && question.contains("will get a new primary owner"), "{question}");
    assert_eq!(left().await, 4, "the confirmation page changes nothing");
    let (status, refused) = send(&node, ring, "forget=dead+1&number=1&typed=2").await;
    assert!(status == 400 && refused.contains("nothing was forgotten"), "{refused}");
    let (status, to) = send(&node, ring, "forget=dead+1&number=1&typed=1").await;
    assert!(status == 303 && to.starts_with("?done=dead"), "{to}");
    assert!(wait_until(DEADLINE, async || left().await == 3).await);

    // Send the form as scripts written for the Grafana databases' pages do.
    assert_eq!(send(&node, ring, "forget=dead%200").await.0, 303);
    assert!(wait_until(DEADLINE, async || left().await == 2).await);

    let (_, question) = page(&node, "/ring/ingester?forget_unhealthy").await;
    assert!(question.contains("Forget 1 instance") && question.contains("dead 2"), "{question}");
    assert_eq!(send(&node, ring, "forget_unhealthy=1&number=1&typed=1").await.0, 400, "a count names no instance");
    assert_eq!(send(&node, ring, "forget_unhealthy=1&unhealthy=dead%25202&number=1&typed=1").await.0, 303);
    assert!(wait_until(DEADLINE, async || left().await == 1).await);
    node.stop().await;
}

#[tokio::test]
async fn migration_form_advances_the_fleet_after_the_stage_is_typed() {
    let mut config = config();
    config.kv.store = StoreKind::Multi;
    config.kv.multi.primary = StoreKind::InMemory;
    config.kv.multi.secondary = StoreKind::Memberlist;
    config.memberlist.bind_addr = vec!["127.0.0.1".parse().unwrap()];
    config.memberlist.bind_port = 0;
    config.migration.enabled = true;
    let node = started(config.clone()).await;
    let (_, html) = page(&node, "/migration").await;
    assert!(html.contains("No decision has been made yet") && html.contains("Write to both stores: type"), "{html}");
    let (status, refused) = send(&node, "/migration", "goal=dual&typed=yes").await;
    assert!(status == 400 && refused.contains("type dual to confirm"), "{refused}");
    let (status, refused) = send(&node, "/migration", "goal=sealed&typed=sealed").await;
    assert!(status == 409 && refused.contains("still reads the old store"), "{refused}");
    assert_eq!(send(&node, "/migration", "goal=dual&typed=dual&reason=%3Cb%3Enow").await.0, 303);
    let shown = async || page(&node, "/migration").await.1;
    let is_there = async || shown().await.contains("The fleet is at <strong>dual</strong>");
    assert!(wait_until(DEADLINE, is_there).await, "{}", shown().await);
    let html = shown().await;
    for part in ["&lt;b&gt;now", "<button>Backfill</button>", "<button>Abort</button>", "annulus migrate abort"] {
        assert!(html.contains(part), "{part}: {html}");
    }
    assert!(!html.contains("disable mirroring"), "{html}");
    assert!(node.migration().unwrap().mirror_enabled);
    node.stop().await;

    // Without a guided decision, a fleet can still be past the first stage. This node already writes to both stores, so
    // the page must offer the step after that.
    config.kv.multi.mirror_enabled = true;
    let node = started(config).await;
    let goes_on = async || {
        let html = page(&node, "/migration").await.1;
        let is_offered = |order: &str| html.contains(&format!("{order}: type"));
        is_offered("Continue until the new store has all data")
            && !is_offered("Cancel the migration")
            && html.contains("disable mirroring")
    };
    assert!(wait_until(DEADLINE, goes_on).await, "{}", page(&node, "/migration").await.1);
    node.stop().await;
}

/// Returns the part of a page from the element with this ID to the end of its section.
fn section<'a>(html: &'a str, id: &str) -> &'a str {
    let (_, rest) = html.split_once(&format!("id=\"{id}\"")).unwrap_or_else(|| panic!("no {id}: {html}"));
    rest.split("</section>").next().unwrap()
}

#[tokio::test]
async fn overview_leads_with_the_verdict_then_the_changes_then_the_next_command() {
    let node = started(config()).await;
    others(&node, (0..7).map(|number| format!("dead-{number}")), 600).await;
    let overview = async || page(&node, "/").await.1;
    let has_both = async || {
        let html = overview().await;
        section(&html, "verdict").contains("Failing")
            && section(&html, "changes").contains("Unhealthy in ring ingester")
    };
    assert!(wait_until(DEADLINE, has_both).await, "{}", overview().await);
    let html = overview().await;
    assert!(["verdict", "changes", "next"].map(|id| html.find(&format!("id=\"{id}\"")).unwrap()).is_sorted());
    assert!(section(&html, "changes").contains("<bdi>dead-4</bdi> and 2 more"), "{html}");
    assert!(section(&html, "next").contains("annulus ring") && html.contains("<title>Failing"), "{html}");

    node.ring("ingester").unwrap().forget("dead-6").await.unwrap();
    let is_removed = async || overview().await.contains("Removed from ring ingester: <strong><bdi>dead-6</bdi>");
    assert!(wait_until(DEADLINE, is_removed).await, "{}", overview().await);

    node.stop().await;
    let html = overview().await;
    assert!(html.contains("This node has stopped") && html.contains("<title>Unknown"), "{html}");
}

#[tokio::test]
async fn configuration_page_marks_what_differs_from_the_defaults() {
    let mut config = config();
    config.kv.consul.acl_token = annulus::config::Secret::new("s3cret");
    let node = started(config).await;
    let html = page(&node, "/config").await.1.replace("<wbr>", "");
    let changed = section(&html, "changed");
    let factor =
        "rings[0].replication_factor</code></dt><dd><code>1</code></dd><dd class=\"default\">default: <code>3<";
    assert!(
        changed.contains(factor) && changed.contains("kv.consul.acl_token") && !html.contains("s3cret"),
        "{changed}"
    );
    assert!(!changed.contains("heartbeat_period") && section(&html, "all").contains("rings[0].heartbeat_period"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_page_shows_a_blocker_of_several_nodes_once() {
    let stores = |_, config: &mut Config| two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
    let fleet = Fleet::start(2, stores).await;
    let server = annulus::http::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let other = fleet.nodes[1].clone();
    tokio::spawn(server.run(other.clone(), async move { drop(other.closed().await) }));
    let gates = async || section(&page(&fleet.nodes[0], "/migration").await.1, "gates").to_owned();
    let grouped = "mirroring is off<small>2 nodes: <span class=\"item\"><bdi>node-1</bdi>,</span> <bdi>node-2</bdi>";
    assert!(wait_until(DEADLINE, async || gates().await.contains(grouped)).await, "{}", gates().await);
    let gates = gates().await;
    let (blocked, folded) = gates.split_once("<details id=\"open-gates\">").unwrap();
    assert_eq!(blocked.matches("<strong>mirror</strong>").count(), 1, "{gates}");
    assert!(folded.contains("<dt>primary</dt>") && !blocked.contains("<strong>primary</strong>"), "{gates}");
    fleet.stop().await;
}

#[tokio::test]
async fn entry_form_rejects_an_edit_with_a_stale_version() {
    let node = started(config()).await;
    let key = format!("/store/{JSON_PREFIX}flags");
    let api = format!("/api/v1/kv/{JSON_PREFIX}flags");
    let put = in_process(Method::PUT, &api, r#"{"a": 1}"#).unwrap();
    assert_eq!(Api::new(node.clone()).handle(put).await.status(), 200);
    let (_, html) = page(&node, &key).await;
    let version = html.split("name=\"version\" value=\"").nth(1).unwrap().split('"').next().unwrap().to_owned();
    let form = |value: &str| format!("version={version}&entry=a&value={value}");
    assert_eq!(send(&node, &key, &form("%7B")).await.0, 400);
    assert_eq!(send(&node, &key, &form("%5B2%5D")).await.0, 303);
    assert_eq!(send(&node, &key, &form("3")).await.0, 409);
    let (_, html) = page(&node, &key).await;
    assert!(html.contains("&quot;value&quot;: [\n      2\n    ]"), "{html}");
    node.stop().await;
}

#[tokio::test]
async fn ring_page_for_a_thousand_instances_is_under_a_megabyte() {
    let node = started(config()).await;
    others(&node, (0..1000).map(|number| format!("ingester-zone-{}-{number}", number % 3)), 0).await;
    let (status, html) = page(&node, "/ring/ingester").await;
    assert_eq!(status, 200);
    assert!(html.len() < 1_000_000, "{} bytes", html.len());
    node.stop().await;
}

#[tokio::test]
async fn ring_page_json_is_compatible_with_grafanas() {
    let node = started(config()).await;
    let mut request = in_process(Method::GET, "/ring/ingester", "").unwrap();
    request.headers_mut().insert("accept", "application/json".parse().unwrap());
    let (_, json) = answered(Api::new(node.clone()).handle(request).await).await;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    let shard = &json["shards"][0];
    assert_eq!((shard["id"].as_str(), shard["state"].as_str()), (Some("n1"), Some("ACTIVE")));
    assert_eq!(shard["tokens"].as_array().unwrap().len(), 4);
    assert!(json["now"].as_str().unwrap().ends_with('Z') && shard["timestamp"].as_str().unwrap().starts_with("20"));
    assert_eq!(shard["read_only_updated_timestamp"], "0001-01-01T00:00:00Z");
    node.stop().await;
}

#[tokio::test]
async fn token_login_sets_a_session_cookie_and_forms_require_a_csrf_token() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut file, b"s3cret").unwrap();
    let mut config = config();
    config.http.admin_token_file = file.path().display().to_string();
    let node = started(config).await;
    let address = serve_axum(&node).await;
    let client = annulus_testkit::http_client().redirect(Policy::none()).build().unwrap();
    let url = |path: &str| format!("http://{address}/annulus/{path}");
    let read = async |cookie: &str| {
        let request = client.get(url("ring/ingester?forget=n1")).header(ACCEPT, BROWSER).header(COOKIE, cookie);
        request.send().await.unwrap().text().await.unwrap()
    };
    let html = read("").await;
    assert!(html.contains("log in") && !html.contains("method=\"post\""), "{html}");
    let log_in = async |token: &str| client.post(url("login")).body(format!("token={token}")).send().await.unwrap();
    assert_eq!(log_in("wrong").await.status(), 403);
    let logged_in = log_in("s3cret").await;
    assert_eq!((logged_in.status().as_u16(), &logged_in.headers()[LOCATION]), (303, &"./".parse().unwrap()));
    let cookie = logged_in.headers()[SET_COOKIE].to_str().unwrap().to_owned();
    assert!(
        cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict") && !cookie.contains("s3cret"),
        "{cookie}"
    );
    let cookie = cookie.split(';').next().unwrap().to_owned();

    let html = read(&cookie).await;
    let mark = html.split("name=\"mark\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    let forget = async |form: String| {
        client.post(url("ring/ingester")).header(COOKIE, &cookie).body(form).send().await.unwrap().status().as_u16()
    };
    assert_eq!(forget("forget=somebody".to_owned()).await, 403, "a cross-site form has no CSRF token");
    assert_eq!(forget("forget=somebody&mark=00".to_owned()).await, 403);
    assert_eq!(forget(format!("forget=somebody&mark={mark}")).await, 303);
    // A request with the bearer token needs no CSRF token.
    let by_token = client.post(url("ring/ingester")).bearer_auth("s3cret").body("forget=somebody");
    assert_eq!(by_token.send().await.unwrap().status(), 303);
    node.stop().await;
}

/// Serves the pages under a path prefix, as a host server would.
async fn serve_axum(node: &Node) -> SocketAddr {
    let app = axum::Router::new()
        .route("/", axum::routing::get(|| async { "the host's own" }))
        .layer(UntilReady::new(node.clone()))
        .nest_service("/annulus", annulus::http::axum::router(node));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await });
    address
}

fn serve_actix(node: &Node) -> SocketAddr {
    use actix_web::{App, HttpServer, middleware, web};
    let shared = web::Data::new(node.clone());
    let node = node.clone();
    let (address, bound) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let server = HttpServer::new(move || {
            let own = web::resource("/")
                .wrap(middleware::from_fn(annulus::http::actix::until_ready))
                .get(async || "the host's own");
            let mounted = web::scope("/annulus").service(annulus::http::actix::scope(&node));
            App::new().app_data(shared.clone()).service(own).service(mounted)
        });
        let server = server.workers(1).disable_signals().bind("127.0.0.1:0").unwrap();
        address.send(server.addrs()[0]).unwrap();
        actix_web::rt::System::new().block_on(server.run()).unwrap();
    });
    bound.recv().unwrap()
}

/// Serves `Api` as a fallback service, so that it receives paths that still include the `/annulus` prefix.
async fn serve_bare(node: &Node) -> SocketAddr {
    let api = Api::new(node.clone()).under("/annulus");
    let app = axum::Router::new().route("/", axum::routing::get(|| async { "the host's own" })).fallback_service(api);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_framework_mount_serves_the_same_responses_under_its_prefix() {
    let node = started(config()).await;
    assert!(wait_until(DEADLINE, async || node.ready().is_ok()).await);
    let client = annulus_testkit::http_client().timeout(DEADLINE).redirect(Policy::none()).build().unwrap();
    for (mount, address) in
        [("axum", serve_axum(&node).await), ("actix-web", serve_actix(&node)), ("bare", serve_bare(&node).await)]
    {
        let get = async |path: &str, accept: &str| {
            client.get(format!("http://{address}{path}")).header(ACCEPT, accept).send().await.unwrap()
        };
        assert_eq!(get("/", "*/*").await.text().await.unwrap(), "the host's own", "{mount}");
        // The pages use relative links, so the mount path must redirect to its form with a trailing slash.
        let without_slash = get("/annulus", BROWSER).await;
        let location = without_slash.headers().get(LOCATION).map(|to| to.to_str().unwrap().to_owned());
        assert_eq!((without_slash.status().as_u16(), location.as_deref()), (307, Some("./annulus/")), "{mount}");
        for path in PAGES {
            let response = get(&format!("/annulus{path}"), BROWSER).await;
            // Only actix-web reports that its listener is on loopback.
            if mount != "actix-web" && ["/store", "/migration"].contains(&path) {
                assert_eq!(response.status(), 403, "{mount} {path}");
                continue;
            }
            assert_eq!(response.status(), 200, "{mount} {path}");
            assert!(response.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap().contains("default-src 'none'"));
            let html = response.text().await.unwrap();
            let root = if path == "/ring/ingester" { "../" } else { "./" };
            assert!(html.contains(&format!("href=\"{root}assets/annulus.css\"")), "{mount} {path}");
        }
        for (path, kind) in [
            ("/assets/annulus.css", "text/css; charset=utf-8"),
            ("/assets/annulus.js", "text/javascript; charset=utf-8"),
            ("/metrics", "text/plain; version=0.0.4; charset=utf-8"),
            ("/ready", "text/plain; charset=utf-8"),
            ("/live", "text/plain; charset=utf-8"),
            ("/api/v1/rings/ingester/lookup?key=a%2Fb%26c", "application/json"),
            ("/ring", "application/json"),
        ] {
            let response = get(&format!("/annulus{path}"), "*/*").await;
            assert_eq!(
                (response.status().as_u16(), &response.headers()[CONTENT_TYPE]),
                (200, &kind.parse().unwrap()),
                "{mount} {path}"
            );
        }
        let lookup: serde_json::Value =
            get("/annulus/api/v1/rings/ingester/lookup?key=a%2Fb%26c", "*/*").await.json().await.unwrap();
        assert_eq!(lookup["key"], "a/b&c", "{mount}");
        assert_eq!(get("/annulus/api/v1/rings/a%2Fb", "*/*").await.status(), 404, "{mount}");
        let missing = get("/annulus/nothing", BROWSER).await;
        assert_eq!(missing.status(), 404, "{mount}");
        assert!(missing.text().await.unwrap().contains("<h1>Not Found</h1>"), "{mount}");
        // The stream's response starts before there are any events.
        let mut events = get("/annulus/api/v1/events", "*/*").await;
        let first = tokio::time::timeout(DEADLINE, events.chunk()).await.unwrap().unwrap().unwrap();
        assert!(first.starts_with(b": connected"), "{mount}");
    }
    node.stop().await;
    assert_eq!(client.get(format!("http://{}/", serve_axum(&node).await)).send().await.unwrap().status(), 503);
}

#[tokio::test]
async fn asset_with_a_matching_etag_returns_304() {
    let node = started(config()).await;
    let ask = async |file: &str, has: &str| {
        let mut request = in_process(Method::GET, &format!("/assets/{file}"), "").unwrap();
        request.headers_mut().insert("if-none-match", has.parse().unwrap());
        Api::new(node.clone()).handle(request).await
    };
    let first = ask("annulus.css", "\"another\"").await;
    let tag = first.headers()["etag"].to_str().unwrap();
    let statuses = [first.status(), ask("annulus.css", tag).await.status(), ask("annulus.js", tag).await.status()];
    assert_eq!(statuses, [200, 304, 200]);
    node.stop().await;
}

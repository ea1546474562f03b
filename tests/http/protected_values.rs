//! A client without the token learns neither a value nor the name of its key, unless `http.protect_values` is off.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use annulus::config::{ByteSize, StoreKind};
use annulus::http::{Api, Caller, Method, Response, bind, in_process, types};
use annulus::internal::ROUTES;
use annulus::kv::LwwMap;
use annulus::node::{Preflight, Severity};
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, RING};
use annulus::{Config, Node};
use annulus_testkit::cluster::fleet::{Fleet, MIRROR, RuntimeFile, two_stores, until};
use http_body_util::BodyExt as _;
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use tempfile::NamedTempFile;

/// A word in every key, entry and value of these tests.
const SECRET: &str = "zebra";

const KEY: &str = "annulus/kv/zebra-key";
const TOKEN: &str = "0123456789abcdef";
const WITH_TOKEN: Header<'static> = ("authorization", "Bearer 0123456789abcdef");
const AS_PAGE: Header<'static> = ("accept", "text/html");
const AS_JSON: Header<'static> = ("accept", "application/json");

/// The queries with which every route is requested.
const QUERIES: [&str; 8] = [
    "",
    "?watch=true",
    "?raw=true",
    "?watch=true&raw=true",
    "?prefix=annulus/kv/",
    "?application=true&deleted=true",
    "?partial=true",
    "?all_keys=true",
];

type Header<'a> = (&'a str, &'a str);

fn token_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, TOKEN).unwrap();
    file
}

async fn send(api: &Api, method: Method, target: &str, headers: &[Header<'_>], body: &str) -> Response {
    let mut request = in_process(method, target, body.to_owned()).unwrap();
    for (name, value) in headers {
        let name: reqwest::header::HeaderName = name.parse().unwrap();
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    api.handle(request).await
}

async fn get(api: &Api, target: &str, headers: &[Header<'_>]) -> Response {
    send(api, Method::GET, target, headers, "").await
}

/// Returns the body. A stream is read until it pauses.
async fn body_of(response: Response) -> String {
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Ok(Some(frame)) = tokio::time::timeout(Duration::from_millis(100), body.frame()).await {
        bytes.extend_from_slice(&frame.unwrap().into_data().unwrap());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Removes the link to the login page, which only repeats the target that the client sent.
fn without_login_link(body: String) -> String {
    let parts = body.split_once("login?next=").and_then(|(before, rest)| Some([before, rest.split_once('"')?.1]));
    parts.map(|parts| parts.concat()).unwrap_or(body)
}

/// Returns the targets that request a route with each of the [`QUERIES`].
fn targets(path: &str, message_id: u64) -> Vec<String> {
    let message_id = message_id.to_string();
    let parameters = [
        ("{name}", RING),
        ("{key*}", KEY),
        ("{code}", "application_fault"),
        ("{id}", message_id.as_str()),
        ("{id*}", "absent"),
        ("{partition}", "1"),
        ("{rows}", "profiles"),
        ("{actor*}", "gossip"),
        ("{file}", "annulus.js"),
    ];
    let path = parameters.iter().fold(path.to_owned(), |path, (name, value)| path.replace(name, value));
    assert!(!path.contains('{'), "give the parameter of {path} a value");
    QUERIES.iter().map(|query| format!("{path}{query}")).collect()
}

/// Requests every route of the router with each method, and returns those that show the secret.
async fn routes_with_secret(
    api: &Api,
    message_id: u64,
    methods: &[Method],
    credentials: &[Header<'_>],
) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for route in ROUTES {
        for target in targets(route.path, message_id) {
            for method in methods {
                for accept in [AS_PAGE, AS_JSON] {
                    let response = send(api, method.clone(), &target, &[credentials, &[accept]].concat(), "").await;
                    let head = format!("{:?}", response.headers());
                    let is_shown =
                        head.contains(SECRET) || without_login_link(body_of(response).await).contains(SECRET);
                    found.extend(is_shown.then_some(route.path));
                }
            }
        }
    }
    found
}

/// Two nodes that mirror their values, and whose diagnostics name keys wherever they can.
struct Scene {
    cluster: Cluster,
    api: Api,
    memory: Memory,
    _token: NamedTempFile,
    runtime: RuntimeFile,
}

impl Scene {
    fn start(protect_values: bool) -> Self {
        let token = token_file();
        let token_path = token.path().display().to_string();
        let runtime = RuntimeFile::new("multi_kv_config: {}\n");
        let runtime_path = runtime.path();
        let configure = move |_, config: &mut Config| {
            two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
            config.rings[0].replication_factor = 1;
            config.runtime_config.file = vec![runtime_path.clone()];
            config.memberlist.message_history_buffer_bytes = ByteSize(1 << 20);
            config.http.admin_token_file = token_path.clone();
            config.http.protect_values &= protect_values;
        };
        let memory = Memory::new();
        let shared = memory.clone();
        let builder = Cluster::builder(2).configure(configure);
        let cluster = builder.build_with(move |_, node| node.memory_store(shared.clone())).start();
        let api = cluster.run(async { Api::new(cluster.node(0).clone()) });
        Self { cluster, api, memory, _token: token, runtime }
    }

    fn fill(&self) {
        self.memory.put_bytes("annulus/kv/zebra-undecodable", &b"\xff\xff"[..]);
        self.memory.put_bytes("collectors/zebra-of-another-program", "zebra");
        self.runtime.write(MIRROR);
        self.cluster.advance(Duration::from_secs(60));

        self.write(r#"{"zebra-entry": "zebra-value", "zebra-removed": 1}"#);
        self.write(r#"{"zebra-removed": null}"#);
        // Tombstones are counted once a minute.
        self.cluster.advance(Duration::from_secs(70));
        self.cluster.run(async {
            let node = self.cluster.node(0);
            node.raise_problem("application_fault", KEY, Severity::NotReady, "zebra-value is invalid");
            node.raise_problem("user_code_panicked", KEY, Severity::Warning, "cannot merge zebra-value");
        });
    }

    /// Like [`routes_with_secret`], while the latest gossip messages have the secret.
    fn routes_with_secret(&self, methods: &[Method], credentials: &[Header<'_>]) -> BTreeSet<&'static str> {
        self.write(&format!(r#"{{"zebra-time": {}}}"#, self.cluster.elapsed().as_millis()));
        self.cluster.advance(Duration::from_secs(1));
        let messages: types::Messages = serde_json::from_str(&self.text("/api/v1/messages", &[WITH_TOKEN])).unwrap();
        let message = messages.sent.iter().find(|message| message.key == KEY).unwrap();
        self.cluster.run(routes_with_secret(&self.api, message.id, methods, credentials))
    }

    fn write(&self, entries: &str) {
        let target = format!("/api/v1/kv/{KEY}");
        assert_eq!(self.cluster.run(send(&self.api, Method::PUT, &target, &[WITH_TOKEN], entries)).status(), 200);
    }

    fn status(&self, target: &str, headers: &[Header<'_>]) -> u16 {
        self.cluster.run(get(&self.api, target, headers)).status().as_u16()
    }

    fn text(&self, target: &str, headers: &[Header<'_>]) -> String {
        self.cluster.run(async { body_of(get(&self.api, target, headers).await).await })
    }
}

#[test]
fn no_route_shows_a_value_or_a_key_without_the_token() {
    let scene = Scene::start(true);
    let anonymous_events = scene.cluster.run(get(&scene.api, "/api/v1/events", &[]));
    let admin_events = scene.cluster.run(get(&scene.api, "/api/v1/events", &[WITH_TOKEN]));
    scene.fill();

    let methods = [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE];
    assert_eq!(scene.routes_with_secret(&methods, &[]), BTreeSet::new());
    let wrong = [("authorization", "Bearer wrong"), ("cookie", "annulus_session=99999999999.00")];
    assert_eq!(scene.routes_with_secret(&[Method::GET], &wrong), BTreeSet::new());
    let events = scene.cluster.run(body_of(anonymous_events));
    assert!(events.contains("application_fault") && !events.contains(SECRET), "{events}");

    // The same requests find the secret with the token, so the scene does put it on these routes.
    let shown = scene.routes_with_secret(&[Method::GET], &[WITH_TOKEN]);
    let expected = BTreeSet::from([
        "/",
        "/ready",
        "/api/v1/problems",
        "/explain/{code}",
        "/memberlist",
        "/api/v1/messages",
        "/api/v1/messages/{id}",
        "/api/v1/summary",
        "/api/v1/fleet",
        "/api/v1/kv",
        "/api/v1/kv/{key*}",
        "/api/v1/export",
        "/store",
        "/store/{key*}",
        "/migration",
        "/api/v1/migration",
        "/api/v1/migration/history",
        "/api/v1/migration/parity",
        "/api/v1/migration/retirement",
        "/api/v1/migration/preflight",
    ]);
    assert_eq!(&expected - &shown, BTreeSet::new());
    assert!(scene.cluster.run(body_of(admin_events)).contains(SECRET));
}

#[test]
fn a_node_that_catches_up_does_not_name_the_prefix() {
    const PREFIX: &str = "zebra/";
    let token = token_file();
    let path = token.path().display().to_string();
    let configure = move |_, config: &mut Config| {
        config.rings[0].replication_factor = 1;
        config.http.admin_token_file = path.clone();
    };
    let builder = Cluster::builder(2).configure(configure);
    let mut cluster = builder.build_with(|_, node| node.values::<LwwMap<String>>(PREFIX)).start();
    cluster.leave(1);
    cluster.run(async {
        let node = cluster.node(0);
        for number in 0..40 {
            let fill = |map: &mut LwwMap<String>| {
                map.insert(node.now(), "entry", incompressible(number));
                Ok::<_, Infallible>(())
            };
            node.kv::<LwwMap<String>>(PREFIX).update(&number.to_string(), fill).await.unwrap();
        }
    });
    cluster.advance(Duration::from_secs(60));
    cluster.limit_bandwidth(0, 5000);
    cluster.restart(1);

    let api = cluster.run(async { Api::new(cluster.node(1).clone()) });
    let has_prefix =
        |target: &str| cluster.run(async { body_of(get(&api, target, &[WITH_TOKEN]).await).await.contains(SECRET) });
    cluster.until("the verdict names the prefix", || has_prefix("/api/v1/verdict"));
    assert_eq!(cluster.run(routes_with_secret(&api, 1, &[Method::GET], &[])), BTreeSet::new());
    assert!(["/ready", "/api/v1/verdict", "/api/v1/catch-up"].into_iter().all(has_prefix));
}

/// Returns 100 kB of random letters and digits.
fn incompressible(seed: u64) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), 100_000)
}

#[test]
fn probes_metrics_rings_and_the_status_need_no_token() {
    let scene = Scene::start(true);
    scene.cluster.until("the node is ready", || scene.status("/ready", &[]) == 200);
    let ring = format!("/api/v1/rings/{RING}");
    let lookup = format!("{ring}/lookup?key=a");
    for target in ["/", "/live", "/ready", "/metrics", "/ring", &ring, &lookup, "/memberlist", "/api/v1/fleet"] {
        assert_eq!(scene.status(target, &[AS_JSON]), 200, "{target}");
        assert_eq!(scene.status(target, &[AS_PAGE]), 200, "{target}");
    }

    scene.fill();
    let metrics = scene.text("/metrics", &[]);
    assert!(metrics.contains(r#"value_tombstones{key="(others)"} 1"#), "{metrics}");
    assert!(metrics.contains(r#"value_tombstones{key="collectors/"#), "{metrics}");
    assert!(scene.text("/ready", &[]).contains("application_fault"));

    // `annulus migrate preflight --all` sends no token to the nodes that it discovers.
    let blockers = |headers: &[Header<'_>]| {
        let node: Preflight = serde_json::from_str(&scene.text("/api/v1/migration/preflight", headers)).unwrap();
        let blockers = Preflight::verdict(&[&node], &[]).blockers;
        blockers.iter().map(|blocker| format!("{} is {}", blocker.gate, blocker.state)).collect::<Vec<_>>()
    };
    assert!(blockers(&[]).contains(&"prefix is unknown".to_owned()), "{:?}", blockers(&[]));
    assert_eq!(blockers(&[]), blockers(&[WITH_TOKEN]));
}

#[test]
fn a_browser_sees_values_after_a_login() {
    let scene = Scene::start(true);
    scene.fill();
    let page = format!("/store/{KEY}");
    assert_eq!(scene.status(&page, &[AS_PAGE]), 401);
    let refusal = scene.text(&page, &[AS_PAGE]);
    assert!(refusal.contains("http.protect_values") && refusal.contains("Log in"), "{refusal}");

    let login = scene.cluster.run(send(&scene.api, Method::POST, "/login", &[], &format!("token={TOKEN}")));
    let cookie = login.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    for target in [&page, "/", "/api/v1/kv?watch=true&prefix=annulus/kv/"] {
        assert!(scene.text(target, &[AS_PAGE, ("cookie", cookie)]).contains(SECRET), "{target}");
    }
}

#[test]
fn a_logout_ends_the_session_and_its_streams_in_every_server_of_the_node() {
    let scene = Scene::start(true);
    scene.fill();
    scene.cluster.run(async {
        let login = send(&scene.api, Method::POST, "/login", &[], &format!("token={TOKEN}")).await;
        let cookie = ("cookie", login.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap());
        let value = format!("/api/v1/kv/{KEY}");
        // actix-web creates one API for each worker.
        let worker = Api::new(scene.cluster.node(0).clone());
        let other_node = Api::new(scene.cluster.node(1).clone());
        assert_eq!(get(&worker, &value, &[cookie]).await.status(), 200);
        assert_eq!(get(&other_node, &value, &[cookie]).await.status(), 401);
        let watch = get(&worker, &format!("{value}?watch=true"), &[cookie]).await;
        assert_eq!(watch.status(), 200);

        let page = body_of(get(&scene.api, "/", &[AS_PAGE, cookie]).await).await;
        let mark = page.split("name=\"mark\" value=\"").nth(1).unwrap().split('"').next().unwrap();
        assert_eq!(send(&scene.api, Method::POST, "/logout", &[cookie], &format!("mark={mark}")).await.status(), 303);
        for api in [&scene.api, &worker] {
            assert_eq!(get(api, &value, &[cookie]).await.status(), 401);
        }
        let rest = tokio::time::timeout(Duration::from_secs(5), watch.into_body().collect()).await;
        assert!(rest.is_ok(), "the watch outlived the session");
    });
}

#[test]
fn an_unusable_token_file_keeps_values_closed() {
    let configure = |_, config: &mut Config| {
        config.http.admin_token_file = "/nonexistent/token".to_owned();
    };
    let cluster = Cluster::builder(3).configure(configure).start();
    let (status, body) = cluster.run(annulus_testkit::page(cluster.node(0), "/api/v1/kv"));
    assert!(status == 403 && body.contains("/nonexistent/token"), "{status} {body}");
}

/// Requests `target` as a client on another host, through a listener on all addresses.
async fn get_remotely(api: &Api, target: &str, accept: Header<'_>) -> Response {
    let mut request = in_process(Method::GET, target, "").unwrap();
    request.extensions_mut().insert(Caller { peer: [10, 0, 0, 9].into(), listener: [0, 0, 0, 0].into() });
    request.headers_mut().insert("accept", accept.1.parse().unwrap());
    api.handle(request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_token_only_local_clients_see_the_keys_in_other_nodes_problems() {
    let fleet = Fleet::start(2, |_, _| {}).await;
    fleet.nodes[1].raise_problem("application_fault", KEY, Severity::NotReady, "zebra-value is invalid");
    serve(&fleet.nodes[1]).await;

    let api = Api::new(fleet.nodes[0].clone());
    until("a local client sees the problem", async || {
        body_of(get(&api, "/api/v1/fleet", &[]).await).await.contains(SECRET)
    })
    .await;
    for (target, accept) in [("/api/v1/fleet", AS_JSON), ("/", AS_PAGE)] {
        assert!(!body_of(get_remotely(&api, target, accept).await).await.contains(SECRET), "{target}");
    }
    fleet.stop().await;
}

async fn serve(node: &Node) {
    let server = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    node.announce_api(format!("http://{}", server.local_addr())).await.unwrap();
    tokio::spawn(server.run(node.clone(), std::future::pending()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_pass_on_the_keys_in_other_nodes_problems() {
    let token = token_file();
    let path = token.path().display().to_string();
    // Node 3 shows everything.
    let fleet = Fleet::start(3, move |number, config| {
        config.http.admin_token_file = path.clone();
        config.http.protect_values = number != 3;
    })
    .await;
    for node in &fleet.nodes[1..] {
        node.raise_problem("application_fault", KEY, Severity::NotReady, "zebra-value is invalid");
        serve(node).await;
    }

    let api = Api::new(fleet.nodes[0].clone());
    until("node 1 has the problems of both other nodes", async || {
        let text = body_of(get(&api, "/api/v1/fleet", &[]).await).await;
        assert!(!text.contains(SECRET), "{text}");
        let listed: types::Fleet = serde_json::from_str(&text).unwrap();
        let problems = listed.nodes.iter().flat_map(|node| &node.summary).flat_map(|summary| &summary.problems);
        problems.filter(|problem| problem.code == "application_fault").count() == 2
    })
    .await;
    assert!(!body_of(get(&api, "/", &[AS_PAGE]).await).await.contains(SECRET));
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn values_are_open_if_the_protection_is_turned_off() {
        let scene = Scene::start(false);
        scene.fill();
        for target in ["/api/v1/kv", "/api/v1/problems", "/api/v1/migration/preflight", "/metrics"] {
            assert!(scene.text(target, &[]).contains(SECRET), "{target}");
        }
    }

    #[test]
    fn without_a_token_only_local_clients_see_values() {
        for is_protected in [true, false] {
            let configure = move |_, config: &mut Config| config.http.protect_values &= is_protected;
            let cluster = Cluster::builder(3).configure(configure).start();
            cluster.run(async {
                let node = cluster.node(0);
                let api = Api::new(node.clone());
                let target = format!("/api/v1/kv/{KEY}");
                assert_eq!(send(&api, Method::PUT, &target, &[], r#"{"zebra-entry": 1}"#).await.status(), 200);
                node.raise_problem("application_fault", KEY, Severity::Warning, "zebra-value is invalid");

                let mut shown = BTreeSet::new();
                for target in ROUTES.iter().flat_map(|route| targets(route.path, 1)) {
                    for accept in [AS_PAGE, AS_JSON] {
                        let body = body_of(get_remotely(&api, &target, accept).await).await;
                        shown.extend(body.contains(SECRET).then(|| target.clone()));
                    }
                }
                assert_eq!(shown.is_empty(), is_protected, "{shown:?}");

                let remote = get_remotely(&api, &target, AS_JSON).await;
                assert_eq!(remote.status(), if is_protected { 403 } else { 200 });
                let refusal = body_of(remote).await;
                for setting in ["http.admin_token_file", "http.protect_values"] {
                    assert_eq!(refusal.contains(setting), is_protected, "{refusal}");
                }
                let proxied = get(&api, &target, &[("x-forwarded-for", "10.0.0.9")]).await;
                assert_eq!(proxied.status() == 403, is_protected);
                for local in [&target, "/api/v1/problems"] {
                    assert!(
                        body_of(get(&api, local, &[("sec-fetch-site", "cross-site")]).await).await.contains(SECRET)
                    );
                }
            });
        }
    }
}

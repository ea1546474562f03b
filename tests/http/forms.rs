//! Checks that a form does what its page showed, and that a refused form keeps its input. The tests submit the fields
//! of real pages, as a browser without scripts does.

use std::time::Duration;

use annulus::Node;
use annulus::config::PartitionRingConfig;
use annulus::http::{Api, Method, in_process};
use annulus::ring::partition::PartitionState;
use annulus::testing::{Cluster, MemoryBackend, RING};
use http_body_util::BodyExt as _;

const KEY_PAGE: &str = "/store/annulus/kv/flags";
const KEY_ROUTE: &str = "/api/v1/kv/annulus/kv/flags";

/// The page that a browser shows after following any redirect.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) target: String,
    pub(super) status: u16,
    pub(super) html: String,
}

/// A form with its current input.
#[derive(Clone, Debug)]
pub(super) struct Form {
    target: String,
    fields: Vec<(String, String)>,
}

pub(super) async fn open(node: &Node, target: &str) -> Page {
    request(node, Method::GET, target, String::new()).await
}

pub(super) async fn request(node: &Node, method: Method, target: &str, body: String) -> Page {
    let mut request = in_process(method, target, body).unwrap();
    request.headers_mut().insert("accept", "text/html".parse().unwrap());
    let response = Api::new(node.clone()).handle(request).await;
    if let Some(location) = response.headers().get("location") {
        return Box::pin(open(node, &resolve(target, location.to_str().unwrap()))).await;
    }
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    Page { target: target.to_owned(), status, html: String::from_utf8(body.to_vec()).unwrap() }
}

/// Resolves a reference that consists of a query.
fn resolve(target: &str, query: &str) -> String {
    assert!(query.starts_with('?'), "{query}");
    format!("{}{query}", target.split('?').next().unwrap())
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let (_, rest) = tag.split('>').next()?.split_once(&format!(" {name}=\""))?;
    let value = rest.split('"').next()?;
    Some(value.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&"))
}

/// Removes the tags from HTML.
fn text(html: &str) -> String {
    html.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text)).collect()
}

impl Page {
    pub(super) fn text(&self) -> String {
        text(&self.html)
    }

    #[track_caller]
    pub(super) fn assert(&self, status: u16, phrases: &[&str]) -> &Self {
        let text = self.text();
        assert!(self.status == status && text.contains("Skip to content"), "status {}: {text}", self.status);
        for phrase in phrases {
            assert!(text.contains(phrase), "no {phrase:?}: {text}");
        }
        self
    }

    /// Returns the form that the button with this text submits.
    pub(super) fn find_form(&self, button: &str) -> Option<Form> {
        self.html.split("<form").skip(1).find_map(|form| {
            let form = form.split("</form>").next()?;
            let is_pressed = |tag: &&str| text(&format!("<{}", tag.split("</button>").next().unwrap())) == button;
            let pressed = form.split("<button").skip(1).find(is_pressed)?;
            let field = |tag| Some((attribute(tag, "name")?, attribute(tag, "value").unwrap_or_default()));
            let fields = form.split("<input").skip(1).chain([pressed]).filter_map(field).collect();
            let target = attribute(form, "action").map_or(self.target.clone(), |to| resolve(&self.target, &to));
            Some(Form { target, fields })
        })
    }

    #[track_caller]
    pub(super) fn form(&self, button: &str) -> Form {
        self.find_form(button).unwrap_or_else(|| panic!("no button {button:?}: {}", self.text()))
    }
}

impl Form {
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.fields.iter_mut().find(|(known, _)| known == name).unwrap().1 = value.to_owned();
        self
    }

    pub(super) fn get(&self, name: &str) -> &str {
        &self.fields.iter().find(|(known, _)| known == name).unwrap().1
    }

    pub(super) async fn submit(&self, node: &Node) -> Page {
        let encode = |text: &str| text.bytes().map(|byte| format!("%{byte:02X}")).collect::<String>();
        let fields: Vec<_> = self.fields.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
        request(node, Method::POST, &self.target, fields.join("&")).await
    }
}

/// Returns a node whose key has the entry `a`, in gossip or in a central store.
fn with_key(backend: Option<MemoryBackend>) -> Cluster {
    let builder = Cluster::builder(1);
    let cluster = match backend {
        Some(backend) => builder.backend("central", backend).start(),
        None => builder.start(),
    };
    put(&cluster, r#"{"a": "first"}"#);
    cluster
}

fn put(cluster: &Cluster, json: &str) {
    assert_eq!(cluster.run(request(cluster.node(0), Method::PUT, KEY_ROUTE, json.to_owned())).status, 200);
}

fn stored(cluster: &Cluster) -> String {
    cluster.run(open(cluster.node(0), KEY_ROUTE)).html
}

fn entry_form(cluster: &Cluster, value: &str) -> Form {
    cluster.run(open(cluster.node(0), KEY_PAGE)).form("Write").with("entry", "a").with("value", value)
}

fn submit(cluster: &Cluster, form: &Form) -> Page {
    cluster.run(form.submit(cluster.node(0)))
}

#[test]
fn an_empty_value_is_refused_and_only_null_removes_an_entry() {
    let cluster = with_key(None);
    for empty in ["", "  "] {
        let page = submit(&cluster, &entry_form(&cluster, empty));
        assert_eq!(page.assert(400, &["Enter a value"]).form("Write").get("entry"), "a");
        assert!(stored(&cluster).contains("first"));
    }
    let removal = entry_form(&cluster, "null");
    submit(&cluster, &removal).assert(200, &["The entry was removed."]);
    submit(&cluster, &removal).assert(200, &["The entry no longer exists."]);
    assert!(!stored(&cluster).contains("first"));
}

#[test]
fn invalid_json_shows_the_form_again_without_the_last_result() {
    let cluster = with_key(None);
    let written = submit(&cluster, &entry_form(&cluster, "2"));
    let typed = r#"{"<b>": "#;
    let page = submit(&cluster, &written.form("Write").with("entry", "b").with("value", typed));
    let again = page.assert(400, &["The value is not", "line 1"]).form("Write");
    assert_eq!([again.get("entry"), again.get("value")], ["b", typed]);
    assert!(!page.html.contains("<b>") && !page.text().contains("was written"), "{}", page.html);
    submit(&cluster, &again.with("value", "3")).assert(200, &["The entry was written."]);
}

#[test]
fn a_double_click_writes_once_and_shows_no_conflict() {
    for backend in [None, Some(MemoryBackend::default())] {
        let cluster = with_key(backend);
        let node = cluster.node(0);
        let form = entry_form(&cluster, r#"{"z": 1.5, "b": [2]}"#);
        let (first, second) = cluster.run(async { tokio::join!(form.submit(node), form.submit(node)) });
        assert_eq!([first.status, second.status], [200, 200]);
        let before = stored(&cluster);
        submit(&cluster, &form).assert(200, &["The entry has this value now."]);
        assert_eq!(stored(&cluster), before);
    }
}

#[test]
fn a_conflict_shows_the_new_value_and_keeps_the_input() {
    let cluster = with_key(None);
    let form = entry_form(&cluster, r#""mine""#);
    put(&cluster, r#"{"a": "theirs"}"#);
    let page = submit(&cluster, &form);
    page.assert(409, &["the key has changed", "theirs"]);
    submit(&cluster, &page.form("Write").with("store", "consul")).assert(409, &["has switched to memberlist"]);
    assert!(stored(&cluster).contains("theirs"));
    submit(&cluster, &page.form("Write")).assert(200, &["The entry was written.", "mine"]);
}

#[test]
fn a_form_whose_key_was_deleted_creates_it_only_when_submitted_again() {
    for backend in [None, Some(MemoryBackend::default())] {
        let cluster = with_key(backend);
        let form = entry_form(&cluster, r#""mine""#);
        cluster.run(request(cluster.node(0), Method::DELETE, KEY_ROUTE, String::new()));
        let again = submit(&cluster, &form).assert(409, &["This key was deleted"]).form("Write");
        submit(&cluster, &again).assert(200, &["The entry was written.", "mine"]);
    }
}

#[test]
fn the_input_survives_an_outage_of_the_store() {
    let backend = MemoryBackend::default();
    let cluster = with_key(Some(backend.clone()));
    let form = entry_form(&cluster, r#""mine""#);
    backend.set_available(false);
    let page = submit(&cluster, &form);
    let again = page.assert(503, &["The value cannot be shown"]).form("Write");
    backend.set_available(true);
    cluster.advance(Duration::from_secs(30));
    submit(&cluster, &again).assert(200, &["The entry was written.", "mine"]);
}

fn ring_page(cluster: &Cluster, query: &str) -> Page {
    cluster.run(open(cluster.node(0), &format!("/ring/{RING}?{query}")))
}

fn wait_until_unhealthy(cluster: &Cluster, ids: &[&str]) {
    cluster.until("exactly these instances are unhealthy", || {
        let status = cluster.node(0).ring(RING).unwrap().status();
        status.instances.iter().filter(|one| !one.healthy).map(|one| one.id.as_str()).eq(ids.iter().copied())
    });
}

#[test]
fn forgetting_is_refused_if_other_instances_are_unhealthy_than_the_page_showed() {
    let mut cluster = Cluster::new(5);
    cluster.kill(3);
    wait_until_unhealthy(&cluster, &["node-3"]);
    let [all, one] =
        ["forget_unhealthy", "forget=node-3"].map(|query| ring_page(&cluster, query).form("Forget").with("typed", "1"));
    submit(&cluster, &all.clone().with("typed", "2")).assert(400, &["type 1 to confirm", "Forget 1 instance?"]);

    cluster.kill(2);
    wait_until_unhealthy(&cluster, &["node-2", "node-3"]);
    submit(&cluster, &all).assert(409, &["node-2 is unhealthy now", "Forget 2 instances?"]);

    cluster.restart(3);
    wait_until_unhealthy(&cluster, &["node-2"]);
    submit(&cluster, &one).assert(409, &["node-3 is healthy again"]);
    let route = format!("/api/v1/rings/{RING}/forget/node-3?if_unhealthy=true");
    assert_eq!(cluster.run(request(cluster.node(0), Method::POST, &route, String::new())).status, 409);
    let page = submit(&cluster, &all);
    let again = page.assert(409, &["Nothing was forgotten", "node-3 is healthy now"]).form("Forget");
    assert_eq!((again.get("typed"), cluster.node(0).ring(RING).unwrap().status().instances.len()), ("", 5));

    let again = again.with("typed", "1");
    submit(&cluster, &again).assert(200, &["node-2 was forgotten."]);
    submit(&cluster, &again).assert(200, &["node-2 is no longer in the ring."]);
    wait_until_unhealthy(&cluster, &[]);
    ring_page(&cluster, "forget_unhealthy").assert(200, &["No instance is unhealthy."]);
}

/// Returns a fleet in which each node owns the partition with its number.
fn with_partitions(nodes: usize, wait: Duration) -> Cluster {
    let builder = Cluster::builder(nodes).configure(move |number, config| {
        config.partition_rings = vec![PartitionRingConfig::named("ingest").with(|ring| {
            ring.partitions = vec![number as u32];
            ring.min_partition_owners_duration = wait;
        })];
    });
    let cluster = builder.start();
    cluster.advance(Duration::from_secs(30));
    cluster
}

#[test]
fn a_partition_changes_only_from_the_state_that_the_page_showed() {
    let cluster = with_partitions(1, Duration::from_secs(3600));
    let page = cluster.run(open(cluster.node(0), "/partition-ring/ingest"));
    page.assert(200, &["PENDING"]);
    let ring = cluster.node(0).partition_ring("ingest").unwrap();
    cluster.run(ring.change_state(0, PartitionState::Inactive)).unwrap();
    cluster.advance(Duration::from_secs(1));

    submit(&cluster, &page.form("lock")).assert(409, &["partition 0 is INACTIVE now, not PENDING"]);
    let route = "/api/v1/partition-rings/ingest/0?if_state=PENDING";
    let change = r#"{"state": "ACTIVE"}"#.to_owned();
    assert_eq!(cluster.run(request(cluster.node(0), Method::PUT, route, change)).status, 409);
    let refused = submit(&cluster, &page.form("make ACTIVE"));
    let again = refused.assert(409, &["partition 0 is INACTIVE now"]).form("make ACTIVE");
    for _ in 0..2 {
        submit(&cluster, &again).assert(200, &["Partition 0 is ACTIVE."]);
    }
}

#[test]
fn an_owner_that_has_recovered_is_not_forgotten() {
    let mut cluster = with_partitions(3, Duration::ZERO);
    cluster.kill(2);
    wait_until_unhealthy(&cluster, &["node-2"]);
    cluster.advance(Duration::from_secs(120));
    let form = cluster.run(open(cluster.node(0), "/partition-ring/ingest")).form("forget node-2");
    cluster.restart(2);
    wait_until_unhealthy(&cluster, &[]);
    submit(&cluster, &form).assert(409, &["node-2 is healthy again"]);
    let route = "/api/v1/partition-rings/ingest/forget/node-2?if_unhealthy=true";
    assert_eq!(cluster.run(request(cluster.node(0), Method::POST, route, String::new())).status, 409);
}

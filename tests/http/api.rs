//! Tests the HTTP API. It exposes the node's state, allows changes only to authorised clients, and answers any invalid
//! request with an error and no other effect.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::{ByteSize, ConfigBuilder, PartitionRingConfig, RingConfig, Secret, StoreKind};
use annulus::http::{Api, Caller, Method, ServeError, in_process, types};
use annulus::internal::transport::MemoryNetwork;
use annulus::internal::{ROUTES, Route};
use annulus::ring::partition::{PartitionRing, PartitionState};
use annulus::stores::memory::Memory;
use annulus::{Config, Node, http};
use annulus_testkit::cluster::fleet::MIRROR;
use annulus_testkit::{page, wait_until};
use http_body_util::BodyExt as _;
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const DEADLINE: Duration = Duration::from_secs(60);

/// A node and its HTTP server.
struct Served {
    node: Node,
    memory: Memory,
    address: SocketAddr,
    client: reqwest::Client,
    stop: oneshot::Sender<()>,
    server: JoinHandle<Result<(), ServeError>>,
}

fn ring(name: &str) -> RingConfig {
    RingConfig::named(name).with(|ring| {
        ring.replication_factor = 1;
        ring.num_tokens = 4;
        ring.min_ready_duration = Duration::ZERO;
        ring.key = format!("ring-{name}");
    })
}

fn config() -> ConfigBuilder {
    Config::builder("n1").store(StoreKind::InMemory).address("10.0.0.5:9095").ring_with(ring("ingester"))
}

/// Starts a node, waits until it is in its ring, and serves it on a port of its own.
async fn served(config: ConfigBuilder) -> Served {
    let memory = Memory::new();
    let node = Node::builder(config.build().unwrap()).memory_store(memory.clone()).start().await.unwrap();
    for ring in node.rings() {
        tokio::time::timeout(DEADLINE, ring.wait_for_instances(1)).await.unwrap().unwrap();
    }
    let server = http::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = server.local_addr();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(server.run(node.clone(), async move { drop(stopped.await) }));
    let client = annulus_testkit::http_client().timeout(DEADLINE).build().unwrap();
    Served { node, memory, address, client, stop, server }
}

impl Served {
    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        answer(self.client.get(self.url(path))).await
    }

    async fn ok(&self, path: &str) -> Value {
        let (status, json) = self.get(path).await;
        assert_eq!(status, 200, "{path}: {json}");
        json
    }

    async fn put(&self, path: &str, body: impl Into<reqwest::Body>) -> (u16, Value) {
        answer(self.client.put(self.url(path)).body(body)).await
    }

    async fn post(&self, path: &str) -> (u16, Value) {
        answer(self.client.post(self.url(path))).await
    }

    async fn delete(&self, path: &str) -> (u16, Value) {
        answer(self.client.delete(self.url(path))).await
    }

    /// Sends raw bytes, which need not be valid HTTP, and returns the response head.
    async fn raw(&self, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        // The server may respond and close before it has read the whole request.
        let _ = stream.write_all(request).await;
        let mut head = Vec::new();
        while !head.windows(4).any(|four| four == b"\r\n\r\n") {
            let read = tokio::time::timeout(DEADLINE, stream.read_buf(&mut head)).await.unwrap().unwrap();
            if read == 0 {
                break;
            }
        }
        String::from_utf8_lossy(&head).into_owned()
    }

    async fn end(self) {
        self.node.stop().await;
        drop(self.stop);
        tokio::time::timeout(DEADLINE, self.server).await.unwrap().unwrap().unwrap();
    }
}

async fn answer(request: reqwest::RequestBuilder) -> (u16, Value) {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    assert_eq!(response.headers()["content-type"], "application/json");
    let json: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    if status >= 400 {
        assert!(json["error"].as_str().is_some_and(|text| !text.is_empty()) && json.as_object().unwrap().len() == 1);
    }
    (status, json)
}

/// A reader for an event stream.
struct Events {
    response: reqwest::Response,
    text: String,
}

impl Events {
    async fn open(served: &Served, path: &str) -> Self {
        let response = served.client.get(served.url(path)).send().await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Self { response, text: String::new() }
    }

    /// The next event, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let event = event.strip_prefix("data: ").map(|data| serde_json::from_str(data).unwrap());
                self.text = rest.to_owned();
                match event {
                    Some(event) => return Some(event),
                    None => continue,
                }
            }
            let chunk = tokio::time::timeout(DEADLINE, self.response.chunk()).await.unwrap().unwrap()?;
            self.text.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    }
}

#[tokio::test]
async fn the_index_names_the_node_and_every_route() {
    let served = served(config()).await;
    assert!(wait_until(DEADLINE, async || served.ok("/").await["state"] == "ready").await);
    let index = served.ok("/").await;
    assert_eq!((&index["name"], &index["version"]), (&json!("n1"), &json!(env!("CARGO_PKG_VERSION"))));
    assert_eq!(index["links"].as_array().unwrap().len(), ROUTES.len());
    served.end().await;
}

#[tokio::test]
async fn ready_returns_200_or_503_with_the_reason() {
    let served = served(config()).await;
    let ready = async || {
        let response = served.client.get(served.url("/ready")).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    };
    assert!(wait_until(DEADLINE, async || ready().await == (200, "ready".to_owned())).await);
    let live = async || served.client.get(served.url("/live")).send().await.unwrap().status();
    assert_eq!(live().await, 200);
    served.node.stop().await;
    assert_eq!(ready().await, (503, "the node has stopped".to_owned()));
    assert!(served.node.ready().is_err());
    assert_eq!(served.ok("/").await["state"], "stopped");
    assert_eq!(live().await, 200, "a requested stop is not a failure");
    served.end().await;
}

#[tokio::test]
async fn ready_lists_one_reason_per_line() {
    let patient = |name| ring(name).with(|ring| ring.min_ready_duration = Duration::from_secs(3600));
    let base = Config::builder("n1").store(StoreKind::InMemory).address("10.0.0.5:9095");
    let served = served(base.ring_with(patient("one")).ring_with(patient("two"))).await;
    let response = served.client.get(served.url("/ready")).send().await.unwrap();
    assert_eq!(response.status(), 503);
    let text = response.text().await.unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert!(lines.len() == 2 && lines[0].starts_with("ring one: ") && lines[1].starts_with("ring two: "), "{text}");
    served.end().await;
}

#[tokio::test]
async fn metrics_format_follows_the_accept_header() {
    let served = served(config()).await;
    let page = async |accept: Option<&str>| {
        let request = served.client.get(served.url("/metrics"));
        let request = accept.map_or(request.try_clone().unwrap(), |accept| request.header("accept", accept));
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200);
        (response.headers()["content-type"].to_str().unwrap().to_owned(), response.text().await.unwrap())
    };
    let (kind, text) = page(Some("application/openmetrics-text;version=1.0.0;q=0.6,text/plain;q=0.3,*/*;q=0.2")).await;
    assert_eq!(kind, "application/openmetrics-text; version=1.0.0; charset=utf-8");
    assert!(text.contains("# TYPE ring_member_heartbeats counter\nring_member_heartbeats_total{"), "{text}");
    assert!(text.contains("ring_members") && text.ends_with("# EOF\n"), "{text}");
    for accept in [None, Some("text/plain"), Some("*/*"), Some("text/plain;version=0.0.4;q=0.5,*/*;q=0.1")] {
        let (kind, text) = page(accept).await;
        assert_eq!(kind, "text/plain; version=0.0.4; charset=utf-8", "{accept:?}");
        assert!(text.contains("# TYPE ring_member_heartbeats_total counter\nring_member_heartbeats_total{"), "{text}");
        assert!(text.contains("# TYPE ring_members gauge\n") && !text.contains("# EOF"), "{text}");
        // Check that every sample comes after the `# TYPE` line of its own metric.
        let mut named = "";
        for line in text.lines() {
            match line.strip_prefix("# TYPE ") {
                Some(kind) => named = kind.split(' ').next().unwrap(),
                None if line.starts_with("# HELP ") => {}
                None => {
                    let part = line.split(['{', ' ']).next().unwrap().strip_prefix(named);
                    assert!(["", "_bucket", "_sum", "_count"].map(Some).contains(&part), "{line} below {named}");
                }
            }
        }
    }
    served.end().await;
}

#[tokio::test]
async fn metrics_report_the_migration_phase_and_watch_age() {
    let served = served(config()).await;
    let page = || served.node.metrics();
    let age = || -> Option<f64> {
        let page = page();
        let line = page.lines().find_map(|line| line.strip_prefix(r#"annulus_watch_age_seconds{store="inmemory"} "#));
        line.map(|age| age.parse().unwrap())
    };
    let phases = ["solo", "wired", "dual", "flipping", "flipped"];
    for phase in phases {
        let line = format!("annulus_migration_phase{{phase=\"{phase}\"}} {}\n", u8::from(phase == "solo"));
        assert!(page().contains(&line), "{}", page());
    }
    assert_eq!(age(), Some(0.0));
    served.memory.set_available(false);
    assert!(wait_until(DEADLINE, async || age() > Some(0.05)).await, "{:?}", age());
    // Reporting the outage again does not reset its age.
    let before = age();
    served.memory.set_available(false);
    assert!(age() > before);
    served.memory.set_available(true);
    assert_eq!(age(), Some(0.0));
    served.end().await;
}

#[tokio::test]
async fn members_are_shown_with_their_state() {
    let network = MemoryNetwork::new();
    let start = async |name: &str, seeds: &[&str], port: u16| {
        let endpoint = network.endpoint(format!("10.0.0.1:{port}").parse().unwrap());
        let config = Config::builder(name).join_members(seeds.iter().copied()).build().unwrap();
        Node::builder(config).transport(Arc::new(endpoint)).meta(&b"rack 7"[..]).start().await.unwrap()
    };
    let a = start("a", &[], 1).await;
    let b = start("b", &["10.0.0.1:1"], 2).await;
    let members = async || serde_json::from_str::<Value>(&page(&a, "/api/v1/members").await.1).unwrap();
    assert!(wait_until(DEADLINE, async || members().await["members"].as_array().unwrap().len() == 2).await);
    let shown = members().await;
    assert_eq!(shown["health_score"], 0);
    assert!(shown["queued_broadcasts"].is_u64());
    let one = &shown["members"][1];
    assert_eq!(one["name"], "b");
    assert_eq!(one["address"], "10.0.0.1:2");
    assert_eq!(one["state"], "alive");
    assert_eq!(one["meta"], "rack 7");
    assert_eq!(one["protocol"].as_array().unwrap().len(), 6);
    assert!(one["since_ms"].is_u64() && one["incarnation"].is_u64());
    // A node that leaves before its join completes has no peers to send a leave message to.
    assert!(wait_until(DEADLINE, async || b.members().list.len() == 2).await);
    assert_eq!(b.leave().await.unfinished, Vec::<String>::new());
    let left = wait_until(DEADLINE, async || members().await["members"][1]["state"] == "left").await;
    assert!(left, "{}", members().await);
    a.stop().await;
}

#[tokio::test]
async fn message_history_shows_contents_and_can_be_cleared() {
    let network = MemoryNetwork::new();
    let start = async |name: &str, seeds: &[&str], port: u16, history: u64| {
        let endpoint = network.endpoint(format!("10.0.0.1:{port}").parse().unwrap());
        let config = Config::builder(name).join_members(seeds.iter().copied());
        let config = config.with(|config| config.memberlist.message_history_buffer_bytes = ByteSize(history));
        Node::builder(config.build().unwrap()).transport(Arc::new(endpoint)).start().await.unwrap()
    };
    let a = start("a", &[], 1, 1 << 20).await;
    let b = start("b", &["10.0.0.1:1"], 2, 0).await;
    let ask = async |node: &Node, method, path: &str, body: &str| {
        let response = Api::new(node.clone()).handle(in_process(method, path, body.to_owned()).unwrap()).await;
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status.as_u16(), serde_json::from_slice::<Value>(&body).unwrap())
    };
    const MESSAGES: &str = "/api/v1/messages";
    assert_eq!(ask(&b, Method::PUT, "/api/v1/kv/annulus/kv/flags", r#"{"dark": true}"#).await.0, 200);
    let messages = async || ask(&a, Method::GET, MESSAGES, "").await.1;
    let came = |messages: &Value| messages["received"].as_array().unwrap().iter().any(|it| it["version"].is_u64());
    assert!(wait_until(DEADLINE, async || came(&messages().await)).await, "{}", messages().await);
    let all = messages().await;
    let news = all["received"].as_array().unwrap().iter().find(|it| it["version"].is_u64()).unwrap();
    assert_eq!(
        (&news["key"], &news["names"], &news["entries"]),
        (&json!("annulus/kv/flags"), &json!(["dark"]), &json!(1))
    );
    let (status, one) = ask(&a, Method::GET, &format!("{MESSAGES}/{}", news["id"]), "").await;
    assert_eq!((status, &one["value"]["dark"]["value"]), (200, &json!(true)), "{one}");
    assert_eq!(ask(&a, Method::DELETE, MESSAGES, "").await, (200, json!({ "forgotten": true })));
    assert_eq!(ask(&a, Method::GET, &format!("{MESSAGES}/{}", news["id"]), "").await.0, 404);
    assert_eq!(ask(&a, Method::GET, &format!("{MESSAGES}/x"), "").await.0, 400);
    let (status, refused) = ask(&b, Method::GET, MESSAGES, "").await;
    assert!(status == 404 && refused["error"].as_str().unwrap().contains("message_history_buffer_bytes"), "{refused}");
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn metrics_prefix_applies_only_to_dskit_metrics() {
    let served = served(config().with(|config| config.http.metrics_prefix = "cortex_".to_owned())).await;
    let response = served.client.get(served.url("/metrics")).send().await.unwrap().text().await.unwrap();
    for name in ["cortex_ring_members{name=\"ingester\",state=\"ACTIVE\"} 1\n", "\nannulus_build_info{"] {
        assert!(response.contains(name), "{name} is not in {response}");
    }
    assert!(
        !response.contains("\nring_") && !response.contains("cortex_annulus") && !response.contains("cortex_process")
    );
    assert_eq!(cfg!(target_os = "linux"), response.contains("\nprocess_cpu_seconds_total "));
    // `encode_metrics` omits the process metrics, because an application that embeds the node exports its own.
    let mut page = String::new();
    served.node.encode_metrics(&mut page, annulus::MetricsFormat::Text).unwrap();
    assert!(page.contains("\nring_members{") && !page.contains("process_"), "{page}");
    served.end().await;
}

#[tokio::test]
async fn rings_are_served_under_both_the_api_and_page_paths() {
    let served = served(config().ring_with(ring("a/b"))).await;
    let rings = served.ok("/api/v1/rings").await;
    assert_eq!(rings["rings"].as_array().unwrap().len(), 2);
    let one = served.ok("/api/v1/rings/ingester").await;
    assert_eq!(one["name"], "ingester");
    assert_eq!(one["digest"].as_str().unwrap().len(), 32);
    let instance = &one["instances"][0];
    assert_eq!((&instance["id"], &instance["state"]), (&json!("n1"), &json!("ACTIVE")));
    assert_eq!((&instance["healthy"], &instance["tokens"]), (&json!(true), &json!(4)));
    assert_eq!(served.ok("/ring/ingester").await["digest"], one["digest"]);
    assert_eq!(served.ok("/ring").await["rings"].as_array().unwrap().len(), 2);
    assert_eq!(served.ok("/api/v1/rings/a%2Fb").await["name"], "a/b");
    let (status, error) = served.get("/api/v1/rings/nope").await;
    assert!(status == 404 && error["error"].as_str().unwrap().contains("ingester"), "{error}");
    served.end().await;
}

#[tokio::test]
async fn cortex_ring_shows_its_placement_and_names_readonly_instances() {
    use annulus::kv::Value as Stored;
    use annulus::ring::{Desc, InstanceState, Placement};
    use annulus_core::kv::CasAction;
    use annulus_core::ring::Instance;

    let cortex = ring("cx").with(|ring| ring.placement = Placement::Cortex);
    let served = served(config().ring_with(cortex)).await;
    let timestamp = annulus::clock::Now::read().unix_secs();
    let one = Instance { state: InstanceState::READONLY, tokens: [256].into(), timestamp, ..Instance::default() };
    let add = Box::new(move |current: Option<&Stored>| {
        let mut desc = current.unwrap().downcast_ref::<Desc>().unwrap().clone();
        desc.instances.insert("cx3".into(), one.clone());
        CasAction::Write(Stored::new(desc))
    });
    served.node.store().cas(&format!("{}ring-cx", served.node.config().kv.prefix), add).await.unwrap();
    let mut snapshots = served.node.ring("cx").unwrap().snapshots();
    while futures_util::StreamExt::next(&mut snapshots).await.unwrap().instance("cx3").is_none() {}

    assert_eq!(served.ok("/api/v1/rings/cx").await["placement"], "cortex");
    for path in ["", "/lookup?hash=0xFF&op=read", "/shard?tenant=t&size=0"] {
        let one = &served.ok(&format!("/api/v1/rings/cx{path}")).await["instances"][0];
        assert_eq!((&one["state"], &one["state_name"]), (&json!("UNKNOWN(5)"), &json!("READONLY")), "{path}");
    }
    for (query, expected) in [
        ("key=&hash=0xff&op=read", "Hash 255 belongs to"),
        ("key=a&hash=", "belongs to"),
        ("hash=0x100000000", "expected a whole number of 32 bits"),
        ("key=a&hash=1", "specify either"),
    ] {
        let request = served.client.get(served.url(&format!("/ring/cx?{query}")));
        let html = request.header("accept", "text/html").send().await.unwrap().text().await.unwrap();
        assert!(html.contains(expected) && html.contains("1 READONLY"), "{query}: {html}");
    }
    served.end().await;
}

#[tokio::test]
async fn a_lookup_names_the_owners() {
    let served = served(config()).await;
    let found = served.ok("/api/v1/rings/ingester/lookup?key=tenant-7%2Fseries&op=read").await;
    let owner = json!([{ "id": "n1", "address": "10.0.0.5:9095", "zone": "", "state": "ACTIVE" }]);
    let expected = json!({
        "key": "tenant-7/series", "hash": annulus::key_hash("tenant-7/series"), "operation": "read",
        "instances": owner, "max_errors": 0,
    });
    assert_eq!(found, expected);
    let by_hash = served.ok("/api/v1/rings/ingester/lookup?hash=4294967295").await;
    assert_eq!((&by_hash["key"], &by_hash["hash"]), (&Value::Null, &json!(u32::MAX)));
    assert_eq!(by_hash["operation"], "write");
    for op in ["write", "write_no_extend", "reporting"] {
        assert_eq!(served.ok(&format!("/api/v1/rings/ingester/lookup?key=&op={op}")).await["operation"], op);
    }
    let wrong = ["", "?key=a&hash=1", "?hash=4294967296", "?hash=-1", "?key=a&op=Write", "?key=a&opp=read", "?key=%ff"];
    for query in wrong {
        assert_eq!(served.get(&format!("/api/v1/rings/ingester/lookup{query}")).await.0, 400, "{query}");
    }
    assert_eq!(served.get("/api/v1/rings/nope/lookup?key=a").await.0, 404);
    served.end().await;
}

#[tokio::test]
async fn read_only_mode_can_be_set_and_cleared() {
    let served = served(config().ring_with(ring("seen").with(|ring| {
        ring.join = false;
        ring.key = "ring-ingester".to_owned();
    })))
    .await;
    let ask = async |method, ring: &str| {
        answer(served.client.request(method, served.url(&format!("/api/v1/rings/{ring}/read-only")))).await
    };
    for (method, read_only) in [(Method::PUT, true), (Method::PUT, true), (Method::DELETE, false)] {
        let (status, body) = ask(method, "ingester").await;
        assert_eq!((status, &body["read_only"]), (200, &json!(read_only)));
        // Without `node.data_dir` the node cannot save the read-only flag, so setting the flag returns a warning.
        assert_eq!(body["warning"].as_str().is_some_and(|warning| warning.contains("node.data_dir")), read_only);
        assert_eq!(served.ok("/api/v1/rings/ingester").await["instances"][0]["read_only"], read_only);
    }
    assert_eq!(ask(Method::PUT, "seen").await.0, 409);
    assert_eq!(ask(Method::PUT, "nope").await.0, 404);
    served.end().await;
}

#[tokio::test]
async fn partitions_are_shown_and_their_states_changed() {
    let partitions = PartitionRingConfig::named("ingest").with(|ring| {
        ring.partitions = vec![3];
        ring.min_partition_owners_duration = Duration::ZERO;
    });
    let served = served(config().partition_ring_with(partitions)).await;
    let ring = served.node.partition_ring("ingest").unwrap();
    let is_active = |ring: &PartitionRing| ring.in_state(PartitionState::Active).eq([3]);
    tokio::time::timeout(DEADLINE, ring.wait_until(is_active)).await.unwrap().unwrap();
    let shown = served.ok("/api/v1/partition-rings/ingest").await;
    let one = &shown["partitions"][0];
    assert_eq!((&one["partition"], &one["state"], &one["owners"]), (&json!(3), &json!("ACTIVE"), &json!(["n1"])));
    assert_eq!((&one["ownership"], &shown["own"]), (&json!(1.0), &json!([3])));
    assert_eq!(served.ok("/api/v1/partition-rings").await, json!({ "partition_rings": [shown] }));
    assert!(served.node.metrics().contains("partition_ring_partitions{name=\"ingest\",state=\"Active\"} 1"));

    let change = async |partition: &str, body: Value| {
        let url = served.url(&format!("/api/v1/partition-rings/ingest/{partition}"));
        answer(served.client.put(url).body(body.to_string())).await
    };
    let (status, changed) = change("3", json!({ "state": "INACTIVE", "state_change_locked": true })).await;
    assert_eq!((status, &changed["partitions"][0]["state"]), (200, &json!("INACTIVE")));
    assert_eq!(changed["partitions"][0]["state_change_locked"], true);
    let refused = [("3", json!({ "state": "ACTIVE" }), 409), ("4", json!({ "state": "ACTIVE" }), 409)];
    let wrong = [("3", json!({ "state": "GONE" }), 400), ("x", json!({}), 400), ("3", json!({ "stat": 1 }), 400)];
    for (partition, body, status) in refused.into_iter().chain(wrong) {
        assert_eq!(change(partition, body.clone()).await.0, status, "{partition} {body}");
    }
    assert_eq!(served.get("/api/v1/partition-rings/nope").await.0, 404);

    // Submit the page's form, which uses dskit's field names.
    let form = "action=state_change_lock&partition_id=3&locked=false";
    let page = served.client.post(served.url("/partition-ring/ingest")).body(form).send().await.unwrap();
    assert_eq!(page.status(), 200, "{}", page.text().await.unwrap());
    let form = "action=change_state&partition_id=3&partition_state=PartitionActive";
    let page = served.client.post(served.url("/partition-ring/ingest")).body(form).header("accept", "text/html").send();
    let page = page.await.unwrap().text().await.unwrap();
    assert!(page.contains("Partition 3 is ACTIVE") && page.contains("make INACTIVE"), "{page}");

    // Add an owner that is not in the instance ring, and remove it with the page's form.
    let add = Box::new(|stored: Option<&annulus::kv::Value>| {
        use annulus_core::ring::partition::{PartitionOwner, PartitionRingDesc};
        let mut ring = stored.unwrap().downcast_ref::<PartitionRingDesc>().unwrap().clone();
        ring.owners.insert("gone".into(), PartitionOwner { partition: 3, updated_timestamp: 1, ..Default::default() });
        annulus_core::kv::CasAction::Write(annulus::kv::Value::new(ring))
    });
    served.node.store().cas("collectors/ingester-partitions", add).await.unwrap();
    tokio::time::timeout(DEADLINE, ring.wait_until(|ring| ring.owners(3).len() == 2)).await.unwrap().unwrap();
    let shown = served.ok("/api/v1/partition-rings/ingest").await;
    assert_eq!(shown["owner_health"], json!({ "gone": "missing", "n1": "healthy" }));
    let url = served.url("/partition-ring/ingest");
    let page = served.client.get(&url).header("accept", "text/html").send().await.unwrap().text().await.unwrap();
    assert!(page.contains("▲ missing") && page.contains(r#"name="forget" value="gone""#), "{page}");
    let page = served.client.post(&url).body("forget=gone").header("accept", "text/html").send();
    let page = page.await.unwrap().text().await.unwrap();
    assert!(page.contains("gone was forgotten") && !page.contains("▲ missing"), "{page}");
    served.end().await;
}

#[tokio::test]
async fn shard_endpoint_returns_the_instances_of_a_tenant() {
    let served = served(config()).await;
    let owner = json!([{ "id": "n1", "address": "10.0.0.5:9095", "zone": "", "state": "ACTIVE" }]);
    for query in ["size=1", "size=0", "size=3&lookback=12h"] {
        let found = served.ok(&format!("/api/v1/rings/ingester/shard?tenant=a%2Fb&{query}")).await;
        assert_eq!(found, json!({ "tenant": "a/b", "instances": owner }));
    }
    for query in
        ["", "?tenant=a", "?size=3", "?tenant=a&size=-1", "?tenant=a&size=3&lookback=soon", "?tenant=a&size=3&x"]
    {
        assert_eq!(served.get(&format!("/api/v1/rings/ingester/shard{query}")).await.0, 400, "{query}");
    }
    assert_eq!(served.get("/api/v1/rings/nope/shard?tenant=a&size=1").await.0, 404);
    served.end().await;
}

#[tokio::test]
async fn a_lookup_in_an_empty_ring_is_unavailable() {
    let served = served(Config::builder("n1").store(StoreKind::InMemory)).await;
    served.end().await;
    let base = Config::builder("n1").store(StoreKind::InMemory);
    let config = base.ring_with(ring("watched").with(|ring| ring.join = false)).build().unwrap();
    let node = Node::builder(config).start().await.unwrap();
    let answer = page(&node, "/api/v1/rings/watched/lookup?key=a").await;
    assert_eq!(answer, (503, r#"{"error":"empty ring"}"#.to_owned()));
    node.stop().await;
}

#[tokio::test]
async fn forget_endpoint_removes_a_stopped_instance() {
    let served = served(config()).await;
    let mut other = config().build().unwrap();
    other.node.id = "n/2".to_owned();
    let other = Node::builder(other).memory_store(served.memory.clone()).start().await.unwrap();
    tokio::time::timeout(DEADLINE, served.node.ring("ingester").unwrap().wait_for_instances(2)).await.unwrap().unwrap();
    other.stop().await;
    assert_eq!(served.post("/api/v1/rings/ingester/forget/n/2").await, (200, json!({ "forgotten": true })));
    assert_eq!(served.post("/api/v1/rings/ingester/forget/n%2F2").await, (200, json!({ "forgotten": false })));
    let one = async || served.ok("/ring/ingester").await["instances"].as_array().unwrap().len() == 1;
    assert!(wait_until(DEADLINE, one).await);
    assert_eq!(served.post("/api/v1/rings/nope/forget/n1").await.0, 404);
    served.end().await;
}

const KEY: &str = "/api/v1/kv/annulus/kv/colours/1";

#[tokio::test]
async fn a_map_is_written_entry_by_entry_and_read() {
    let served = served(config()).await;
    assert_eq!(served.get(KEY).await.0, 404);
    let (status, written) = served.put(KEY, r#"{"a": 1, "b": {"deep": [true]}}"#).await;
    assert!(status == 200 && written["written"] == true && written["version"].is_u64(), "{written}");

    let read = served.ok(KEY).await;
    assert_eq!(read["key"], "annulus/kv/colours/1");
    assert_eq!(read["codec"], "annulus.lwwmap");
    assert_eq!(read["version"], written["version"]);
    assert_eq!((&read["value"]["a"]["value"], &read["value"]["b"]["value"]), (&json!(1), &json!({ "deep": [true] })));

    assert_eq!(served.put(KEY, r#"{"b": null, "c": 3}"#).await.0, 200);
    let value = served.ok(KEY).await["value"].clone();
    assert_eq!((&value["a"]["value"], &value["c"]["value"]), (&json!(1), &json!(3)));
    assert!(value["b"].get("value").is_none() && value["b"]["stamp"].is_u64(), "a tombstone remains: {value}");
    assert_eq!(served.put(KEY, r#"{"nothing": null}"#).await.1["written"], false);

    assert_eq!(served.ok("/api/v1/kv?prefix=annulus%2Fkv%2F").await, json!({ "keys": ["annulus/kv/colours/1"] }));
    let all = served.ok("/api/v1/kv").await;
    assert_eq!(all, json!({ "keys": ["annulus/kv/colours/1", "collectors/ring-ingester"] }));
    assert_eq!(served.ok("/api/v1/kv/collectors/ring-ingester").await["codec"], "ringDesc");

    assert_eq!(served.delete(KEY).await, (200, json!({ "deleted": true })));
    assert_eq!(served.get(KEY).await.0, 404);
    served.end().await;
}

#[tokio::test]
async fn conditional_write_requires_the_current_version() {
    let served = served(config()).await;
    let (status, created) = served.put(&format!("{KEY}?version=0"), r#"{"a": 1}"#).await;
    assert_eq!(status, 200);
    assert_eq!(served.put(&format!("{KEY}?version=0"), r#"{"a": 2}"#).await.0, 409);
    let version = created["version"].as_u64().unwrap();
    assert_eq!(served.put(&format!("{KEY}?version={version}"), r#"{"a": 3}"#).await.0, 200);
    assert_eq!(served.put(&format!("{KEY}?version={version}"), r#"{"a": 4}"#).await.0, 409);
    assert_eq!(served.ok(KEY).await["value"]["a"]["value"], 3);
    // A misspelt `version` parameter must be rejected, not treated as an unconditional write.
    assert_eq!(served.put(&format!("{KEY}?verison=0"), r#"{"a": 5}"#).await.0, 400);
    assert_eq!(served.delete(&format!("{KEY}?version=0")).await.0, 400);
    assert_eq!(served.ok(KEY).await["value"]["a"]["value"], 3);
    served.end().await;
}

#[tokio::test]
async fn exactly_one_concurrent_conditional_write_succeeds() {
    let served = served(config()).await;
    let (_, created) = served.put(KEY, r#"{"a": 0}"#).await;
    let path = format!("{KEY}?version={}", created["version"]);
    let writers = (0..16).map(|writer| served.put(&path, format!(r#"{{"a": {writer}}}"#)));
    let statuses: Vec<u16> =
        futures_util::future::join_all(writers).await.into_iter().map(|(status, _)| status).collect();
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 1, "{statuses:?}");
    assert_eq!(statuses.iter().filter(|status| **status == 409).count(), 15, "{statuses:?}");
    served.end().await;
}

#[tokio::test]
async fn values_that_cannot_be_stored_are_refused_with_the_reason() {
    let served = served(config()).await;
    assert_eq!(served.put(KEY, "{").await.0, 400);
    assert_eq!(served.put(KEY, vec![0xff_u8, 0xfe]).await.0, 400);
    assert_eq!(served.put(KEY, "[1]").await.0, 422);
    assert_eq!(served.put("/api/v1/kv/nobody/knows/this", "{}").await.0, 404);
    assert_eq!(served.get("/api/v1/kv/nobody/knows/this").await.0, 404);
    assert_eq!(served.put("/api/v1/kv/collectors/ring-ingester", "{}").await.0, 422);
    let long = "k".repeat(600);
    assert_eq!(served.put(&format!("/api/v1/kv/annulus/kv/{long}"), "{}").await.0, 400);
    let deep = format!(r#"{{"a": {}1{}}}"#, "[".repeat(126), "]".repeat(126));
    assert_eq!(served.put(KEY, deep).await.0, 422);
    assert_eq!(served.put(KEY, "[".repeat(100_000)).await.0, 400);
    served.end().await;
}

#[tokio::test]
async fn unreachable_store_returns_503() {
    let served = served(config()).await;
    served.memory.set_available(false);
    assert_eq!(served.get(KEY).await.0, 503);
    assert_eq!(served.get("/api/v1/kv").await.0, 503);
    assert_eq!(served.put(KEY, "{\"a\": 1}").await.0, 503);
    assert_eq!(served.delete(KEY).await.0, 503);
    assert_eq!(served.post("/api/v1/rings/ingester/forget/n1").await.0, 503);
    // Cached state is still served.
    assert_eq!(served.get("/api/v1/rings/ingester").await.0, 200);
    served.memory.set_available(true);
    assert_eq!(served.put(KEY, "{\"a\": 1}").await.0, 200);
    served.memory.put_bytes("annulus/kv/colours/1", &b"\xff\xff"[..]);
    assert_eq!(served.get(KEY).await.0, 422);
    served.end().await;
}

#[tokio::test]
async fn a_body_that_is_too_large_is_refused() {
    let served = served(config()).await;
    let head =
        format!("PUT {KEY} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", annulus::internal::MAX_BODY + 1);
    let body = vec![b' '; annulus::internal::MAX_BODY + 1];
    assert!(served.raw(&[head.as_bytes(), &body].concat()).await.starts_with("HTTP/1.1 413 "));
    // A value within the body limit but too large for gossip.
    let large = format!(r#"{{"a": "{}"}}"#, "x".repeat(annulus::internal::MAX_BODY - 10));
    assert_eq!(served.put(KEY, large).await.0, 413);
    served.end().await;
}

#[tokio::test]
async fn watch_starts_with_the_current_value_and_ends_when_the_node_stops() {
    let served = served(config()).await;
    let mut events = Events::open(&served, &format!("{KEY}?watch=true")).await;
    let key = json!("annulus/kv/colours/1");
    assert_eq!(events.next().await.unwrap(), json!({ "key": key, "version": null, "value": null }));
    let version = served.put(KEY, r#"{"a": 1}"#).await.1["version"].clone();
    let changed = events.next().await.unwrap();
    assert_eq!((&changed["key"], &changed["version"]), (&key, &version));
    assert_eq!(changed["value"]["a"]["value"], 1);
    served.delete(KEY).await;
    assert_eq!(events.next().await.unwrap(), json!({ "key": key, "version": null, "value": null }));

    served.put(KEY, r#"{"a": 2}"#).await;
    let mut prefix = Events::open(&served, "/api/v1/kv?prefix=annulus%2Fkv%2F&watch=true").await;
    let first = prefix.next().await.unwrap();
    assert_eq!((&first["key"], &first["value"]["a"]["value"]), (&key, &json!(2)));
    assert_eq!(served.get(&format!("{KEY}?watch=perhaps")).await.0, 400);

    served.node.stop().await;
    while events.next().await.is_some() {}
    served.end().await;
}

#[tokio::test]
async fn a_watch_of_changes_sends_only_the_changed_entries_of_a_map() {
    let served = served(config()).await;
    for target in [format!("{KEY}?changes=true"), "/api/v1/kv?prefix=annulus/kv/&changes=true".to_owned()] {
        assert_eq!(served.get(&target).await.0, 400);
        assert_eq!(served.get(&format!("{target}&watch=true&raw=true")).await.0, 400);

        let entries: serde_json::Map<_, _> = (0..1000).map(|entry| (entry.to_string(), json!(entry))).collect();
        served.put(KEY, json!(entries).to_string()).await;
        let mut events = Events::open(&served, &format!("{target}&watch=true")).await;
        let first = events.next().await.unwrap();
        assert!(first.get("partial").is_none() && first["value"]["999"]["value"] == 999);

        for (entry, value) in [("7", json!("seven")), ("8", json!(null)), ("new", json!(1))] {
            served.put(KEY, json!({ entry: value }).to_string()).await;
            let event = events.next().await.unwrap();
            assert_eq!((&event["partial"], &event["value"][entry]["value"]), (&json!(true), &value));
            assert_eq!(Vec::from_iter(event["value"].as_object().unwrap().keys()), [entry]);
        }

        served.delete(KEY).await;
        assert_eq!(events.next().await.unwrap()["value"], json!(null));
        served.put(KEY, r#"{"a": 1}"#).await;
        assert_eq!(events.next().await.unwrap().get("partial"), None);
    }
    served.end().await;
}

#[tokio::test]
async fn events_are_streamed_as_they_happen() {
    let served = served(config()).await;
    let mut events = Events::open(&served, "/api/v1/events").await;
    assert_eq!(served.post("/api/v1/rings/ingester/forget/n1").await.0, 200);
    let expected = json!({ "event": "ring_changed", "ring": "ingester", "instances": 0 });
    let mut before = Vec::new();
    // The node's last startup events may arrive first.
    loop {
        match events.next().await {
            Some(event) if event == expected => break,
            Some(event) => before.push(event),
            None => panic!("the stream ended after {before:?}"),
        }
    }
    assert!(before.iter().all(|event| event["event"].is_string()), "{before:?}");
    served.end().await;
}

#[tokio::test]
async fn migration_steps_are_streamed_as_events_with_documented_names() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = dir.path().join("runtime.yaml");
    std::fs::write(&runtime, "multi_kv_config: {}\n").unwrap();
    let two_stores = config().multi(StoreKind::InMemory, StoreKind::Memberlist).bind("127.0.0.1".parse().unwrap(), 0);
    let follows = two_stores.runtime_config_file(&runtime);
    let served = served(follows.with(|config| config.runtime_config.period = Duration::from_millis(20))).await;
    let mut events = Events::open(&served, "/api/v1/events").await;
    std::fs::write(&runtime, MIRROR).unwrap();
    let mut steps = Vec::new();
    while steps.last().is_none_or(|(step, _)| step != "backfill_verified") {
        let event = events.next().await.unwrap();
        if event["event"] == "migration" {
            steps.push((event["step"].as_str().unwrap().to_owned(), event["what"].as_str().unwrap().to_owned()));
        }
    }
    for (step, what) in [("mirror_enabled", "mirroring is on"), ("phase", "from stage wired to dual")] {
        assert!(steps.contains(&(step.to_owned(), what.to_owned())), "{step} is not in {steps:?}");
    }
    let page = std::fs::read_to_string(annulus_testkit::root().join("docs/reference/log.md")).unwrap();
    for (step, _) in &steps {
        assert!(page.contains(&format!("`{step}`")), "{step} is not explained in docs/reference/log.md");
    }
    served.end().await;
}

#[tokio::test]
async fn a_server_that_shuts_down_ends_its_streams() {
    let served = served(config()).await;
    let mut events = Events::open(&served, "/api/v1/events").await;
    drop(served.stop);
    while events.next().await.is_some() {}
    tokio::time::timeout(DEADLINE, served.server).await.unwrap().unwrap().unwrap();
    served.node.stop().await;
}

#[tokio::test]
async fn migration_of_a_node_with_one_store_is_solo() {
    let served = served(config()).await;
    let expected = json!({
        "store": "inmemory", "phase": "solo", "primary": "inmemory", "mirror_enabled": false, "shadow_lookups": [],
        "runtime_config": null,
    });
    assert_eq!(served.ok("/api/v1/migration").await, expected);
    assert_eq!(served.ok("/migration").await, expected);
    assert_eq!(served.get("/runtime_config").await.0, 404);
    served.end().await;
}

#[tokio::test]
async fn multi_store_node_reports_migration_status_and_runtime_config() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("runtime.yaml");
    std::fs::write(&file, MIRROR).unwrap();
    let loopback = "127.0.0.1".parse().unwrap();
    let config = Config::builder("n1").multi(StoreKind::InMemory, StoreKind::Memberlist).bind(loopback, 0);
    let served = served(config.runtime_config_file(&file)).await;
    let mirroring = async || served.ok("/api/v1/migration").await["mirror_enabled"] == true;
    assert!(wait_until(DEADLINE, mirroring).await);
    let status = served.ok("/api/v1/migration").await;
    assert_eq!((&status["store"], &status["primary"]), (&json!("multi"), &json!("inmemory")));
    assert_eq!(status["secondary"], "memberlist");
    assert!(status["outbox_len"].is_u64() && status["mirror_lag_ms"].is_u64() && status["backfill"].is_object());
    assert_eq!(status["runtime_config"]["healthy"], true);
    let runtime = served.ok("/runtime_config").await;
    assert_eq!(runtime["config"]["multi_kv_config"]["mirror_enabled"], true);
    assert_eq!(served.put(KEY, r#"{"a": 1}"#).await.0, 200);
    assert_eq!(served.ok(KEY).await["value"]["a"]["value"], 1);
    served.end().await;
}

/// Checks that a response survives a round trip through type `T`.
async fn reads_as<T: DeserializeOwned + Serialize>(served: &Served, path: &str) {
    let answer = served.ok(path).await;
    let read: T = serde_json::from_value(answer.clone()).unwrap_or_else(|error| panic!("{path}: {error}: {answer}"));
    // Compare against the same response, because figures can change between two requests.
    assert_eq!(json!(read), answer, "{path}");
}

#[tokio::test]
async fn responses_round_trip_through_their_api_types() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("runtime.yaml");
    std::fs::write(&file, MIRROR).unwrap();
    let two_stores = config().multi(StoreKind::InMemory, StoreKind::Memberlist).bind("127.0.0.1".parse().unwrap(), 0);
    let served = served(two_stores.join_members(["127.0.0.1:1"]).runtime_config_file(&file)).await;
    served.put(KEY, r#"{"a": 1}"#).await;
    served.node.raise_problem("test", "", annulus::Severity::Warning, "this is a test");
    reads_as::<types::Index>(&served, "/").await;
    reads_as::<types::Problems>(&served, "/api/v1/problems").await;
    reads_as::<types::Fleet>(&served, "/api/v1/fleet").await;
    reads_as::<types::Verdict>(&served, "/api/v1/verdict").await;
    reads_as::<types::MembershipStatus>(&served, "/api/v1/members").await;
    reads_as::<types::LabelStatus>(&served, "/api/v1/label").await;
    reads_as::<types::LabelPlan>(&served, "/api/v1/label/plan?to=new").await;
    reads_as::<types::Keys>(&served, "/api/v1/keys").await;
    reads_as::<types::Rings>(&served, "/api/v1/rings").await;
    reads_as::<types::Lookup>(&served, "/api/v1/rings/ingester/lookup?key=a").await;
    reads_as::<types::StoreKeys>(&served, "/api/v1/kv").await;
    reads_as::<types::StoreEntry>(&served, KEY).await;
    reads_as::<types::Migration>(&served, "/api/v1/migration").await;
    reads_as::<types::ParityReport>(&served, "/api/v1/migration/parity").await;
    reads_as::<types::Preflight>(&served, "/api/v1/migration/preflight").await;
    reads_as::<types::Actors>(&served, "/api/v1/actors").await;
    reads_as::<types::RuntimeView>(&served, "/runtime_config").await;
    served.end().await;
}

#[tokio::test]
async fn actors_are_listed_and_fault_injection_requires_drills_enabled() {
    let served_without = served(config()).await;
    let tree = served_without.ok("/actors").await;
    assert!(tree["uptime_ms"].is_u64());
    let names: Vec<_> = tree["actors"].as_array().unwrap().iter().map(|actor| actor["name"].clone()).collect();
    assert!(names.contains(&json!("heartbeat/ingester")), "{names:?}");
    assert_eq!(served_without.post("/api/v1/drills/heartbeat/ingester?fault=panic").await.0, 403);
    served_without.end().await;

    let served = served(config().with(|config| config.http.drills_enabled = true)).await;
    let drilled = served.post("/api/v1/drills/heartbeat/ingester?fault=panic").await;
    assert_eq!(drilled, (200, json!({ "actor": "heartbeat/ingester", "fault": "panic" })));
    let restarted = async || {
        let tree = served.ok("/api/v1/actors").await;
        let mut actors = tree["actors"].as_array().unwrap().iter();
        actors.any(|actor| actor["name"] == "heartbeat/ingester" && actor["restarts"]["panic"] == 1)
    };
    assert!(wait_until(DEADLINE, restarted).await);
    assert_eq!(served.post("/api/v1/drills/nobody?fault=stop").await.0, 404);
    assert_eq!(served.post("/api/v1/drills/heartbeat/ingester").await.0, 400);
    assert_eq!(served.post("/api/v1/drills/heartbeat/ingester?fault=exit").await.0, 400);
    served.end().await;
}

#[tokio::test]
async fn the_configuration_is_shown_without_its_secrets() {
    let secret = |config: &mut Config| config.kv.consul.acl_token = Secret::new("hunter2-acl");
    let served = served(config().with(secret)).await;
    let shown = served.ok("/config").await;
    assert_eq!((&shown["node"]["id"], &shown["kv"]["store"]), (&json!("n1"), &json!("inmemory")));
    assert_eq!(shown["kv"]["consul"]["acl_token"], annulus::internal::SECRET_MASK);
    assert!(!shown.to_string().contains("hunter2"));
    served.end().await;
}

#[tokio::test]
async fn admin_token_is_required_for_writes_and_values_but_not_for_rings() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "s3cret\n").unwrap();
    let path = file.to_str().unwrap().to_owned();
    let served = served(config().with(|config| config.http.admin_token_file = path)).await;
    assert_eq!(served.get("/api/v1/rings").await.0, 200);
    assert_eq!(served.put(KEY, "{\"a\": 1}").await.0, 401);
    assert_eq!(served.get(KEY).await.0, 401);
    assert_eq!(served.delete(KEY).await.0, 401);
    assert_eq!(served.post("/api/v1/rings/ingester/forget/x").await.0, 401);
    assert_eq!(served.post("/api/v1/drills/supervisor?fault=panic").await.0, 401);
    let with = |token: &str| served.client.put(served.url(KEY)).body("{\"a\": 1}").bearer_auth(token);
    assert_eq!(answer(with("s3cre")).await.0, 401);
    assert_eq!(answer(with("s3cret")).await.0, 200);
    let head = served.raw(format!("DELETE {KEY} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await;
    assert!(head.starts_with("HTTP/1.1 401 ") && head.contains("www-authenticate: Bearer"), "{head}");
    served.end().await;
}

#[tokio::test]
async fn unreadable_admin_token_fails_serve_and_denies_all_writes() {
    let config = config().with(|config| config.http.admin_token_file = "/nonexistent/token".to_owned());
    let node = Node::builder(config.build().unwrap()).start().await.unwrap();
    let mut request = in_process(Method::DELETE, KEY, "").unwrap();
    request.headers_mut().insert("authorization", "Bearer ".parse().unwrap());
    assert_eq!(Api::new(node.clone()).handle(request).await.status(), 403);
    let error = http::serve(node.clone(), "127.0.0.1:0".parse().unwrap(), async {}).await.unwrap_err();
    assert!(matches!(error, ServeError::Admin(_)), "{error}");
    node.stop().await;
}

#[tokio::test]
async fn without_an_admin_token_only_local_same_origin_writes_are_allowed() {
    let served = served(config()).await;
    let api = Api::new(served.node.clone());
    for (peer, expected) in [(Some("10.1.2.3"), 403), (None, 403), (Some("::1"), 200)] {
        let mut request = in_process(Method::DELETE, KEY, "").unwrap();
        let caller: Caller = request.extensions_mut().remove().unwrap();
        if let Some(peer) = peer {
            request.extensions_mut().insert(Caller { peer: peer.parse().unwrap(), ..caller });
        }
        assert_eq!(api.handle(request).await.status(), expected, "{peer:?}");
    }
    let with = |name: &str, value: &str| served.client.delete(served.url(KEY)).header(name, value);
    assert_eq!(answer(with("x-forwarded-for", "10.1.2.3")).await.0, 403);
    assert_eq!(answer(with("origin", "http://evil.example")).await.0, 403);
    assert_eq!(answer(with("origin", &served.url(""))).await.0, 200);
    served.end().await;
}

#[tokio::test]
async fn unknown_host_header_is_allowed_only_for_probes_and_metrics() {
    let named = config().with(|config| config.http.allowed_hosts = vec!["ring.example.com".to_owned()]);
    let served = served(named).await;
    let status = async |line: &str, headers: &str| {
        let head = served.raw(format!("{line}\r\n{headers}content-length: 0\r\n\r\n").as_bytes()).await;
        head.split(' ').nth(1).unwrap_or_default().parse::<u16>().unwrap_or_default()
    };
    // The instance appears in the ring shortly before the node becomes ready.
    assert!(wait_until(DEADLINE, async || served.node.ready().is_ok()).await, "{:?}", served.node.ready());
    let probes = ["/live", "/ready", "/metrics"];
    for host in [
        "host: evil.example\r\n",
        "host: evil.example:8080\r\n",
        "host: \r\n",
        "host: localhost\r\nhost: evil.example\r\n",
    ] {
        for path in ["/", "/config", "/api/v1/rings", "/api/v1/events"] {
            assert_eq!(status(&format!("GET {path} HTTP/1.1"), host).await, 421, "{path} {host}");
        }
        assert_eq!(status(&format!("DELETE {KEY} HTTP/1.1"), host).await, 421, "{host}");
        for path in probes {
            assert_eq!(status(&format!("GET {path} HTTP/1.1"), host).await, 200, "{path} {host}");
        }
    }
    // HTTP/1.0 does not require a Host header.
    for path in probes {
        assert_eq!(status(&format!("GET {path} HTTP/1.0"), "").await, 200, "{path}");
    }
    assert_eq!(status("GET /config HTTP/1.0", "").await, 421);
    assert_eq!(status("GET /config HTTP/1.0", "host: evil.example\r\n").await, 421);
    assert_eq!(status("GET /config HTTP/1.0", "host: localhost\r\n").await, 200);
    for host in
        ["LOCALHOST", "localhost.:80", "127.0.0.1", "10.1.2.3:80", "[::1]:80", "[fd00::1]", "Ring.example.com.:80"]
    {
        assert_eq!(status("GET /config HTTP/1.1", &format!("host: {host}\r\n")).await, 200, "{host}");
    }
    // An absolute URL in the request target takes precedence over the Host header.
    assert_eq!(status("GET http://evil.example/config HTTP/1.1", "host: localhost\r\n").await, 421);
    assert_eq!(status("GET http://localhost/config HTTP/1.1", "host: evil.example\r\n").await, 421);
    assert_eq!(status("GET http://127.0.0.1/config HTTP/1.1", "host: 127.0.0.1\r\n").await, 200);
    served.end().await;
}

#[tokio::test]
async fn without_an_admin_token_possibly_proxied_writes_are_denied() {
    let named = config().with(|config| config.http.allowed_hosts = vec!["ring.example.com".to_owned()]);
    let served = served(named).await;
    let delete = async |line: &str, headers: &str| {
        let head = served.raw(format!("{line}\r\n{headers}content-length: 0\r\n\r\n").as_bytes()).await;
        head.split(' ').nth(1).unwrap_or_default().parse::<u16>().unwrap_or_default()
    };
    let line = format!("DELETE {KEY} HTTP/1.1");
    assert_eq!(delete(&line, "host: localhost\r\n").await, 200);
    for header in [
        "via: 1.1 proxy",
        "x-real-ip: 10.1.2.3",
        "x-forwarded-proto: https",
        "forwarded: for=10.1.2.3",
        "cf-connecting-ip: 10.1.2.3",
        "true-client-ip: 10.1.2.3",
        "sec-fetch-site: cross-site",
        "x-forwarded-for: 127.0.0.1",
    ] {
        assert_eq!(delete(&line, &format!("host: localhost\r\n{header}\r\n")).await, 403, "{header}");
    }
    // A public name or address in the Host header means that the request came through a proxy.
    for host in ["ring.example.com", "10.1.2.3:80", "0.0.0.0:80"] {
        assert_eq!(delete(&line, &format!("host: {host}\r\n")).await, 403, "{host}");
    }
    assert_eq!(delete(&format!("DELETE {KEY} HTTP/1.0"), "host: localhost\r\n").await, 403);
    assert_eq!(delete(&format!("DELETE http://localhost{KEY} HTTP/1.1"), "host: localhost\r\n").await, 403);

    // If the port is reachable from other hosts, a local client gets no special trust.
    let everywhere = http::bind("0.0.0.0:0".parse().unwrap()).await.unwrap();
    let port = everywhere.local_addr().port();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(everywhere.run(served.node.clone(), async move { drop(stopped.await) }));
    let url = |path: &str| format!("http://127.0.0.1:{port}{path}");
    let (status, error) = answer(served.client.delete(url(KEY))).await;
    assert!(status == 403 && error["error"].as_str().unwrap().contains("http.admin_token_file"), "{error}");
    assert_eq!(answer(served.client.get(url("/api/v1/rings"))).await.0, 200);
    drop(stop);
    tokio::time::timeout(DEADLINE, server).await.unwrap().unwrap().unwrap();
    served.end().await;
}

#[tokio::test]
async fn trailing_slashes_work_and_streams_disable_proxy_buffering() {
    let served = served(config()).await;
    for path in
        ["/live/", "/metrics/", "/ring/", "/ring/ingester/", "/store/", "/api/v1/kv/", "/api/v1/rings/ingester/"]
    {
        assert_eq!(served.client.get(served.url(path)).send().await.unwrap().status(), 200, "{path}");
    }
    for path in ["/api/v1/events", "/api/v1/kv/?watch", &format!("{KEY}?watch")] {
        let head = served.raw(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await;
        assert!(head.contains("x-accel-buffering: no"), "{path}: {head}");
    }
    served.end().await;
}

#[tokio::test]
async fn unknown_paths_return_404_and_wrong_methods_405() {
    let served = served(config()).await;
    for path in ["/nope", "/api/v1/nope", "/api", "/ready//", "/api/v1/rings/ingester/nope", "//", "/ring/a/b"] {
        assert_eq!(served.get(path).await.0, 404, "{path}");
    }
    for path in ["/", "/ready", "/metrics", "/api/v1/rings/ingester", "/api/v1/events", "/api/v1/kv", "/config"] {
        assert_eq!(served.post(path).await.0, 405, "{path}");
    }
    assert_eq!(served.get("/api/v1/rings/ingester/forget/n1").await.0, 405);
    assert_eq!(served.get("/api/v1/drills/supervisor?fault=panic").await.0, 405);
    let head = served.raw(format!("PATCH {KEY} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await;
    assert!(head.starts_with("HTTP/1.1 405 ") && head.contains("allow: GET, PUT, DELETE"), "{head}");
    let head = served.raw(b"HEAD /ready HTTP/1.1\r\nhost: x\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 ") && head.contains("content-type: text/plain"), "{head}");
    served.end().await;
}

#[tokio::test]
async fn malformed_requests_return_4xx_and_the_server_keeps_serving() {
    let served = served(config()).await;
    let lines: &[&[u8]] = &[
        b"GET /api/v1/kv/%ff HTTP/1.1",
        b"GET /api/v1/kv/%00%1b[2J HTTP/1.1",
        b"GET /api/v1/kv/../../etc/passwd HTTP/1.1",
        b"GET /api/v1/rings/%zz/lookup?key=%zz HTTP/1.1",
        b"GET /api/v1/rings/ingester/lookup?hash=99999999999999999999 HTTP/1.1",
        b"GET /api/v1/kv?%=%& HTTP/1.1",
        b"OPTIONS * HTTP/1.1",
        b"CONNECT evil.example:80 HTTP/1.1",
        b"POST /api/v1/drills/%F0%9F%92%A5?fault=panic HTTP/1.1",
    ];
    for line in lines {
        let head = served.raw(&[line, &b"\r\nhost: x\r\ncontent-length: 0\r\n\r\n"[..]].concat()).await;
        assert!(head.starts_with("HTTP/1.1 4"), "{}: {head}", String::from_utf8_lossy(line));
    }
    let long = format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "a".repeat(60_000));
    assert!(served.raw(long.as_bytes()).await.starts_with("HTTP/1.1 4"));
    assert_eq!(served.get("/api/v1/rings").await.0, 200);
    served.end().await;
}

#[test]
fn no_path_or_query_makes_the_api_panic() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let config = config().with(|config| config.http.drills_enabled = true).build().unwrap();
    let node = runtime.block_on(Node::builder(config).start()).unwrap();
    let api = Api::new(node.clone());
    let part = prop_oneof![
        Just("/api/v1/".to_owned()),
        Just("rings/ingester/lookup?key=".to_owned()),
        Just("rings/ingester/forget/".to_owned()),
        Just("kv/annulus/kv/".to_owned()),
        Just("kv/collectors/ring-ingester".to_owned()),
        Just("drills/".to_owned()),
        Just("?version=".to_owned()),
        Just("&watch".to_owned()),
        Just("%".to_owned()),
        ".{0,8}",
    ];
    let targets = prop::collection::vec(part, 0..6).prop_map(|parts| parts.concat());
    let methods = prop::sample::select(vec![Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::PATCH]);
    proptest!(ProptestConfig::with_cases(500), |(target in targets, method in methods, body in ".{0,40}")| {
        if let Ok(request) = in_process(method, &target, body) {
            let response = runtime.block_on(api.handle(request));
            prop_assert!((200..600).contains(&response.status().as_u16()));
            prop_assert!(response.status() != 500, "{}", target);
        }
    });
    runtime.block_on(node.stop());
}

#[tokio::test]
async fn a_port_in_use_is_a_clear_error_before_anything_starts() {
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = holder.local_addr().unwrap();
    let error = http::bind(listen).await.unwrap_err();
    assert!(matches!(error, ServeError::PortInUse { listen: address } if address == listen), "{error}");
    assert!(error.to_string().contains("http.listen") && error.to_string().contains("in use"));
    let foreign = http::bind("192.0.2.1:0".parse().unwrap()).await.unwrap_err();
    assert!(matches!(foreign, ServeError::AddressNotAvailable { .. }), "{foreign}");
}

/// `ANNULUS_WRITE_DOCS=1 cargo test --test library http::api::the_reference` regenerates the table.
#[test]
fn the_reference_describes_every_route() {
    const HEAD: &str = "| method | path | what |\n|---|---|---|\n";
    let path = annulus_testkit::root().join("docs/reference/http.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(HEAD).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    let row = |route: &Route| format!("| {} | `{}` | {} |\n", route.methods(), route.path, route.about);
    let expected = format!("{before}{HEAD}{}\n{after}", ROUTES.iter().map(row).collect::<String>());
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), expected, "the table in docs/reference/http.md is out of date");
}

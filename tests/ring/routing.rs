//! Checks that requests are routed to their key's owner from any node, including after a node dies.

mod edge_cases;
mod grpc_timeouts;
mod modes;
mod protocols;
mod shards;
mod targets;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use annulus::config::{Config, RingConfig, StoreKind};
use annulus::routing::RouteLayer;
use annulus::stores::memory::Memory;
use annulus::{Node, Operation, RingHandle, key_hash};
use annulus_testkit::cluster::fleet::until;
use axum::Router;
use axum::extract::Path;
use axum::http::request::Parts;
use axum::routing::{get, post};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// A node with a server that routes requests by key.
struct Host {
    node: Node,
    address: String,
    /// The server's runtime. Dropping it closes the connections.
    server: Option<Runtime>,
}

impl Host {
    async fn die(&mut self) {
        self.server.take().unwrap().shutdown_background();
        self.node.stop().await;
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            server.shutdown_background();
        }
    }
}

fn key(request: &Parts) -> Option<u32> {
    request.uri.path().strip_prefix("/users/").map(key_hash)
}

/// Sends a request over a test cluster's network, and returns the response's status and body.
async fn call(from: &annulus::testing::Host, address: &str, method: &str, path: &str, hops: u32) -> (u16, String) {
    let mut connection = from.connect(address).await.unwrap();
    let headers = format!("host: shop\r\nconnection: close\r\ncontent-length: 0\r\nx-annulus-hops: {hops}\r\n");
    connection.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("the server responds");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

async fn host(id: &'static str, memory: &Memory, joins: bool, replication_factor: u32) -> Host {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let ring = RingConfig::named("users").with(|ring| {
        ring.join = joins;
        ring.replication_factor = replication_factor;
        ring.heartbeat_period = Duration::from_secs(1);
        ring.heartbeat_timeout = Duration::from_secs(4);
    });
    let config = Config::builder(id).store(StoreKind::InMemory).address(&address).ring_with(ring).build().unwrap();
    let node = Node::builder(config).memory_store(memory.clone()).start().await.unwrap();
    let layer = RouteLayer::new(node.ring("users").unwrap(), key).deadline(Duration::from_secs(5)).most_buffered(100);
    let served = move |Path(_): Path<String>| async move { id };
    let echo = move |body: String| async move { format!("{id} {}", body.len()) };
    let app = Router::new()
        .route("/users/{user}", get(served).merge(post(echo)))
        .route("/", get(move || async move { id }))
        .layer(layer);
    let server = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let listener = listener.into_std().unwrap();
    server.spawn(async move { axum::serve(TcpListener::from_std(listener).unwrap(), app).await });
    Host { node, address, server: Some(server) }
}

fn owner(ring: &RingHandle, user: &str) -> String {
    ring.owner(key_hash(user), Operation::Write).unwrap().id.to_string()
}

fn counted(host: &Host, outcome: &str) -> bool {
    host.node.metrics().contains(&format!("annulus_routed_requests_total{{name=\"users\",outcome=\"{outcome}\"}}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_forwards_requests_to_the_owner_and_skips_dead_instances() {
    let memory = Memory::new();
    let a = host("a", &memory, true, 1).await;
    let b = host("b", &memory, true, 1).await;
    let hosts = [a, b, host("c", &memory, true, 1).await];
    let gateway = host("gateway", &memory, false, 1).await;
    for host in hosts.iter().chain([&gateway]) {
        host.node.ring("users").unwrap().wait_for_instances(3).await.unwrap();
    }
    let client = annulus_testkit::http_client().timeout(Duration::from_secs(20)).build().unwrap();
    let ask = async |host: &Host, path: &str| {
        let answer = client.get(format!("http://{}{path}", host.address)).send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    };
    let ring = gateway.node.ring("users").unwrap();
    for user in 0..30 {
        let user = user.to_string();
        for host in hosts.iter().chain([&gateway]) {
            assert_eq!(ask(host, &format!("/users/{user}")).await, (200, owner(&ring, &user)));
        }
    }
    assert_eq!(ask(&hosts[0], "/").await, (200, "a".to_owned()), "a request without a key is served locally");
    assert!(counted(&hosts[0], "here") && counted(&hosts[0], "forwarded") && counted(&gateway, "forwarded"));

    // A body too large to buffer is forwarded too.
    let body = "x".repeat(100_000);
    let posted = client.post(format!("http://{}/users/7", gateway.address)).body(body).send().await.unwrap();
    assert_eq!(posted.text().await.unwrap(), format!("{} 100000", owner(&ring, "7")));

    // A request that was forwarded too often is refused, which prevents loops.
    let stranger = hosts.iter().find(|host| host.node.id() != owner(&ring, "7")).unwrap();
    let circled = client.get(format!("http://{}/users/7", stranger.address)).header("x-annulus-hops", "2");
    assert_eq!(circled.send().await.unwrap().status(), 503);
    assert!(counted(stranger, "too_many_hops"));

    // One node dies under load. Others serve its keys as soon as the ring reflects that.
    let [a, b, mut c] = hosts;
    c.die().await;
    // A survivor with an older view would forward a request once more, to the dead node.
    for survivor in [&a, &b] {
        let ring = survivor.node.ring("users").unwrap();
        until("its keys have other owners", async || (0..30).all(|user| owner(&ring, &user.to_string()) != "c")).await;
    }
    for user in 0..30 {
        let (status, served) = ask(&a, &format!("/users/{user}")).await;
        assert!(status == 200 && served != "c", "{status} {served}");
    }
    drop((b, gateway));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_requests_survive_one_node_failure_with_three_replicas() {
    let memory = Memory::new();
    let mut hosts = Vec::new();
    for id in ["a", "b", "c", "d"] {
        hosts.push(host(id, &memory, true, 3).await);
    }
    for host in &hosts {
        host.node.ring("users").unwrap().wait_for_instances(4).await.unwrap();
    }
    let gateway = host("gateway", &memory, false, 3).await;
    gateway.node.ring("users").unwrap().wait_for_instances(4).await.unwrap();

    let stop = Arc::<AtomicBool>::default();
    let asked = Arc::<AtomicUsize>::default();
    let load: Vec<_> = (0..4)
        .map(|worker| {
            let stop = stop.clone();
            let asked = asked.clone();
            let address = gateway.address.clone();
            let client = annulus_testkit::http_client().timeout(Duration::from_secs(20)).build().unwrap();
            tokio::spawn(async move {
                let mut failed = Vec::new();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let answer = client.get(format!("http://{address}/users/{worker}-{number}")).send().await.unwrap();
                    if !answer.status().is_success() {
                        failed.push((answer.status(), answer.text().await.unwrap()));
                    }
                    asked.fetch_add(1, Ordering::Relaxed);
                }
                failed
            })
        })
        .collect();
    until("the load is on", async || asked.load(Ordering::Relaxed) > 100).await;
    hosts[2].die().await;
    let before = asked.load(Ordering::Relaxed);
    until("the load goes on", async || asked.load(Ordering::Relaxed) > before + 500).await;
    stop.store(true, Ordering::Relaxed);
    for worker in load {
        assert_eq!(worker.await.unwrap(), []);
    }
    assert!(counted(&gateway, "retried"), "{}", gateway.node.metrics());
}

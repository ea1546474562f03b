//! Checks that a process which has taken over an owner's address refuses the owner's requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix_web::{App, HttpResponse, HttpServer, web};
use annulus::config::{Config, RingConfig, StoreKind};
use annulus::routing::RouteLayer;
use annulus::sharding::{OwnedShard, Sharding};
use annulus::stores::memory::Memory;
use annulus::{Node, key_hash};
use annulus_testkit::cluster::fleet::until;
use axum::Router;
use tokio::net::TcpListener;

use super::{counted, host, key, owner};

/// Starts a node without a server. It stands for a crashed owner whose address another process has now.
async fn crashed(id: &str, memory: &Memory, address: &str, replication_factor: u32) -> Node {
    let ring = RingConfig::named("users").with(|ring| ring.replication_factor = replication_factor);
    let config = Config::builder(id).store(StoreKind::InMemory).address(address).ring_with(ring).build().unwrap();
    Node::builder(config).memory_store(memory.clone()).start().await.unwrap()
}

async fn await_instances(node: &Node, count: usize) {
    node.ring("users").unwrap().wait_for_instances(count).await.unwrap();
}

/// Posts to a user, and returns the response's status and body.
async fn post(address: &str, user: u32, headers: &[(&str, &str)]) -> (u16, String) {
    let client = annulus_testkit::http_client().build().unwrap();
    let request = client.post(format!("http://{address}/users/{user}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let response = request.send().await.unwrap();
    assert!(!response.headers().contains_key("x-annulus-misdirected") || !headers.is_empty());
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_instance_and_a_namesake_in_another_cluster_refuse() {
    let other_cluster = Memory::new();
    let stranger = host("b", &other_cluster, true, 1).await;
    let own_gateway = host("gateway", &other_cluster, false, 1).await;
    await_instances(&own_gateway.node, 1).await;
    assert_eq!(post(&own_gateway.address, 7, &[]).await, (200, "b 0".to_owned()));
    assert!(!counted(&stranger, "misdirected"));

    for id in ["a", "b"] {
        let memory = Memory::new();
        let _owner = crashed(id, &memory, &stranger.address, 1).await;
        let gateway = host("gateway", &memory, false, 1).await;
        await_instances(&gateway.node, 1).await;
        let (status, body) = post(&gateway.address, 7, &[]).await;
        assert!(status == 503 && body.contains("taken over this address"), "{id}: {status} {body}");
    }
    assert!(counted(&stranger, "misdirected"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_post_goes_to_the_next_replica() {
    let stranger = host("b", &Memory::new(), true, 2).await;
    await_instances(&stranger.node, 1).await;
    let memory = Memory::new();
    let _owner = crashed("b", &memory, &stranger.address, 2).await;
    let _replica = host("a", &memory, true, 2).await;
    let gateway = host("gateway", &memory, false, 2).await;
    await_instances(&gateway.node, 2).await;
    for user in 0..30 {
        assert_eq!(post(&gateway.address, user, &[]).await, (200, "a 0".to_owned()));
    }
    assert!(counted(&gateway, "retried") && counted(&stranger, "misdirected"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_hops_left_is_served_once_its_owner_has_left() {
    let memory = Memory::new();
    let leaver = host("a", &memory, true, 1).await;
    let survivor = host("b", &memory, true, 1).await;
    await_instances(&survivor.node, 2).await;
    let ring = survivor.node.ring("users").unwrap();
    let user = (0..).find(|user: &u32| owner(&ring, &user.to_string()) == "a").unwrap();

    let used_up = [("x-annulus-hops", "2")];
    let mut response = std::pin::pin!(post(&survivor.address, user, &used_up));
    let early = tokio::time::timeout(Duration::from_millis(100), &mut response).await;
    assert!(early.is_err(), "{early:?}");
    let (response, _) = tokio::join!(response, leaver.node.leave());
    assert_eq!(response, (200, "b 0".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_counts_only_for_its_own_hop() {
    let owner = host("b", &Memory::new(), true, 1).await;
    await_instances(&owner.node, 1).await;
    let target = ("x-annulus-target", "hop=1,instance=1,ring=1,later=1");
    assert_eq!(post(&owner.address, 7, &[("x-annulus-hops", "1"), target]).await.0, 503);
    // A server without a layer names no target, or passes on the one that it has received.
    assert_eq!(post(&owner.address, 7, &[("x-annulus-hops", "1")]).await.0, 200);
    assert_eq!(post(&owner.address, 7, &[("x-annulus-hops", "2"), target]).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_layers_refuse_in_actix_web_and_a_shard_waits_for_its_owner() {
    let start_table = async |node: &Node| {
        let run = |shard: OwnedShard| async move { drop(shard.stopping().await) };
        let table = Sharding::builder(&node.ring("users").unwrap(), "users", 1).start(run).await.unwrap();
        until("the shard runs", async || table.owner(key_hash("7")).is_some()).await;
        table
    };
    for by_shard in [false, true] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let other_cluster = Memory::new();
        let stranger = crashed("b", &other_cluster, &address, 1).await;
        let table = start_table(&stranger).await;
        let served = Arc::new(AtomicUsize::new(0));
        let count = served.clone();
        let handler = move || {
            count.fetch_add(1, Ordering::Relaxed);
            std::future::ready(HttpResponse::Ok().finish())
        };
        let server = if by_shard {
            let layer = table.route(key);
            let app = move || App::new().default_service(web::to(handler.clone())).wrap(layer.clone());
            HttpServer::new(app).workers(1).disable_signals().listen(listener).unwrap().run()
        } else {
            let layer = RouteLayer::new(stranger.ring("users").unwrap(), key);
            let app = move || App::new().default_service(web::to(handler.clone())).wrap(layer.clone());
            HttpServer::new(app).workers(1).disable_signals().listen(listener).unwrap().run()
        };
        let handle = server.handle();
        tokio::spawn(server);

        let memory = Memory::new();
        let owner = crashed("b", &memory, &address, 1).await;
        let _table = start_table(&owner).await;
        for (memory, expected) in [(&memory, 503), (&other_cluster, 200)] {
            let gateway = host("gateway", memory, false, 1).await;
            let ring = gateway.node.ring("users").unwrap();
            let router = Sharding::builder(&ring, "users", 1).start_router().await.unwrap();
            until("the router knows the owner", async || router.owner(key_hash("7")).is_some()).await;
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let front = listener.local_addr().unwrap().to_string();
            let layer = router.route(key).deadline(Duration::from_secs(2));
            let app = Router::new().fallback(|| std::future::ready("gateway")).layer(layer);
            tokio::spawn(async move { axum::serve(listener, app).await });
            let (status, body) = post(&front, 7, &[]).await;
            // The deadline can end during the last attempt.
            let status = if status == 504 && body.contains("taken over this address") { 503 } else { status };
            assert_eq!(status, expected, "{body}");
        }
        assert_eq!(served.load(Ordering::Relaxed), 1);
        handle.stop(false).await;
    }
}

//! Checks routing by a shard table: in virtual time with axum, and on real servers with actix-web.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::{Config, RingConfig, StoreKind};
use annulus::sharding::{OwnedShard, ShardGuard, Sharding};
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, ClusterBuilder, Host, MemoryBackend, RING};
use annulus::{Node, RingHandle, key_hash};
use annulus_testkit::cluster::fleet::until;
use axum::extract::Path;
use axum::routing::post;
use axum::{Extension, Router};
use parking_lot::Mutex;

use super::{call, key};

const SHARDS: u32 = 16;

/// The saved count of each shard.
type Database = Arc<Mutex<HashMap<u32, u64>>>;

type Counts = Sharding<Arc<Mutex<u64>>>;

/// Keeps a count per shard in memory. A count is saved only when its shard stops, so a request that is served outside
/// the shard's lifetime is lost.
async fn start_counts(ring: &RingHandle, database: Database) -> Counts {
    let start = move |shard: OwnedShard| {
        let count = Arc::new(Mutex::new(database.lock().get(&shard.id()).copied().unwrap_or(0)));
        let database = database.clone();
        let saved = count.clone();
        let task = async move {
            shard.stopping().await;
            let count = *saved.lock();
            tokio::time::sleep(Duration::from_millis(30)).await;
            database.lock().insert(shard.id(), count);
        };
        std::future::ready(Ok::<_, String>((count, task)))
    };
    Sharding::builder(ring, "counts", SHARDS).start_with(start).await.unwrap()
}

/// Increments the count of a user's shard after a delay. Holds no shard guard during the delay, so only the routing
/// layer's guard keeps the shard running.
async fn increment(counts: &Counts, user: &str) {
    tokio::time::sleep(Duration::from_millis(10)).await;
    *counts.local(key_hash(user)).unwrap().lock() += 1;
}

fn start_cluster(database: &Database) -> Cluster {
    start_on(Cluster::builder(3), database)
}

fn start_on(cluster: ClusterBuilder, database: &Database) -> Cluster {
    let database = database.clone();
    let service = move |node: Node, host: Host| {
        let database = database.clone();
        async move {
            let counts = start_counts(&node.ring(RING).unwrap(), database).await;
            let layer = counts.route(key);
            let id = node.id().to_owned();
            let handler = move |Path(user): Path<String>, Extension(guard): Extension<ShardGuard>| async move {
                assert_eq!(guard.shard(), counts.shard_of(key_hash(&user)));
                increment(&counts, &user).await;
                id
            };
            let app = Router::new().route("/users/{user}", post(handler)).layer(layer);
            let closed = async move { drop(node.closed().await) };
            axum::serve(host.listen(), app).with_graceful_shutdown(closed).await.unwrap();
        }
    };
    let cluster = cluster.service(service).start();
    settle(&cluster);
    cluster
}

fn settle(cluster: &Cluster) {
    cluster.complete();
    cluster.advance(Duration::from_secs(3));
    for node in cluster.nodes() {
        cluster.run(node.shard_tables()[0].settled()).unwrap();
    }
}

fn owner(cluster: &Cluster, number: usize, user: &str) -> String {
    cluster.node(number).shard_tables()[0].owner(key_hash(user)).unwrap().id.to_string()
}

fn post_to(cluster: &Cluster, number: usize, user: &str, hops: u32) -> (u16, String) {
    let host = cluster.host(number);
    cluster.run(call(&host, host.address(), "POST", &format!("/users/{user}"), hops))
}

#[test]
fn only_the_shard_owner_serves_whatever_the_hop_count() {
    let cluster = start_cluster(&Database::default());
    for user in ["1", "2", "3", "4", "5", "6"] {
        let owner = owner(&cluster, 0, user);
        for number in 0..3 {
            for hops in [0, 2, 7] {
                assert_eq!(post_to(&cluster, number, user, hops), (200, owner.clone()));
            }
            let expected = if cluster.node(number).id() == owner { 200 } else { 503 };
            for hops in [8, u32::MAX] {
                assert_eq!(post_to(&cluster, number, user, hops).0, expected);
            }
        }
    }
}

#[test]
fn requests_are_forwarded_between_nodes_with_and_without_a_label() {
    let cluster = Cluster::builder(3).backend("central", MemoryBackend::default());
    let cluster = cluster.configure(|number, config| config.memberlist.cluster_label = ["", "prod"][number % 2].into());
    let cluster = start_on(cluster, &Database::default());
    for user in (0..20).map(|user| format!("{user}-user")) {
        for number in 0..3 {
            assert_eq!(post_to(&cluster, number, &user, 0), (200, owner(&cluster, 0, &user)));
        }
    }
}

#[test]
fn request_for_a_dead_owner_waits_for_the_successor() {
    let mut cluster = start_cluster(&Database::default());
    let users = (0..100).map(|user: u32| user.to_string());
    let user = users.into_iter().find(|user| owner(&cluster, 0, user) == "node-2").unwrap();
    cluster.kill(2);
    // Send the request to both surviving nodes. One of them takes over the shard, and must forward the request to
    // itself.
    let requests = [0, 1].map(|number| {
        let host = cluster.host(number);
        let path = format!("/users/{user}");
        cluster.spawn(number, async move { call(&host, host.address(), "POST", &path, 0).await })
    });
    for response in requests.map(|request| cluster.run(request).unwrap()) {
        assert_eq!(response, (200, owner(&cluster, 0, &user)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actix_web_middleware_follows_shards_that_move() {
    use actix_web::{App, HttpServer, web};

    let memory = Memory::new();
    let database = Database::default();
    let start = async |id: &'static str| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let config = Config::builder(id).store(StoreKind::InMemory).address(&address);
        let config = config.ring_with(RingConfig::named(RING)).build().unwrap();
        let node = Node::builder(config).memory_store(memory.clone()).start().await.unwrap();
        let counts = start_counts(&node.ring(RING).unwrap(), database.clone()).await;
        let layer = counts.route(key);
        let data = web::Data::new(counts.clone());
        let handler = move |counts: web::Data<Counts>, user: web::Path<String>, body: String| async move {
            increment(&counts, &user).await;
            format!("{id} {body}")
        };
        let app = move || {
            App::new().app_data(data.clone()).route("/users/{user}", web::post().to(handler)).wrap(layer.clone())
        };
        let server = HttpServer::new(app).workers(1).disable_signals().listen(listener).unwrap().run();
        let handle = server.handle();
        tokio::spawn(server);
        (node, counts, address, handle)
    };
    let (a, b) = (start("a").await, start("b").await);
    let owner = |user: u32| a.1.owner(key_hash(user.to_string())).map(|owner| owner.id.to_string());
    let runs_shards = |id: &str| (0..50).any(|user| owner(user).as_deref() == Some(id));
    until("both nodes run shards", async || runs_shards("a") && runs_shards("b")).await;
    a.1.settled().await.unwrap();

    let client = annulus_testkit::http_client().build().unwrap();
    let send = async |user: u32, hops: u32| {
        let request = client.post(format!("http://{}/users/{user}", a.2)).header("x-annulus-hops", hops).body("body");
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    };
    let remote = (0..50).find(|user| owner(*user).as_deref() == Some("b")).unwrap();
    assert_eq!(send(remote, 2).await, (200, "b body".to_owned()));
    assert_eq!(send(remote, 99).await.0, 503);

    let load = async {
        for count in 1_u64.. {
            let (status, body) = send(remote, 0).await;
            assert_eq!(status, 200, "{body}");
            if body == "a body" {
                return count;
            }
        }
        unreachable!()
    };
    let (count, report) = tokio::join!(load, b.0.leave());
    assert_eq!(report.unfinished, Vec::<String>::new());
    a.0.leave().await;
    assert_eq!(database.lock().values().sum::<u64>(), count + 1);
    tokio::join!(a.3.stop(false), b.3.stop(false));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn scaling_under_load_fails_no_request_and_loses_no_update() {
        let database = Database::default();
        let mut cluster = start_cluster(&database);
        cluster.delay(&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4], Duration::from_millis(15));
        let stop = Rc::new(Cell::new(false));
        let start_client = |client: usize| {
            let host = cluster.host(client % 3);
            let stop = stop.clone();
            cluster.spawn(client % 3, async move {
                let mut count = 0;
                while !stop.get() {
                    let path = format!("/users/{client}-{count}");
                    let (status, body) = call(&host, host.address(), "POST", &path, 0).await;
                    assert_eq!(status, 200, "{body}");
                    count += 1;
                }
                count
            })
        };
        let clients: Vec<_> = (0..6).map(start_client).collect();

        let added = [cluster.add(), cluster.add()];
        settle(&cluster);
        assert!((0..100).any(|user| owner(&cluster, 0, &user.to_string()) == "node-4"));
        for number in added {
            assert_eq!(cluster.leave(number), Vec::<String>::new());
        }
        settle(&cluster);

        stop.set(true);
        let acknowledged: u64 = clients.into_iter().map(|client| cluster.run(client).unwrap()).sum();
        for number in 0..3 {
            cluster.leave(number);
        }
        assert!(acknowledged > 300, "{acknowledged}");
        assert_eq!(database.lock().values().sum::<u64>(), acknowledged);
    }
}

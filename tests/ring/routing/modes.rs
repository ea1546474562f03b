//! Checks which replicas may serve a request, in virtual time.

use annulus::routing::RouteLayer;
use annulus::testing::{Cluster, Host, RING};
use annulus::{Node, Operation, key_hash};
use axum::Router;
use axum::http::request::Parts;

use super::{call, key};

type Layer = RouteLayer<fn(&Parts) -> Option<u32>>;

/// Starts four nodes that respond with their ids. Returns the cluster and the numbers of the replicas of user 7.
fn start(replication_factor: u32, mode: fn(Layer) -> Layer) -> (Cluster, Vec<usize>) {
    let service = move |node: Node, host: Host| async move {
        let layer = mode(Layer::new(node.ring(RING).unwrap(), key));
        let id = node.id().to_owned();
        let app = Router::new().fallback(move || std::future::ready(id.clone())).layer(layer);
        axum::serve(host.listen(), app).await.unwrap();
    };
    let cluster = Cluster::builder(4)
        .configure(move |_, config| config.rings[0].replication_factor = replication_factor)
        .service(service)
        .start();
    let replicas = cluster.node(0).ring(RING).unwrap().get(key_hash("7"), Operation::Write).unwrap();
    let numbers = replicas.ids().map(|id| id["node-".len()..].parse().unwrap()).collect();
    (cluster, numbers)
}

/// Requests user 7 from a node, and returns the number of the node that served it or the error status.
fn served_by(cluster: &Cluster, number: usize, hops: u32) -> Result<usize, u16> {
    let host = cluster.host(number);
    match cluster.run(call(&host, host.address(), "GET", "/users/7", hops)) {
        (200, id) => Ok(id["node-".len()..].parse().unwrap()),
        (status, _) => Err(status),
    }
}

fn await_detection(cluster: &Cluster) {
    let noticed = |node: &Node| node.ring(RING).unwrap().snapshot().healthy_count(Operation::Write) == 3;
    cluster.until("the dead instance is unhealthy", || cluster.nodes().all(noticed));
}

#[test]
fn first_replica_serves_all_requests_until_it_is_unhealthy() {
    let (mut cluster, replicas) = start(3, Layer::first_replica);
    for number in 0..4 {
        assert_eq!(served_by(&cluster, number, 0), Ok(replicas[0]));
    }
    cluster.kill(replicas[0]);
    assert_eq!(served_by(&cluster, replicas[2], 0), Err(502), "other replicas are not tried");
    await_detection(&cluster);
    assert_eq!(served_by(&cluster, replicas[2], 0), Ok(replicas[1]));
}

#[test]
fn strict_layer_refuses_instead_of_standing_in() {
    let (mut cluster, replicas) = start(1, Layer::strict);
    let other = (replicas[0] + 1) % 4;
    assert_eq!(served_by(&cluster, other, 0), Ok(replicas[0]));
    assert_eq!(served_by(&cluster, other, 2), Err(503));
    assert_eq!(served_by(&cluster, replicas[0], 2), Ok(replicas[0]));
    cluster.kill(replicas[0]);
    await_detection(&cluster);
    assert_eq!(served_by(&cluster, other, 0), Err(503));
    cluster.restart(replicas[0]);
    cluster.complete();
    assert_eq!(served_by(&cluster, other, 0), Ok(replicas[0]));
}

#[test]
fn strict_first_replica_does_not_fail_over_to_the_second() {
    let (mut cluster, replicas) = start(3, |layer| layer.first_replica().strict());
    assert_eq!(served_by(&cluster, replicas[1], 0), Ok(replicas[0]));
    cluster.kill(replicas[0]);
    await_detection(&cluster);
    assert_eq!(served_by(&cluster, replicas[1], 0), Err(503));
}

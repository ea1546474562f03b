//! JSON values pass through the HTTP API, the store and gossip unchanged.

use std::sync::Arc;

use annulus::http::{Api, Method, in_process};
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::LwwMap;
use annulus::{Config, JSON_PREFIX, Node};
use annulus_testkit::cluster::fleet::until_with_state;
use http_body_util::BodyExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Map, Value, json};

const PATH: &str = "/api/v1/kv/annulus/kv/values";

async fn start(network: &MemoryNetwork, number: u8) -> Node {
    let config = Config::builder(format!("n{number}"));
    let config = config.join_members((number > 1).then(|| "10.0.0.1:1".to_owned())).build().unwrap();
    let transport = Arc::new(network.endpoint(([10, 0, 0, number], 1).into()));
    Node::builder(config).transport(transport).start().await.unwrap()
}

async fn request(node: &Node, method: Method, body: impl Into<bytes::Bytes>) -> (u16, Value) {
    let response = Api::new(node.clone()).handle(in_process(method, PATH, body).unwrap()).await;
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status.as_u16(), serde_json::from_slice(&body).unwrap())
}

fn random_value(rng: &mut StdRng, depth: u32) -> Value {
    let text = |rng: &mut StdRng| (0..rng.random_range(0..30)).map(|_| rng.random::<char>()).collect::<String>();
    let length = rng.random_range(0..5);
    match rng.random_range(0..if depth == 0 { 6 } else { 9 }) {
        0 => json!(rng.random::<u64>() >> rng.random_range(0..64)),
        1 => json!(rng.random::<i64>() >> rng.random_range(0..64)),
        2 => json!(rng.random::<f64>() * 100.0),
        3 => json!(f64::from(rng.random::<f32>())),
        4 => json!([f64::from_bits(rng.random()), null, rng.random::<bool>()]),
        5 => json!(text(rng)),
        6 => (0..length).map(|_| random_value(rng, depth - 1)).collect(),
        _ => (0..length).map(|_| (text(rng), random_value(rng, depth - 1))).collect(),
    }
}

#[tokio::test]
async fn random_values_are_read_back_unchanged_on_every_node() {
    let network = MemoryNetwork::new();
    let writer = start(&network, 1).await;
    let value = |seed: u64| (seed.to_string(), random_value(&mut StdRng::seed_from_u64(seed), 3));
    let written: Map<String, Value> = (0..500).map(value).collect();
    assert_eq!(request(&writer, Method::PUT, format!("\u{feff}{}", json!(written))).await.0, 200);
    let peer = start(&network, 2).await;
    until_with_state("the peer has the key", || (), async || request(&peer, Method::GET, "").await.0 == 200).await;
    for node in [writer, peer] {
        let shown = request(&node, Method::GET, "").await.1;
        let typed = node.kv::<LwwMap<Value>>(JSON_PREFIX).get("values").await.unwrap().unwrap();
        for (seed, value) in &written {
            assert_eq!((&shown["value"][seed]["value"], typed.get(seed)), (value, Some(value)), "seed {seed}");
        }
        node.stop().await;
    }
}

#[tokio::test]
async fn a_refused_write_names_its_cause_and_stores_nothing() {
    let node = start(&MemoryNetwork::new(), 1).await;
    let (status, refusal) = request(&node, Method::PUT, r#"{"a": 1, "b": [123456789012345678901]}"#).await;
    assert!(status == 422 && refusal["error"].as_str().unwrap().contains("123456789012345678901"), "{refusal}");
    let mut announced = in_process(Method::PUT, PATH, r#"{"a": 1}"#).unwrap();
    announced.headers_mut().insert("content-length", 1_000_000_000.into());
    assert_eq!(Api::new(node.clone()).handle(announced).await.status(), 413);
    assert_eq!(request(&node, Method::GET, "").await.0, 404);
    node.stop().await;
}

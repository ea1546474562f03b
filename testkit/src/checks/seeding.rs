//! Writes a [`DataSet`] straight into Consul or etcd, in transactions.

use std::net::SocketAddr;

use annulus::kv::{Codec as _, LwwMap, Value};
use annulus_core::clock::Now;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value as Json, json};

use super::data_set::DataSet;
use crate::http_client;
use crate::servers::etcd::Etcd;

/// The most operations that every version of both servers accepts in one transaction.
const TRANSACTION_SIZE: usize = 64;

/// Writes every key to the Consul server at `address`.
pub async fn seed_consul(data: &DataSet, address: SocketAddr) {
    let client = http_client().build().unwrap();
    let set = |(key, text)| json!({ "KV": { "Verb": "set", "Key": key, "Value": stored(text) } });
    let operations: Vec<Json> = data.entries().map(set).collect();

    for transaction in operations.chunks(TRANSACTION_SIZE) {
        let request = client.put(format!("http://{address}/v1/txn")).body(json!(transaction).to_string());
        let response = request.send().await.unwrap();
        let status = response.status();
        let body = response.text().await.unwrap();
        assert!(status.is_success(), "Consul rejected a transaction with {status}: {body}");
    }
}

/// Writes every key to etcd.
pub fn seed_etcd(data: &DataSet, etcd: &Etcd) {
    let put = |(key, text)| json!({ "request_put": { "key": BASE64_STANDARD.encode(key), "value": stored(text) } });
    let operations: Vec<Json> = data.entries().map(put).collect();

    for transaction in operations.chunks(TRANSACTION_SIZE) {
        etcd.call("/v3/kv/txn", &json!({ "success": transaction }));
    }
}

/// Returns the value that an agent stores for this text, in base64.
fn stored(text: &str) -> String {
    let mut map = LwwMap::<Json>::default();
    map.insert(Now::read(), "text", Json::from(text));
    BASE64_STANDARD.encode(LwwMap::<Json>::codec().encode(&Value::new(map)).unwrap())
}

//! Measures a node's web pages at 1000 instances: response time, and CPU time on the node's own thread.
//!
//! ```text
//! cargo bench --bench pages
//! ```

#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs)]

use std::fs;
use std::time::{Duration, Instant};

use annulus::Node;
use annulus::http::{Api, Method, in_process};
use annulus::kv::Value;
use annulus_core::kv::CasAction;
use annulus_testkit::cluster::fleet::{self, RING, RING_KEY};
use annulus_testkit::measure::large_ring;
use annulus_testkit::measure::samples::{Samples, time};
use annulus_testkit::measure::table::Table;
use http_body_util::BodyExt;

const INSTANCES: usize = 1000;
const TIMES: usize = 40;

/// Returns the total CPU time used by the nodes' own threads.
fn node_threads() -> Duration {
    let mut nanos = 0;
    for thread in fs::read_dir("/proc/self/task").unwrap().flatten() {
        let read = |file: &str| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        if read("comm").starts_with("annulus-") {
            nanos += read("schedstat").split_whitespace().next().and_then(|text| text.parse().ok()).unwrap_or(0);
        }
    }
    Duration::from_nanos(nanos)
}

async fn show(node: &Node, path: &str) -> usize {
    let mut request = in_process(Method::GET, path, "").unwrap();
    request.headers_mut().insert("accept", "text/html".parse().unwrap());
    let response = Api::new(node.clone()).handle(request).await;
    assert_eq!(response.status(), 200, "{path}");
    response.into_body().collect().await.unwrap().to_bytes().len()
}

#[tokio::main]
async fn main() {
    let node = Node::builder(fleet::config(1)).start().await.unwrap();
    let ring = large_ring::desc(INSTANCES, 128);
    let join = move |_: Option<&Value>| CasAction::Join(Value::new(ring.clone()));
    node.store().cas(RING_KEY, Box::new(join)).await.unwrap();
    let handle = node.ring(RING).unwrap();
    handle.wait_until(|ring| ring.instances().len() > INSTANCES).await.unwrap();

    let mut table = Table::new("pages", ["Page", "Size, KiB", "Time", "Mean CPU time on the node's thread"]);
    let ring = format!("/ring/{RING}");
    let look_up = format!("{ring}?key=tenant-7");
    for path in ["/", &ring, &look_up, "/store", "/config"] {
        show(&node, path).await;
        let mut times = Vec::new();
        let before = node_threads();
        let mut size = 0;
        for _ in 0..TIMES {
            let begun = Instant::now();
            size = show(&node, path).await;
            times.push(begun.elapsed().as_nanos() as f64);
        }
        let used = (node_threads() - before).as_nanos() as f64 / TIMES as f64;
        let times: Samples = times.into_iter().collect();
        table.row(format!("`{path}`"), [size.div_ceil(1024).to_string(), times.time(), time(used)]);
    }
    table.print(&format!("Median (range) of {TIMES} requests"));
    node.stop().await;
}

//! Measures how long an update takes to reach every node. Complete nodes run in virtual time, and packets either arrive
//! immediately or are lost.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::Config;
use annulus::internal::Env;
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::{Changed, LwwMap};
use annulus::{JSON_PREFIX, Node};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::task::LocalSet;
use tokio::time::Instant;

const KEY: &str = "updates";

/// Time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(150);

/// An update that has not reached a node after this long counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// Propagation times in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Propagation {
    /// Median time to reach one node.
    pub one_p50: f64,
    pub one_p99: f64,
    /// Median time to reach all nodes.
    pub all_p50: f64,
    pub all_p99: f64,
    pub all_max: f64,
}

/// Writes `updates` updates at random nodes of a cluster with packet loss rate `loss`.
///
/// # Panics
/// If an update does not reach a node.
pub fn measure(nodes: u8, updates: usize, loss: f64, seed: u64) -> Propagation {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, run(nodes, updates, loss, seed))
}

fn start(env: &Env, network: &MemoryNetwork, host: u8) -> Node {
    let address = |host: u8| SocketAddr::from(([10, 0, 0, host], 7946));
    let mut config = Config::default();
    config.node.id = format!("n{host}");
    config.memberlist.join_members = vec![address(1).to_string()];
    let transport = Arc::new(network.endpoint(address(host)));
    Node::builder(config).env(env.clone()).transport(transport).start_local().unwrap()
}

async fn run(count: u8, updates: usize, loss: f64, seed: u64) -> Propagation {
    let begun = Instant::now();
    let env = Env::simulated(seed, move |mono| Duration::from_secs(1_800_000_000) + (mono - begun.into_std()));
    let network = MemoryNetwork::new();
    let nodes: Vec<Node> = (1..=count).map(|host| start(&env, &network, host)).collect();
    while nodes.iter().any(|node| node.members().list.len() < nodes.len()) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Let the startup traffic subside.
    tokio::time::sleep(LOST_AFTER).await;
    network.set_loss(loss, seed);

    // For each update, the times at which the nodes first saw it.
    let seen = Rc::new(RefCell::new(vec![Vec::<Instant>::new(); updates]));
    for node in &nodes {
        let node = node.clone();
        let seen = seen.clone();
        tokio::task::spawn_local(async move {
            let mut changes = node.kv::<LwwMap<Value>>(JSON_PREFIX).watch_changes(KEY);
            while let Some(Changed { names, .. }) = changes.next().await {
                let numbers = names.iter().map(|name| name.parse::<usize>().unwrap());
                numbers.for_each(|number| seen.borrow_mut()[number].push(Instant::now()));
            }
        });
    }
    let mut written = Vec::with_capacity(updates);
    for number in 0..updates {
        let writer = &nodes[(number * 7 + seed as usize) % nodes.len()];
        let now = Instant::now();
        let env = env.clone();
        let write = move |map: Option<LwwMap<Value>>| {
            let mut map = map.unwrap_or_default();
            map.insert(env.now(), number.to_string(), json!(number));
            Ok(Some(map))
        };
        writer.kv::<LwwMap<Value>>(JSON_PREFIX).cas(KEY, write).await.unwrap();
        written.push(now);
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
    tokio::time::sleep(LOST_AFTER).await;

    let millis = |from: Instant, to: Instant| (to - from).as_secs_f64() * 1000.0;
    let mut one = Vec::new();
    let mut all = Vec::new();
    for (number, (times, written)) in seen.borrow().iter().zip(&written).enumerate() {
        assert_eq!(times.len(), nodes.len(), "update {number} did not reach all nodes");
        one.extend(times.iter().map(|time| millis(*written, *time)));
        all.extend(times.iter().max().map(|last| millis(*written, *last)));
    }
    one.sort_by(f64::total_cmp);
    all.sort_by(f64::total_cmp);
    let part = |values: &[f64], part: f64| values[((values.len() - 1) as f64 * part) as usize];
    Propagation {
        one_p50: part(&one, 0.5),
        one_p99: part(&one, 0.99),
        all_p50: part(&all, 0.5),
        all_p99: part(&all, 0.99),
        all_max: part(&all, 1.0),
    }
}

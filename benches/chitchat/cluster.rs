//! The child process that runs Annulus nodes. `interop/chitchat-bench` does the same with chitchat, and describes the
//! protocol.

use std::time::{Duration, Instant};

use annulus::clock::Now;
use annulus::kv::LwwMap;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::measure::fleet::{Commands, WAIT_TIMEOUT, live_count, node_config, seed};
use annulus_testkit::wait_until;
use anyhow::{Context, Result, ensure};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

/// The key of a map that has one entry per node, as chitchat's state has.
const KEY: &str = "values";

type Values = LwwMap<Value>;

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(count: u32, gossip_interval: Duration) -> Result<()> {
    let mut commands = Commands::from_stdin();
    let mut nodes = Vec::new();
    for index in 0..count {
        let mut config = node_config(&format!("node-{index:03}"), seed(&nodes));
        config.memberlist.gossip_interval = Some(gossip_interval);
        let node = Node::builder(config).start().await?;
        write(&node, 0).await?;
        nodes.push(node);
        sleep(gossip_interval / count).await;
    }
    let is_complete = async || {
        for node in &nodes {
            let values = node.kv::<Values>(JSON_PREFIX).get(KEY).await.ok().flatten().unwrap_or_default();
            if values.len() < nodes.len() || live_count(node) < nodes.len() {
                return false;
            }
        }
        true
    };
    ensure!(wait_until(WAIT_TIMEOUT, is_complete).await, "the cluster did not form");
    let (sender, mut seen) = unbounded_channel();
    for node in &nodes {
        tokio::spawn(report_updates(node.clone(), sender.clone()));
    }
    println!("{}", json!({ "nodes": count }));

    let mut number = 0;
    loop {
        let writer = nodes.get(commands.next_or_exit().await.parse::<usize>()?).context("no such node")?;
        number += 1;
        let began = Instant::now();
        write(writer, number).await?;
        let mut nanos = Vec::new();
        for _ in 1..count {
            let time = timeout(WAIT_TIMEOUT, seen.recv()).await.ok().flatten();
            nanos.push((time.context("the update did not reach all nodes")? - began).as_nanos() as f64);
        }
        println!("{}", json!(nanos));
    }
}

/// Sets the node's own entry to `number`.
async fn write(node: &Node, number: u64) -> Result<()> {
    let id = node.id().to_owned();
    let update = move |values: Option<Values>| {
        let mut values = values.unwrap_or_default();
        values.insert(Now::read(), &id, json!(number));
        Ok(Some(values))
    };
    node.kv::<Values>(JSON_PREFIX).cas(KEY, update).await?;
    Ok(())
}

/// Sends the time at which `node` sees each update from another node.
async fn report_updates(node: Node, seen: UnboundedSender<Instant>) {
    let mut changes = node.kv::<Values>(JSON_PREFIX).watch_key(KEY);
    let mut latest = 0;
    while let Some(values) = changes.next().await {
        let values = values.unwrap_or_default();
        let others = values.iter().filter(|(id, _)| *id != node.id());
        if let Some(number) = others.filter_map(|(_, value)| value.as_u64()).find(|number| *number > latest) {
            latest = number;
            let _ = seen.send(Instant::now());
        }
    }
}

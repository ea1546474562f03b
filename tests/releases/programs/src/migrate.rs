//! Migrates a ring and a value from a central store to gossip, on three running nodes. It takes about 20 seconds.
//!
//! ```text
//! cargo run --example migrate
//! wired: node-1 reads "hello" from inmemory
//! shadow: node-1 reads "hello" from inmemory
//! flipped: node-1 reads "hello" from memberlist
//! sealed: node-1 reads "hello" from memberlist
//! finished: node-1 reads "hello" from memberlist
//! ```
//!
//! An in-memory store stands in for Consul or etcd. Read `docs/migration.md` before you migrate a real fleet: it covers
//! the restarts before and after these steps, and the disks that values need once the old store is sealed.

use std::convert::Infallible;
use std::time::Duration;

use annulus::config::{RingConfig, StoreKind};
use annulus::kv::LwwMap;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::stores::memory::Memory;
use annulus::{Config, Node};
use anyhow::{Context, ensure};

type Texts = LwwMap<String>;

async fn start(id: &str, seed: Option<&Node>, old_store: &Memory) -> anyhow::Result<Node> {
    let config = Config::builder(id)
        .address(format!("{id}:9095"))
        .bind("127.0.0.1".parse()?, 0)
        .join_members(seed.and_then(Node::gossip_addr).map(|address| address.to_string()))
        // For Consul, use `StoreKind::Consul` and add `.consul_host("consul:8500")`.
        .multi(StoreKind::InMemory, StoreKind::Memberlist)
        .with(|config| config.migration.enabled = true)
        // These two timers only shorten the example. Keep their defaults in production.
        .ring_with(RingConfig::named("ingester").with(|ring| ring.heartbeat_period = Duration::from_secs(1)))
        .with(|config| config.migration.steady_for = Duration::from_secs(1))
        .build()?;
    // A migration copies the values under the registered prefixes.
    Ok(Node::builder(config).memory_store(old_store.clone()).values::<Texts>("texts/").start().await?)
}

/// Leads all nodes to a stage. Each step on the way waits until it is safe.
async fn lead(leader: &Node, goal: Stage) -> anyhow::Result<()> {
    leader.guide_strict(GuideOrder::to(goal)).await?;
    while leader.guide_status().await.is_some_and(|status| status.leads) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // The leader gives up if a step stays blocked. Its log has the reason.
    ensure!(leader.stage() == Some(goal), "the fleet did not reach {goal}: {:#?}", leader.guide_log());
    Ok(())
}

async fn show(node: &Node) -> anyhow::Result<()> {
    let stage = node.stage().context("the node has only one store")?;
    let texts = node.kv::<Texts>("texts/").get("en").await?.unwrap_or_default();
    let greeting = texts.get("greeting").context("the greeting is missing")?;
    println!("{stage}: {} reads {greeting:?} from {}", node.id(), node.primary_store());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let old_store = Memory::default();
    let first = start("node-1", None, &old_store).await?;
    let second = start("node-2", Some(&first), &old_store).await?;
    let third = start("node-3", Some(&first), &old_store).await?;
    first.ring("ingester").context("the ring is not configured")?.wait_for_instances(3).await?;

    let greet = |texts: &mut Texts| {
        texts.insert(third.now(), "greeting", "hello".to_owned());
        Ok::<_, Infallible>(())
    };
    third.kv::<Texts>("texts/").update("en", greet).await?;
    show(&first).await?;

    // Write both stores, read gossip, stop writing the old store, and finish. You can roll back until the seal.
    for goal in [Stage::Shadow, Stage::Flipped, Stage::Sealed, Stage::Clean] {
        lead(&first, goal).await?;
        show(&first).await?;
    }
    tokio::join!(first.leave(), second.leave(), third.leave());
    Ok(())
}

//! Defines a custom mergeable value: two nodes share the peak load of each zone.
//!
//! ```text
//! cargo run --example own_value
//! one sees {"zone-a": 70}
//! two sees {"zone-a": 70, "zone-b": 90}
//! ```

#![allow(clippy::disallowed_methods, reason = "an application may use the system clock")]

use std::collections::BTreeMap;

use annulus::clock::Now;
use annulus::kv::{Mergeable, laws};
use annulus::{Config, Node, config::StoreKind, stores::memory::Memory};
use serde::{Deserialize, Serialize};

/// The peak load by zone. A merge keeps the higher number, so the order of updates does not matter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Peaks(BTreeMap<String, u64>);

impl Mergeable for Peaks {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        let news = other.delta(Some(self), now)?;
        self.0.extend(news.0.clone());
        Some(news)
    }

    fn delta(&self, base: Option<&Self>, _: Now) -> Option<Self> {
        let mut higher = self.0.clone();
        higher.retain(|zone, load| base.and_then(|base| base.0.get(zone)) < Some(load));
        (!higher.is_empty()).then_some(Self(higher))
    }

    fn content(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Optional. It lets gossip repair a large value by sending only the entries that differ.
    fn part(&self, zones: &[&str]) -> Option<Self> {
        Some(Self(zones.iter().filter_map(|zone| Some((zone.to_string(), *self.0.get(*zone)?))).collect()))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    // Run this check in your own tests. A type that breaks a merge law can appear to work while its copies diverge.
    laws::check(&[1, 2].map(|load| Peaks([("zone-a".to_owned(), load)].into())), Now::read())?;

    let memory = Memory::default();
    for (id, zone, load) in [("one", "zone-a", 70), ("two", "zone-b", 90)] {
        let config = Config::builder(id).store(StoreKind::InMemory).build()?;
        let node = Node::builder(config).memory_store(memory.clone()).values::<Peaks>("peaks/").start().await?;
        let peaks = node.kv::<Peaks>("peaks/");
        let saw = |all: &mut Peaks| {
            all.0.insert(zone.to_owned(), load);
            Ok::<_, std::convert::Infallible>(())
        };
        peaks.update("load", saw).await?;
        println!("{id} sees {:?}", peaks.get("load").await?.unwrap_or_default().0);
        node.leave().await;
    }
    Ok(())
}

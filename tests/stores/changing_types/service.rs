//! Two versions of a service, whose value holds its entries in every built-in container.

use std::net::IpAddr;

use annulus::clock::Now;
use annulus::kv::{CasOutcome, LwwMap, LwwRegister, LwwValue, MergeMap, Mergeable, StoreError};
use annulus::{Node, NodeBuilder};
use serde::{Deserialize, Serialize};

pub(super) const PREFIX: &str = "rules/";
pub(super) const NAME: &str = "all";
pub(super) const KEY: &str = "rules/all";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum Old {
    Limit { rate: u32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum New {
    Limit {
        rate: u32,
        burst: Option<u32>,
    },
    Block,
    /// Serde cannot decode this variant.
    Allow {
        address: IpAddr,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Flattened<V> {
    #[serde(flatten)]
    map: LwwMap<V>,
}

impl<V> Default for Flattened<V> {
    fn default() -> Self {
        Self { map: LwwMap::new() }
    }
}

impl<V: LwwValue> Mergeable for Flattened<V> {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        self.map.join(&other.map, now).map(|map| Self { map })
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        self.map.delta(base.map(|base| &base.map), now).map(|map| Self { map })
    }

    fn content(&self) -> Vec<String> {
        self.map.content()
    }

    fn remove_tombstones(&mut self, before: Option<i64>) -> usize {
        self.map.remove_tombstones(before)
    }
}

/// Each rule is stored three times.
pub(super) type Rules<V> = (MergeMap<LwwRegister<V>>, (LwwMap<V>, Flattened<V>));

pub(super) fn register(builder: NodeBuilder, is_new: bool) -> NodeBuilder {
    if is_new { builder.values::<Rules<New>>(PREFIX) } else { builder.values::<Rules<Old>>(PREFIX) }
}

pub(super) fn insert<V: LwwValue>((nested, (plain, flattened)): &mut Rules<V>, now: Now, name: &str, rule: &V) {
    nested.update(name, |register| register.set(now, rule.clone()));
    plain.insert(now, name, rule.clone());
    flattened.map.insert(now, name, rule.clone());
}

pub(super) async fn update<V: LwwValue>(
    node: &Node,
    change: impl Fn(&mut Rules<V>) + Sync,
) -> Result<CasOutcome, StoreError> {
    let change = |rules: Option<Rules<V>>| {
        let mut rules = rules.unwrap_or_default();
        change(&mut rules);
        Ok(Some(rules))
    };
    node.kv(PREFIX).cas(NAME, change).await
}

pub(super) async fn put<V: LwwValue>(node: &Node, name: &str, rule: V) -> Result<CasOutcome, StoreError> {
    update(node, |rules| insert(rules, node.now(), name, &rule)).await
}

pub(super) async fn remove<V: LwwValue>(node: &Node, name: &str) {
    let change = |(nested, (plain, flattened)): &mut Rules<V>| {
        nested.update(name, |register| _ = register.clear(node.now()));
        plain.remove(node.now(), name);
        flattened.map.remove(node.now(), name);
    };
    update(node, change).await.unwrap();
}

/// Returns the rules in the order of their names, and checks that all containers agree.
pub(super) async fn read<V: LwwValue>(node: &Node) -> Result<Vec<V>, StoreError> {
    let (nested, (plain, flattened)) = node.kv::<Rules<V>>(PREFIX).get(NAME).await?.unwrap_or_default();
    assert!(plain.iter().eq(flattened.map.iter()), "{plain:?}, {flattened:?}");
    assert!(
        plain.iter().eq(nested.iter().filter_map(|(name, rule)| Some((name, rule.get()?)))),
        "{plain:?}, {nested:?}"
    );
    Ok(plain.iter().map(|(_, rule)| rule.clone()).collect())
}

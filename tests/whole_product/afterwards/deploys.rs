//! A deploy adds a field and an enum variant to a type, and is rolled back. Both versions write meanwhile.

use std::collections::BTreeMap;

use annulus::kv::{LwwMap, LwwValue, StoreError, StoreKind};
use annulus::{Node, NodeBuilder, ProblemCode};
use anyhow::{Result, ensure};
use rand::RngExt as _;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use serde::{Deserialize, Serialize};

use crate::fleet::{NODES, Stores};
use crate::history::TRANSIT;
use crate::world::World;

const PREFIX: &str = "app/plans/";
/// The new version writes its field to this key.
const FIELDS: &str = "fields";
/// The new version writes its variant to this key.
const VARIANTS: &str = "variants";

/// A version of the application.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Version {
    Old,
    New,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum OldPlan {
    Limited { rate: u32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Plan {
    Limited { rate: u32, burst: Option<u32> },
    Unlimited,
}

impl Plan {
    fn to_old(&self) -> Option<OldPlan> {
        match *self {
            Self::Limited { rate, .. } => Some(OldPlan::Limited { rate }),
            Self::Unlimited => None,
        }
    }
}

pub(crate) fn register(builder: NodeBuilder, version: Option<Version>) -> NodeBuilder {
    match version {
        Some(Version::Old) => builder.values::<LwwMap<OldPlan>>(PREFIX),
        Some(Version::New) => builder.values::<LwwMap<Plan>>(PREFIX),
        None => builder,
    }
}

struct Deploys<'a> {
    world: &'a mut World,
    versions: [Version; NODES],
    /// The acknowledged entries of each key.
    expected: BTreeMap<&'static str, BTreeMap<String, Plan>>,
}

pub(super) fn run(world: &mut World) -> Result<()> {
    let mut canaries: Vec<usize> = (0..NODES).collect();
    canaries.shuffle(&mut world.rng);
    canaries.truncate(world.rng.random_range(1..=NODES));

    let expected = [FIELDS, VARIANTS].map(|key| (key, BTreeMap::new())).into();
    let mut deploys = Deploys { world, versions: [Version::Old; NODES], expected };
    // The first read registers the type.
    deploys.check()?;

    for version in [Version::New, Version::Old] {
        canaries.iter().try_for_each(|&number| deploys.deploy(number, version))?;
    }
    // A second attempt finds everything that the first one wrote.
    deploys.deploy(canaries[0], Version::New)?;

    world.fleet.cluster.run(world.node(0).store().delete(&format!("{PREFIX}{VARIANTS}")))?;
    world.until("the problem has ended", |world| !world.fleet.nodes().any(|node| has_problem(world, node)))
}

impl Deploys<'_> {
    fn deploy(&mut self, number: usize, version: Version) -> Result<()> {
        self.versions[number] = version;
        self.world.fleet.deployment.version.set(Some(version));
        self.world.redeploy(number, Stores::New)?;

        for writer in 0..NODES {
            self.write(writer, FIELDS)?;
            self.write(writer, VARIANTS)?;
            self.world.fleet.cluster.advance(TRANSIT);
        }
        self.check()
    }

    /// Adds an entry, and sometimes removes another.
    fn write(&mut self, number: usize, key: &'static str) -> Result<()> {
        let rng = &mut self.world.rng;
        let removed = self.expected[key].keys().choose(rng).filter(|_| rng.random_bool(0.3)).cloned();
        let rate: u32 = rng.random();
        let name = rate.to_string();
        let plan = match self.versions[number] {
            Version::Old => Plan::Limited { rate, burst: None },
            Version::New if key == FIELDS => Plan::Limited { rate, burst: Some(rate / 2) },
            Version::New => Plan::Unlimited,
        };

        let result = match self.versions[number] {
            Version::Old => self.update(number, key, &name, &OldPlan::Limited { rate }, removed.as_deref()),
            Version::New => self.update(number, key, &name, &plan, removed.as_deref()),
        };
        if self.accepted(number, key, result)?.is_some() {
            let entries = self.expected.entry(key).or_default();
            entries.retain(|name, _| Some(name) != removed.as_ref());
            entries.insert(name, plan);
        }
        Ok(())
    }

    fn update<V: LwwValue>(
        &self,
        number: usize,
        key: &str,
        name: &str,
        plan: &V,
        removed: Option<&str>,
    ) -> Result<(), StoreError> {
        let node = self.world.node(number);
        let change = |map: Option<LwwMap<V>>| {
            let mut map = map.unwrap_or_default();
            map.insert(node.now(), name, plan.clone());
            removed.and_then(|name| map.remove(node.now(), name));
            Ok(Some(map))
        };
        self.world.fleet.cluster.run(async { node.kv(PREFIX).cas(key, change).await.map(drop) })
    }

    fn check(&self) -> Result<()> {
        for (number, node) in self.world.fleet.nodes().enumerate() {
            for key in [FIELDS, VARIANTS] {
                match self.versions[number] {
                    Version::Old => self.check_read(number, key, Plan::to_old)?,
                    Version::New => self.check_read(number, key, |plan| Some(plan.clone()))?,
                }
            }
            let expected = self.uses_gossip() && self.has_undecodable(number, VARIANTS);
            ensure!(has_problem(self.world, node) == expected, "node-{number} should report a problem: {expected}");
        }
        Ok(())
    }

    fn check_read<V: LwwValue>(&self, number: usize, key: &str, view: fn(&Plan) -> Option<V>) -> Result<()> {
        let node = self.world.node(number);
        let result = self.world.fleet.cluster.run(async { node.kv::<LwwMap<V>>(PREFIX).get(key).await });
        let Some(map) = self.accepted(number, key, result)? else { return Ok(()) };

        let seen: Vec<_> = map.iter().flat_map(LwwMap::iter).map(|(name, plan)| (name, plan.clone())).collect();
        let expected: Vec<_> =
            self.expected[key].iter().filter_map(|(name, plan)| Some((&**name, view(plan)?))).collect();
        ensure!(seen == expected, "node-{number} reads {seen:?} from {key}, instead of {expected:?}");
        Ok(())
    }

    /// Checks that a request fails exactly if it meets an undecodable entry in a server.
    fn accepted<T>(&self, number: usize, key: &str, result: Result<T, StoreError>) -> Result<Option<T>> {
        if self.uses_gossip() || !self.has_undecodable(number, key) {
            return Ok(Some(result?));
        }
        ensure!(matches!(result, Err(StoreError::Decode { .. })), "node-{number} hides an entry of {key}");
        Ok(None)
    }

    fn has_undecodable(&self, number: usize, key: &str) -> bool {
        self.versions[number] == Version::Old && self.expected[key].values().any(|plan| plan.to_old().is_none())
    }

    fn uses_gossip(&self) -> bool {
        self.world.setup.new == StoreKind::Memberlist
    }
}

fn has_problem(world: &World, node: &Node) -> bool {
    let problems = world.fleet.cluster.run(async { node.problems() });
    problems.iter().any(|problem| problem.code == ProblemCode::UndecodableEntry.as_str())
}

//! Validation of the `partition_rings` section.

use std::collections::HashSet;

use annulus_core::ring::MergeStrategy;

use super::Problems;
use super::rings::name_and_key;
use crate::config::Config;

pub(super) fn problems(config: &Config, found: &mut Problems) {
    let mut names = HashSet::new();
    for (index, ring) in config.partition_rings.iter().enumerate() {
        let at = |key: &str| format!("partition_rings[{index}].{key}");
        name_and_key(config, (&ring.name, &ring.key), &mut names, &at, found);
        let others = config.rings.iter().map(|ring| &ring.key);
        let others = others.chain(config.partition_rings.iter().take(index).map(|ring| &ring.key));
        found.check(
            !others.into_iter().any(|other| *other == ring.key),
            &at("key"),
            "is already used by another ring; give each its own key",
        );
        if ring.join
            && let Err(reason) = ring.numbers(&config.node.id)
        {
            found.add(at("partitions"), reason);
        }
        if !ring.instance_ring.is_empty() && ring.instances(config).is_none() {
            found.add(at("instance_ring"), format!("there is no ring named `{}` among rings", ring.instance_ring));
        }
        found.check(
            ring.merge_strategy == MergeStrategy::Lattice || !config.kv.is_multi(),
            &at("merge_strategy"),
            "dskit cannot be used with kv.store multi, because its result depends on the order of updates; use lattice",
        );
    }
}

//! The `partition_rings` section.
//!
//! Key names follow Mimir's `ingester.partition_ring`.

use std::time::Duration;

use annulus_core::ring::MergeStrategy;
use annulus_core::ring::name::RingName;
use annulus_core::ring::tokens::SPREAD_INSTANCES;

use crate::config::Config;
use crate::config::schema::section;
use crate::config::spread_minimizing::numbered;
use crate::config::units;

const DEFAULT_KEY: &str = "ingester-partitions";

section! {
    /// An item of the `partition_rings` list: a partition ring that this node reads and optionally owns partitions in.
    pub struct PartitionRingConfig {
        /// Name of the ring in the library API, pages and metrics. Required, and must be unique.
        pub name: String,
        /// Key of the ring in the store, after kv.prefix. If this is not written, the node refuses a stored ring that
        /// has another name. Mimir uses ingester-partitions.
        pub key: String = DEFAULT_KEY.to_owned(),
        /// Name of the ring whose instances own the partitions. Empty uses the first item of rings.
        pub instance_ring: String,
        /// Register this node as a partition owner. If false, the node only reads the ring.
        pub join: bool = true,
        /// IDs of the partitions that this node owns. Empty uses the number at the end of node.id.
        pub partitions: Vec<u32>,
        /// Allow a node to own several partitions. Must be the same on every node.
        pub multi_partition_ownership: bool,
        /// Owners that a partition needs before it accepts writes. Higher values give a new partition more redundancy,
        /// but it stays PENDING until they have all registered.
        pub min_partition_owners_count: u32 = 1,
        /// How long a partition must have had those owners before it accepts writes. Higher values give readers more
        /// time to see the owners but slow scaling up.
        #[serde(with = "units::duration")]
        pub min_partition_owners_duration: Duration = Duration::from_secs(10),
        /// How long an INACTIVE partition without owners is kept. Set it longer than the longest read lookback, or
        /// reads miss its data. 0s keeps it forever.
        #[serde(with = "units::duration")]
        pub delete_inactive_partition_after: Duration = Duration::from_secs(13 * 3600),
        /// Remove this node as an owner at shutdown. Enable it only if the node will not return.
        pub remove_owner_on_shutdown: bool,
        /// How ring updates are merged. lattice gives the same result in any order. dskit matches dskit's merge
        /// exactly, and cannot be used with kv.store multi.
        pub merge_strategy: MergeStrategy = MergeStrategy::Lattice,
    }
}

impl PartitionRingConfig {
    /// Creates a partition ring configuration with the given name and default settings.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Returns the name that the node compares with the stored ring's, or `None` if the key is not the default.
    pub(crate) fn checked_name(&self, config: &Config) -> Option<RingName> {
        let index = config.partition_rings.iter().position(|ring| ring.name == self.name)?;
        let is_written = config.choices.contains(&format!("partition_rings[{index}].key"));
        (self.key == DEFAULT_KEY).then(|| RingName::new(&self.name, is_written))
    }

    /// Returns the partitions owned by the node with this ID, or the reason why the settings are invalid.
    pub(crate) fn numbers(&self, id: &str) -> Result<Vec<i32>, String> {
        let number = |number: u32| i32::try_from(number).ok().filter(|_| number < SPREAD_INSTANCES);
        if self.partitions.is_empty() {
            let own = numbered(id).and_then(|(_, own)| number(own)).ok_or_else(|| {
                format!(
                    "is empty, and node.id ({id}) does not end with a hyphen and a number below {SPREAD_INSTANCES}; \
                     list the partitions, or set join: false"
                )
            })?;
            return Ok(vec![own]);
        }
        let wrong = |one: u32| format!("contains {one}, but partition IDs must be below {SPREAD_INSTANCES}");
        let numbers = self.partitions.iter().map(|one| number(*one).ok_or_else(|| wrong(*one)));
        let mut numbers: Vec<i32> = numbers.collect::<Result<_, _>>()?;
        numbers.sort_unstable();
        numbers.dedup();
        match numbers.len() {
            2.. if !self.multi_partition_ownership => {
                Err("lists several partitions; set multi_partition_ownership on every node".to_owned())
            }
            _ => Ok(numbers),
        }
    }

    /// Returns the name of the ring whose instances own the partitions.
    pub(crate) fn instances<'a>(&'a self, config: &'a Config) -> Option<&'a str> {
        match self.instance_ring.as_str() {
            "" => config.rings.first().map(|ring| ring.name.as_str()),
            name => config.ring(name).map(|ring| ring.name.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_come_from_the_config_or_the_instance_id_suffix() {
        let of = |id: &str, partitions: &[u32], several| {
            let partitions = partitions.to_vec();
            let config = PartitionRingConfig {
                partitions,
                multi_partition_ownership: several,
                ..PartitionRingConfig::default()
            };
            config.numbers(id).ok()
        };
        assert_eq!(of("ingester-zone-a-7", &[], false), Some(vec![7]));
        assert_eq!(of("ingester", &[], false), None);
        assert_eq!(of("ingester-10000", &[], false), None);
        assert_eq!(of("x", &[3], false), Some(vec![3]));
        assert_eq!(of("x", &[3, 1, 3], true), Some(vec![1, 3]));
        assert_eq!(of("x", &[3, 1], false), None);
        assert_eq!(of("x", &[10_000], false), None);
    }
}

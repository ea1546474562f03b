//! Tests of hash rings and partition rings.

#[cfg(feature = "slow")]
mod balance;
mod cortex;
mod data_in_place;
mod fleet_faults;
mod hand_over;
mod hand_over_calls;
mod instance_problems;
mod leaves;
mod lookups;
mod names;
mod operations;
mod partition_clocks;
mod partition_owners;
mod partition_vectors;
mod past_faults;
mod range_changes;
mod readers;
mod restarts;
mod routing;
mod vectors;
mod verdict;
mod wrong_settings;

//! Tests of hash rings and partition rings.

mod balance;
mod cortex;
mod fleet_faults;
mod hand_over;
mod instance_problems;
mod lookups;
mod operations;
mod partition_owners;
mod partition_vectors;
mod range_changes;
mod restarts;
mod routing;
mod transfers;
mod vectors;
mod verdict;
mod wrong_settings;

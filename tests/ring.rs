//! Tests of hash rings and partition rings.

mod balance;
mod cortex;
mod fleet_faults;
mod hand_over;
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
mod restarts;
mod routing;
mod transfers;
mod vectors;
mod verdict;
mod wrong_settings;

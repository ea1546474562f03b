//! Tests of hash rings and partition rings.

mod balance;
mod hand_over;
mod instance_problems;
mod operations;
mod partition_vectors;
mod range_changes;
mod routing;
mod vectors;
mod verdict;

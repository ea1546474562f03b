//! Tests of a whole node: its lifecycle, and its resilience to crashes, load and application code.

mod application_code;
mod catch_up;
mod chaos;
mod file_locks;
mod large_workloads;
mod lifecycle;
mod problem_codes;
mod test_cluster;
mod values_lost;
mod virtual_time;

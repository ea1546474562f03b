//! Tests of clusters shared with memberlist, Serf, Alertmanager and dskit.

mod alertmanager;
mod batch;
mod churn;
mod dskit;
mod dskit_fleet;
mod dskit_ring;
mod matrix;
mod memberlist;
mod metrics;
mod partitions;
mod propagation_tracker;
mod serf;
mod tls;
mod upstream_scenarios;
mod whole_nodes;
mod zones;

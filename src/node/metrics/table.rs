//! The metric tables, one for each part of a node. Metrics that also exist in dskit keep dskit's names, so that
//! existing dashboards and alerts work.

#[cfg(feature = "messages")]
mod instances;
mod members;
#[cfg(feature = "messages")]
mod messages;
mod migration;
mod node;
mod rings;
#[cfg(feature = "messages")]
mod rows;
#[cfg(feature = "sharding")]
mod shards;
mod store;
mod transport;

use prometheus_client::metrics::MetricType;

use super::view::NodeView;
use super::{Metric, Sample};

type Read = fn(&NodeView<'_>) -> Option<Vec<Sample>>;

const fn gauge(name: &'static str, help: &'static str, labels: &'static [&'static str], read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Gauge, labels, read }
}

/// The encoder appends `_total` to the name.
const fn counter(name: &'static str, help: &'static str, labels: &'static [&'static str], read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Counter, labels, read }
}

/// A counter whose dskit name lacks `_total`. `OpenMetrics` does not allow that, so its type is `unknown` there.
const fn bare_counter(name: &'static str, help: &'static str, labels: &'static [&'static str], read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Unknown, labels, read }
}

const fn histogram(name: &'static str, help: &'static str, labels: &'static [&'static str], read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Histogram, labels, read }
}

/// Returns every metric of a node, in page order.
pub(super) fn all() -> impl Iterator<Item = &'static Metric> {
    let tables = [
        members::METRICS,
        store::METRICS,
        transport::METRICS,
        rings::METRICS,
        #[cfg(feature = "sharding")]
        shards::METRICS,
        #[cfg(feature = "messages")]
        messages::METRICS,
        #[cfg(feature = "messages")]
        instances::METRICS,
        #[cfg(feature = "messages")]
        rows::METRICS,
        migration::METRICS,
        node::METRICS,
    ];
    tables.into_iter().flatten()
}

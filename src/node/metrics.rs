//! A node's metrics. Each metric is a table row that is evaluated against the published snapshots at scrape time.
//!
//! To add a metric, add a row to a file in [`table`]. [`view`] provides the data. Only durations are recorded as they
//! happen, in a [`Histogram`](crate::histogram::Histogram). `docs/reference/metrics.md` is generated from these tables,
//! the list of dskit's metrics in `upstream.rs` and the warning signs in `advice.rs`.

#[cfg(test)]
mod advice;
mod exposition;
mod process;
#[cfg(test)]
mod reference;
mod table;
#[cfg(test)]
mod upstream;
mod view;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use self::exposition::write_text_format;
pub use self::exposition::{Exposition, MetricsFormat};
use self::view::NodeView;
use super::Node;
use crate::actors::system::System;
use crate::histogram::HistogramSnapshot;

/// The definition of one metric.
struct Metric {
    /// The name without the `_total` suffix, which the encoder adds to counters.
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    labels: &'static [&'static str],
    /// Returns `None` if the metric does not apply to this node.
    read: fn(&NodeView<'_>) -> Option<Vec<Sample>>,
}

/// One time series of a metric.
#[derive(Debug)]
struct Sample {
    /// One value for each of the metric's labels.
    labels: Vec<String>,
    value: Value,
}

#[derive(Clone, Debug)]
enum Value {
    Integer(i64),
    Float(f64),
    Histogram(HistogramSnapshot),
}

impl Node {
    /// Returns the node's metrics as a complete OpenMetrics page.
    #[must_use]
    pub fn metrics(&self) -> String {
        let mut page = String::new();
        // Writing into a string cannot fail.
        let _ = self.encode_metrics(&mut page, self.own_page(MetricsFormat::OpenMetrics));
        page + MetricsFormat::OpenMetrics.end()
    }

    /// Returns the options for the node's own `/metrics` page.
    pub(crate) fn own_page(&self, format: MetricsFormat) -> Exposition<'_> {
        Exposition { grafana_prefix: &self.config().http.metrics_prefix, process: true, ..format.into() }
    }

    /// Writes the node's metrics for inclusion in the application's own metrics page.
    ///
    /// The caller must write [`MetricsFormat::end`] after the last metric on the page.
    ///
    /// ```
    /// # use annulus::{Exposition, MetricsFormat, Node};
    /// # fn example(node: &Node) -> Result<String, std::fmt::Error> {
    /// let mut page = String::from("# TYPE my_requests counter\nmy_requests_total 5\n");
    /// node.encode_metrics(&mut page, Exposition { prefix: "my_", ..MetricsFormat::OpenMetrics.into() })?;
    /// page += MetricsFormat::OpenMetrics.end();
    /// # Ok(page) }
    /// ```
    ///
    /// # Errors
    /// Returns any error from `writer`.
    pub fn encode_metrics<'a>(
        &self,
        writer: &mut impl std::fmt::Write,
        exposition: impl Into<Exposition<'a>>,
    ) -> std::fmt::Result {
        write(&self.system, writer, exposition.into())
    }

    /// Returns a collector to register in the application's `prometheus-client` registry.
    #[must_use]
    pub fn collector(&self) -> NodeCollector {
        NodeCollector(self.clone())
    }
}

/// Writes all metrics of a node, without the end-of-page marker.
fn write(system: &System, writer: &mut impl fmt::Write, exposition: Exposition<'_>) -> fmt::Result {
    let mut page = String::new();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Page::of(system, &exposition)));
    encode_registry(&mut page, &registry)?;
    match exposition.format {
        MetricsFormat::OpenMetrics => writer.write_str(&page),
        MetricsFormat::Text => write_text_format(&page, writer),
    }
}

/// A `prometheus-client` collector for a node's metrics, returned by [`Node::collector`].
///
/// The metrics are read each time the registry is encoded. To add a prefix, use [`Registry::sub_registry_with_prefix`].
#[derive(Clone)]
pub struct NodeCollector(Node);

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeCollector").field(&self.0.id()).finish()
    }
}

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        Page::of(&self.0.system, &Exposition::default()).encode(encoder)
    }
}

/// The metrics collected for one scrape.
struct Page(Vec<Family>);

/// A metric with its samples and its prefixed name.
struct Family {
    name: String,
    metric: &'static Metric,
    samples: Vec<Sample>,
}

impl Page {
    fn of(system: &System, exposition: &Exposition<'_>) -> Self {
        let view = NodeView::of(system);
        let process = process::METRICS.iter().filter(|_| exposition.process);
        let family = |metric: &'static Metric| {
            Some(Family { name: exposition.name(metric.name), metric, samples: (metric.read)(&view)? })
        };
        Self(table::all().chain(process).filter_map(family).collect())
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter().map(|family| (&family.name, &family.samples))).finish()
    }
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, metric, samples } in &self.0 {
            let help = format!("{}.", metric.help);
            let mut lines = encoder.encode_descriptor(name, &help, None, metric.kind)?;
            for Sample { labels, value } in samples {
                let labels: Vec<(&str, &str)> =
                    metric.labels.iter().copied().zip(labels.iter().map(String::as_str)).collect();
                match labels.is_empty() {
                    true => value.encode(metric.kind, &mut lines)?,
                    false => value.encode(metric.kind, &mut lines.encode_family(&labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, kind: MetricType, line: &mut MetricEncoder<'_>) -> fmt::Result {
        match (kind, self) {
            (MetricType::Counter, Self::Integer(value)) => {
                line.encode_counter::<NoLabelSet, u64, u64>(&value.unsigned_abs(), None)
            }
            (MetricType::Counter, Self::Float(value)) => line.encode_counter::<NoLabelSet, f64, u64>(value, None),
            (_, Self::Integer(value)) => line.encode_gauge(value),
            (_, Self::Float(value)) => line.encode_gauge(value),
            (_, Self::Histogram(HistogramSnapshot { buckets, sum, count })) => {
                line.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
            }
        }
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(i64::try_from(value).unwrap_or(i64::MAX))
    }
}

impl From<u32> for Value {
    fn from(value: u32) -> Self {
        Self::Integer(value.into())
    }
}

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::Integer(i64::try_from(value).unwrap_or(i64::MAX))
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<&AtomicU64> for Value {
    fn from(counter: &AtomicU64) -> Self {
        counter.load(Ordering::Relaxed).into()
    }
}

impl From<HistogramSnapshot> for Value {
    fn from(spread: HistogramSnapshot) -> Self {
        Self::Histogram(spread)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

//! Prints the results as Markdown tables, with one column per ring size.

use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::measure::table::Table;
use serde_json::Value;

use crate::Size;
use crate::instructions::Counts;

/// The figures of one ring size, with one JSON object per round.
pub(crate) struct Measured {
    pub(crate) size: Size,
    pub(crate) annulus: Vec<Value>,
    /// Empty if dskit was left out.
    pub(crate) dskit: Vec<Value>,
}

/// A call's figure, its title, and the title of dskit's equivalent.
type Row = (&'static str, &'static str, Option<&'static str>);

const LOOKUPS: &[Row] = &[
    ("get", "`RingHandle::get`", Some("dskit `Get`")),
    ("owner", "`RingHandle::owner`", None),
    ("view", "`RingView::get`", None),
    ("shard_known", "`RingHandle::shuffle_shard`, cached", Some("dskit `ShuffleShard`, cached")),
    ("tenant_get", "`shuffle_shard(tenant, 15).get(key)`, 1,000 tenants", Some("dskit `ShuffleShard` and `Get`")),
    ("shard_get", "`Shard::get` in one held shard", Some("dskit `Get` in one held shard")),
    ("partition_get", "`PartitionRingHandle::partition_for_key`", Some("dskit `ActivePartitionForKey`")),
    (
        "partition_shard_known",
        "`PartitionRingHandle::shuffle_shard`, cached",
        Some("dskit `ShuffleShard` of partitions, cached"),
    ),
];

const SINGLE_OWNER: &[Row] = &[
    ("hashed_owner", "`key_hash` and `RingHandle::owner`", None),
    ("hashed_view", "`key_hash` and `RingView::owner`", None),
    ("hashring", "`hashring`", None),
    ("ketama", "`pingora-ketama`", None),
];

/// The figure of an operation on a snapshot, dskit's figure for the same work, and the title.
const OPERATIONS: &[(&str, &str, &str)] = &[
    ("replicas", "get", "`Snapshot::replicas`, independent keys"),
    ("get_chained", "get_chained", "`Snapshot::replicas`, dependent keys"),
    ("get_each", "get", "`Snapshot::replicas_of_each`, per key in calls of 100"),
    ("healthy_set", "healthy_set", "`Snapshot::get_all`"),
    ("batch_100", "batch_100", "Quorum batch of 100 keys"),
    ("batch_5000", "batch_5000", "Quorum batch of 5,000 keys"),
    ("few_tenants", "few_tenants", "Lookup in the shard of a random tenant, of 1,000"),
    ("many_tenants", "many_tenants", "The same of 20,000 tenants, or 10,000 with 512 tokens"),
    ("shard_chosen", "shard_chosen", "Computing a shard of instances"),
    ("partition_shard_chosen", "partition_shard_chosen", "Computing a shard of partitions"),
    ("changed", "changed", "New snapshot after an instance joins or leaves"),
    ("heartbeat", "heartbeat", "New snapshot after a heartbeat"),
];

/// The ring size of the README's figures. It fits in a core's cache, so its times depend least on other load.
const HEADLINE: Size = Size { instances: 60, tokens: 128 };

impl Measured {
    fn head(&self) -> String {
        let Size { instances, tokens } = self.size;
        let instances = if instances < 1000 { instances.to_string() } else { digits(instances as f64) };
        format!("{instances} × {tokens}")
    }

    /// Formats a time, followed by how many times as long dskit took, if that was measured.
    fn compared(&self, figure: &str, dskit_figure: &str) -> String {
        let annulus = Samples::field(&self.annulus, figure);
        let dskit = Samples::field(&self.dskit, dskit_figure);
        match dskit.median() {
            Some(_) => format!("{}, **{}×**", annulus.time(), dskit.ratio_to(&annulus)),
            None => annulus.time(),
        }
    }
}

pub(crate) fn print(sizes: &[Measured], counts: &Counts, rounds: u32) {
    let mut lookups = calls("ring-lookups", LOOKUPS, sizes, counts);
    if let Some(size) = sizes.iter().find(|measured| measured.size == HEADLINE) {
        lookups.headline("lookup-annulus", &Samples::field(&size.annulus, "get").time());
        lookups.headline("lookup-dskit", &Samples::field(&size.dskit, "get").time());
    }
    let single_owner = calls("ring-single-owner", SINGLE_OWNER, sizes, counts);
    for mut table in [lookups, threads(sizes), single_owner, operations(sizes)] {
        if sizes.iter().any(|size| size.dskit.is_empty()) {
            table.incomplete("dskit was not measured");
        }
        table.print(&format!("Median (range) of {rounds} rounds"));
    }
}

fn heads(first: &str, sizes: &[Measured]) -> Vec<String> {
    std::iter::once(first.to_owned()).chain(sizes.iter().map(Measured::head)).collect()
}

/// Returns a table of times on one thread, with instruction counts.
fn calls(name: &str, rows: &[Row], sizes: &[Measured], counts: &Counts) -> Table {
    let mut heads = heads("Call", sizes);
    heads.push(format!("Instructions, {}", sizes[0].head()));
    let mut table = Table::new(name, heads);
    let instructions = |count: Option<&f64>| count.map_or_else(|| "not measured".to_owned(), |count| digits(*count));
    for &(figure, title, dskit_title) in rows {
        let times = sizes.iter().map(|size| size.compared(figure, figure));
        table.row(title, times.chain([instructions(counts.rust.get(figure))]));
        if let Some(title) = dskit_title {
            let times = sizes.iter().map(|size| Samples::field(&size.dskit, figure).time());
            table.row(title, times.chain([instructions(counts.dskit.get(figure))]));
        }
    }
    table
}

/// Returns a table of the time per call on each of two threads, and of their combined throughput relative to one.
fn threads(sizes: &[Measured]) -> Table {
    let heads = sizes.iter().flat_map(|size| [size.head(), "Scaling".to_owned()]);
    let mut table = Table::new("ring-threads", std::iter::once("Call on two threads".to_owned()).chain(heads));
    let cells = |rounds: &[Value], figure: &str| {
        let samples = |suffix: &str| Samples::field(rounds, &format!("{figure}_{suffix}"));
        [samples("two_threads").time(), samples("scaling").plain()]
    };
    for &(figure, title, _) in LOOKUPS {
        table.row(title, sizes.iter().flat_map(|size| cells(&size.annulus, figure)));
    }
    table.row("dskit `Get`", sizes.iter().flat_map(|size| cells(&size.dskit, "get")));
    table
}

fn operations(sizes: &[Measured]) -> Table {
    let mut table = Table::new("ring-snapshots", heads("Operation", sizes));
    for &(figure, dskit_figure, title) in OPERATIONS {
        table.row(title, sizes.iter().map(|size| size.compared(figure, dskit_figure)));
    }
    table
}

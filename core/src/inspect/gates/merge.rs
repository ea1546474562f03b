//! The gate `merge`, which finds processes of different clusters among those that were queried.
//!
//! One cluster has one bucket. Seeds alone prove nothing: they may differ by zone or role, two clusters both list a
//! reused address, and one DNS name has different addresses in two namespaces. A directory's path may differ between
//! hosts, so it counts only if the seeds differ too.

use std::collections::{BTreeMap, BTreeSet};

use crate::inspect::advice::RELABEL;
use crate::inspect::check::{Check, MAX_GROUPS, list_names};
use crate::inspect::fleet::Fleet;
use crate::inspect::input::Storage;
use crate::inspect::report::GateReport;
use crate::migration::GateState::Closed;
use crate::migration::gates::MERGE;

/// The processes that have the same storage.
struct Group<'a> {
    storage: &'a Storage,
    names: Vec<&'a str>,
    /// The distinct values of `join_members`, except for the empty one.
    seed_lists: BTreeSet<&'a BTreeSet<String>>,
}

impl Group<'_> {
    fn is_apart_from(&self, other: &Self) -> bool {
        let has_buckets = !self.storage.is_directory && !other.storage.is_directory;
        let has_seeds = !self.seed_lists.is_empty() && !other.seed_lists.is_empty();
        has_buckets || (has_seeds && self.seed_lists.is_disjoint(&other.seed_lists))
    }

    fn describe(&self) -> String {
        let names = list_names(self.names.iter().copied());
        let seeds = list_names(self.seed_lists.iter().copied().flatten().map(String::as_str));
        format!("bucket {:.200}, join_members [{seeds}]: {names}", self.storage.location)
    }
}

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Option<GateReport> {
    if fleet.nodes.len() < 2 {
        return None;
    }
    let mut check = Check::of_fleet(MERGE);
    let groups = groups(fleet);
    let is_merged =
        groups.iter().enumerate().any(|(index, one)| groups[..index].iter().any(|other| one.is_apart_from(other)));
    if is_merged {
        // Only the operator knows which group is theirs, so none is blamed.
        check
            .fail(Closed, format!("the processes form {} groups, which appear to be different clusters", groups.len()));
        for message in groups.iter().take(MAX_GROUPS).map(Group::describe).chain(remedy(fleet)) {
            check.fail(Closed, message);
        }
    } else if groups.iter().all(|group| group.storage.is_directory) {
        let seed_lists = fleet.nodes.iter().map(|node| &node.process.gossip.seeds).filter(|seeds| !seeds.is_empty());
        if seed_lists.collect::<BTreeSet<_>>().len() > 1 {
            check.note(
                "join_members differs, and no bucket shows that the processes are one cluster. Check that".into(),
            );
        }
    }
    Some(check.finish("the buckets and seeds show no second cluster"))
}

/// Returns `true` if the gate blocks. Advice would then be derived from, and applied to, another cluster's processes.
pub(in crate::inspect) fn has_merged(gates: &[GateReport]) -> bool {
    gates.iter().any(|gate| gate.name == MERGE && gate.blocks())
}

fn groups<'a>(fleet: &Fleet<'a>) -> Vec<Group<'a>> {
    let mut groups = BTreeMap::new();
    for node in &fleet.nodes {
        let Some(storage) = &node.process.storage else { continue };
        let group =
            groups.entry(storage).or_insert_with(|| Group { storage, names: Vec::new(), seed_lists: BTreeSet::new() });
        group.names.push(node.name());
        if node.process.gossip.has_seeds() {
            group.seed_lists.insert(&node.process.gossip.seeds);
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    // A process without storage, such as a distributor, is listed if only one group has its seeds.
    for node in fleet.nodes.iter().filter(|node| node.process.storage.is_none()) {
        let mut matching = groups.iter_mut().filter(|group| group.seed_lists.contains(&node.process.gossip.seeds));
        if let Some(group) = matching.next().filter(|_| matching.next().is_none()) {
            group.names.push(node.name());
        }
    }
    groups
}

fn remedy(fleet: &Fleet<'_>) -> Vec<String> {
    let gossiping = fleet.nodes.iter().filter(|node| node.gossips());
    let labels: BTreeSet<_> = gossiping.map(|node| node.process.gossip.label.as_deref().unwrap_or_default()).collect();
    let separation = if labels.is_empty() {
        "give each cluster its own prefix or store"
    } else {
        "label only your own processes, then forget the other instances on each ring's page"
    };
    let next = if labels.len() == 1 && !labels.contains("") {
        format!("the groups share a label, so {RELABEL}")
    } else {
        "for the next YAML, pass only your own processes' URLs and --override others=REASON, without --http-port".into()
    };
    vec![separation.to_owned(), next, "if the groups are one cluster, use --override merge=REASON".to_owned()]
}

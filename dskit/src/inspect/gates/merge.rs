//! The gate `merge`, which finds processes of different clusters among those that were queried.
//!
//! One cluster has one bucket. Seeds alone prove nothing: they may differ by zone or role, two clusters both list a
//! reused address, and one DNS name has different addresses in two namespaces. A directory's path may differ between
//! hosts, and an object store's endpoint between zones, so those count only if the seeds differ too. So do labels
//! that reject each other: they are a typing error within one cluster, or the end of a merge between two.

use std::collections::{BTreeMap, BTreeSet};

use crate::inspect::check::{Check, MAX_GROUPS, RELABEL, group, list_names};
use crate::inspect::fleet::Fleet;
use crate::inspect::input::{GossipSettings, Storage};
use crate::inspect::matching::gossiping;
use crate::inspect::report::GateReport;
use annulus_core::migration::GateState::Closed;
use annulus_core::migration::gate_table::MERGE;
use annulus_core::wording::list_with;

const CHECK_CLUSTER: &str = "Check that the processes are one cluster";
const OVERRIDE: &str = "if the groups are one cluster, use --override merge=REASON";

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
        let buckets_differ = has_buckets && self.storage.location != other.storage.location;
        let has_seeds = !self.seed_lists.is_empty() && !other.seed_lists.is_empty();
        buckets_differ || (has_seeds && self.seed_lists.is_disjoint(&other.seed_lists))
    }

    fn describe(&self, groups: &[Self]) -> String {
        let location = &self.storage.location;
        let namesakes = groups.iter().filter(|other| other.storage.location == *location);
        let number = namesakes.clone().position(|other| other.storage == self.storage).unwrap_or_default() + 1;
        let server = if namesakes.count() > 1 { format!(" at endpoint {number}") } else { String::new() };
        let names = list_names(self.names.iter().copied());
        let seeds = list_names(self.seed_lists.iter().copied().flatten().map(String::as_str));
        format!("bucket {location:.200}{server}, join_members [{seeds}]: {names}")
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
    let descriptions = groups.iter().map(|group| group.describe(&groups));
    let seed_lists = by_seed_list(fleet);
    if is_merged {
        // Only the operator knows which group is theirs, so none is blamed.
        check
            .fail(Closed, format!("the processes form {} groups, which appear to be different clusters", groups.len()));
        for message in descriptions.take(MAX_GROUPS).chain(remedy(fleet)) {
            check.fail(Closed, message);
        }
    } else if seed_lists.len() > 1 {
        let lists = seed_lists.iter().map(|(seeds, names)| {
            format!("[{}] on {}", list_names(seeds.iter().map(String::as_str)), list_names(names.iter().copied()))
        });
        let difference = format!("join_members differs: {}", list_with(" and ", lists, MAX_GROUPS));
        if labels_follow_seeds(fleet) {
            check.fail(Closed, format!("{difference}. Their labels also keep them apart"));
            check.fail(Closed, "pass only your own processes' URLs, without --http-port".to_owned());
            check.fail(Closed, OVERRIDE.to_owned());
        } else {
            check.note(format!("{difference}. {CHECK_CLUSTER}"));
        }
    } else if groups.len() > 1 && groups.iter().any(|one| one.seed_lists.is_empty() && !one.storage.is_directory) {
        let groups = list_with(" and ", descriptions, MAX_GROUPS);
        check.note(format!("the storage differs, and there are no seeds to compare: {groups}. {CHECK_CLUSTER}"));
    }
    Some(check.finish("the storage and the seeds show no second cluster"))
}

/// Returns `true` if two label settings reject each other, and no value of `join_members` occurs with both.
fn labels_follow_seeds(fleet: &Fleet<'_>) -> bool {
    let mut by_label = BTreeMap::<_, Vec<&GossipSettings>>::new();
    for gossip in gossiping(fleet).iter().map(|node| &node.process.gossip).filter(|gossip| gossip.has_seeds()) {
        by_label.entry((gossip.sent_label(), gossip.verification_disabled)).or_default().push(gossip);
    }
    let share_seeds = |some: &[&GossipSettings], others: &[&GossipSettings]| {
        let seed_lists: BTreeSet<_> = some.iter().map(|gossip| &gossip.seeds).collect();
        others.iter().any(|gossip| seed_lists.contains(&gossip.seeds))
    };
    by_label.values().any(|some| {
        by_label.values().any(|others| !some[0].accepts(others[0].sent_label()) && !share_seeds(some, others))
    })
}

/// Returns the processes that have seeds, by their value of `join_members`.
pub(in crate::inspect) fn by_seed_list<'a>(fleet: &Fleet<'a>) -> BTreeMap<&'a BTreeSet<String>, Vec<&'a str>> {
    let nodes = fleet.nodes.iter().filter(|node| node.process.gossip.has_seeds());
    group(nodes.map(|node| (&node.process.gossip.seeds, node.name())))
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
    let labels: BTreeSet<_> = gossiping.map(|node| node.process.gossip.sent_label()).collect();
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
    vec![separation.to_owned(), next, OVERRIDE.to_owned()]
}

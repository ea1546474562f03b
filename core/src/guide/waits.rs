//! Groups the conditions that the leader waits for by their reason.

use super::ack::Fleet;
use super::summary::NOT_ANSWERED;
use crate::wording::list_names;

/// Maximum number of nodes named for one reason.
const MAX_NAMED: usize = 3;

/// A reason to wait, with all nodes that report it.
struct Wait<'a> {
    reason: &'a str,
    /// Empty if the reason concerns the whole fleet.
    nodes: Vec<&'a str>,
}

impl Fleet {
    /// Merges the leader's waits, which have one item for each node and reason, into one item for each reason.
    /// Consecutive reasons of the same nodes name those nodes once.
    #[must_use]
    pub fn group_waits(&self, waits: &[String]) -> Vec<String> {
        let mut groups: Vec<Wait<'_>> = Vec::new();
        for wait in waits.iter().map(|wait| self.parse_wait(wait)) {
            match groups.iter_mut().find(|group| group.reason == wait.reason) {
                Some(group) => group.nodes.extend(wait.nodes),
                None => groups.push(wait),
            }
        }

        let mut items = Vec::new();
        let mut named: &[&str] = &[];
        for Wait { reason, nodes } in &groups {
            let names = list_names(nodes.iter().copied(), nodes.len(), MAX_NAMED);
            items.push(match (*reason, nodes.len()) {
                (NOT_ANSWERED, 1) => format!("{names} {reason}"),
                (NOT_ANSWERED, _) => format!("{names} have not answered"),
                _ if nodes.is_empty() || nodes.as_slice() == named => (*reason).to_owned(),
                _ => format!("{names}: {reason}"),
            });
            named = nodes;
        }
        items
    }

    /// Separates the node from the reason. The status has only the text.
    fn parse_wait<'a>(&self, wait: &'a str) -> Wait<'a> {
        let silent = wait.strip_suffix(NOT_ANSWERED).map(|node| (node.trim_end(), NOT_ANSWERED));
        match wait.split_once(": ").into_iter().chain(silent).find(|(node, _)| self.nodes.contains_key(*node)) {
            Some((node, reason)) => Wait { reason, nodes: vec![node] },
            None => Wait { reason: wait, nodes: Vec::new() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grouped(waits: &[&str]) -> String {
        let fleet =
            Fleet { nodes: ["a", "b", "c", "d"].map(|node| (node.to_owned(), None)).into(), ..Fleet::default() };
        let waits: Vec<String> = waits.iter().map(ToString::to_string).collect();
        fleet.group_waits(&waits).join("; ")
    }

    #[test]
    fn nodes_with_the_same_reasons_are_named_once() {
        let waits = ["a: lag: slow", "a: size: large", "b: lag: slow", "b: size: large", "c: lag: very slow"];
        assert_eq!(grouped(&waits), "a and b: lag: slow; size: large; c: lag: very slow");
        assert_eq!(grouped(&["a: soon", "b: soon", "c: soon", "d: soon"]), "a, b, c and 1 more: soon");
    }

    #[test]
    fn silent_nodes_are_grouped_and_waits_of_the_fleet_are_kept() {
        assert_eq!(grouped(&["a has not answered"]), "a has not answered");
        let waits = ["a has not answered", "b has not answered", "others: edit their files"];
        assert_eq!(grouped(&waits), "a and b have not answered; others: edit their files");
    }
}

//! Selects the canaries, the nodes that flip first: by name, by zone, or as a percentage of the fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crate::output::escape;

/// One entry of `--canary`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CanarySelector {
    Node(String),
    Zone(String),
    /// A percentage of the fleet.
    Percent(f64),
}

impl FromStr for CanarySelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(zone) = text.strip_prefix("zone=") {
            return Ok(Self::Zone(zone.to_owned()));
        }
        let Some(share) = text.strip_suffix('%') else { return Ok(Self::Node(text.to_owned())) };
        match share.trim().parse() {
            Ok(share) if share > 0.0 && share < 100.0 => Ok(Self::Percent(share)),
            _ => Err("the percentage must be a number above 0 and below 100".to_owned()),
        }
    }
}

/// Resolves `selectors` to node ids. `zones` maps each node to its zone. A percentage never selects the `leader`,
/// because the leader must be able to roll the fleet back if the canaries fail.
///
/// # Errors
/// Fails if `nodes` is empty or a requested zone has no node.
pub(crate) fn select(
    selectors: &[CanarySelector],
    nodes: &[&str],
    leader: &str,
    zones: &BTreeMap<String, String>,
) -> Result<BTreeSet<String>, String> {
    if nodes.is_empty() {
        // An empty set of canaries would flip all nodes at once.
        return Err("cannot select a canary: this node sees no nodes. Check `annulus members`".to_owned());
    }
    let mut picked = BTreeSet::new();
    for one in selectors {
        match one {
            CanarySelector::Node(node) => _ = picked.insert(node.clone()),
            CanarySelector::Zone(zone) => {
                let mut there = nodes.iter().filter(|node| zones.get(**node) == Some(zone)).peekable();
                if there.peek().is_none() {
                    let known = zones.values().map(|zone| escape(zone)).collect::<BTreeSet<_>>();
                    let known = known.into_iter().collect::<Vec<_>>().join(", ");
                    return Err(format!("no node is in zone {}; zones are {known}", escape(zone)));
                }
                picked.extend(there.map(ToString::to_string));
            }
            // Spread the picks over the list, because names are often sorted by zone or host. Pick at least one node,
            // and not all of them.
            CanarySelector::Percent(share) => {
                let count = (nodes.len() as f64 * share / 100.0).ceil() as usize;
                let count = count.min(nodes.len() - 1).max(1);
                let others: Vec<&str> = nodes.iter().copied().filter(|node| *node != leader).collect();
                let from = if others.is_empty() { nodes } else { &others };
                picked.extend((0..count).filter_map(|at| from.get(at * from.len() / count)).map(ToString::to_string));
            }
        }
    }
    Ok(picked)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn nodes_are_picked_by_name_zone_and_share() {
        let nodes = ["a1", "a2", "a3", "b1", "b2", "b3"];
        let zones = nodes.map(|node| (node.to_owned(), node[..1].to_owned())).into();
        let picked = |selectors: &str| {
            let selectors: Vec<CanarySelector> = selectors.split(',').map(|pick| pick.parse().unwrap()).collect();
            select(&selectors, &nodes, "a1", &zones).map(|picked| picked.into_iter().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(picked("a2"), Ok("a2".to_owned()));
        assert_eq!(picked("zone=b,a1"), Ok("a1 b1 b2 b3".to_owned()));
        assert_eq!(picked("5%"), Ok("a2".to_owned()));
        assert_eq!(picked("34%"), Ok("a2 a3 b2".to_owned()));
        assert_eq!(picked("99%"), Ok("a2 a3 b1 b2 b3".to_owned()), "the leader is excluded");
        assert_eq!(picked("a1,a2,a3,zone=a"), Ok("a1 a2 a3".to_owned()));
        assert!(picked("zone=c").unwrap_err().contains("zones are a, b"));
        assert!(
            select(&[CanarySelector::Percent(5.0)], &[], "a", &BTreeMap::new()).is_err(),
            "an empty canary set is an error"
        );
        assert_eq!(
            select(&[CanarySelector::Percent(5.0)], &["a"], "a", &BTreeMap::new()).map(|picked| picked.len()),
            Ok(1)
        );
        for wrong in ["0%", "100%", "x%"] {
            assert!(wrong.parse::<CanarySelector>().is_err(), "{wrong}");
        }
    }
}

//! A partitioned leader must not mistake the minority that it sees for the whole fleet.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::*;
use super::rest;
use crate::clock::Now;

#[test]
fn leader_without_a_majority_issues_no_decision_unless_overridden() {
    let begun = Now::read().mono;
    let mut leader = Leader::default();
    let mut decide = |epoch: &Epoch, gone: &[&str], seconds: u64| {
        let fleet = Fleet {
            nodes: ["a", "b"].map(|node| (node.to_owned(), None)).into(),
            gone: gone.iter().map(|node| (*node).to_owned()).collect(),
            ..Fleet::default()
        };
        let now = begun + Duration::from_secs(seconds);
        leader.decide((&epoch.id(), epoch), &fleet, Patience::default(), now)
    };
    let first = rest(Stage::Flipped, Stage::Shadow);
    for seconds in [0, 100_000] {
        let next = decide(&first, &["c", "d"], seconds);
        let says = |waits: &[String]| waits.len() == 1 && waits[0].starts_with("majority: this node sees 2 of 4 nodes");
        assert!(matches!(&next, Next::Wait(waits) if says(waits)), "{next:?}");
    }
    assert!(matches!(decide(&first, &["c"], 0), Next::Issue(_)), "two of three is a majority");
    let overrides = BTreeMap::from([("majority".to_owned(), "they are dead".to_owned())]);
    let taken = Epoch { overrides, ..first.clone() };
    assert!(matches!(decide(&taken, &["c", "d"], 0), Next::Issue(_)));

    // Time spent without a majority does not count against the step. Its timeout restarts when the nodes are visible
    // again.
    let asked = Epoch { step: Step::Prepare { next: Stage::Shadow }, ..first };
    let looks: [(&[&str], u64); 4] = [(&[], 0), (&["c", "d"], 599), (&[], 700), (&[], 1300)];
    for (gone, seconds) in looks {
        assert!(matches!(decide(&asked, gone, seconds), Next::Wait(_)), "{seconds}");
    }
    assert!(matches!(decide(&asked, &[], 1301), Next::Issue(epoch) if epoch.goal == Stage::Flipped));
}

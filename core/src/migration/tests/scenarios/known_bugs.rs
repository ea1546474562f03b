//! Reintroduces known bugs one at a time and checks that scenarios detect them.

use std::panic::catch_unwind;

use super::super::fleet::{migration, plain_swap, starved, ungated};
use super::*;

/// Runs the scenarios with `fault` injected, and returns the names of those that fail.
fn detected_by(fault: Fault, scenarios: &[(&'static str, fn())]) -> Vec<&'static str> {
    FAULT.set(fault);
    let failed = |(name, scenario): &(&'static str, fn())| catch_unwind(*scenario).is_err().then_some(*name);
    let names = scenarios.iter().filter_map(failed).collect();
    FAULT.set(Fault::None);
    names
}

/// Returns how many of the first 20 seeds detect `fault`.
fn detections(fault: Fault, run: impl Fn(u64, Fault) -> World) -> usize {
    (0..20).filter(|seed| !run(*seed, fault).violations.is_empty()).count()
}

/// To list the scenarios that detect each bug, run
/// `cargo test -p annulus-core --lib every_fault -- --ignored --nocapture 2>/dev/null`.
#[test]
#[ignore = "runs every scenario with every fault"]
fn every_fault_is_noticed_by_some_scenario() {
    for fault in [
        Fault::BlindOverwrite,
        Fault::RemovalByAbsence,
        Fault::NoCarryOver,
        Fault::MirrorOnlyAfterSuccess,
        Fault::NoFirstValue,
    ] {
        let names = detected_by(fault, ALL);
        println!("{fault:?}: {} of {}: {}", names.len(), ALL.len(), names.join(", "));
        assert!(!names.is_empty(), "{fault:?}");
    }
}

/// Runs a flip with the mirror off, in which the first node to flip makes a one-off write.
fn written_by_the_first(seed: u64, fault: Fault) -> World {
    let mut world = ungated(seed, 3, fault);
    for n in 0..3 {
        let at = secs(8 + 6 * n);
        world.plan(at, move |world| world.runtime(n as usize, to(StoreName::MEMBERLIST)));
    }
    world.plan(secs(11), |world| {
        world.put(0, STATIC, "after the first flip");
    });
    world.run_until(secs(24));
    world.settle(false);
    world
}

mod slow {
    use super::*;

    #[test]
    fn a_blind_overwrite_is_noticed() {
        assert!(detections(Fault::BlindOverwrite, migration) >= 15);
        let scenario = central_store::late_consul_responses_never_mark_an_instance_as_left;
        assert_eq!(detected_by(Fault::BlindOverwrite, &[("late answers", scenario)]).len(), 1);
    }

    #[test]
    fn a_backfill_that_removes_by_absence_is_noticed() {
        // This is rare: other instances must join, through gossip or their mirror, between this node's two reads.
        assert!((0..240).any(|seed| !migration(seed, Fault::RemovalByAbsence).violations.is_empty()));
        assert_eq!(detected_by(Fault::RemovalByAbsence, &[("skew", flips::nodes_flip_within_10_seconds)]).len(), 1);
    }

    #[test]
    fn a_flip_without_carry_over_is_noticed() {
        assert!(detections(Fault::NoCarryOver, plain_swap) >= 15);
        assert_eq!(detected_by(Fault::NoCarryOver, &[("skew", flips::nodes_flip_within_10_seconds)]).len(), 1);
    }

    #[test]
    fn mirror_only_after_success_fault_is_detected() {
        let stale = starved(Fault::MirrorOnlyAfterSuccess);
        let fresh = starved(Fault::None);
        assert!(stale > secs(100), "{stale:?}");
        assert!(fresh < secs(12), "{fresh:?}");
        let scenario = central_store::the_primary_is_down_at_each_phase_boundary;
        assert_eq!(detected_by(Fault::MirrorOnlyAfterSuccess, &[("Consul down", scenario)]).len(), 1);
    }

    #[test]
    fn a_watch_that_is_moved_without_a_first_value_is_noticed() {
        assert_eq!(detections(Fault::None, written_by_the_first), 0);
        assert!(detections(Fault::NoFirstValue, written_by_the_first) >= 15);
        let scenario = central_store::etcd_compacts_while_it_is_watched;
        assert_eq!(detected_by(Fault::NoFirstValue, &[("compaction", scenario)]).len(), 1);
    }
}

//! Checks that readers agree. After two heartbeat timeouts without faults or membership changes, a wired node (one with
//! both stores) must see the same instances, states and tokens as a reader that uses only that node's primary. Entries
//! that a watch retains after the store is wiped or restored are exempt.

use crate::test_support::seeds::assert_total;
use rand::RngExt as _;

use super::churn::{BEGINS_WITHIN, OVER_WITHIN};
use super::{Fleet, HEARTBEAT_TIMEOUT, Kind, Side, Spec, Stats, check, differences, instances, millis, secs};

const ANNULUS: &[Kind] = &[Kind::Plain, Kind::Wired];
const WITH_GO: &[Kind] = &[Kind::Plain, Kind::Wired, Kind::Wired, Kind::GoPlain, Kind::GoWired];

/// Takes a mixed fleet through each step of a migration, and checks the property after each.
fn agreement(seed: u64, tally: &mut Stats) -> Result<(), String> {
    let mut fleet = Fleet::new(seed);
    let kinds = if seed.is_multiple_of(2) { ANNULUS } else { WITH_GO };
    for spec in [Spec::instance(Kind::Wired), Spec::reader(Kind::Wired)] {
        let n = fleet.add(spec);
        fleet.nodes[n].pinned = spec.joins;
    }
    for _ in 0..3 {
        let kind = fleet.choose(kinds).unwrap();
        fleet.add(Spec::instance(kind));
    }
    fleet.run(secs(5));
    let may_seal = !fleet.rng.random_bool(0.5);
    let steps = [(Side::A, false), (Side::A, true), (Side::B, true), (Side::B, false)];
    let result = steps.into_iter().try_for_each(|step| {
        // The operator rolls back instead of the seal if gates hold the flip, and in half of the other runs.
        let is_held = fleet.running().any(|(_, process)| process.wired.is_some() && process.primary == Side::A);
        let step = if step == (Side::B, false) && (is_held || !may_seal) { (Side::A, true) } else { step };
        let delay = fleet.delay(0..BEGINS_WITHIN);
        let skew = fleet.choose(&[10, 2000, 15_000]).unwrap();
        fleet.plan(delay, move |fleet| fleet.set_file(step.0, step.1, skew));
        fleet.plan_changes(kinds);
        fleet.plan_faults(kinds);
        fleet.run(OVER_WITHIN + 2 * HEARTBEAT_TIMEOUT);
        let has_flipped = fleet.running().any(|(_, process)| process.wired.is_some() && process.primary == Side::B);
        tally.flips += u64::from(has_flipped && step == (Side::B, true));
        compare(&mut fleet).map_err(|why| format!("at {:?}, (primary, mirror) = {step:?}: {why}", fleet.at))
    });
    tally.add(&fleet.tally);
    result
}

/// Compares each wired node's watch, and a single read, with the content of its primary.
fn compare(fleet: &mut Fleet) -> Result<(), String> {
    let wired: Vec<_> = fleet.running().filter(|(_, process)| process.wired.is_some()).map(|(n, _)| n).collect();
    for n in wired {
        // Wait for changes in flight, which a single-store reader would not have received yet either.
        while fleet.wired(n).awaits_change() {
            fleet.run(millis(1));
        }
        let primary = fleet.process(n).primary;
        let read = fleet.read(n);
        for (reader, ring) in [("watch", fleet.shown(n)), ("read", read.as_ref())] {
            let [mut shown, mut plain] = [ring, fleet.stored(n, primary)].map(instances);
            for ring in [&mut shown, &mut plain] {
                ring.retain(|id, _| !fleet.is_kept_over_reset(id));
            }
            let differences = differences(&shown, &plain);
            if !differences.is_empty() {
                return Err(format!("the {reader} of node-{n} and a plain reader differ in {differences:?}"));
            }
        }
        fleet.tally.fault("comparisons");
    }
    Ok(())
}

#[test]
fn wired_nodes_agree_with_plain_readers_of_their_primary() {
    let tally = check("agreement", 20, agreement);
    assert_total!(tally.count("comparisons") > 0 && tally.flips >= 5, "{} runs flipped", tally.flips);
}

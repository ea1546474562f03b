//! Checks that if the whole fleet crashes after a flip, every instance gets its tokens back, in whatever order the
//! nodes restart.

use rand::RngExt as _;

use super::{Fleet, Kind, Side, Spec, Stats, check, differences, instances, secs};

fn crash(seed: u64, tally: &mut Stats) -> Result<(), String> {
    let mut fleet = Fleet::new(seed);
    let spec = Spec::instance(Kind::Wired);
    fleet.set_file(Side::B, true, 1);
    for _ in 0..5 {
        fleet.add(spec);
    }
    fleet.run(secs(10));
    // This node does not come back. A concurrent backfill may copy its entry again, until the next comparison.
    fleet.stop(4, None);
    fleet.run(secs(40));
    let before = instances(fleet.shown(0));
    for n in 0..4 {
        fleet.kill(n, None);
    }
    // With even seeds, the first node may register while the central store is still down, and so create a ring with
    // only its own instance. With odd seeds, the node is killed at some point while it restores the ring.
    let outage = seed.is_multiple_of(2);
    fleet.central.up = !outage;
    fleet.boot(0, spec);
    let delay = fleet.delay(if outage { 10_500..15_000 } else { 0..200 });
    fleet.run(delay);
    fleet.central.up = true;
    if fleet.rng.random_bool(0.5) {
        let delay = fleet.delay(0..500);
        fleet.plan(delay, move |fleet| fleet.kill(0, Some((spec, secs(1)))));
    }
    for n in 1..4 {
        let delay = fleet.delay(0..400);
        fleet.plan(delay, move |fleet| fleet.boot(n, spec));
    }
    fleet.run(secs(20));
    tally.add(&fleet.tally);
    (0..4).try_for_each(|n| {
        let [mut before, mut after] = [before.clone(), instances(fleet.shown(n))];
        if outage {
            // The first node had to generate tokens, and may have died before it could restore the stopped instance.
            for ring in [&mut before, &mut after] {
                ring.retain(|id, (state, _)| **id != *"node-0" && *state != crate::ring::InstanceState::Leaving);
            }
        }
        let differences = differences(&before, &after);
        if differences.is_empty() { Ok(()) } else { Err(format!("node-{n}, before and after: {differences:?}")) }
    })
}

#[test]
fn instances_keep_their_tokens_after_a_crash_of_the_whole_fleet() {
    let tally = check("crash", 20, crash);
    assert!(tally.count("exit") >= 5);
}

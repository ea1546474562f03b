//! Checks that a "safe to flip" verdict is sound: a run that flips after the verdict must end with the same instances,
//! health and tokens as the same run without the flip.
//!
//! The verdict freezes the fleet: faults in progress run their course, but no new fault, scaling or restart begins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt as _;

use super::churn::OVER_WITHIN;
use super::{Fleet, HEARTBEAT_TIMEOUT, Kind, RING, Side, Spec, Stats, check, differences, instances, millis, secs};
use crate::migration::FlipVerdict;
use crate::ring::{Desc, Instance, InstanceState};
use crate::test_support::seeds::assert_total;

/// A reason to refuse the flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    Unwired,
    NotMirroring,
    /// An instance of another cluster is in gossip only.
    Foreign,
    /// A node with only the central store has just deleted its entry, but gossip still has the entry. This flaw is
    /// temporary.
    ScaleDown,
}

const FLAWS: [Option<Flaw>; 7] =
    [None, None, None, Some(Flaw::Unwired), Some(Flaw::NotMirroring), Some(Flaw::Foreign), Some(Flaw::ScaleDown)];

/// The tokens and health of each instance that a node sees, by instance ID.
type Lookups = BTreeMap<Arc<str>, (Arc<[u32]>, bool)>;

/// A fleet in the middle of a rollout, with the mirror on.
struct Scenario {
    fleet: Fleet,
    /// The flaw and the node that has it.
    flaw: Option<(Flaw, usize)>,
    with_go: bool,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut fleet = Fleet::new(seed);
        let with_go = seed.is_multiple_of(3);
        let (old, new): (&[_], &[_]) = if with_go {
            (&[Kind::Plain, Kind::GoPlain], &[Kind::Wired, Kind::GoWired])
        } else {
            (&[Kind::Plain], &[Kind::Wired])
        };
        for spec in [Spec::instance(Kind::Wired), Spec::reader(Kind::Plain)] {
            let n = fleet.add(spec);
            fleet.nodes[n].pinned = true;
        }
        for _ in 0..fleet.rng.random_range(1..=2) {
            fleet.add(Spec::reader(Kind::Wired));
        }
        for _ in 0..3 {
            let kind = fleet.choose(old).unwrap();
            let n = fleet.add(Spec::instance(kind));
            let delay = fleet.delay(2000..40_000);
            fleet.plan(delay, move |fleet| {
                if !fleet.nodes[n].spec.kind.gossips() {
                    fleet.roll(n, kind.wired());
                }
            });
        }
        let flaw = FLAWS[(seed % 7) as usize].map(|flaw| {
            let kind = fleet.choose(old).unwrap();
            let n = fleet.add(match flaw {
                Flaw::Unwired | Flaw::ScaleDown => Spec::instance(kind),
                Flaw::NotMirroring => Spec { follows: false, ..Spec::instance(kind.wired()) },
                Flaw::Foreign => Spec::instance(Kind::Gossip),
            });
            fleet.nodes[n].pinned = true;
            (flaw, n)
        });
        let delay = fleet.delay(5000..20_000);
        fleet.plan(delay, |fleet| fleet.set_file(Side::A, true, 3000));
        for start in [5, 35, 65] {
            fleet.plan(secs(start), move |fleet| {
                fleet.plan_changes(new);
                fleet.plan_faults(new);
            });
        }
        let delay = fleet.delay(25_000..70_000);
        fleet.run(delay);
        if let Some((Flaw::ScaleDown, n)) = flaw {
            fleet.note("scale-down", Some(n));
            fleet.stop(n, None);
            fleet.run(millis(500));
        }
        Self { fleet, flaw, with_go }
    }

    /// Computes the flip verdict from the gates of all wired nodes, as a preflight check does. Go members cannot report
    /// whether they mirror. If they all get the runtime file, the simulated operator therefore overrides the gates that
    /// need those reports.
    fn verdict(&self) -> FlipVerdict {
        let fleet = &self.fleet;
        let wired = fleet.running().filter_map(|(n, process)| Some((n, process.wired.as_ref()?)));
        let gates: Vec<_> = wired.map(|(n, wired)| (n, wired.core.gates(fleet.now(n)))).collect();
        let members: Vec<_> = gates.iter().flat_map(|(n, _)| fleet.members(*n)).collect();
        let members: Vec<_> = members.iter().map(|member| &*member.name).collect();
        let nodes: Vec<_> = gates.iter().map(|(n, gates)| (&*fleet.nodes[*n].id, &gates[..])).collect();
        let vouches = self.with_go && fleet.nodes.iter().all(|node| node.spec.follows || !node.spec.kind.is_go());
        FlipVerdict::of(&nodes, &members, if vouches { &["mirroring", "others"] } else { &[] })
    }

    /// Requests a verdict every second until it is safe. Returns `false` if it never is.
    fn await_safe_verdict(&mut self) -> bool {
        while self.fleet.at < secs(85) + OVER_WITHIN + 2 * HEARTBEAT_TIMEOUT {
            if self.verdict().is_safe() {
                self.fleet.note("safe verdict", None);
                return true;
            }
            self.fleet.run(secs(1));
        }
        false
    }

    /// Returns the flaw if the fleet still has it, as far as the first node's stores show.
    fn remaining_flaw(&self) -> Option<Flaw> {
        let (flaw, flawed) = self.flaw?;
        let has = |side| instances(self.fleet.stored(0, side)).contains_key(&self.fleet.nodes[flawed].id);
        let deleted = !has(Side::A) && !self.fleet.is_kept_over_reset(&self.fleet.nodes[flawed].id);
        (flaw != Flaw::ScaleDown || deleted && has(Side::B)).then_some(flaw)
    }

    /// Freezes the fleet, flips it if `flip` is set, and runs until it has settled. Returns the instances that any node
    /// showed meanwhile.
    fn settle(&mut self, flip: bool) -> BTreeSet<Arc<str>> {
        let fleet = &mut self.fleet;
        fleet.frozen = true;
        fleet.note(if flip { "run with the flip" } else { "run without the flip" }, None);
        if flip {
            let skew = fleet.choose(&[10, 2000, 15_000]).unwrap();
            fleet.set_file(Side::B, true, skew);
        }
        let mut seen = BTreeSet::new();
        let end = fleet.at + secs(20) + 2 * HEARTBEAT_TIMEOUT;
        while fleet.at < end {
            let rings = fleet.running().filter_map(|(n, _)| fleet.shown(n));
            seen.extend(rings.flat_map(Desc::live).map(|(id, _)| id.clone()));
            fleet.run(millis(500));
        }
        seen
    }

    fn lookups(&self, n: usize) -> Lookups {
        let now = self.fleet.now(n).unix_secs();
        let live = self.fleet.shown(n).into_iter().flat_map(Desc::live);
        let healthy = |one: &Instance| {
            one.state == InstanceState::Active && now.abs_diff(one.timestamp) <= HEARTBEAT_TIMEOUT.as_secs()
        };
        live.map(|(id, one)| (id.clone(), (one.tokens.clone(), healthy(one)))).collect()
    }

    /// Records in `tally` whether the verdict refuses to flip a healthy fleet. The fleet must have settled without
    /// flipping. It counts as healthy if all its instances are running Annulus nodes with both stores.
    fn count_refusal(&self, tally: &mut Stats) {
        let fleet = &self.fleet;
        let wired = |node: &&super::Node| node.spec.kind == Kind::Wired && node.spec.follows;
        let running = fleet.nodes.iter().filter(|node| node.process.is_some() && node.spec.joins);
        let ids: BTreeSet<_> = running.clone().filter(wired).map(|node| node.id.clone()).collect();
        let healthy = ids.len() == running.count() && instances(fleet.central.keys.get(RING)).keys().eq(&ids);
        if healthy {
            tally.fault("healthy fleets");
            let blockers: Vec<_> = self.verdict().blockers.iter().map(ToString::to_string).collect();
            if !blockers.is_empty() {
                println!("seed {}: a healthy fleet was refused: {blockers:?}", self.fleet.seed);
                tally.fault("healthy fleets refused");
            }
        }
    }
}

fn soundness(seed: u64, tally: &mut Stats) -> Result<(), String> {
    let mut flipped = Scenario::new(seed);
    let safe = flipped.await_safe_verdict();
    tally.add(&flipped.fleet.tally);
    if !safe {
        let lasting = flipped.flaw.is_some_and(|(flaw, _)| flaw != Flaw::ScaleDown);
        tally.fault(match (lasting, flipped.with_go) {
            (true, _) => "never safe, with a flaw",
            (false, true) => "never safe, with Go nodes",
            (false, false) => "never safe, other",
        });
        flipped.count_refusal(tally);
        return Ok(());
    }
    let at = flipped.fleet.at;
    if let Some(flaw) = flipped.remaining_flaw() {
        return Err(format!("the verdict was safe at {at:?} despite the flaw {flaw:?}"));
    }
    let mut control = Scenario::new(seed);
    assert_eq!((control.await_safe_verdict(), control.fleet.at), (true, at), "seed {seed} is not reproducible");
    let seen = flipped.settle(true);
    let expected = control.settle(false);
    control.count_refusal(tally);
    let gone = |id: &&Arc<str>| flipped.fleet.nodes.iter().any(|node| node.id == **id && node.process.is_none());
    if let Some(id) = seen.difference(&expected).find(gone) {
        return Err(format!("the flip at {at:?} brought back {id}"));
    }
    for (n, process) in flipped.fleet.running() {
        if process.wired.is_some() && process.primary != Side::B {
            return Err(format!("node-{n} did not flip"));
        }
        let [mut with, mut without] = [flipped.lookups(n), control.lookups(n)];
        if process.wired.is_none() && with != without {
            // Ignore the entries that a watch retains after a wipe or restore. The simulated single-store readers show
            // only the store's content, so they lack those entries.
            for ring in [&mut with, &mut without] {
                ring.retain(|id, _| !control.fleet.is_kept_over_reset(id));
            }
            tally.faults("readers that differ only in entries kept over a wipe or restore", u64::from(with == without));
        }
        let differences = differences(&with, &without);
        if !differences.is_empty() {
            return Err(format!("with and without the flip at {at:?}, node-{n} differs in {differences:?}"));
        }
    }
    Ok(())
}

#[test]
fn a_flip_after_a_safe_verdict_changes_nothing() {
    let tally = check("soundness", 42, soundness);
    // A verdict that never allows a flip would also pass the check above. So require that at most one healthy fleet in
    // ten is refused.
    assert_total!(tally.count("healthy fleets refused") * 10 <= tally.count("healthy fleets"));
}

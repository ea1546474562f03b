//! Random membership changes and faults.

use std::time::Duration;

use rand::RngExt as _;

use super::{Fleet, Kind, Side, Spec, secs};

/// The time within which planned changes and faults begin, in milliseconds.
pub(super) const BEGINS_WITHIN: u64 = 20_000;

/// The time within which planned changes and faults end, including the shutdowns and restarts that they cause.
pub(super) const OVER_WITHIN: Duration = Duration::from_secs(40);

impl Fleet {
    pub(super) fn choose<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        (!choices.is_empty()).then(|| choices[self.rng.random_range(0..choices.len())])
    }

    /// Returns a random node that is running and not shutting down.
    pub(super) fn any_node(&mut self, wanted: impl Fn(&super::Node) -> bool) -> Option<usize> {
        let running = self.running().filter(|(n, process)| !process.stopping && wanted(&self.nodes[*n]));
        let choices: Vec<_> = running.map(|(n, _)| n).collect();
        self.choose(&choices)
    }

    /// Restarts node `n` as `kind`. Half of the restarts take less than a second.
    pub(super) fn roll(&mut self, n: usize, kind: Kind) {
        let quick = self.rng.random_bool(0.5);
        let delay = self.delay(if quick { 1..300 } else { 1000..5000 });
        self.note(if quick { "restart within a second" } else { "restart" }, Some(n));
        self.stop(n, Some((Spec { kind, ..self.nodes[n].spec }, delay)));
    }

    /// Plans a few scale-ups, scale-downs and restarts. A started node has one of the given kinds.
    pub(super) fn plan_changes(&mut self, kinds: &'static [Kind]) {
        for _ in 0..self.rng.random_range(1..=4) {
            let delay = self.delay(0..BEGINS_WITHIN);
            self.plan(delay, move |fleet| {
                let kind = fleet.choose(kinds).unwrap();
                match (fleet.rng.random_range(0..4), fleet.any_node(|node| !node.pinned)) {
                    (0, Some(n)) => {
                        fleet.note("scale-down", Some(n));
                        fleet.stop(n, None);
                    }
                    (1, Some(n)) => fleet.roll(n, kind),
                    (2, Some(n)) => {
                        let same = fleet.nodes[n].spec.kind;
                        fleet.roll(n, if kinds.contains(&same) { same } else { kind });
                    }
                    _ => {
                        fleet.note("scale-up", None);
                        fleet.add(Spec::instance(kind));
                    }
                }
            });
        }
    }

    /// Plans up to two faults. A killed node restarts as one of the given kinds.
    pub(super) fn plan_faults(&mut self, kinds: &'static [Kind]) {
        for _ in 0..self.rng.random_range(0..=2) {
            let delay = self.delay(0..BEGINS_WITHIN);
            self.plan(delay, move |fleet| fleet.fault(kinds));
        }
    }

    fn fault(&mut self, kinds: &[Kind]) {
        let lasts = self.delay(500..12_000);
        let Some(n) = self.any_node(|node| node.spec.kind == Kind::Wired) else { return };
        match self.rng.random_range(0..9) {
            0 => {
                self.note("central store down", None);
                self.central.up = false;
                self.after(lasts, |fleet| {
                    fleet.central.up = true;
                    fleet.notify_central();
                });
            }
            1 => {
                self.note("late and stale responses", None);
                self.central_slow = true;
                self.after(lasts, |fleet| fleet.central_slow = false);
            }
            2 => {
                self.note("gossip store down", Some(n));
                self.nodes[n].replica.down = true;
                self.in_process(n, lasts, move |fleet| fleet.nodes[n].replica.down = false);
            }
            3 => {
                self.note("cut off from gossip", Some(n));
                self.nodes[n].replica.part = 2 + n;
                self.after(lasts, move |fleet| fleet.nodes[n].replica.part = 0);
            }
            4 => {
                self.note("gossip split", None);
                self.nodes.iter_mut().enumerate().for_each(|(n, node)| node.replica.part = n % 2);
                self.after(lasts, |fleet| fleet.nodes.iter_mut().for_each(|node| node.replica.part = 0));
            }
            5 => {
                self.note("actor crashed", Some(n));
                self.crash_actor(n);
            }
            6 => {
                self.note("watch missed changes", Some(n));
                self.wired(n).blind = true;
                self.in_process(n, lasts, move |fleet| {
                    fleet.wired(n).blind = false;
                    fleet.notify(n, Side::A);
                });
            }
            7 => {
                let Some(n) = self.any_node(|node| !node.pinned) else { return };
                self.note("process killed", Some(n));
                let spec = Spec { kind: self.choose(kinds).unwrap(), ..self.nodes[n].spec };
                self.kill(n, Some((spec, lasts.min(secs(8)))));
            }
            _ => {
                let wipe = self.rng.random_bool(0.5);
                self.note(if wipe { "central store wiped" } else { "snapshot restored" }, None);
                self.reset_central(wipe);
            }
        }
    }
}

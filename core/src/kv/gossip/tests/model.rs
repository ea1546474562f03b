//! An exhaustive model of the [rules for removals](crate::kv::gossip::merge::removals) on three nodes.
//!
//! The nodes hold one key, or one entry of a `MergeMap`. A tick is as long as the short timeouts, so connected nodes
//! finish their repairs before it, and every earlier removal is old after it. One node at a time is paused or cut off.
//! Clients make a change only after the previous one has spread, so the last change is the only right result.
//! `removal_histories.rs` runs real stores, with concurrent changes and unequal clocks.

use stateright::{Checker as _, HasDiscoveries, Model, Property};

const NODES: usize = 3;

/// The removal window, in ticks.
const WINDOW: u8 = 2;

const STAYS_REMOVED: &str = "a removal stays removed";
const WRITE_SURVIVES: &str = "no tombstone erases a later write";
const REPAIR_ENDS: &str = "an exchange makes two digests equal";

/// The rules, in the order of their documentation.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    AllAnnounce,
    CarryHorizon,
    HorizonFollowsDrops,
    HorizonFromStart,
    WriteAfterTombstone,
    DigestRemovals,
    AnnounceHorizon,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Subject {
    /// A creation is ordered only after the tombstone that its writer has.
    Entry,
    /// A creation has a timestamp.
    Key,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    tick: u8,
    change: u8,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    since: Stamp,
    /// One bit for each write that the item contains. A tombstone has none.
    writes: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    item: Option<Item>,
    horizon: u8,
    started: u8,
    is_windowless: bool,
    /// Whether the node believes that the window is in force.
    keeps: bool,
}

impl Node {
    /// Returns the time of the node's tombstone, if it is before `tick`.
    fn tombstone_before(self, tick: u8) -> Option<u8> {
        self.item.filter(|item| item.writes == 0 && item.since.tick < tick).map(|item| item.since.tick)
    }

    fn drop_before(&mut self, tick: u8) -> Option<u8> {
        self.tombstone_before(tick).inspect(|_| self.item = None)
    }

    fn adopt(&mut self, horizon: u8) {
        self.horizon = self.horizon.max(horizon);
        self.drop_before(self.horizon);
    }

    fn join(&mut self, other: Item) {
        self.item = Some(match self.item {
            Some(own) if own.since > other.since => own,
            Some(own) if own.since == other.since => Item { writes: own.writes | other.writes, ..own },
            _ => other,
        });
    }

    fn writes(self) -> u8 {
        self.item.map_or(0, |item| item.writes)
    }
}

/// Numbers of events.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Counts {
    ticks: u8,
    changes: u8,
    absences: u8,
    restarts: u8,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct State {
    nodes: [Node; NODES],
    away: Option<usize>,
    used: Counts,
    /// The write that clients must see, or 0 after a removal.
    expected: u8,
    /// Whether repair has finished since the last change, return or restart.
    has_spread: bool,
    /// The time of the first removal that a node has not applied yet.
    unapplied_since: Option<u8>,
    /// Whether the guarantee has ended, because a node missed a removal for longer than the window that remained.
    is_void: bool,
}

impl State {
    fn present(&self) -> impl Iterator<Item = usize> + Clone {
        (0..NODES).filter(|number| self.away != Some(*number))
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        self.present().flat_map(|to| self.present().filter(move |from| *from != to).map(move |from| (to, from)))
    }

    /// Returns the same state for every numbering of the nodes.
    fn renumbered(&self) -> Self {
        let mut state = self.clone();
        if let Some(away) = self.away {
            state.nodes.swap(away, NODES - 1);
            state.away = Some(NODES - 1);
        }
        state.nodes[..self.present().count()].sort_unstable();
        state
    }

    fn is_mixed(&self) -> bool {
        self.present().any(|number| self.nodes[number].is_windowless)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Tick,
    /// Removes the item, or creates it again.
    Change(usize),
    Pull {
        to: usize,
        from: usize,
    },
    Sweep(usize),
    /// Drops an old removal to stay within a limit.
    GiveWay(usize),
    SeeMembers(usize),
    Leave(usize),
    Return,
    /// Starts the current version with an empty store, and catches up.
    Restart {
        to: usize,
        from: usize,
    },
}

struct Removals {
    subject: Subject,
    limits: Counts,
    without: Option<Rule>,
}

impl Removals {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn should_keep(&self, state: &State, number: usize) -> bool {
        let sees_windowless = state.away != Some(number) && state.is_mixed() && self.has(Rule::AllAnnounce);
        !state.nodes[number].is_windowless && !sees_windowless
    }

    fn digest(&self, node: Node) -> Option<Item> {
        node.item.filter(|item| item.writes != 0 || (node.keeps && self.has(Rule::DigestRemovals)))
    }

    fn differ(&self, state: &State, one: usize, other: usize) -> bool {
        self.digest(state.nodes[one]) != self.digest(state.nodes[other])
    }

    fn views_are_current(&self, state: &State) -> bool {
        state.present().all(|number| state.nodes[number].keeps == self.should_keep(state, number))
    }

    fn is_settled(&self, state: &State) -> bool {
        self.views_are_current(state) && !state.pairs().any(|(one, other)| self.differ(state, one, other))
    }

    fn expire(&self, node: &mut Node, before: u8) {
        let dropped = node.drop_before(before);
        if node.is_windowless || (self.subject == Subject::Key && !node.keeps) {
            return;
        }
        match dropped {
            Some(tick) if !node.keeps => node.adopt(tick + 1),
            None if self.has(Rule::HorizonFollowsDrops) => {}
            _ => node.adopt(before),
        }
        if !node.keeps && self.has(Rule::HorizonFromStart) {
            node.adopt(node.started);
        }
    }

    fn drop_unless_kept(&self, node: &mut Node, now: u8) {
        if !node.keeps {
            self.expire(node, now);
        }
    }

    fn see_members(&self, state: &mut State, number: usize) {
        state.nodes[number].keeps = self.should_keep(state, number);
        self.drop_unless_kept(&mut state.nodes[number], state.used.ticks);
    }

    fn pull(&self, state: &mut State, to: usize, from: usize) {
        let now = state.used.ticks;
        let mut sent = state.nodes[from];
        let node = &mut state.nodes[to];
        self.drop_unless_kept(node, now);

        let mut announced = None;
        if node.is_windowless || sent.is_windowless {
            sent.drop_before(now);
        } else if self.subject == Subject::Key {
            let is_refused = node.writes() == 0 && sent.drop_before(node.horizon).is_some();
            announced = (is_refused && self.has(Rule::AnnounceHorizon)).then_some(node.horizon);
        } else if self.has(Rule::CarryHorizon) {
            node.adopt(sent.horizon);
            sent.drop_before(node.horizon);
        }
        sent.item.into_iter().for_each(|item| node.join(item));
        self.drop_unless_kept(node, now);

        if let Some(horizon) = announced {
            state.present().collect::<Vec<_>>().into_iter().for_each(|number| state.nodes[number].adopt(horizon));
        }
    }

    fn change(&self, state: &mut State, number: usize) {
        state.used.changes += 1;
        let now = Stamp { tick: state.used.ticks, change: state.used.changes };
        let mut seen = state.nodes[number];
        if !self.has(Rule::WriteAfterTombstone) {
            seen.drop_before(now.tick);
        }

        state.expected = if state.expected == 0 { 1 << now.change } else { 0 };
        let is_stamped = state.expected == 0 || self.subject == Subject::Key;
        let since = if is_stamped { now } else { seen.item.map(|item| item.since).unwrap_or_default() };
        state.nodes[number].join(Item { since, writes: state.expected });
    }

    /// Updates the part of the state that only the properties read.
    fn observe(&self, state: &mut State, action: Action) {
        let now = state.used.ticks;
        let is_stale = state.nodes.iter().any(|node| node.writes() & !state.expected != 0);
        state.unapplied_since = is_stale.then(|| state.unapplied_since.unwrap_or(now));
        let window = if state.is_mixed() || matches!(action, Action::GiveWay(_)) { 0 } else { WINDOW };
        state.is_void |= state.unapplied_since.is_some_and(|since| since + window < now);

        if self.is_settled(state) {
            state.has_spread = true;
            // Beside a member without a window, repair does not deliver a missed tombstone.
            let recent = |node: Node| node.tombstone_before(now + 1) == Some(now);
            let is_missed = state.present().any(|number| !recent(state.nodes[number]));
            state.is_void |=
                state.is_mixed() && is_missed && state.expected == 0 && state.nodes.into_iter().any(recent);
        } else if matches!(action, Action::Change(_) | Action::Return | Action::Restart { .. }) {
            state.has_spread = false;
        }
    }
}

impl Model for Removals {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let fleet = |is_mixed| {
            let mut state = State { has_spread: true, ..State::default() };
            state.nodes[0].is_windowless = is_mixed;
            (0..NODES).for_each(|number| self.see_members(&mut state, number));
            state
        };
        vec![fleet(false), fleet(true)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut offer = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        let used = state.used;
        offer(used.ticks < self.limits.ticks && self.is_settled(state), Action::Tick);
        offer(state.away.is_some(), Action::Return);
        for (number, node) in state.nodes.iter().enumerate() {
            offer(true, Action::Sweep(number));
            offer(node.keeps && node.tombstone_before(used.ticks).is_some(), Action::GiveWay(number));
            offer(node.keeps != self.should_keep(state, number), Action::SeeMembers(number));
        }
        for number in state.present().filter(|_| state.has_spread) {
            offer(used.changes < self.limits.changes, Action::Change(number));
            offer(used.absences < self.limits.absences && state.away.is_none(), Action::Leave(number));
        }
        for (to, from) in state.pairs() {
            offer(self.differ(state, to, from), Action::Pull { to, from });
            offer(used.restarts < self.limits.restarts && state.has_spread, Action::Restart { to, from });
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let now = state.used.ticks;
        match action {
            Action::Tick => {
                state.used.ticks += 1;
                last.present().for_each(|number| self.drop_unless_kept(&mut state.nodes[number], now + 1));
            }
            Action::Change(number) => self.change(&mut state, number),
            Action::Pull { to, from } => self.pull(&mut state, to, from),
            Action::Sweep(number) => {
                let node = &mut state.nodes[number];
                self.expire(node, if node.keeps { now.saturating_sub(WINDOW) } else { now });
            }
            Action::GiveWay(number) => self.expire(&mut state.nodes[number], now),
            Action::SeeMembers(number) => self.see_members(&mut state, number),
            Action::Leave(number) => {
                state.used.absences += 1;
                state.away = Some(number);
            }
            Action::Return => state.away = None,
            Action::Restart { to, from } => {
                state.used.restarts += 1;
                state.nodes[to] = Node { started: now, ..Node::default() };
                self.see_members(&mut state, to);
                self.pull(&mut state, to, from);
            }
        }
        self.observe(&mut state, action);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn all_read(model: &Removals, state: &State, is_right: impl Fn(u8) -> bool) -> bool {
            state.is_void || !model.is_settled(state) || state.present().all(|at| is_right(state.nodes[at].writes()))
        }
        vec![
            Property::always(STAYS_REMOVED, |model, state| all_read(model, state, |seen| seen & !state.expected == 0)),
            Property::always(WRITE_SURVIVES, |model, state| all_read(model, state, |seen| state.expected & !seen == 0)),
            Property::<Self>::always(REPAIR_ENDS, |model, state| {
                let converges = |(one, other)| {
                    let mut state = state.clone();
                    model.pull(&mut state, one, other);
                    model.pull(&mut state, other, one);
                    !model.differ(&state, one, other)
                };
                !model.views_are_current(state) || state.pairs().all(converges)
            }),
            Property::<Self>::sometimes("a node returns in time with data whose removal is old", |_, state| {
                let is_old = state.unapplied_since.is_some_and(|since| since < state.used.ticks);
                is_old && state.away.is_none() && !state.is_void
            }),
        ]
    }
}

const SMALL: Counts = Counts { ticks: 3, changes: 3, absences: 1, restarts: 1 };

fn check(limits: Counts) {
    for subject in [Subject::Entry, Subject::Key] {
        let checked =
            Removals { subject, limits, without: None }.checker().symmetry_fn(State::renumbered).spawn_dfs().join();
        println!("SOAK removals model: {subject:?}, {limits:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
#[ignore = "part of the soak `model`"]
fn removals_and_writes_last_through_several_absences_and_restarts() {
    check(Counts { ticks: 4, changes: 4, absences: 2, restarts: 2 });
}

#[test]
fn the_model_checker_finds_a_violation_without_each_rule() {
    for (rule, subject, property) in [
        (Rule::AllAnnounce, Subject::Entry, REPAIR_ENDS),
        (Rule::CarryHorizon, Subject::Entry, WRITE_SURVIVES),
        (Rule::HorizonFollowsDrops, Subject::Entry, STAYS_REMOVED),
        (Rule::HorizonFromStart, Subject::Entry, WRITE_SURVIVES),
        (Rule::WriteAfterTombstone, Subject::Entry, WRITE_SURVIVES),
        (Rule::DigestRemovals, Subject::Entry, WRITE_SURVIVES),
        (Rule::AnnounceHorizon, Subject::Key, REPAIR_ENDS),
    ] {
        let checker = Removals { subject, limits: Counts { ticks: 1, ..SMALL }, without: Some(rule) }.checker();
        let checked = checker.finish_when(HasDiscoveries::AllOf([property].into())).spawn_bfs().join();
        assert!(checked.discovery(property).is_some(), "{rule:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn removals_and_writes_last_through_one_absence() {
        check(SMALL);
    }
}

//! An exhaustive model of the [rules for order](crate::kv::gossip::merge::order) on three nodes.
//!
//! The nodes hold one key with two entries. Clients change it through any node, one after the other, and the nodes
//! join each other's rows in any order, with the store's own function. The time of a change is its number in
//! milliseconds. `order.rs` runs real stores.

use std::sync::Arc;
use std::time::Duration;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::merge::row::{self, Entries};
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::value::ValueError;

const NODES: usize = 3;
const ENTRIES: usize = 2;

const LAST_WINS: &str = "the last change wins";
const STAYS_REMOVED: &str = "no removed entry returns";

/// The rules, in the order of their documentation.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    DeleteAgain,
    RemoveAbsent,
    Keyless,
    Repeat,
    Split,
}

/// An entry. The default is an absent one.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    stamp: u8,
    is_live: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Slots([Slot; ENTRIES]);

fn micros(time: u8) -> i64 {
    i64::from(time) * 1000
}

impl Slots {
    fn one(entry: usize, slot: Slot) -> Self {
        let mut slots = Self::default();
        slots.0[entry] = slot;
        slots
    }

    fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|entry| self.0[entry].max(other.0[entry])))
    }

    fn only(self, keep: impl Fn(usize, Slot) -> bool) -> Self {
        Self(std::array::from_fn(|entry| if keep(entry, self.0[entry]) { self.0[entry] } else { Slot::default() }))
    }

    fn live(self) -> Self {
        self.only(|_, slot| slot.is_live)
    }
}

impl Entries for Slots {
    fn joined(&self, other: &Self, _: Now) -> Result<Self, ValueError> {
        Ok(self.union(*other))
    }

    fn stamped(&self, keep: impl Fn(i64) -> bool) -> Option<Self> {
        Some(self.only(|_, slot| keep(micros(slot.stamp))))
    }

    fn tombstones(&self, _: Now) -> Option<Self> {
        Some(self.only(|_, slot| !slot.is_live)).filter(|tombstones| !tombstones.is_empty())
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

type Row = row::Row<Slots>;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    row: Row,
    /// The node's writes. A restart loses them, but not the row.
    own: Slots,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct State {
    nodes: [Node; NODES],
    now: u8,
    /// The live entries after applying the changes in order, or `None` while the key must be absent.
    expected: Option<Slots>,
    /// Only a model with restarts needs it.
    removals: Removals,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Removals {
    /// When the key was last deleted.
    key: u8,
    /// For each entry, the time before which its values must stay removed.
    entries: [u8; ENTRIES],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write { node: usize, entry: usize, is_live: bool },
    Delete { node: usize },
    Merge { from: usize, to: usize },
    Restart { node: usize },
}

struct Order {
    changes: u8,
    has_restarts: bool,
    without: Option<Rule>,
    codec: Arc<KeyCodec>,
    start: Now,
}

impl Order {
    fn new(changes: u8) -> Self {
        let codec = super::codecs().of_key(super::KEY).unwrap();
        Self { changes, has_restarts: false, without: None, codec, start: Now::read() }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn created(&self, liveness: Liveness, time: u8) -> Liveness {
        let now = Now { unix: Duration::from_millis(time.into()), ..self.start };
        liveness.created(now, &self.codec).merge(liveness, &self.codec)
    }

    fn join(&self, mut local: Row, mut sent: Row) -> Row {
        if !self.has(Rule::Split) {
            for row in [&mut local, &mut sent].into_iter().filter(|row| row.content.is_some()) {
                row.liveness.since_micros = row.liveness.millis * 1000;
            }
        }
        let joined = row::join(&local, &sent, &self.codec, self.start).unwrap();
        let content = local.content.filter(|_| joined.keeps_local).into_iter().chain(joined.added).reduce(Slots::union);
        Row { liveness: joined.liveness, content, keyless: joined.keyless.filter(|_| self.has(Rule::Keyless)) }
    }

    fn write(&self, node: &mut Node, entry: usize, slot: Slot) {
        let is_absent = node.row.content.is_none_or(|content| !content.0[entry].is_live);
        if !slot.is_live && is_absent && !self.has(Rule::RemoveAbsent) {
            return;
        }
        let change = Some(Slots::one(entry, slot));
        let written = match node.row.content {
            Some(_) => Row { liveness: node.row.liveness, content: change, keyless: None },
            None if slot.is_live => {
                Row { liveness: self.created(node.row.liveness, slot.stamp), content: change, keyless: None }
            }
            None => Row { keyless: change, ..Row::default() },
        };
        node.row = self.join(node.row, written);
        node.own.0[entry] = if slot.is_live { slot } else { Slot::default() };
    }

    fn delete(&self, node: &mut Node, time: u8) {
        if !node.row.liveness.deleted || self.has(Rule::DeleteAgain) {
            let delete = Row { liveness: node.row.liveness.deleted_at(micros(time)), ..Row::default() };
            *node = Node { row: self.join(node.row, delete), own: Slots::default() };
        }
    }

    fn merge(&self, mut node: Node, sent: Row) -> Node {
        let earlier = node.row;
        node.row = self.join(earlier, sent);
        let deleted_at = node.row.liveness.delete_micros;
        if deleted_at > earlier.liveness.delete_micros {
            let held = earlier.content.unwrap_or_default();
            let is_repeated = |entry: usize, slot: Slot| held.0[entry] == slot && micros(slot.stamp) > deleted_at;
            node.own = node.own.only(|entry, slot| self.has(Rule::Repeat) && is_repeated(entry, slot));
            if let Some(latest) = node.own.0.iter().filter(|slot| slot.is_live).map(|slot| slot.stamp).max() {
                let liveness = node.row.liveness.repeated(micros(latest));
                node.row = self.join(node.row, Row { liveness, content: Some(node.own), keyless: None });
            }
        }
        node
    }

    fn is_quiet(&self, state: &State) -> bool {
        state.nodes.iter().all(|node| state.nodes.iter().all(|peer| self.merge(*node, peer.row).row == node.row))
    }
}

impl Model for Order {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let content = Some(Slots::one(0, Slot { stamp: 1, is_live: true }));
        let row = Row { liveness: self.created(Liveness::default(), 1), content, keyless: None };
        let empty = State { now: 1, ..State::default() };
        let spread = State { nodes: [Node { row, ..Node::default() }; NODES], expected: content, ..empty.clone() };
        vec![empty, spread]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            actions.extend((0..NODES).filter(|to| *to != node).map(|to| Action::Merge { from: node, to }));
            if self.has_restarts && !state.nodes[node].own.is_empty() {
                actions.push(Action::Restart { node });
            }
            if state.now <= self.changes {
                actions.push(Action::Delete { node });
                let writes = |entry| [true, false].map(|is_live| Action::Write { node, entry, is_live });
                actions.extend((0..ENTRIES).flat_map(writes));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Merge { from, to } => state.nodes[to] = self.merge(state.nodes[to], state.nodes[from].row),
            Action::Restart { node } => state.nodes[node].own = Slots::default(),
            Action::Write { node, entry, is_live } => {
                state.now += 1;
                let slot = Slot { stamp: state.now, is_live };
                // Such a write takes the place of the entry's tombstone, and a restart can lose both. See rule 4.
                if is_live && state.nodes[node].row.liveness.delete_micros < micros(state.removals.key) {
                    state.removals.entries[entry] = state.removals.key;
                }
                self.write(&mut state.nodes[node], entry, slot);
                if is_live {
                    state.expected.get_or_insert_default().0[entry] = slot;
                } else {
                    state.expected = state.expected.map(|slots| slots.only(|other, _| other != entry));
                    state.removals.entries[entry] = state.now;
                }
            }
            Action::Delete { node } => {
                state.now += 1;
                self.delete(&mut state.nodes[node], state.now);
                state.expected = None;
                state.removals = Removals { key: state.now, entries: [state.now; ENTRIES] };
            }
        }
        if !self.has_restarts {
            state.removals = Removals::default();
        }
        // The nodes are interchangeable.
        state.nodes.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        if self.has_restarts {
            return vec![Property::<Self>::always(STAYS_REMOVED, |model, state| {
                let has_returned =
                    |entry: usize, slot: Slot| slot.is_live && slot.stamp < state.removals.entries[entry];
                let is_right = |node: &Node| node.row.content.unwrap_or_default().only(has_returned).is_empty();
                state.nodes.iter().all(is_right) || !model.is_quiet(state)
            })];
        }
        vec![Property::<Self>::always(LAST_WINS, |model, state| {
            let is_right = |node: &Node| node.row.content.map(Slots::live) == state.expected;
            let is_empty = |node: &Node| node.row.content.unwrap_or_default().live().is_empty();
            // A key whose entries were all removed need not exist.
            let needs_no_key = state.expected.is_some_and(|expected| expected.is_empty());
            state.nodes.iter().all(|node| is_right(node) || (needs_no_key && is_empty(node))) || !model.is_quiet(state)
        })]
    }
}

fn check(model: Order) {
    let name = format!("{} changes{}", model.changes, if model.has_restarts { " with restarts" } else { "" });
    let checked = model.checker().spawn_bfs().join();
    println!("SOAK order model: {name}: {} states", checked.unique_state_count());
    checked.assert_properties();
}

fn is_violated(model: Order, property: &'static str) -> bool {
    let checked = model.checker().finish_when(HasDiscoveries::AllOf([property].into())).spawn_bfs().join();
    checked.discovery(property).is_some()
}

#[test]
#[ignore = "part of the soak `model`"]
fn the_last_of_five_changes_wins() {
    check(Order::new(5));
}

#[test]
fn the_model_checker_finds_a_violation_without_each_rule() {
    for rule in [Rule::DeleteAgain, Rule::RemoveAbsent, Rule::Keyless, Rule::Repeat, Rule::Split] {
        assert!(is_violated(Order { without: Some(rule), ..Order::new(3) }, LAST_WINS), "{rule:?}");
    }
    assert!(is_violated(Order { without: Some(Rule::Keyless), has_restarts: true, ..Order::new(2) }, STAYS_REMOVED));
}

mod slow {
    use super::*;

    #[test]
    fn the_last_of_four_changes_wins() {
        check(Order::new(4));
    }

    #[test]
    fn no_removed_entry_returns_after_restarts() {
        check(Order { has_restarts: true, ..Order::new(4) });
    }
}

//! An exhaustive model of the [rules for order](crate::kv::gossip::merge::order) on three nodes.
//!
//! The nodes hold one key with two entries. Clients change it through any node, one after the other, and the nodes
//! merge each other's copies in any order. The time of a change is its number. `order.rs` runs real stores.

use stateright::{Checker as _, HasDiscoveries, Model, Property};

const NODES: usize = 3;
const ENTRIES: usize = 2;

const LAST_WINS: &str = "the last change wins";

/// The rules, in the order of their documentation.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    DeleteAgain,
    RemoveAbsent,
    AwaitCreation,
    Repeat,
    Split,
}

/// An entry. The default is an absent one.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    stamp: u8,
    is_live: bool,
}

type Slots = [Slot; ENTRIES];

fn join(one: Slots, other: Slots) -> Slots {
    std::array::from_fn(|entry| one[entry].max(other[entry]))
}

fn after(slots: Slots, time: u8) -> Slots {
    slots.map(|slot| if slot.stamp > time { slot } else { Slot::default() })
}

/// The state of the key that nodes send to each other.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    created: u8,
    deleted: u8,
    /// The earliest creation that the content comes from.
    since: u8,
    slots: Slots,
}

impl Key {
    const fn is_live(self) -> bool {
        self.created > self.deleted
    }
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    key: Key,
    own: Slots,
    waiting: Slots,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct State {
    nodes: [Node; NODES],
    now: u8,
    /// The result of applying the changes in order, or `None` while the key must be absent.
    expected: Option<Slots>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write { node: usize, entry: usize, is_live: bool },
    Delete { node: usize },
    Merge { from: usize, to: usize },
}

struct Order {
    changes: u8,
    without: Option<Rule>,
}

impl Order {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn write(&self, node: &mut Node, entry: usize, slot: Slot) {
        if !slot.is_live && !node.key.slots[entry].is_live && !self.has(Rule::RemoveAbsent) {
            return;
        }
        if !node.key.is_live() {
            if !slot.is_live {
                node.waiting[entry] = slot;
                return;
            }
            node.key = Key { created: slot.stamp, since: slot.stamp, ..node.key };
        }
        node.key.slots[entry] = slot;
        node.own[entry] = slot;
    }

    fn join_keys(&self, one: Key, other: Key) -> Key {
        let deleted = one.deleted.max(other.deleted);
        let mut joined = Key { deleted, ..Key::default() };
        for key in [one, other].into_iter().filter(|key| key.created > deleted) {
            let is_split = key.since <= deleted && self.has(Rule::Split);
            let since = key.since.max(deleted + 1);
            joined.slots = join(joined.slots, if is_split { after(key.slots, deleted) } else { key.slots });
            joined.since = if joined.is_live() { joined.since.min(since) } else { since };
            joined.created = joined.created.max(key.created);
        }
        joined
    }

    fn merge(&self, mut node: Node, sent: Key) -> Node {
        let earlier = node.key;
        node.key = self.join_keys(earlier, sent);
        let deleted = node.key.deleted;
        if deleted > earlier.deleted {
            let is_current = |entry: usize| node.own[entry] == earlier.slots[entry] && self.has(Rule::Repeat);
            let current =
                std::array::from_fn(|entry| if is_current(entry) { node.own[entry] } else { Slot::default() });
            node.own = after(current, deleted);
            match node.own.iter().filter(|slot| slot.is_live).map(|slot| slot.stamp).max() {
                Some(created) => {
                    node.key = self.join_keys(node.key, Key { created, deleted, since: deleted + 1, slots: node.own });
                }
                None => node.waiting = join(node.waiting, std::mem::take(&mut node.own)),
            }
        }

        if node.key.is_live() && self.has(Rule::AwaitCreation) {
            let due = after(node.waiting, node.key.since - 1);
            node.key.slots = join(node.key.slots, due);
            node.own = join(node.own, due);
        }
        node
    }
}

impl Model for Order {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let key = Key { created: 1, since: 1, slots: [Slot { stamp: 1, is_live: true }, Slot::default()], deleted: 0 };
        let spread = State { nodes: [Node { key, ..Node::default() }; NODES], now: 1, expected: Some(key.slots) };
        vec![State { now: 1, ..State::default() }, spread]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            actions.extend((0..NODES).filter(|to| *to != node).map(|to| Action::Merge { from: node, to }));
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
            Action::Merge { from, to } => state.nodes[to] = self.merge(state.nodes[to], state.nodes[from].key),
            Action::Write { node, entry, is_live } => {
                state.now += 1;
                let slot = Slot { stamp: state.now, is_live };
                self.write(&mut state.nodes[node], entry, slot);
                if is_live || state.expected.is_some() {
                    state.expected.get_or_insert_default()[entry] = slot;
                }
            }
            Action::Delete { node } => {
                state.now += 1;
                state.expected = None;
                let node = &mut state.nodes[node];
                if node.key.is_live() || node.key.deleted == 0 || self.has(Rule::DeleteAgain) {
                    node.key = Key { deleted: state.now, ..Key::default() };
                    node.own = Slots::default();
                }
            }
        }
        // The nodes are interchangeable.
        state.nodes.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::<Self>::always(LAST_WINS, |model, state| {
            let is_quiet = |node: &Node| state.nodes.iter().all(|peer| model.merge(*node, peer.key).key == node.key);
            let live = |slots: Slots| slots.map(|slot| slot.is_live.then_some(slot.stamp));
            let is_right = |node: &Node| match state.expected {
                Some(expected) => live(node.key.slots) == live(expected),
                None => !node.key.is_live(),
            };
            !state.nodes.iter().all(is_quiet) || state.nodes.iter().all(is_right)
        })]
    }
}

fn check(changes: u8) {
    let checked = Order { changes, without: None }.checker().spawn_bfs().join();
    println!("SOAK order model: {changes} changes: {} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
#[ignore = "part of the soak `model`"]
fn the_last_of_five_changes_wins() {
    check(5);
}

#[test]
fn the_model_checker_finds_a_violation_without_each_rule() {
    for rule in [Rule::DeleteAgain, Rule::RemoveAbsent, Rule::AwaitCreation, Rule::Repeat, Rule::Split] {
        let checker = Order { changes: 3, without: Some(rule) }.checker();
        let checked = checker.finish_when(HasDiscoveries::AllOf([LAST_WINS].into())).spawn_bfs().join();
        assert!(checked.discovery(LAST_WINS).is_some(), "{rule:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_last_of_four_changes_wins() {
        check(4);
    }
}

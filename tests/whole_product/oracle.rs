//! Decides whether a client may see what it saw. The oracle never looks into a store or a node.
//!
//! Each entry must show the effect of a change that no later acknowledged change has replaced. Changes that overlap, or
//! got no answer, may go either way. Anything else needs an [`Exemption`], and is counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus::Node;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::history::{Answer, Call, Change, History, NEVER, TRANSIT, Write, overlap};
use crate::values::{COUNTER, Entries, NESTED, is_plain};

pub(crate) type SharedOracle = Arc<Mutex<Oracle>>;

/// A reason why a request may miss an earlier, acknowledged change. `docs/reliability.md` describes these limits.
#[derive(Clone, Copy, Debug)]
enum Exemption {
    /// The change is still on its way between two members. Without a fault, a plain change does not depend on that.
    GossipInTransit,
    /// The change went to the other store, and has not been mirrored yet. Without a fault, a plain change does not
    /// depend on that, but a read can briefly see the write that a removal has crossed.
    NotMirroredYet,
    /// Two changes were closer together than their nodes' clocks.
    ClockSkew,
    /// The change went to the other store, its queued copy ended with its process, and no gate has run since.
    QueueLostInCrash,
    /// The node crashed before gossip had spread the change.
    CrashAfterGossipWrite,
    /// A delete overlapped another node's queued change, and the operator has not decided yet.
    DeleteRace,
    /// In such a race, one store took the write for old content. The other has it until the operator decides.
    DeleteRaceHidesWrite,
    /// A write was resent after a lost reply, and a crash lost the queued removal.
    ResentWrite,
    /// The request ran on a restored store, and the operator has not decided yet.
    RestoredStoreIsRead,
    /// The change had not reached the new store when the old one was restored.
    UndoneByRestore,
    /// The effect of the change depends on the stored value, which a restore had set back.
    BasedOnRestoredValue,
    /// A counter's delete and an increment missed each other, and the increment carried its writer's old total.
    CounterOutlivesDelete,
}

impl Exemption {
    const ALL: [Self; 12] = [
        Self::GossipInTransit,
        Self::NotMirroredYet,
        Self::ClockSkew,
        Self::QueueLostInCrash,
        Self::CrashAfterGossipWrite,
        Self::DeleteRace,
        Self::DeleteRaceHidesWrite,
        Self::ResentWrite,
        Self::RestoredStoreIsRead,
        Self::UndoneByRestore,
        Self::BasedOnRestoredValue,
        Self::CounterOutlivesDelete,
    ];

    /// Returns whether `later`, which is a read or another change, may miss `write`.
    fn applies(self, history: &History, key: &str, write: &Write, later: &Call, is_read: bool) -> bool {
        let call = &write.call;
        let now = later.time.start;
        let transit = history.transit(call);
        let elsewhere = call.process != later.process;
        let removes = !matches!(write.change, Change::Put(..));
        let unexamined = |event| !history.gate_between(event, now);
        let restore = history.restore.as_ref().filter(|(_, lost)| lost.end <= later.time.end);
        match self {
            Self::GossipInTransit => {
                let may_miss = is_read || !is_plain(key) || history.has_fault(&(transit.start..now + TRANSIT));
                may_miss && later.used_gossip() && call.used_gossip() && elsewhere && now <= transit.end
            }
            Self::NotMirroredYet => {
                let has_crossed =
                    |removal: &Write| history.rivals(key, removal).any(|rival| !rival.call.shares_store(&removal.call));
                // A late write can also return in the place of a newer one that a delete has removed.
                let is_deleted = || {
                    let mut deletes = history.of(key).filter(|one| one.change == Change::Delete);
                    deletes.any(|delete| overlap(&transit, &delete.call.time) && has_crossed(delete))
                };
                let is_crossed = is_read && is_plain(key) && if removes { has_crossed(write) } else { is_deleted() };
                let is_unmirrored = !call.shares_store(later)
                    && (elsewhere || history.has_fault(&transit))
                    && (is_read || !history.are_ordered(key, call, later));
                (is_unmirrored || is_crossed) && now <= transit.end && unexamined(call.time.end)
            }
            Self::ClockSkew => {
                // A change inherits a later timestamp from the one that it replaces.
                let is_close = |one: &Write| {
                    one.call.process != later.process
                        && one.call.time.start <= call.time.end
                        && now < one.call.time.end + history.skew
                };
                !is_read
                    && !history.skew.is_zero()
                    && now < call.time.end + history.skew
                    && history.of(key).any(is_close)
            }
            Self::QueueLostInCrash => {
                // A queued write is also dropped if a removal has replaced it, which the crash may then lose.
                let is_lost_removal =
                    |rival: &Write| rival.orphaned.is_some() && !matches!(rival.change, Change::Put(..));
                (write.orphaned.is_some() || history.rivals(key, write).any(is_lost_removal))
                    && !call.shares_store(later)
                    && unexamined(call.time.end)
            }
            Self::CrashAfterGossipWrite => is_read && call.used_gossip() && write.orphaned.is_some_and(|at| at <= now),
            Self::DeleteRace => {
                // A delete also drops the queued copy of an earlier write, so the race can reveal an older version.
                let drops_copy = |delete: &Write| {
                    delete.change == Change::Delete
                        && transit.contains(&delete.call.time.start)
                        && history.in_delete_race(key, delete, now)
                };
                let is_dropped = || !call.shares_store(later) && history.of(key).any(drops_copy);
                is_read && if removes { history.in_delete_race(key, write, now) } else { is_dropped() }
            }
            Self::DeleteRaceHidesWrite => {
                let is_unordered = later.used_gossip() || key.starts_with(NESTED) || key.starts_with(COUNTER);
                is_read && is_unordered && !call.shares_store(later) && history.in_delete_race(key, write, now)
            }
            Self::ResentWrite => {
                let resent = |rival: &Write| {
                    !rival.call.shares_store(call)
                        && history.lost_replies.iter().any(|time| overlap(time, &history.transit(&rival.call)))
                };
                is_read && removes && write.orphaned.is_some() && history.rivals(key, write).any(resent)
            }
            Self::RestoredStoreIsRead => restore.is_some_and(|(store, lost)| {
                let is_lost = |write: &Write| overlap(lost, &history.transit(&write.call));
                // The store has nothing to remove, so its watches keep the lost entry.
                let finds_nothing = removes && call.stores.contains(store) && history.of(key).any(is_lost);
                is_read && later.stores.contains(store) && (is_lost(write) || finds_nothing) && unexamined(lost.end)
            }),
            Self::UndoneByRestore => restore
                .is_some_and(|(store, lost)| is_read && call.stores.contains(store) && transit.contains(&lost.end)),
            Self::CounterOutlivesDelete => {
                let was_missed = |delete: &Write| {
                    let deleted = delete.call.time.end;
                    history.of(key).map(|one| &one.call).any(|next| {
                        deleted < next.time.start
                            && !next.shares_store(&delete.call)
                            && !history.gate_between(deleted, next.time.start)
                    })
                };
                let raced = |delete: &Write| history.rivals(key, delete).any(|rival| rival.change != Change::Delete);
                // An increment that was mirrored but never gossiped is unknown to a later delete in gossip.
                let missed_increment = |delete: &Write| {
                    let is_lost =
                        |one: &Write| Self::CrashAfterGossipWrite.applies(history, key, one, &delete.call, true);
                    delete.call.used_gossip() && history.of(key).any(is_lost)
                };
                let is_incomplete = |delete: &Write| raced(delete) || missed_increment(delete);
                let mut deletes = history.of(key).filter(|one| one.change == Change::Delete);
                is_read
                    && key.starts_with(COUNTER)
                    && deletes.any(|one| {
                        (one.orphaned.is_some() && was_missed(one))
                            || (is_incomplete(one) && one.call.time == call.time)
                    })
            }
            Self::BasedOnRestoredValue => restore.is_some_and(|(store, lost)| {
                let on_restored = |write: &Write| {
                    let Call { time, stores, .. } = &write.call;
                    stores.contains(store) && lost.end <= time.end && !history.gate_between(lost.end, time.start)
                };
                let was_lost = |write: &Write| overlap(lost, &history.transit(&write.call));
                // A counter's writer continues from its restored total, which then replaces its lost increments.
                let depends = match key.starts_with(COUNTER) {
                    true => lost.start <= transit.end && history.of(key).any(on_restored),
                    false => on_restored(write) && (write.change == Change::Delete || key.starts_with(NESTED)),
                };
                is_read && depends && history.of(key).any(was_lost)
            }),
        }
    }
}

pub(crate) struct Oracle {
    pub(crate) history: History,
    pub(crate) counts: BTreeMap<String, usize>,
    begun: Instant,
    /// Events with their key, which is empty if they concern all keys.
    log: Vec<(Duration, String, String)>,
    /// The key and description of the first violation.
    violation: Option<(String, String)>,
}

impl Oracle {
    /// Creates an oracle on the current runtime's clock.
    pub(crate) fn shared() -> SharedOracle {
        let counts = Exemption::ALL.iter().map(|one| (format!("exemption: {one:?}"), 0)).collect();
        let history = History::default();
        let begun = Instant::now();
        Arc::new(Mutex::new(Self { history, counts, begun, log: Vec::new(), violation: None }))
    }

    pub(crate) fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    pub(crate) fn count(&mut self, what: impl Into<String>) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    pub(crate) fn note(&mut self, key: &str, text: String) {
        tracing::debug!(key, "{text}");
        self.log.push((self.now(), key.into(), text));
    }

    pub(crate) fn fail(&mut self, key: &str, text: &str) {
        let text = format!("at {:.1?}, {key}: {text}", self.now());
        self.violation.get_or_insert((key.into(), text));
    }

    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        self.violation.as_ref().map_or(Ok(()), |(_, text)| Err(anyhow::anyhow!("{text}")))
    }

    /// Returns the history of the fleet and of the key that failed.
    pub(crate) fn report(&self) -> String {
        let failed = std::env::var("ANNULUS_KEY").ok().or_else(|| Some(self.violation.clone()?.0));
        let events = self.log.iter().filter(|(_, key, _)| key.is_empty() || Some(key) == failed.as_ref());
        events.map(|(time, key, text)| format!("{:9.3} {key} {text}\n", time.as_secs_f64())).collect()
    }

    pub(crate) fn begin(&self, node: &Node) -> Call {
        Call { process: node.writer().clone(), time: self.now()..NEVER, stores: [node.primary_store(); 2] }
    }

    pub(crate) fn end(&self, node: &Node, mut call: Call) -> Call {
        call.time.end = self.now();
        call.stores[1] = node.primary_store();
        call
    }

    pub(crate) fn gate_passed(&mut self, began: Duration) {
        let now = self.now();
        self.history.gates.push(began..now);
    }

    /// Records that a node's process has ended. Without a fault, it must have delivered its changes.
    pub(crate) fn process_ended(&mut self, node: &Node) {
        let now = self.now();
        let mut writes = std::mem::take(&mut self.history.writes);
        for write in writes.values_mut().flatten().filter(|write| write.call.process == *node.writer()) {
            write.call.time.end = write.call.time.end.min(now);
            let is_lost = self.history.has_fault(&(now..now)) && self.history.transit(&write.call).contains(&now);
            write.orphaned = is_lost.then_some(now);
        }
        self.history.writes = writes;
    }

    /// Checks the result of a read. `reader` describes it for the history.
    pub(crate) fn check(&mut self, key: &str, reader: &str, read: &Call, seen: &Entries) {
        self.count("reads");
        self.note(key, format!("{reader} on {} sees {seen:?}", read.stores[1]));
        let mut names: BTreeSet<String> = seen.keys().cloned().collect();
        for write in self.history.of(key) {
            if let Change::Put(name, _) = &write.change {
                names.insert(name.clone());
            }
        }
        for name in names {
            let seen = seen.get(&name).copied();
            match (0..=Exemption::ALL.len())
                .find(|count| self.allows(key, &name, read, seen, &Exemption::ALL[..*count]))
            {
                Some(0) => {}
                Some(count) => self.count(format!("exemption: {:?}", Exemption::ALL[count - 1])),
                None => {
                    let last = self.history.of(key).rfind(|write| write.change.effect(&name).is_some());
                    let last = last.map(|write| format!("{:?} at {:.1?}", write.change, write.call.time.start));
                    let last = last.unwrap_or_else(|| "no change".into());
                    self.fail(key, &format!("{reader} sees {name} = {seen:?} after {last}"));
                }
            }
        }
    }

    fn allows(&self, key: &str, name: &str, read: &Call, seen: Option<u64>, exemptions: &[Exemption]) -> bool {
        let history = &self.history;
        let precedes = |write: &Write, later: &Call, is_read| {
            let end = if write.answer == Answer::None { history.transit(&write.call).end } else { write.call.time.end };
            end < later.time.start && !exemptions.iter().any(|one| one.applies(history, key, write, later, is_read))
        };
        let writes = history.of(key).rev().filter(|write| write.change.effect(name).is_some());
        let binding =
            writes.clone().filter(|write| write.answer == Answer::Acknowledged && precedes(write, read, true));
        let is_current = |write: &Write| !binding.clone().any(|later| precedes(write, &later.call, false));
        writes.clone().any(|write| write.change.effect(name) == Some(seen) && is_current(write))
            || (seen.is_none() && binding.clone().next().is_none())
    }

    /// Checks that the migration has a reason to ask the operator about a key. Returns whether a restore is the only
    /// one.
    pub(crate) fn question(&mut self, key: &str) -> bool {
        let history = &self.history;
        let now = self.now();
        let restored = history.restore.as_ref().is_some_and(|(_, lost)| !history.gate_between(lost.end, now));
        let met_fault = |write: &Write| {
            let transit = history.transit(&write.call);
            history.has_fault(&transit) && !history.gate_between(transit.end, now)
        };
        let has_other_cause =
            history.of(key).any(|write| write.orphaned.is_some() || history.in_delete_race(key, write, now));
        if restored {
            self.count("question: after a restore");
        } else if history.of(key).any(|write| history.in_delete_race(key, write, now)) {
            self.count("question: after a delete race");
        } else if history.of(key).any(met_fault) {
            self.count("question: after a change during a fault");
        } else if history.abort_overridden {
            self.count("question: after an overridden abort");
        } else {
            self.fail(key, "the operator must decide, although there was no fault and no delete race");
        }
        restored && !has_other_cause
    }
}

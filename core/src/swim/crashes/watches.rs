//! Keeps an idle stream, a *watch*, to a few members, so that this node learns at once when their processes end.
//!
//! A node watches its successors in the order of process tags. Every member with a tag therefore has as many watchers.
//! Tags are random, so a member rarely shares a host or a zone with all of its watchers, as it would in the order of
//! names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::find;
use crate::backoff::Backoff;
use crate::swim::api::{ExchangeId, Output, WatchEnd};
use crate::swim::members::member::Member;
use crate::swim::shared::Shared;
use crate::swim::timers::{Timer, TimerId};
use crate::wire::compact::{CompactMessage, CrashMessage, Process};
use crate::wire::message::StreamMessage;
use crate::wire::{encode_request, tagged_request};

/// The time after which a watch is replaced by a new one. NAT gateways forget idle connections without closing them.
pub const WATCH_LIFETIME: Duration = Duration::from_secs(180);

/// The number of members that a node watches.
const WATCHED: usize = 2;

/// The delay between a change of the members and that of the watches. Without it, the nodes of a starting fleet would
/// all watch their seed first.
const SETTLE: Duration = Duration::from_millis(500);

/// The delays before a watch that has ended is opened again.
const REOPEN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A watch that lasted this long resets the backoff.
const STABLE: Duration = Duration::from_secs(10);

/// The watches of this node.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    watches: Vec<Watch>,
    /// The member table's change count when an update was last scheduled.
    changes: u64,
    next_update: Option<Update>,
}

#[derive(Clone, Copy, Debug)]
struct Update {
    at: Instant,
    timer: TimerId,
}

#[derive(Debug)]
struct Watch {
    process: Process,
    stream: Option<Stream>,
    /// When to open the next stream.
    due: Instant,
    backoff: Backoff,
}

#[derive(Clone, Copy, Debug)]
struct Stream {
    exchange: ExchangeId,
    opened: Instant,
}

impl Watches {
    /// Schedules an update if the members have changed.
    pub(crate) fn follow_members(&mut self, now: Instant, shared: &mut Shared) {
        let changes = shared.members.changes();
        if std::mem::replace(&mut self.changes, changes) != changes && shared.own_tag().is_some() {
            self.update_by(now + SETTLE, shared);
        }
    }

    /// Handles the end of a stream. Returns the process to check, if the end is a sign of a crash.
    pub(crate) fn ended(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        end: WatchEnd,
        shared: &mut Shared,
    ) -> Option<Process> {
        let watch = self.watches.iter_mut().find(|watch| watch.stream.is_some_and(|one| one.exchange == exchange))?;
        let stream = watch.stream.take()?;
        if now.saturating_duration_since(stream.opened) >= STABLE {
            watch.backoff.reset();
        }
        let due = now + watch.backoff.next_delay();
        watch.due = due;
        let process = watch.process.clone();
        self.update_by(due, shared);
        (end == WatchEnd::Closed).then_some(process)
    }

    /// Handles [`Timer::Watches`]: watches the current successors, and opens the streams that are due.
    pub(crate) fn due(&mut self, now: Instant, shared: &mut Shared) {
        self.next_update = None;
        let mut former = std::mem::take(&mut self.watches);
        for member in successors(shared) {
            let kept = former.extract_if(.., |watch| member.is_process(&watch.process)).next();
            let mut watch =
                kept.unwrap_or(Watch { process: member.process(), stream: None, due: now, backoff: REOPEN });
            if watch.due <= now {
                watch.open(now, shared);
            }
            self.update_by(watch.due, shared);
            self.watches.push(watch);
        }
        former.iter_mut().for_each(|watch| watch.close(shared));
    }

    fn update_by(&mut self, at: Instant, shared: &mut Shared) {
        let timers = &mut shared.effects.timers;
        if let Some(later) = self.next_update.take_if(|update| update.at > at) {
            timers.cancel(later.timer);
        }
        self.next_update.get_or_insert_with(|| Update { at, timer: timers.schedule(at, Timer::Watches) });
    }
}

impl Watch {
    fn open(&mut self, now: Instant, shared: &mut Shared) {
        self.close(shared);
        self.due = now + WATCH_LIFETIME;
        let Some(to) = find(&self.process, shared).and_then(|member| member.destination()) else { return };
        let request = StreamMessage::User(shared.compact(CompactMessage::Crash(CrashMessage::Watch)));
        let bytes = encode_request(&request, &shared.config.packet, &mut shared.effects.nonces);
        let exchange = shared.effects.next_exchange();
        shared.effects.push(Output::Watch { exchange, to: to.addr, bytes: tagged_request(bytes, to.tag) });
        self.stream = Some(Stream { exchange, opened: now });
    }

    fn close(&mut self, shared: &mut Shared) {
        if let Some(Stream { exchange, .. }) = self.stream.take() {
            shared.effects.push(Output::Unwatch { exchange });
        }
    }
}

/// Returns the live members whose tags follow this node's. A node that does not probe, or is leaving, watches none.
fn successors(shared: &Shared) -> Vec<Arc<Member>> {
    let is_active = !shared.is_leaving && !shared.config.probe_interval.is_zero();
    let Some(own) = shared.own_tag().filter(|_| is_active) else { return Vec::new() };
    let mut nearest = BTreeMap::new();
    for member in shared.members.iter().filter(|member| member.is_live() && !shared.is_self(&member.name)) {
        let Some(tag) = member.tag() else { continue };
        let wraps_around = tag < own;
        nearest.insert((wraps_around, tag), member);
        if nearest.len() > WATCHED {
            nearest.pop_last();
        }
    }
    nearest.into_values().cloned().collect()
}

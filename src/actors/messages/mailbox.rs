//! The bounded queue of the messages to one shard, or to the actor of an instance.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Waker};

use annulus_core::sharding::{Backlog, Shedder};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::handler::Job;
use super::scope::Handling;
use super::{Fault, Kind, Limits, Settings};

pub(crate) struct Mailbox {
    /// The number by which requests address the receiver.
    pub(crate) shard: u32,
    /// The number of calls that the shard's code is waiting for.
    pub(crate) calls: AtomicUsize,
    /// The size of the state that the latest run received.
    pub(crate) state_bytes: AtomicUsize,
    pub(crate) limits: Limits,
    /// Stays set during a drain. Up to date only while `state` is locked.
    is_open: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Sorted by id.
    queue: VecDeque<Queued>,
    last_id: u64,
    handled: u64,
    is_draining: bool,
    /// The number of messages whose asynchronous handlers have not finished.
    unfinished: usize,
    unfinished_by_depth: BTreeMap<u8, usize>,
    /// The size of the queued and the unfinished messages.
    bytes: usize,
    receiver: Option<Waker>,
    /// Set while the shard is overloaded.
    shedder: Option<Shedder>,
    /// The id of the latest message that found the overloaded shard idle.
    exempt: u64,
    /// The id of the latest ask.
    last_ask: u64,
    /// Set while a neighbour's backlog comes first. Holds the length of the queue at which this one continues anyway.
    gives_way_below: Option<usize>,
}

impl State {
    #[inline]
    fn has_room(&self, max_count: usize, max_bytes: usize) -> bool {
        self.queue.len() + self.unfinished < max_count && self.bytes < max_bytes
    }

    fn has_shallower_than(&self, depth: u8) -> bool {
        self.unfinished_by_depth.range(..depth).any(|(_, count)| *count > 0)
            || self.queue.iter().any(|queued| queued.depth < depth)
    }

    /// Returns `true` if the queued tells must wait for a neighbour. They never delay an ask, which the neighbour may
    /// be waiting for.
    #[cold]
    fn gives_way(&mut self) -> bool {
        self.gives_way_below.take_if(|limit| !(1..*limit).contains(&self.queue.len()));
        let gives_way =
            self.gives_way_below.is_some() && self.queue.front().is_some_and(|first| first.id > self.last_ask);
        if let Some(shedder) = self.shedder.as_mut().filter(|_| gives_way) {
            shedder.record_ready(Instant::now().into_std());
        }
        gives_way
    }

    /// Returns `true` if the next message must be refused, because it cannot meet its deadline.
    #[cold]
    fn sheds(&mut self, deadline: Option<Instant>) -> bool {
        let Some(shedder) = &mut self.shedder else { return false };
        let now = Instant::now().into_std();
        if self.queue.is_empty() && !shedder.is_busy() {
            self.exempt = self.last_id + 1;
            self.shedder.take_if(|shedder| shedder.is_calm(now));
            return false;
        }
        deadline.is_some_and(|deadline| !shedder.admits(now, self.queue.len(), deadline.into_std()))
    }

    /// Removes the first asks while they cannot meet their deadlines. The shard must be about to take a message.
    fn take_late_asks(&mut self) -> Vec<Queued> {
        let Some(shedder) = &mut self.shedder else { return Vec::new() };
        let now = Instant::now().into_std();
        shedder.record_ready(now);
        let is_late = |queued: &&Queued| {
            let deadline = queued.job.deadline().filter(|_| queued.id != self.exempt);
            deadline.is_some_and(|deadline| !shedder.admits(now, 0, deadline.into_std()))
        };
        let count = self.queue.iter().take_while(is_late).count();
        let late: Vec<_> = self.queue.drain(..count).collect();
        self.bytes -= late.iter().map(|queued| queued.bytes).sum::<usize>();

        if !self.queue.is_empty() {
            shedder.record_start(now);
        }
        late
    }
}

/// One shard's figures on this node.
pub(crate) struct Traffic {
    pub(crate) shard: u32,
    pub(crate) is_running: bool,
    /// The messages that all runs have begun to handle.
    pub(crate) handled: u64,
    /// The number and the size of the queued and the unfinished messages.
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    pub(crate) state_bytes: usize,
}

pub(crate) struct Queued {
    id: u64,
    depth: u8,
    pub(crate) bytes: usize,
    pub(crate) job: Box<dyn Job>,
}

impl Queued {
    #[inline]
    pub(crate) fn handling(&self, is_exclusive: bool) -> Handling {
        Handling { name: Some(self.job.name()), depth: self.depth, is_tell: !self.job.has_caller(), is_exclusive }
    }
}

impl Mailbox {
    pub(crate) fn new(shard: u32, settings: &Settings) -> Self {
        Self::with_limits(shard, settings.limits())
    }

    pub(crate) fn with_limits(shard: u32, limits: Limits) -> Self {
        Self {
            shard,
            calls: AtomicUsize::new(0),
            state_bytes: AtomicUsize::new(0),
            limits,
            is_open: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Queues the job that `pack` makes of a message, and returns its id. Returns the message if it is not admitted.
    /// Only an ask has a deadline.
    pub(crate) fn post<M: 'static>(
        &self,
        message: M,
        bytes: usize,
        depth: u8,
        deadline: Option<Instant>,
        pack: impl FnOnce(M) -> Box<dyn Job>,
    ) -> Result<u64, (M, Fault)> {
        let mut state = self.state.lock();
        let may_be_awaited = || depth > 0 && self.calls.load(Ordering::Relaxed) > 0 && state.has_shallower_than(depth);
        if !self.is_open() || (state.is_draining && !may_be_awaited()) {
            return Err((message, Fault::NOT_RUNNING));
        }
        let Limits { max_count, max_bytes, is_urgent, .. } = self.limits;
        // The reserve for urgent messages is half of each limit.
        let has_reserve = || state.has_room(max_count + max_count / 2, max_bytes + max_bytes / 2);
        let has_room = state.has_room(max_count, max_bytes) || (is_urgent(&message) && has_reserve());
        if !has_room {
            let text = "the receiver's mailbox is full; send less, or raise a shard table's max_queued";
            return Err((message, Fault::fixed(Kind::Full, text)));
        }
        if state.shedder.is_some() && state.sheds(deadline) {
            return Err((message, Fault::SHED));
        }
        state.last_id += 1;
        state.bytes += bytes;
        let id = state.last_id;
        if deadline.is_some() {
            state.last_ask = id;
        }
        let receiver = state.receiver.take();
        let job = pack(message);
        // No caller waits for the handler of a tell, so its depth matters only for ending a drain.
        let depth = if deadline.is_some() || state.is_draining { depth } else { 0 };
        state.queue.push_back(Queued { id, depth, bytes, job });
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        Ok(id)
    }

    /// Removes a message if it is still queued.
    pub(crate) fn withdraw(&self, id: u64) -> Option<Queued> {
        let mut state = self.state.lock();
        let index = state.queue.binary_search_by_key(&id, |queued| queued.id).ok()?;
        state.queue.remove(index).inspect(|queued| state.bytes -= queued.bytes)
    }

    /// Begins to shed load, because an ask has expired in the queue.
    #[cold]
    pub(crate) fn record_missed_deadline(&self) {
        self.state.lock().shedder.get_or_insert_with(|| Shedder::new(Instant::now().into_std()));
    }

    #[cold]
    fn shed_late_asks(state: &mut MutexGuard<'_, State>) {
        let late = state.take_late_asks();
        // Dropping a message runs the application's code.
        MutexGuard::unlocked(state, || late.into_iter().for_each(|queued| queued.job.shed()));
    }

    /// Returns the oldest message. If there is none, the task is woken when one arrives.
    pub(crate) fn pop(&self, cx: &Context<'_>) -> Option<Queued> {
        let mut state = self.state.lock();
        if state.gives_way_below.is_some() && state.gives_way() {
            state.receiver = Some(cx.waker().clone());
            return None;
        }
        if state.shedder.is_some() {
            Self::shed_late_asks(&mut state);
        }
        let queued = state.queue.pop_front();
        match &queued {
            Some(queued) => {
                state.bytes -= queued.bytes;
                state.handled += 1;
            }
            None => state.receiver = Some(cx.waker().clone()),
        }
        queued
    }

    /// Counts a popped message against the limits until [`Mailbox::finish`] is called.
    pub(crate) fn hold(&self, bytes: usize, depth: u8) {
        let mut state = self.state.lock();
        state.unfinished += 1;
        *state.unfinished_by_depth.entry(depth).or_default() += 1;
        state.bytes += bytes;
    }

    pub(crate) fn finish(&self, bytes: usize, depth: u8) {
        let mut state = self.state.lock();
        state.unfinished -= 1;
        *state.unfinished_by_depth.entry(depth).or_default() -= 1;
        state.bytes -= bytes;
    }

    pub(crate) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.queue.is_empty() && state.unfinished == 0
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let state = self.state.lock();
        Backlog {
            tells: state.queue.iter().filter(|queued| !queued.job.has_caller()).count(),
            // A shard that does not wait for a message may be inside a handler.
            has_work: !state.queue.is_empty() || state.unfinished > 0 || state.receiver.is_none(),
            has_requests: false,
        }
    }

    /// Sets whether a backlog of tells waits for that of a neighbour. A shard that keeps up with its messages does not
    /// wait, and a mailbox that is less than half full stays so.
    pub(crate) fn give_way(&self, gives_way: bool) {
        let mut state = self.state.lock();
        let half = self.limits.max_count / 2;
        let limit = if state.queue.len() < half { half } else { usize::MAX };
        state.gives_way_below = (gives_way && state.queue.len() > 1 && !state.is_draining).then_some(limit);
        let receiver = state.receiver.clone().filter(|_| !state.queue.is_empty());
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let state = self.state.lock();
        Traffic {
            shard: self.shard,
            is_running: self.is_open(),
            handled: state.handled,
            messages: state.queue.len() + state.unfinished,
            bytes: state.bytes,
            state_bytes: self.state_bytes.load(Ordering::Relaxed),
        }
    }

    /// Admits messages for a new run.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock();
        *state = State { last_id: state.last_id, handled: state.handled, ..State::default() };
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// Returns the queued asks to their callers. Tells stay, because they were confirmed. From now on, admits only
    /// messages that the remaining handlers may be [waiting for](super::scope).
    pub(crate) fn drain(&self) {
        self.remove(|queued| queued.job.has_caller());
        self.give_way(false);
    }

    /// Admits all messages again after [`Mailbox::drain`].
    pub(crate) fn resume(&self) {
        self.state.lock().is_draining = false;
    }

    /// Like [`Mailbox::drain`], but admits no more messages.
    pub(crate) fn close(&self) {
        self.is_open.store(false, Ordering::Relaxed);
        self.drain();
    }

    /// Closes the mailbox and empties it. Returns the number of tells that are lost.
    pub(crate) fn clear(&self) -> usize {
        self.close();
        self.remove(|_| true)
    }

    fn remove(&self, select: fn(&Queued) -> bool) -> usize {
        let mut state = self.state.lock();
        let (removed, kept): (VecDeque<_>, _) = std::mem::take(&mut state.queue).into_iter().partition(select);
        state.is_draining = true;
        state.queue = kept;
        state.bytes -= removed.iter().map(|queued| queued.bytes).sum::<usize>();
        drop(state);
        let count = removed.len();
        removed.into_iter().for_each(|queued| queued.job.send_back());
        count
    }
}

//! The bounded queue of one shard's messages.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use parking_lot::Mutex;

use super::handler::Job;
use super::{Fault, Kind, Settings};

pub(super) struct Mailbox {
    max_count: usize,
    max_bytes: usize,
    /// Changed only while `state` is locked.
    is_open: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Sorted by id.
    queue: VecDeque<Queued>,
    last_id: u64,
    /// The number of messages whose asynchronous handlers have not finished.
    unfinished: usize,
    /// The size of the queued and the unfinished messages.
    bytes: usize,
    receiver: Option<Waker>,
}

pub(super) struct Queued {
    id: u64,
    pub(super) bytes: usize,
    pub(super) job: Box<dyn Job>,
}

impl Mailbox {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            max_count: settings.max_count,
            max_bytes: settings.max_bytes,
            is_open: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Queues the job that `pack` makes of a message, and returns its id. Returns the message if it is not admitted.
    pub(super) fn post<M>(
        &self,
        message: M,
        bytes: usize,
        pack: impl FnOnce(M) -> Box<dyn Job>,
    ) -> Result<u64, (M, Fault)> {
        let mut state = self.state.lock();
        if !self.is_open() {
            return Err((message, Fault::IN_TRANSIT));
        }
        if state.queue.len() + state.unfinished >= self.max_count || state.bytes >= self.max_bytes {
            return Err((
                message,
                Fault::fixed(Kind::Full, "the shard's mailbox is full; send less, or raise max_queued"),
            ));
        }
        state.last_id += 1;
        state.bytes += bytes;
        let (id, receiver) = (state.last_id, state.receiver.take());
        state.queue.push_back(Queued { id, bytes, job: pack(message) });
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        Ok(id)
    }

    /// Removes a message if it is still queued.
    pub(super) fn withdraw(&self, id: u64) -> Option<Queued> {
        let mut state = self.state.lock();
        let index = state.queue.binary_search_by_key(&id, |queued| queued.id).ok()?;
        state.queue.remove(index).inspect(|queued| state.bytes -= queued.bytes)
    }

    /// Returns the oldest message. If there is none, the task is woken when one arrives.
    pub(super) fn pop(&self, cx: &Context<'_>) -> Option<Queued> {
        let mut state = self.state.lock();
        let queued = state.queue.pop_front();
        match &queued {
            Some(queued) => state.bytes -= queued.bytes,
            None => state.receiver = Some(cx.waker().clone()),
        }
        queued
    }

    /// Counts a popped message against the limits until [`Mailbox::finish`] is called.
    pub(super) fn hold(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.unfinished += 1;
        state.bytes += bytes;
    }

    pub(super) fn finish(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.unfinished -= 1;
        state.bytes -= bytes;
    }

    pub(super) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.queue.is_empty() && state.unfinished == 0
    }

    /// Admits messages for a new run.
    pub(super) fn open(&self) {
        let mut state = self.state.lock();
        *state = State { last_id: state.last_id, ..State::default() };
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// Admits no more messages, and returns the queued asks to their callers. Tells stay, because they were confirmed.
    pub(super) fn close(&self) {
        self.close_and_remove(|queued| queued.job.has_caller());
    }

    /// Closes the mailbox and empties it. Returns the number of tells that are lost.
    pub(super) fn clear(&self) -> usize {
        self.close();
        self.close_and_remove(|_| true)
    }

    fn close_and_remove(&self, select: fn(&Queued) -> bool) -> usize {
        let mut state = self.state.lock();
        let (removed, kept): (VecDeque<_>, _) = std::mem::take(&mut state.queue).into_iter().partition(select);
        self.is_open.store(false, Ordering::Relaxed);
        state.queue = kept;
        state.bytes -= removed.iter().map(|queued| queued.bytes).sum::<usize>();
        drop(state);
        let count = removed.len();
        removed.into_iter().for_each(|queued| queued.job.send_back());
        count
    }
}

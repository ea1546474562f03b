//! The queue of store requests that all state machines share.
//!
//! A state machine (a requester) submits a request and later receives its result. The queue handles concurrency limits,
//! ordering, cancellation and retries during an outage. It combines reads into [batches](batch), and keeps bulk work
//! within its [budget].
//!
//! Each requester has its own concurrency limit, so none waits behind another's thousands of keys.

pub(crate) mod backoff;
pub(crate) mod batch;
pub(crate) mod batch_limit;
pub(crate) mod budget;
pub(crate) mod job;
pub(crate) mod schedule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use self::backoff::RetryDelays;
use self::batch::Batch;
use self::batch_limit::{BatchLimit, SentRead};
use self::budget::{Budget, REQUESTS_PER_WRITE};
use self::job::{Job, Requester, RestoreJob};
use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::config::MultiConfig;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskId, TaskResult};

/// See [`Requests::timeout_factor`].
const MAX_TIMEOUT_FACTOR: u32 = 8;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Requests {
    queues: BTreeMap<Requester, Queue>,
    in_flight: BTreeMap<TaskId, Job>,
    pub(crate) budget: Budget,
}

/// The requests of one requester.
#[derive(Debug, Default)]
struct Queue {
    open: BTreeMap<Job, Request>,
    /// Requests that can be sent now. Those with the fewest failed attempts go first, so that one key that keeps timing
    /// out does not block the rest.
    ready: BTreeSet<(u32, Job)>,
    /// Requests scheduled for later.
    delayed: BTreeSet<(Instant, Job)>,
    in_flight: usize,
    outage: Option<Outage>,
    /// When the budget has covered the last request.
    paid_at: Option<Instant>,
    /// By side.
    batch_limits: [BatchLimit; 2],
}

/// The consecutive outage errors of one requester.
#[derive(Debug)]
pub(crate) struct Outage {
    /// The store that failed last. Only its response ends the outage.
    side: Side,
    pub(crate) failures: u32,
    pub(crate) error: StoreError,
    retry_at: Instant,
}

#[derive(Debug)]
struct Request {
    side: Side,
    task: Task,
    /// The number of attempts that found the store unreachable.
    tries: u32,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Ready,
    Delayed(Instant),
    InFlight { id: TaskId, read: Option<SentRead> },
}

impl Requests {
    /// Submits a request. If the same request is already queued, it keeps its place. If it is in flight, it is sent
    /// again, because its result may predate this call.
    pub(crate) fn submit(&mut self, job: Job, side: Side, task: Task) {
        let waits =
            |queue: &Queue| queue.open.get(&job).is_some_and(|open| !matches!(open.state, State::InFlight { .. }));
        if !self.queues.get(&job.requester()).is_some_and(waits) {
            self.put(job, side, task, State::Ready);
        }
    }

    /// Schedules a request for the time `at`.
    pub(crate) fn submit_at(&mut self, at: Instant, job: Job, side: Side, task: Task) {
        self.put(job, side, task, State::Delayed(at));
    }

    fn put(&mut self, job: Job, side: Side, task: Task, state: State) {
        self.cancel(&job);
        let queue = self.queues.entry(job.requester()).or_default();
        match state {
            State::Delayed(at) => _ = queue.delayed.insert((at, job.clone())),
            _ => _ = queue.ready.insert((0, job.clone())),
        }
        queue.open.insert(job, Request { side, task, tries: 0, state });
    }

    /// Cancels a request. Its result will be ignored.
    pub(crate) fn cancel(&mut self, job: &Job) {
        let Some(queue) = self.queues.get_mut(&job.requester()) else { return };
        let Some(request) = queue.open.remove(job) else { return };
        match request.state {
            State::Ready => _ = queue.ready.remove(&(request.tries, job.clone())),
            State::Delayed(at) => _ = queue.delayed.remove(&(at, job.clone())),
            State::InFlight { id, .. } => {
                self.in_flight.remove(&id);
                queue.in_flight -= 1;
            }
        }
    }

    /// Cancels all requests of one requester.
    pub(crate) fn cancel_all(&mut self, requester: Requester) {
        if self.queues.remove(&requester).is_some() {
            self.in_flight.retain(|_, job| job.requester() != requester);
        }
    }

    /// Returns whether the request is queued or in flight.
    pub(crate) fn is_open(&self, job: &Job) -> bool {
        self.queues.get(&job.requester()).is_some_and(|queue| queue.open.contains_key(job))
    }

    /// Returns whether the requester has no outstanding requests.
    pub(crate) fn is_idle(&self, requester: Requester) -> bool {
        self.len(requester) == 0
    }

    /// Returns the number of the requester's outstanding requests.
    pub(crate) fn len(&self, requester: Requester) -> usize {
        self.queues.get(&requester).map_or(0, |queue| queue.open.len())
    }

    /// Returns whether the requester has a ready request that has not failed yet.
    pub(crate) fn has_untried(&self, requester: Requester) -> bool {
        self.queues.get(&requester).and_then(|queue| queue.ready.first()).is_some_and(|(tries, _)| *tries == 0)
    }

    /// Returns whether the requester can expect further results soon.
    pub(crate) fn is_progressing(&self, requester: Requester) -> bool {
        let is_busy = |queue: &Queue| queue.in_flight > 0 || !queue.ready.is_empty();
        self.queues.get(&requester).is_some_and(|queue| is_busy(queue) && queue.outage.is_none())
    }

    /// Returns the outage during which the requester backs off.
    pub(crate) fn outage(&self, requester: Requester) -> Option<&Outage> {
        self.queues.get(&requester)?.outage.as_ref()
    }

    /// Returns how many mirror timeouts the task may take. A listing cannot be split, so it gets longer at each attempt.
    pub(crate) fn timeout_factor(&self, id: TaskId) -> u32 {
        let Some(job) = self.in_flight.get(&id) else { return 1 };
        let request = self.queues.get(&job.requester()).and_then(|queue| queue.open.get(job));
        let listing = request.filter(|request| matches!(request.task, Task::List { .. }));
        // A restore would be overdue before its third attempt ends.
        let growth = if matches!(job, Job::Restore(RestoreJob::Keys(_))) { MAX_TIMEOUT_FACTOR } else { 2 };
        listing.map_or(1, |listing| growth.saturating_pow(listing.tries).min(MAX_TIMEOUT_FACTOR))
    }

    /// Starts the next ready requests under the task IDs after `last_task`, and advances it. Considers only the
    /// requesters that `allowed` accepts.
    pub(crate) fn next(
        &mut self,
        config: &MultiConfig,
        last_task: &mut u64,
        now: Instant,
        allowed: impl Fn(Requester) -> bool,
    ) -> Option<Batch> {
        for (requester, queue) in self.queues.iter_mut().filter(|(requester, _)| allowed(**requester)) {
            let limit = if queue.outage.is_some() { 1 } else { requester.limit() };
            if queue.in_flight >= limit || queue.resumes_at().is_some_and(|at| at > now) {
                continue;
            }
            queue.promote_due(now);
            let Some(first) = queue.ready_requests().next() else { continue };
            let side = first.side;
            let is_read = matches!(first.task, Task::Get { .. });

            let mut size = 1;
            if requester.is_bulk() {
                queue.paid_at = Some(self.budget.spend(config, side, cost(&first.task), now));
                size = queue.next_batch_size(side, config.max_batch[side.index()]);
            }

            let read = is_read.then(|| SentRead { keys: size, slow_at: now + config.request_timeout() / 2 });
            let mut tasks = BTreeMap::new();
            for (_, job) in std::iter::from_fn(|| queue.ready.pop_first()).take(size) {
                let Some(request) = queue.open.get_mut(&job) else { continue };
                *last_task += 1;
                let id = TaskId(*last_task);
                request.state = State::InFlight { id, read };
                queue.in_flight += 1;
                self.in_flight.insert(id, job);
                tasks.insert(id, request.task.clone());
            }
            return Some(Batch { side, tasks });
        }
        None
    }

    /// Handles a task's result and returns its job, unless it was cancelled. After an outage error, requeues the
    /// request if its requester retries outages (see `Requester::retries_outages`).
    pub(crate) fn on_result(
        &mut self,
        id: TaskId,
        result: &Result<TaskResult, StoreError>,
        now: Now,
        backoff: &mut dyn RetryDelays,
    ) -> Option<Job> {
        let job = self.in_flight.remove(&id)?;
        let queue = self.queues.get_mut(&job.requester())?;
        queue.in_flight -= 1;
        let request = queue.open.get_mut(&job)?;
        let side = request.side;
        let state = request.state;
        match result {
            Err(error) if error.is_outage() && job.requester().retries_outages() => {
                request.tries = request.tries.saturating_add(1);
                request.state = State::Ready;
                queue.ready.insert((request.tries, job.clone()));
                queue.back_off(side, error, now.mono, backoff);
            }
            _ => {
                queue.outage.take_if(|outage| outage.side == side);
                queue.open.remove(&job);
            }
        }
        if let State::InFlight { read: Some(read), .. } = state {
            queue.adapt_batch_limit(side, read, result.as_ref().err(), now.mono);
        }
        Some(job)
    }

    /// Returns when the next delayed request or retry is due.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let times = |queue: &Queue| [queue.resumes_at(), queue.delayed.first().map(|(at, _)| *at)];
        self.queues.values().flat_map(times).flatten().filter(|at| *at > now).min()
    }
}

/// Returns the number of requests that a task sends to its store.
const fn cost(task: &Task) -> usize {
    match task {
        Task::Overwrite { .. } => 1 + REQUESTS_PER_WRITE,
        Task::Restore { .. } => REQUESTS_PER_WRITE,
        _ => 1,
    }
}

impl Queue {
    fn resumes_at(&self) -> Option<Instant> {
        self.paid_at.max(self.outage.as_ref().map(|outage| outage.retry_at))
    }

    fn ready_requests(&self) -> impl Iterator<Item = &Request> {
        self.ready.iter().filter_map(|(_, job)| self.open.get(job))
    }

    /// Returns how many of the ready requests to send together: the leading reads of `side`, or else one.
    fn next_batch_size(&self, side: Side, max_batch: usize) -> usize {
        let limit = self.batch_limits[side.index()].size(max_batch);
        let is_read = |request: &&Request| request.side == side && matches!(request.task, Task::Get { .. });
        self.ready_requests().take(limit).take_while(is_read).count().max(1)
    }

    /// Pauses the queue after an outage error. Requests that fail within the pause count as one failure.
    fn back_off(&mut self, side: Side, error: &StoreError, now: Instant, backoff: &mut dyn RetryDelays) {
        if self.outage.as_ref().is_some_and(|outage| outage.retry_at > now) {
            return;
        }
        let failures = self.outage.as_ref().map_or(1, |outage| outage.failures.saturating_add(1));
        self.outage = Some(Outage { side, failures, error: error.clone(), retry_at: now + backoff.delay(failures) });
    }

    fn adapt_batch_limit(&mut self, side: Side, read: SentRead, error: Option<&StoreError>, now: Instant) {
        let failures = self.outage.as_ref().map_or(1, |outage| outage.failures);
        let limit = &mut self.batch_limits[side.index()];
        match error.filter(|error| error.is_outage()) {
            Some(error) => limit.on_failure(read, error, failures, now),
            None => limit.on_response(read, now),
        }
    }

    /// Moves due requests to the ready set.
    fn promote_due(&mut self, now: Instant) {
        while self.delayed.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, job)) = self.delayed.pop_first() else { return };
            if let Some(request) = self.open.get_mut(&job) {
                request.state = State::Ready;
                self.ready.insert((request.tries, job));
            }
        }
    }
}

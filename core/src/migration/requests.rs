//! The queue of store requests that all state machines share.
//!
//! A state machine (a requester) submits a request and later receives its result. The queue handles concurrency limits,
//! ordering, cancellation and retries during an outage.
//!
//! Each requester has its own concurrency limit, so none waits behind another's thousands of keys.

pub(super) mod backoff;
pub(super) mod job;
pub(super) mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use self::backoff::RetryDelays;
use self::job::{Job, Requester};
use super::config::side::Side;
use super::message::{Task, TaskId, TaskResult};
use super::write_path::outbox::is_outage;
use crate::clock::Now;
use crate::kv::StoreError;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Requests {
    queues: BTreeMap<Requester, Queue>,
    in_flight: BTreeMap<TaskId, Job>,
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
    /// The number of consecutive outage errors.
    failures: u32,
    retry_at: Option<Instant>,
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
    InFlight(TaskId),
}

impl Requests {
    /// Submits a request. If the same request is already queued, it keeps its place. If it is in flight, it is sent
    /// again, because its result may predate this call.
    pub(super) fn submit(&mut self, job: Job, side: Side, task: Task) {
        let waits = |queue: &Queue| queue.open.get(&job).is_some_and(|open| !matches!(open.state, State::InFlight(_)));
        if !self.queues.get(&job.requester()).is_some_and(waits) {
            self.put(job, side, task, State::Ready);
        }
    }

    /// Schedules a request for the time `at`.
    pub(super) fn submit_at(&mut self, at: Instant, job: Job, side: Side, task: Task) {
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
    pub(super) fn cancel(&mut self, job: &Job) {
        let Some(queue) = self.queues.get_mut(&job.requester()) else { return };
        let Some(request) = queue.open.remove(job) else { return };
        match request.state {
            State::Ready => _ = queue.ready.remove(&(request.tries, job.clone())),
            State::Delayed(at) => _ = queue.delayed.remove(&(at, job.clone())),
            State::InFlight(id) => {
                self.in_flight.remove(&id);
                queue.in_flight -= 1;
            }
        }
    }

    /// Cancels all requests of one requester.
    pub(super) fn cancel_all(&mut self, requester: Requester) {
        if self.queues.remove(&requester).is_some() {
            self.in_flight.retain(|_, job| job.requester() != requester);
        }
    }

    /// Returns whether the request is queued or in flight.
    pub(super) fn is_open(&self, job: &Job) -> bool {
        self.queues.get(&job.requester()).is_some_and(|queue| queue.open.contains_key(job))
    }

    /// Returns whether the requester has no outstanding requests.
    pub(super) fn is_idle(&self, requester: Requester) -> bool {
        self.queues.get(&requester).is_none_or(|queue| queue.open.is_empty())
    }

    /// Starts the next ready request under the task ID `id`. Considers only the requesters that `allowed` accepts.
    pub(super) fn next(
        &mut self,
        id: TaskId,
        now: Instant,
        allowed: impl Fn(Requester) -> bool,
    ) -> Option<(Side, Task)> {
        for (requester, queue) in self.queues.iter_mut().filter(|(requester, _)| allowed(**requester)) {
            let limit = if queue.failures > 0 { 1 } else { requester.limit() };
            if queue.in_flight >= limit || queue.retry_at.is_some_and(|at| at > now) {
                continue;
            }
            queue.promote_due(now);
            let Some((_, job)) = queue.ready.pop_first() else { continue };
            let Some(request) = queue.open.get_mut(&job) else { continue };
            request.state = State::InFlight(id);
            queue.in_flight += 1;
            self.in_flight.insert(id, job);
            return Some((request.side, request.task.clone()));
        }
        None
    }

    /// Handles a task's result and returns its job, unless it was cancelled. After an outage error, requeues the
    /// request if its requester retries outages (see `Requester::retries_outages`).
    pub(super) fn on_result(
        &mut self,
        id: TaskId,
        result: &Result<TaskResult, StoreError>,
        now: Now,
        backoff: &mut dyn RetryDelays,
    ) -> Option<Job> {
        let job = self.in_flight.remove(&id)?;
        let queue = self.queues.get_mut(&job.requester())?;
        queue.in_flight -= 1;
        match result {
            Err(error) if is_outage(error) && job.requester().retries_outages() => {
                let request = queue.open.get_mut(&job)?;
                request.tries = request.tries.saturating_add(1);
                request.state = State::Ready;
                queue.ready.insert((request.tries, job.clone()));
                // Increase the backoff only once per retry delay, so that requests that fail together count as one
                // failure.
                if queue.retry_at.is_none_or(|at| at <= now.mono) {
                    queue.failures = queue.failures.saturating_add(1);
                    queue.retry_at = Some(now.mono + backoff.delay(queue.failures));
                }
                return Some(job);
            }
            Ok(_) => (queue.failures, queue.retry_at) = (0, None),
            Err(_) => {}
        }
        queue.open.remove(&job);
        Some(job)
    }

    /// Returns when the next delayed request or retry is due.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let times = |queue: &Queue| [queue.retry_at, queue.delayed.first().map(|(at, _)| *at)];
        self.queues.values().flat_map(times).flatten().filter(|at| *at > now).min()
    }
}

impl Queue {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;
    use std::time::Duration;

    use super::job::BackfillJob;
    use super::*;
    use crate::kv::StoreKind;

    struct Second;

    impl RetryDelays for Second {
        fn delay(&mut self, failures: u32) -> Duration {
            Duration::from_secs(failures.into())
        }
    }

    fn deletion(key: &str) -> (Job, Side, Task) {
        (Job::Unconfirmed(key.into()), Side::A, Task::Exists { key: key.into() })
    }

    fn copy(key: &str) -> (Job, Side, Task) {
        (Job::Backfill(BackfillJob::Read(key.into())), Side::A, Task::Get { key: key.into() })
    }

    fn away() -> Result<TaskResult, StoreError> {
        Err(StoreError::Unavailable { store: StoreKind::Consul, reason: "down".into() })
    }

    /// Starts all ready requests and returns their keys.
    fn sent(requests: &mut Requests, last: &mut u64, now: Now) -> Vec<(TaskId, Arc<str>)> {
        let mut sent = Vec::new();
        while let Some((_, Task::Get { key } | Task::Exists { key })) =
            requests.next(TaskId(*last + 1), now.mono, |_| true)
        {
            *last += 1;
            sent.push((TaskId(*last), key));
        }
        sent
    }

    #[test]
    fn requests_are_limited_per_job_and_a_dead_store_is_probed_one_request_at_a_time() {
        let (mut requests, mut last, mut now) = (Requests::default(), 0, Now::read());
        for key in 0..20 {
            for (job, side, task) in [copy(&format!("{key:02}")), deletion(&format!("{key:02}"))] {
                requests.submit(job, side, task);
            }
        }
        let first = sent(&mut requests, &mut last, now);
        assert_eq!(first.len(), 4 + 16);
        for (id, _) in &first {
            assert!(requests.on_result(*id, &away(), now, &mut Second).is_some());
        }
        assert_eq!(sent(&mut requests, &mut last, now).len(), 4, "deletion checks have their own schedule");
        now = now + Duration::from_secs(1);
        let probe = sent(&mut requests, &mut last, now);
        assert_eq!(probe.len(), 1);
        assert_eq!(&*probe[0].1, "16", "the probe uses a key that has not failed");
        requests.on_result(probe[0].0, &Ok(TaskResult::Value(None)), now, &mut Second).unwrap();
        assert_eq!(sent(&mut requests, &mut last, now).len(), 16);
    }

    #[test]
    fn response_to_a_superseded_request_is_ignored() {
        let (mut requests, mut last, now) = (Requests::default(), 0, Now::read());
        let submit = |requests: &mut Requests| {
            let (job, side, task) = copy("key");
            requests.submit(job, side, task);
        };
        submit(&mut requests);
        let old = sent(&mut requests, &mut last, now)[0].0;
        submit(&mut requests);
        assert!(requests.on_result(old, &Ok(TaskResult::Value(None)), now, &mut Second).is_none());
        let new = sent(&mut requests, &mut last, now)[0].0;
        assert!(!requests.is_idle(Requester::Backfill));
        assert!(requests.on_result(new, &Ok(TaskResult::Value(None)), now, &mut Second).is_some());
        assert!(requests.is_idle(Requester::Backfill));
    }

    #[test]
    fn scheduled_request_is_not_sent_before_its_deadline() {
        let (mut requests, mut last, now) = (Requests::default(), 0, Now::read());
        let at = now.mono + Duration::from_secs(3);
        let (job, side, task) = deletion("key");
        requests.submit_at(at, job.clone(), side, task);
        assert_eq!((sent(&mut requests, &mut last, now).len(), requests.next_deadline(now.mono)), (0, Some(at)));
        assert_eq!(sent(&mut requests, &mut last, now + Duration::from_secs(3)).len(), 1);
        requests.cancel(&job);
        assert!(requests.is_idle(Requester::Unconfirmed));
    }
}

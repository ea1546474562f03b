//! The queue of store requests that all state machines share.
//!
//! A machine submits a request and later receives its result. The queue handles concurrency limits, ordering,
//! cancellation and retries during an outage.
//!
//! Each machine has its own share of the concurrency, so none waits behind another's thousands of keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::backoff::Delays;
use super::job::{Asker, Job};
use super::message::{Task, TaskId, TaskResult};
use super::outbox::is_outage;
use super::side::Side;
use crate::clock::Now;
use crate::kv::StoreError;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Requests {
    shares: BTreeMap<Asker, Share>,
    in_flight: BTreeMap<TaskId, Job>,
}

/// One machine's requests.
#[derive(Debug, Default)]
struct Share {
    open: BTreeMap<Job, Request>,
    /// Requests that can be sent now, fewest failed attempts first, because one key may be the cause of the timeouts.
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
    Asked(TaskId),
}

impl Requests {
    /// Submits a request. An already queued request keeps its place. One that is in flight is reissued, because its
    /// result may predate this call.
    pub(super) fn ask(&mut self, job: Job, side: Side, task: Task) {
        let waits = |share: &Share| share.open.get(&job).is_some_and(|open| !matches!(open.state, State::Asked(_)));
        if !self.shares.get(&job.asker()).is_some_and(waits) {
            self.put(job, side, task, State::Ready);
        }
    }

    /// Schedules a request for the time `at`.
    pub(super) fn ask_at(&mut self, at: Instant, job: Job, side: Side, task: Task) {
        self.put(job, side, task, State::Delayed(at));
    }

    fn put(&mut self, job: Job, side: Side, task: Task, state: State) {
        self.withdraw(&job);
        let share = self.shares.entry(job.asker()).or_default();
        match state {
            State::Delayed(at) => _ = share.delayed.insert((at, job.clone())),
            _ => _ = share.ready.insert((0, job.clone())),
        }
        share.open.insert(job, Request { side, task, tries: 0, state });
    }

    /// Cancels a request. Its result will be ignored.
    pub(super) fn withdraw(&mut self, job: &Job) {
        let Some(share) = self.shares.get_mut(&job.asker()) else { return };
        let Some(request) = share.open.remove(job) else { return };
        match request.state {
            State::Ready => _ = share.ready.remove(&(request.tries, job.clone())),
            State::Delayed(at) => _ = share.delayed.remove(&(at, job.clone())),
            State::Asked(id) => {
                self.in_flight.remove(&id);
                share.in_flight -= 1;
            }
        }
    }

    /// Cancels all requests of one machine.
    pub(super) fn withdraw_all(&mut self, asker: Asker) {
        if self.shares.remove(&asker).is_some() {
            self.in_flight.retain(|_, job| job.asker() != asker);
        }
    }

    /// Returns whether the request is queued or in flight.
    pub(super) fn is_open(&self, job: &Job) -> bool {
        self.shares.get(&job.asker()).is_some_and(|share| share.open.contains_key(job))
    }

    /// Returns whether the machine has no outstanding requests.
    pub(super) fn all_answered(&self, asker: Asker) -> bool {
        self.shares.get(&asker).is_none_or(|share| share.open.is_empty())
    }

    /// Starts the next ready request of a machine that `may` allows, under the task ID `id`.
    pub(super) fn next(&mut self, id: TaskId, now: Instant, may: impl Fn(Asker) -> bool) -> Option<(Side, Task)> {
        for (asker, share) in self.shares.iter_mut().filter(|(asker, _)| may(**asker)) {
            let limit = if share.failures > 0 { 1 } else { asker.limit() };
            if share.in_flight >= limit || share.retry_at.is_some_and(|at| at > now) {
                continue;
            }
            share.wake(now);
            let Some((_, job)) = share.ready.pop_first() else { continue };
            let Some(request) = share.open.get_mut(&job) else { continue };
            request.state = State::Asked(id);
            share.in_flight += 1;
            self.in_flight.insert(id, job);
            return Some((request.side, request.task.clone()));
        }
        None
    }

    /// Handles a task's result and returns its job, unless it was cancelled. After an outage error, requeues the
    /// request if its machine insists (see `Asker::insists`).
    pub(super) fn answered(
        &mut self,
        id: TaskId,
        result: &Result<TaskResult, StoreError>,
        now: Now,
        backoff: &mut dyn Delays,
    ) -> Option<Job> {
        let job = self.in_flight.remove(&id)?;
        let share = self.shares.get_mut(&job.asker())?;
        share.in_flight -= 1;
        match result {
            Err(error) if is_outage(error) && job.asker().insists() => {
                let request = share.open.get_mut(&job)?;
                request.tries = request.tries.saturating_add(1);
                request.state = State::Ready;
                share.ready.insert((request.tries, job.clone()));
                // Requests that were in flight when the outage began count as one failure.
                if share.retry_at.is_none_or(|at| at <= now.mono) {
                    share.failures = share.failures.saturating_add(1);
                    share.retry_at = Some(now.mono + backoff.delay(share.failures));
                }
                return Some(job);
            }
            Ok(_) => (share.failures, share.retry_at) = (0, None),
            Err(_) => {}
        }
        share.open.remove(&job);
        Some(job)
    }

    /// Returns when the next delayed request or retry is due.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let times = |share: &Share| [share.retry_at, share.delayed.first().map(|(at, _)| *at)];
        self.shares.values().flat_map(times).flatten().filter(|at| *at > now).min()
    }
}

impl Share {
    /// Moves due requests to the ready set.
    fn wake(&mut self, now: Instant) {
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

    use super::super::job::BackfillJob;
    use super::*;
    use crate::kv::StoreKind;

    struct Second;

    impl Delays for Second {
        fn delay(&mut self, failures: u32) -> Duration {
            Duration::from_secs(failures.into())
        }
    }

    fn deletion(key: &str) -> (Job, Side, Task) {
        (Job::Deletions(key.into()), Side::A, Task::Exists { key: key.into() })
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
                requests.ask(job, side, task);
            }
        }
        let first = sent(&mut requests, &mut last, now);
        assert_eq!(first.len(), 4 + 16);
        for (id, _) in &first {
            assert!(requests.answered(*id, &away(), now, &mut Second).is_some());
        }
        assert_eq!(sent(&mut requests, &mut last, now).len(), 4, "deletion checks have their own schedule");
        now = now + Duration::from_secs(1);
        let probe = sent(&mut requests, &mut last, now);
        assert_eq!(probe.len(), 1);
        assert_eq!(&*probe[0].1, "16", "the probe uses a key that has not failed");
        requests.answered(probe[0].0, &Ok(TaskResult::Value(None)), now, &mut Second).unwrap();
        assert_eq!(sent(&mut requests, &mut last, now).len(), 16);
    }

    #[test]
    fn response_to_a_superseded_request_is_ignored() {
        let (mut requests, mut last, now) = (Requests::default(), 0, Now::read());
        let ask = |requests: &mut Requests| {
            let (job, side, task) = copy("key");
            requests.ask(job, side, task);
        };
        ask(&mut requests);
        let old = sent(&mut requests, &mut last, now)[0].0;
        ask(&mut requests);
        assert!(requests.answered(old, &Ok(TaskResult::Value(None)), now, &mut Second).is_none());
        let new = sent(&mut requests, &mut last, now)[0].0;
        assert!(!requests.all_answered(Asker::Backfill));
        assert!(requests.answered(new, &Ok(TaskResult::Value(None)), now, &mut Second).is_some());
        assert!(requests.all_answered(Asker::Backfill));
    }

    #[test]
    fn scheduled_request_is_not_sent_before_its_deadline() {
        let (mut requests, mut last, now) = (Requests::default(), 0, Now::read());
        let at = now.mono + Duration::from_secs(3);
        let (job, side, task) = deletion("key");
        requests.ask_at(at, job.clone(), side, task);
        assert_eq!((sent(&mut requests, &mut last, now).len(), requests.next_deadline(now.mono)), (0, Some(at)));
        assert_eq!(sent(&mut requests, &mut last, now + Duration::from_secs(3)).len(), 1);
        requests.withdraw(&job);
        assert!(requests.all_answered(Asker::Deletions));
    }
}

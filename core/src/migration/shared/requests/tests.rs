//! Tests the order, limits and retries of the request queue.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use super::job::BackfillJob;
use super::*;
use crate::kv::StoreName;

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
    Err(StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() })
}

/// Starts all ready requests and returns their keys.
fn sent(requests: &mut Requests, last: &mut u64, now: Now) -> Vec<(TaskId, Arc<str>)> {
    let mut sent = Vec::new();
    while let Some(batch) = requests.next(&MultiConfig::default(), last, now.mono, |_| true) {
        for (id, task) in batch.tasks {
            let (Task::Get { key } | Task::Exists { key }) = task else { panic!("{task:?}") };
            sent.push((id, key));
        }
    }
    sent
}

#[test]
fn requests_are_limited_per_job_and_a_dead_store_is_probed_one_request_at_a_time() {
    let mut requests = Requests::default();
    let mut last = 0;
    let mut now = Now::read();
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
    let mut requests = Requests::default();
    let mut last = 0;
    let now = Now::read();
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
    let mut requests = Requests::default();
    let mut last = 0;
    let now = Now::read();
    let at = now.mono + Duration::from_secs(3);
    let (job, side, task) = deletion("key");
    requests.submit_at(at, job.clone(), side, task);
    assert_eq!((sent(&mut requests, &mut last, now).len(), requests.next_deadline(now.mono)), (0, Some(at)));
    assert_eq!(sent(&mut requests, &mut last, now + Duration::from_secs(3)).len(), 1);
    requests.cancel(&job);
    assert!(requests.is_idle(Requester::Unconfirmed));
}

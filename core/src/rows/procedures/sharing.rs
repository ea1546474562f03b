//! Lets the puts, or the gets, that wait for one member share a message.
//!
//! A request leaves at once unless a message of its kind is on its way. It then joins a batch, which leaves when that
//! returns. It never joins a message that has left, so a get finds every write that ended before it began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::Rows;
use super::exchange::Results;
use super::walk::MAX_PAGE_BYTES;
use crate::rows::model::any_store::MAX_CONCURRENT;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Kind, Reply, Target};
use crate::rows::model::record::{Record, Stamp};
use crate::rows::model::view::View;

/// The number of messages of one kind that are on their way to a member before requests wait. Two would make the
/// batches smaller, which costs more than it gains.
const SLOTS: usize = 1;

/// The time after which a batch leaves anyway, so that a distant member or a stuck message delays it no further.
const MAX_WAIT: Duration = Duration::from_millis(10);

/// The maximum number of requests in a message.
pub(super) const MAX_SHARED: usize = MAX_CONCURRENT;

#[derive(Default)]
pub(super) struct Queues(BTreeMap<Lane, Queue>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    disk: DiskId,
    kind: Kind,
}

struct Queue {
    slots: Arc<Semaphore>,
    /// The latest batch, which may have left.
    batch: Option<Batch>,
}

struct Batch {
    stamp: Stamp,
    count: usize,
    bytes: usize,
    /// Closed when the batch leaves.
    requests: mpsc::UnboundedSender<Waiting>,
}

struct Waiting {
    body: Arc<Body>,
    deadline: Instant,
    /// Dropped if the response has no result for this request.
    result: oneshot::Sender<Result<Reply, Failure>>,
}

/// The way in which a request travels.
enum Place {
    Alone(OwnedSemaphorePermit),
    InBatch(oneshot::Receiver<Result<Reply, Failure>>),
}

impl Queues {
    pub(super) fn retain_members(&mut self, record: &Record) {
        self.0.retain(|lane, _| record.names(lane.disk));
    }
}

impl Batch {
    /// Returns the request if it cannot join.
    fn join(&mut self, stamp: Stamp, request: Waiting) -> Result<(), Waiting> {
        let bytes = self.bytes + request.body.carried_bytes();
        if stamp != self.stamp || self.count >= MAX_SHARED || (self.count > 0 && bytes > MAX_PAGE_BYTES) {
            return Err(request);
        }
        self.count += 1;
        self.bytes = bytes;
        self.requests.send(request).map_err(|refused| refused.0)
    }
}

impl Rows {
    /// Like [`Rows::ask`], but may share the message. A request that continues a trace needs a message of its own.
    pub(super) async fn ask_together(
        self: &Arc<Self>,
        view: &Arc<View>,
        disk: DiskId,
        body: &Arc<Body>,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let target = view.targets().get(&disk).ok_or(Failure::OtherDisk)?;
        let lane = body.kind().filter(|_| !self.host.is_traced()).map(|kind| Lane { disk, kind });
        let _slot = match lane.map(|lane| self.enqueue(view, target, lane, body, deadline)) {
            None => None,
            Some(Place::Alone(slot)) => Some(slot),
            Some(Place::InBatch(result)) => match self.within(self.time_until(deadline), result).await {
                None => return Err(Failure::Unreachable("no reply arrived before the deadline".to_owned())),
                Some(Ok(result)) => {
                    let mut reply = result?;
                    self.complete_reply(view, target, body, &mut reply, deadline).await?;
                    return Ok(reply);
                }
                Some(Err(_)) => None,
            },
        };
        // The box keeps this future small.
        Box::pin(self.ask(view, disk, body, deadline)).await
    }

    fn enqueue(
        self: &Arc<Self>,
        view: &Arc<View>,
        to: &Target,
        lane: Lane,
        body: &Arc<Body>,
        deadline: Instant,
    ) -> Place {
        let mut queues = self.queues.lock();
        let queue = queues.0.entry(lane).or_insert_with(|| Queue { slots: Semaphore::new(SLOTS).into(), batch: None });
        if let Ok(slot) = queue.slots.clone().try_acquire_owned() {
            return Place::Alone(slot);
        }
        let (sender, result) = oneshot::channel();
        let request = Waiting { body: body.clone(), deadline, result: sender };
        let joined = match &mut queue.batch {
            Some(batch) => batch.join(view.stamp(), request),
            None => Err(request),
        };
        if let Err(request) = joined {
            let (requests, waiting) = mpsc::unbounded_channel();
            let batch = queue.batch.insert(Batch { stamp: view.stamp(), count: 0, bytes: 0, requests });
            // An empty batch takes any request.
            let _ = batch.join(view.stamp(), request);
            let send = self.clone().send_batch(view.clone(), to.clone(), queue.slots.clone(), waiting);
            drop(queues);
            self.host.spawn(send.boxed());
        }
        Place::InBatch(result)
    }

    async fn send_batch(
        self: Arc<Self>,
        view: Arc<View>,
        to: Target,
        slots: Arc<Semaphore>,
        mut waiting: mpsc::UnboundedReceiver<Waiting>,
    ) {
        let _slot = self.within(MAX_WAIT, slots.acquire()).await;
        waiting.close();
        let mut requests = Vec::new();
        while waiting.recv_many(&mut requests, MAX_SHARED).await > 0 {}
        requests.retain(|request| !request.result.is_closed());

        let Some((first, others)) = requests.split_first() else { return };
        let deadline = others.iter().fold(first.deadline, |latest, request| latest.max(request.deadline));
        let more: Vec<&Body> = others.iter().map(|request| &*request.body).collect();
        let results = match self.exchange_all(Some(&view), &to, &first.body, &more, deadline).await {
            Ok(Results { first, more }) => [first].into_iter().chain(more).collect(),
            Err(failure) => vec![Err(failure); requests.len()],
        };
        for (request, result) in requests.into_iter().zip(results) {
            let _ = request.result.send(result);
        }
    }
}

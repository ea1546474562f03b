//! Fan-out for a batch of keys.
//!
//! Source: dskit de1ec7541c44, ring/batch.go, `DoBatchWithOptions`.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::CallError;
use super::group::Groups;
use super::tally::{Fault, KeyVerdict, Tally};
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::replication::{RingError, SelectedReplicas};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::snapshot::{Shard, Snapshot};

/// A future that calls every instance holding a key of the batch. It resolves when every key has its quorum, or when
/// any key can no longer reach one.
///
/// An error does not identify the failed key, and other keys may have succeeded. Retry the whole batch; writes must
/// tolerate being repeated.
///
/// Calls still in flight are returned in [`Rest`], so that a write that reached two of three replicas can also reach
/// the third. Spawn it to let them finish, or drop it to cancel them.
#[must_use = "futures do nothing unless polled"]
pub struct Batch<F, E> {
    /// `None` once the batch has resolved. An empty set would take two allocations.
    calls: Option<FuturesUnordered<Call<F>>>,
    groups: Groups,
    tally: Tally,
    /// Instance ids, indexed by call.
    ids: Vec<Arc<str>>,
    errors: Vec<Option<E>>,
    is_client_error: fn(&E) -> bool,
    refused: Option<RingError>,
}

/// The calls still in flight when a [`Batch`] resolved. As a future, it resolves when all have finished, and discards
/// their results.
#[must_use = "dropping this cancels the calls still in flight; spawn or await it"]
pub struct Rest<F>(FuturesUnordered<Call<F>>);

/// A call and its index.
struct Call<F> {
    place: usize,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Call<F> {
    type Output = (usize, F::Output);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let place = self.place;
        self.future.as_mut().poll(cx).map(|output| (place, output))
    }
}

impl Snapshot {
    /// Calls each instance that is a replica of any of `keys`, once. `call` receives the instance and the indices of
    /// its keys in `keys`. Equivalent to dskit's `DoBatch`.
    ///
    /// ```
    /// # use annulus_core::ring::{Desc, Instance, Operation, RingOptions, Snapshot, key_hash};
    /// # use std::{sync::Arc, time::Duration};
    /// # let one = |number: u32| Instance { timestamp: 100, tokens: [number << 20].into(), ..Instance::default() };
    /// # let instances = (0..10).map(|number| (format!("n{number}").into(), one(number))).collect();
    /// # let desc = Desc { instances, ..Desc::default() };
    /// # let ring = Arc::new(Snapshot::build(&desc, &RingOptions::default(), Duration::from_secs(110)));
    /// # futures_util::FutureExt::now_or_never(async {
    /// let series = ["up", "go_goroutines", "process_open_fds"];
    /// let keys = series.map(key_hash);
    /// let (written, rest) = ring
    ///     .batch(Operation::Write, &keys, |instance, places| {
    ///         let address = instance.addr.clone();
    ///         let request = places.iter().map(|place| series[*place]).collect();
    ///         write(address, request)
    ///     })
    ///     .await;
    /// // Two of three replicas have each series. Let the third finish too, e.g. with `tokio::spawn(rest)`.
    /// rest.await;
    /// written
    /// # }).unwrap()?;
    /// # async fn write(_: Arc<str>, _: Vec<&'static str>) -> Result<(), &'static str> { Ok(()) }
    /// # Ok::<(), annulus_core::ring::CallError<&'static str>>(())
    /// ```
    pub fn batch<F, E>(
        &self,
        op: Operation,
        keys: &[u32],
        call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        Batch::new(self, self.prefetching(keys), |key| self.choose(key, op), call)
    }
}

impl Snapshot {
    /// Like [`Snapshot::batch`], but sends each key only to its [`Snapshot::owner`].
    pub(in crate::ring) fn batch_to_owners<F, E>(
        &self,
        op: Operation,
        keys: &[u32],
        call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        let chosen = |owner| SelectedReplicas {
            members: std::iter::once(owner).collect(),
            max_errors: 0,
            max_unavailable_zones: 0,
        };
        let choose = |key| self.owner_number(key, op).map(chosen).ok_or(RingError::NoActivePartition);
        Batch::new(self, self.prefetching(keys), choose, call)
    }
}

impl Shard {
    /// Like [`Snapshot::batch`], restricted to the shard's instances.
    pub fn batch<F, E>(
        &self,
        op: Operation,
        keys: &[u32],
        call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        Batch::new(self.snapshot(), keys.iter().copied(), |key| self.choose(key, op), call)
    }
}

impl<F: Future<Output = Result<(), E>>, E> Batch<F, E> {
    fn new(
        ring: &Snapshot,
        keys: impl ExactSizeIterator<Item = u32>,
        choose: impl Fn(u32) -> Result<SelectedReplicas, RingError>,
        mut call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Self {
        let (groups, refused) = match Groups::of(keys, ring.numbers(), choose) {
            Ok(groups) => (groups, None),
            Err(error) => (Groups::default(), Some(error)),
        };
        let calls = FuturesUnordered::new();
        let mut ids = Vec::with_capacity(groups.instances().len());
        for (place, number) in groups.instances().enumerate() {
            let instance = ring.at(number);
            calls.push(Call { place, future: Box::pin(call(instance, groups.keys(place))) });
            ids.push(instance.id.clone());
        }
        let errors = ids.iter().map(|_| None).collect();
        let tally = Tally::new(&groups.replicas);
        Self { calls: Some(calls), tally, groups, ids, errors, is_client_error: |_| false, refused }
    }

    /// Sets the predicate for client errors, such as HTTP 4xx, which every replica would return alike. They are counted
    /// separately from other errors, so that a key that fails because of client errors reports one of them. By default
    /// no error is a client error.
    pub fn client_errors(mut self, are: fn(&E) -> bool) -> Self {
        self.is_client_error = are;
        self
    }

    fn rest(&mut self) -> Rest<F> {
        Rest(self.calls.take().unwrap_or_default())
    }
}

/// A `Batch` can be moved safely: only its calls need pinning, and each call is boxed.
impl<F, E> Unpin for Batch<F, E> {}

impl<F: Future<Output = Result<(), E>>, E> Future for Batch<F, E> {
    type Output = (Result<(), CallError<E>>, Rest<F>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if let Some(error) = this.refused.take() {
            return Poll::Ready((Err(error.into()), this.rest()));
        }
        while !this.tally.is_done()
            && let Some(calls) = &mut this.calls
        {
            let Some((call, result)) = ready!(calls.poll_next_unpin(cx)) else { break };
            let fault = result.as_ref().err().map(|error| match (this.is_client_error)(error) {
                true => Fault::Caller,
                false => Fault::Instance,
            });
            this.errors[call] = result.err();
            if let KeyVerdict::Failed { call } = this.tally.record(call, this.groups.keys(call), fault)
                && let Some(error) = this.errors[call].take()
            {
                let failed = CallError::Instance { id: this.ids[call].clone(), error };
                return Poll::Ready((Err(failed), this.rest()));
            }
        }
        Poll::Ready((Ok(()), this.rest()))
    }
}

impl<F: Future> Future for Rest<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        while ready!(self.0.poll_next_unpin(cx)).is_some() {}
        Poll::Ready(())
    }
}

impl<F> Rest<F> {
    /// Returns the number of calls in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if no calls are in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<F, E> fmt::Debug for Batch<F, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls = self.calls.as_ref().map_or(0, FuturesUnordered::len);
        f.debug_struct("Batch").field("calls", &calls).finish_non_exhaustive()
    }
}

impl<F> fmt::Debug for Rest<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rest").field(&self.0.len()).finish()
    }
}

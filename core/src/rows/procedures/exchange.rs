//! One request to one instance. Whichever side is behind gets the other's record.

use std::sync::Arc;
use std::time::Instant;

use serde_bytes::ByteBuf;

use super::Rows;
use crate::rows::decisions::saved::supersedes;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Reply, Request, Target};
use crate::rows::model::view::View;

/// The results of the requests in one message. The last ones can be missing.
pub(super) struct Results {
    pub(super) first: Result<Reply, Failure>,
    pub(super) more: Vec<Result<Reply, Failure>>,
}

impl Rows {
    /// Returns the reply of an instance that had saved exactly the record `view`, both before and after its work.
    ///
    /// [`Failure::Outdated`] means that it has a later one, which this node then knows. It has still stored the rows of
    /// a put.
    pub(super) async fn exchange(
        &self,
        view: Option<&View>,
        to: &Target,
        body: &Body,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        self.exchange_all(view, to, body, &[], deadline).await?.first
    }

    /// Like [`Rows::exchange`], with further requests in the same message.
    pub(super) async fn exchange_all(
        &self,
        view: Option<&View>,
        to: &Target,
        body: &Body,
        more: &[&Body],
        deadline: Instant,
    ) -> Result<Results, Failure> {
        let stamp = view.map(View::stamp);
        let send = |record| {
            let more = more.iter().copied().cloned().collect();
            let request = Request { disk: to.disk(), stamp, record, body: body.clone(), more };
            self.host.send(to, request, self.time_until(deadline))
        };
        let mut response = send(None).await.map_err(Failure::Unreachable)?;
        if response.result == Err(Failure::Behind) {
            let record = view.map(|view| ByteBuf::from(view.encoded.clone()));
            response = send(record).await.map_err(Failure::Unreachable)?;
        }
        if let (Some(theirs), Some(record)) = (response.stamp, &response.record)
            && supersedes(theirs, self.view().as_deref().map(View::stamp))
        {
            self.adopt(&decode(record)?);
        }
        let is_at_step = response.stamp == stamp;
        let check = |result: Result<Reply, Failure>| {
            result.and_then(|reply| is_at_step.then_some(reply).ok_or(Failure::Outdated))
        };
        Ok(Results { first: check(response.result), more: response.more.into_iter().map(check).collect() })
    }

    /// Like [`Rows::exchange`], for a member of `view`. The rows of the reply are whole.
    pub(super) async fn ask(
        &self,
        view: &View,
        disk: DiskId,
        body: &Body,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let target = view.targets().get(&disk).ok_or(Failure::OtherDisk)?;
        let mut reply = self.exchange(Some(view), target, body, deadline).await?;
        self.complete_reply(view, target, body, &mut reply, deadline).await?;
        Ok(reply)
    }

    /// Uses a record for this node's requests, if it is later. The next survey passes it on.
    pub(super) fn adopt(&self, view: &Arc<View>) {
        let mut caller = self.caller.lock();
        if supersedes(view.stamp(), caller.view.as_deref().map(View::stamp)) {
            caller.view = Some(view.clone());
            caller.missed.retain(|disk| view.record.names(*disk));
            drop(caller);
            self.queues.lock().retain_members(&view.record);
            self.changed.notify_waiters();
            self.wake();
        }
    }
}

/// Decodes a peer's record.
pub(super) fn decode(record: &[u8]) -> Result<Arc<View>, Failure> {
    View::decode(record).map_err(|reason| Failure::Unreachable(format!("the record is invalid: {reason}")))
}

/// Returns the id of the member that has a disk.
pub(super) fn id_of(view: &View, disk: DiskId) -> &str {
    view.targets().get(&disk).map_or("", |target| target.id())
}

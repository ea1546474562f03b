//! The requests of replicated rows, which travel as asks with limits of their own.

use std::any::Any;
use std::time::Duration;

use actix::Message;
use annulus_core::rows::model::layout::DiskId;
use annulus_core::rows::model::message::{Body, MAX_MESSAGE, Request, Response, Target};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::links::Lane;
use super::{Ask, Exchange, InstanceActors, deadline_after};
use crate::actors::messages::Limits;
use crate::actors::messages::error::MessageError;
use crate::actors::messages::handler::ShardMessage;

/// The limits of an actor that handles [`RowsRequest`], and of the links to it.
pub(super) const LIMITS: Limits = Limits { max_message: MAX_MESSAGE, max_count: 8192, max_bytes: 64 << 20, is_urgent };

/// Returns the id of an actor's disk.
pub(super) type CurrentDisk = Box<dyn Fn() -> Option<DiskId> + Send + Sync>;

/// A request to the actor of replicated rows.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct RowsRequest(pub(crate) Request);

impl Message for RowsRequest {
    type Result = Response;
}

impl ShardMessage for RowsRequest {
    const NAME: &'static str = "rows";
}

/// Returns `true` for the requests that observe and change a layout. Transfers of rows must not delay them.
fn is_urgent(message: &dyn Any) -> bool {
    let body = message.downcast_ref::<RowsRequest>().map(|request| &request.0.body);
    matches!(body, Some(Body::Probe { .. } | Body::Dismiss(_) | Body::Vote { .. }))
}

impl InstanceActors {
    /// Sends a request of replicated rows once. The timeout begins with this call.
    pub(crate) fn send_rows(
        &self,
        to: &Target,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Response, MessageError>> {
        let local_bytes = request.carried_bytes();
        let message = RowsRequest(request);
        let lane = if is_urgent(&message) { Lane::UrgentRows } else { Lane::Rows };
        let ask = Ask { to: to.clone(), lane, deadline: deadline_after(timeout), local_bytes };
        self.0.clone().ask(ask, message).boxed()
    }

    /// Returns whether a message from the current task would carry a trace context.
    pub(crate) fn is_traced(&self) -> bool {
        !self.0.settings.tracing.context(self.0.receiver()).is_empty()
    }

    /// Makes the port accept greetings for the disk that `disk` returns, whether or not the instance is in the ring.
    /// Replaces an earlier function. The function must not own this handle, which would then never be freed.
    pub(crate) fn answer_for_disk(&self, disk: impl Fn() -> Option<DiskId> + Send + Sync + 'static) {
        *self.0.disk.write() = Some(Box::new(disk));
    }
}

impl Exchange {
    /// Returns the id of this actor's disk, if it has one.
    pub(super) fn disk(&self) -> Option<DiskId> {
        self.disk.read().as_ref()?()
    }
}

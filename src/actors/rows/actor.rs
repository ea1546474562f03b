//! The actor that serves an instance's rows.

use std::sync::Arc;

use actix::{Actor, AsyncContext as _, Context, Handler, ResponseFuture, fut};
use annulus_core::rows::model::message::Response;

use super::RowSet;
use crate::actors::instances::rows_request::RowsRequest;
use crate::actors::protocol::drillable;

pub(crate) struct RowsActor(pub(super) Arc<RowSet>);

impl Actor for RowsActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        *self.0.actor.lock() = Some(ctx.address().recipient());
        ctx.spawn(fut::wrap_future(self.0.clone().run()));
    }
}

impl Handler<RowsRequest> for RowsActor {
    /// Runs outside the actor, so that a restart interrupts no write.
    type Result = ResponseFuture<Response>;

    fn handle(&mut self, RowsRequest(request): RowsRequest, _: &mut Context<Self>) -> Self::Result {
        let rows = self.0.rows.clone();
        Box::pin(async move { rows.serve(request).await })
    }
}

drillable!(RowsActor);

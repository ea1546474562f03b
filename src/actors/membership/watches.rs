//! Runs the watches that the core requests.

use std::net::SocketAddr;
use std::sync::Arc;

use actix::{AsyncContext, Context, Handler, Message};
use annulus_core::swim::{ExchangeId, Input, WatchEnd};
use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Membership;
use crate::task;
use crate::transport::Transport;
use crate::transport::io::write_all_deadline;

struct WatchEnded {
    exchange: ExchangeId,
    end: WatchEnd,
}

impl Message for WatchEnded {
    type Result = ();
}

impl Membership {
    /// Opens a watch in a separate task, because an actor polls all its futures on every wake-up.
    pub(super) fn watch(&mut self, exchange: ExchangeId, to: SocketAddr, request: Bytes, ctx: &Context<Self>) {
        let deadline = Instant::now() + self.shared.config.stream_timeout;
        let watch = watch(self.shared.network.clone(), to, request, deadline);
        let actor = ctx.address();
        let task = task::spawn_local(async move { actor.do_send(WatchEnded { exchange, end: watch.await }) });
        self.watches.insert(exchange, AbortOnDropHandle::new(task));
    }
}

impl Handler<WatchEnded> for Membership {
    type Result = ();

    fn handle(&mut self, WatchEnded { exchange, end }: WatchEnded, ctx: &mut Context<Self>) {
        self.watches.remove(&exchange);
        self.input(Input::WatchEnded { exchange, end }, ctx);
    }
}

/// Opens a watch before `deadline`, and then waits for its end.
async fn watch(transport: Arc<dyn Transport>, to: SocketAddr, request: Bytes, deadline: Instant) -> WatchEnd {
    let Ok(mut stream) = transport.connect(to, deadline).await else { return WatchEnd::Other };
    if write_all_deadline(&mut stream, &request, deadline).await.is_err() {
        return WatchEnd::Other;
    }
    match stream.read(&mut [0]).await {
        Ok(0) => WatchEnd::Closed,
        Ok(_) | Err(_) => WatchEnd::Other,
    }
}

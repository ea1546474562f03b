//! Dispatches the requests that arrive at a table's message port.

use std::sync::Arc;

use annulus_core::sharding::Input;
use annulus_core::sharding::frame::{Request, Verb};
use bytes::Bytes;

use super::{Exchange, Fault, IN_TRANSIT, Kind, departure};
use crate::actors::messages::Limits;
use crate::actors::messages::outbox::Outbox;
use crate::actors::messages::server::{Server, Service};
use crate::actors::messages::sockets::Listener;
use crate::actors::sharding::table::Table;

/// Serves the port until the node has left the table and its shards' states are collected, or until the table ends.
pub(super) async fn run(table: Arc<Table>, exchange: Arc<Exchange>, listener: Listener, incarnation: u64) {
    let server = Server {
        service: Port { table: table.clone(), exchange: exchange.clone(), incarnation },
        access: exchange.access.clone(),
        tasks: exchange.tasks.clone(),
    };
    let end = async {
        tokio::select! {
            biased;
            () = table.ended.cancelled() => {}
            () = departure::run(&table, &exchange) => {}
        }
    };
    server.run(listener, end).await;
}

struct Port {
    table: Arc<Table>,
    exchange: Arc<Exchange>,
    incarnation: u64,
}

impl Service for Port {
    fn identify(&self, wanted: u64) -> Result<(), Fault> {
        if wanted != self.incarnation {
            return Err(Fault::fixed(Kind::Unavailable, "the port belongs to another process or table"));
        }
        Ok(())
    }

    fn limits(&self) -> Limits {
        self.exchange.settings.limits()
    }

    fn dispatch(&self, request: &Request<'_>, trace_context: &[u8], outbox: &Arc<Outbox>) -> Result<(), Fault> {
        if !matches!(request.verb, Verb::ASK | Verb::TELL) {
            outbox.respond(request.id, Ok(&self.serve_state(request)?));
            return Ok(());
        }
        let Exchange { settings, mailboxes, .. } = &*self.exchange;
        let mailbox = mailboxes.get(request.shard as usize).filter(|one| one.is_open()).ok_or(IN_TRANSIT)?;
        let receiver = self.table.receiver(request.shard);
        let span = |name| settings.tracing.remote_span(receiver, request.verb, name, trace_context);
        settings.handlers.by_name(request.name)?.receive(request, mailbox, outbox, &span)?;
        if request.verb == Verb::TELL {
            outbox.respond(request.id, Ok(&[]));
        }
        Ok(())
    }
}

impl Port {
    fn serve_state(&self, request: &Request<'_>) -> Result<Bytes, Fault> {
        let now = self.table.clock.now();
        let reply = self.table.machine.lock().serve_state(now, request.verb, request.shard, request.payload);
        if matches!(request.verb, Verb::CONFIRM_STATE | Verb::CONFIRM_LOAN | Verb::REPORT_STATE) {
            self.table.send(Input::StatesChanged);
        }
        reply.map_err(|reason| Fault::new(Kind::Unsupported, reason))
    }
}

//! Carries [messages](crate::actors::messages) and handed-over state to the owner of a shard. All of this runs on the
//! application's threads.
//!
//! A call is repeated only after [`Kind::Unavailable`]. Every step uses that kind only for a message that it has not
//! passed on and never will, so a message is handled at most once.

pub(crate) mod call;
mod deferred;
mod departure;
mod fetch;
pub(crate) mod inbox;
mod links;
mod port;
pub(super) mod probe;
pub(crate) mod state;
pub(crate) mod traffic;

use std::sync::Arc;

use annulus_core::sharding::frame::MessageErrorKind as Kind;
use annulus_core::sharding::{Admission, Backlog, Input};
use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use self::deferred::Deferred;
use self::fetch::Downloads;
use self::links::Links;
use super::registry::Registry;
use super::table::Table;
use crate::actors::messages::access::Access;
use crate::actors::messages::calls::Calls;
use crate::actors::messages::mailbox::Mailbox;
use crate::actors::messages::sockets::Listener;
use crate::actors::messages::trace::Receiver;
use crate::actors::messages::{Fault, Settings, Tasks};

const IN_TRANSIT: Fault = Fault::fixed(Kind::Unavailable, "no instance served the shard before the deadline");

/// One table's messaging state on this node.
pub(crate) struct Exchange {
    settings: Settings,
    access: Access,
    /// One for each shard, or none if the table has no message port on this node.
    mailboxes: Box<[Arc<Mailbox>]>,
    links: Links,
    deferred: Deferred,
    calls: Calls,
    downloads: Downloads,
    tasks: Tasks,
    /// Cancelled when the message port and its connections are closed.
    pub(super) closed: CancellationToken,
}

impl Exchange {
    /// Attaches an exchange to `table`, and starts its tasks.
    pub(crate) fn start(
        table: &Arc<Table>,
        registry: &Registry,
        settings: Settings,
        listener: Option<Listener>,
        incarnation: u64,
        tasks: Tasks,
    ) {
        let shards = if listener.is_some() { table.shards } else { 0 };
        let mailboxes = (0..shards).map(|shard| Arc::new(Mailbox::new(shard, &settings))).collect();
        let exchange = table.messages.get_or_init(|| {
            Arc::new(Self {
                access: Access::new(registry.sockets.clone(), &settings),
                settings,
                mailboxes,
                links: Links::default(),
                deferred: Deferred::default(),
                calls: Calls::default(),
                downloads: Downloads::default(),
                tasks,
                closed: CancellationToken::new(),
            })
        });
        let open = exchange.closed.clone().drop_guard();
        if let Some(listener) = listener {
            let port = port::run(table.clone(), exchange.clone(), listener, incarnation);
            exchange.tasks.spawn(port.map(move |()| drop(open)));
        }
    }

    /// Turns the senders of a cancelled shard away. Its own task may be blocked.
    pub(super) fn cancel(&self, shard: u32) {
        if let Some(mailbox) = self.mailboxes.get(shard as usize) {
            mailbox.close();
        }
    }

    pub(super) fn backlog(&self, shard: u32) -> Backlog {
        self.mailboxes.get(shard as usize).map(|mailbox| mailbox.backlog()).unwrap_or_default()
    }

    pub(super) fn admit(&self, shard: u32, admission: Admission) {
        let Some(mailbox) = self.mailboxes.get(shard as usize) else { return };
        match admission {
            Admission::All | Admission::Messages => mailbox.resume(),
            Admission::Awaited => mailbox.drain(),
        }
    }

    pub(super) fn favour(&self, favoured: Option<u32>) {
        for (shard, mailbox) in (0..).zip(&self.mailboxes) {
            mailbox.give_way(favoured.is_some_and(|favoured| favoured != shard));
        }
    }
}

impl Table {
    fn receiver(&self, shard: u32) -> Receiver<'_> {
        Receiver::Shard { table: &self.name, shard }
    }

    /// Reports that a shard has lost its state or some of its updates.
    pub(crate) fn report_loss(&self, shard: u32, cause: impl std::fmt::Display) {
        let cause = cause.to_string();
        self.machine.lock().record_loss(shard, &cause);
        self.send(Input::StatesChanged);
    }
}

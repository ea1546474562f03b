//! A table's links to its peers, which follow their claims. Large states use a second link.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::sharding::frame::Verb;
use annulus_core::sharding::{Input, ShardTable};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Exchange, Fault, IN_TRANSIT, Kind};
use crate::actors::messages::link::{End, Link, Outgoing, RECONNECT_DELAY, Response};
use crate::actors::sharding::table::Table;
use crate::actors::slice::when_woken;

/// The interval at which a link checks its peer's claim while no shard moves.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The links by instance id.
#[derive(Default)]
pub(super) struct Links {
    messages: LinkMap,
    states: LinkMap,
}

type LinkMap = Mutex<BTreeMap<Arc<str>, Arc<Link>>>;

impl Links {
    fn carrying(&self, verb: Verb) -> &LinkMap {
        if verb == Verb::READ_STATE { &self.states } else { &self.messages }
    }
}

impl Exchange {
    /// Sends a request to an instance once, and waits for the response until the request's deadline.
    pub(super) async fn request(self: &Arc<Self>, table: &Arc<Table>, to: &str, request: Outgoing) -> Response {
        let link = self.link(table, to, request.verb)?;
        link.request(request, self.settings.max_bytes).await
    }

    fn link(self: &Arc<Self>, table: &Arc<Table>, id: &str, verb: Verb) -> Result<Arc<Link>, Fault> {
        let mut links = self.links.carrying(verb).lock();
        if let Some(link) = links.get(id) {
            return Ok(link.clone());
        }
        let endpoint = table.machine.lock().endpoint(id).ok_or_else(|| {
            Fault::new(Kind::Unsupported, format!("instance {id} has no message port; register its handlers"))
        })?;
        let link = Arc::new(Link::new(endpoint));
        links.insert(link.endpoint.peer.id.clone(), link.clone());
        drop(links);
        let driver = Driver { link: link.clone(), verb, exchange: self.clone(), table: Arc::downgrade(table) };
        self.tasks.spawn(driver.run());
        Ok(link)
    }
}

/// A link's task. It outlives the node, so that calls in progress finish while the application shuts down.
struct Driver {
    link: Arc<Link>,
    /// The verb of the request that opened the link.
    verb: Verb,
    exchange: Arc<Exchange>,
    table: Weak<Table>,
}

impl Driver {
    async fn run(self) {
        let ended = tokio::select! {
            biased;
            ended = self.converse() => ended,
            () = when_woken(self.follow_table()) => Err(io::Error::other("the process has been replaced")),
        };
        if ended.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            && let Some(table) = self.table.upgrade()
        {
            table.send(Input::PortClosed(self.link.endpoint.incarnation));
        }
        self.link.end(ended);
        sleep(RECONNECT_DELAY).await;
    }

    /// Lets unsent messages follow their shards, and returns when the instance has another process. A machine that has
    /// vanished does not close its connections.
    async fn follow_table(&self) {
        let endpoint = &self.link.endpoint;
        let is_current =
            |table: &Arc<Table>| table.machine.lock().endpoint(&endpoint.peer.id).as_ref() == Some(endpoint);
        while let Some(table) = self.table.upgrade().filter(is_current) {
            let mut changes = table.changed.subscribe();
            self.return_misdirected(&table.owners.load());
            drop(table);
            let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }

    /// Returns the unsent messages whose shard has another owner to their callers, which then send them there.
    fn return_misdirected(&self, owners: &ShardTable) {
        let is_misdirected = |request: &Outgoing| {
            matches!(request.verb, Verb::ASK | Verb::TELL)
                && owners.owner_of_shard(request.shard).is_some_and(|owner| owner.id != self.link.endpoint.peer.id)
        };
        self.link.return_unsent(is_misdirected, &IN_TRANSIT);
    }

    async fn converse(&self) -> End {
        match self.link.connect(&self.exchange.access).await {
            Ok(connection) => self.link.carry(connection, &self.exchange.access).await,
            Err(end) => end,
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.link.abandon();
        self.exchange.links.carrying(self.verb).lock().remove(&self.link.endpoint.peer.id);
    }
}

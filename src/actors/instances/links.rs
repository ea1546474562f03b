//! The links to the instances of a ring. They follow the instances' entries, and fail fast.
//!
//! | The link's connection | Asks meanwhile | Next |
//! |---|---|---|
//! | Is being opened for an ask | Wait | |
//! | Has missed a ping | Fail | Any input revives the link |
//! | Was closed by the peer | | The next ask opens another link |
//! | Was refused or rejected | Fail for 100 ms | The next ask opens another link |
//! | Timed out | Fail | A silent link takes over, and connects in the background |

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::{Instance, Snapshot};
use annulus_core::sharding::frame::MessageErrorKind as Kind;
use annulus_core::sharding::{Endpoint, Peer};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::identity::RingKey;
use super::reachability::Reachability;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::messages::access::Access;
use crate::actors::messages::link::{Link, Outgoing, RECONNECT_DELAY, Response};
use crate::actors::messages::{Fault, Tasks};
use crate::actors::ring::watcher::shared::RingShared;
use crate::actors::slice::when_woken;
use crate::task::watch;
use crate::transport::ports::port_of;

/// An attempt to connect that fails after this time counts as timed out, whatever its error. A missing route or name
/// server can take seconds to show.
const SLOW_FAILURE: Duration = Duration::from_secs(1);

/// Finds the ports of a ring's instances.
pub(super) struct Route {
    pub(super) ring: Arc<RingShared>,
    pub(super) key: RingKey,
    /// The port on every instance, if it is not that of the instance's address.
    pub(super) port: Option<u16>,
    pub(super) exit: watch::Receiver<Option<Exit>>,
}

pub(super) struct Links {
    route: Route,
    access: Access,
    max_bytes: usize,
    tasks: Tasks,
    /// Read the ring only under this lock, so that no link to an outdated entry is added after the check for those.
    by_id: Mutex<BTreeMap<Arc<str>, Entry>>,
    reachability: Reachability,
    /// Cancelled when the application has dropped all handles. The links outlive the node, so that asks in progress
    /// finish while the application shuts down.
    closed: CancellationToken,
}

#[derive(Clone)]
struct Entry {
    link: Arc<Link>,
    registered_timestamp: i64,
    /// Cancelled when the ring no longer has this registration at this address.
    outdated: CancellationToken,
}

impl Entry {
    /// New tokens do not matter, because the handshake has already identified the process.
    fn is_in(&self, ring: &Snapshot) -> bool {
        let peer = &self.link.endpoint.peer;
        find(ring, &peer.id)
            .is_some_and(|one| one.addr == peer.addr && one.registered_timestamp == self.registered_timestamp)
    }
}

/// Returns the entry of an instance, even if its zone is excluded from lookups.
fn find<'a>(ring: &'a Snapshot, id: &str) -> Option<&'a Instance> {
    ring.desc().instances.get(id).filter(|entry| !entry.state.is_left())
}

impl Links {
    pub(super) fn start(
        actor: &str,
        route: Route,
        access: Access,
        max_bytes: usize,
        tasks: Tasks,
        closed: CancellationToken,
    ) -> Arc<Self> {
        let reachability = Reachability::new(route.ring.clone(), actor);
        let links = Arc::new(Self { route, access, max_bytes, tasks, by_id: Mutex::default(), reachability, closed });
        links.tasks.spawn(links.clone().follow_ring());
        links
    }

    /// Sends a request to an instance once, and waits for the response until the request's deadline.
    pub(super) async fn request(self: &Arc<Self>, id: &str, request: Outgoing) -> Response {
        let link = self.link(id)?;
        if link.is_silent() {
            return Err(link.fault(Kind::Unavailable, "it does not respond"));
        }
        link.request(request, self.max_bytes).await
    }

    fn link(self: &Arc<Self>, id: &str) -> Result<Arc<Link>, Fault> {
        let mut by_id = self.by_id.lock();
        if let Some(entry) = by_id.get(id) {
            return Ok(entry.link.clone());
        }
        let entry = self.new_entry(id, Link::new)?;
        let link = entry.link.clone();
        by_id.insert(link.endpoint.peer.id.clone(), entry.clone());
        drop(by_id);
        self.tasks.spawn(Driver { links: self.clone(), entry }.run());
        Ok(link)
    }

    fn new_entry(&self, id: &str, link: fn(Endpoint) -> Link) -> Result<Entry, Fault> {
        let Route { ring, key, port, exit } = &self.route;
        if exit.borrow().is_some() {
            return Err(Fault::CLOSED);
        }
        let snapshot = ring.snapshot.load();
        let instance = find(&snapshot, id).ok_or(Fault::fixed(Kind::Unavailable, "it is not in the ring"))?;
        let no_port = || Fault::new(Kind::Unsupported, format!("its address {:?} has no port", instance.addr));
        let endpoint = Endpoint {
            peer: Peer::new(id, instance.addr.clone()),
            port: port.or_else(|| port_of(&instance.addr)).ok_or_else(no_port)?,
            incarnation: key.digest(id, instance),
        };
        Ok(Entry {
            link: Arc::new(link(endpoint)),
            registered_timestamp: instance.registered_timestamp,
            outdated: self.closed.child_token(),
        })
    }

    /// Closes the links to instances that have left the ring or moved. A machine that has vanished does not close its
    /// connections.
    async fn follow_ring(self: Arc<Self>) {
        let mut published = self.route.ring.published.subscribe();
        let mut checked = None;
        loop {
            self.close_outdated(&mut checked);
            tokio::select! {
                biased;
                () = self.closed.cancelled() => return,
                _ = published.changed() => {}
            }
        }
    }

    /// `checked` is the digest of the ring at the last call. Heartbeats do not change it.
    fn close_outdated(&self, checked: &mut Option<u128>) {
        let mut by_id = self.by_id.lock();
        let ring = self.route.ring.snapshot.load();
        if checked.replace(ring.digest()) == Some(ring.digest()) {
            return;
        }
        by_id.retain(|_, entry| {
            let is_current = entry.is_in(&ring);
            if !is_current {
                entry.outdated.cancel();
            }
            is_current
        });
        self.reachability.retain(|id| find(&ring, id).is_some());
    }
}

/// The task of the link to one instance, and of the silent links that take its place.
struct Driver {
    links: Arc<Links>,
    entry: Entry,
}

impl Driver {
    async fn run(mut self) {
        loop {
            let has_timed_out = tokio::select! {
                biased;
                has_timed_out = self.converse() => has_timed_out,
                () = when_woken(self.entry.outdated.cancelled()) => {
                    self.entry.link.end(Err(io::Error::other("it has left the ring, or has registered again")));
                    false
                }
            };
            if !has_timed_out || !self.replace_link() {
                return;
            }
        }
    }

    /// Carries requests until the link has ended. Returns `true` if the peer did not respond.
    async fn converse(&self) -> bool {
        let link = &self.entry.link;
        let id = &link.endpoint.peer.id;
        let began = Instant::now();
        match link.connect(&self.links.access).await {
            Ok(connection) => {
                self.links.reachability.record_success(id);
                let end = link.carry(connection, &self.links.access).await;
                let has_timed_out = end.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
                link.end(end);
                has_timed_out
            }
            Err(end) => {
                self.links.reachability.record_failure(id, &link.end(end));
                let has_timed_out = began.elapsed() >= SLOW_FAILURE;
                if !has_timed_out {
                    sleep(RECONNECT_DELAY).await;
                }
                has_timed_out
            }
        }
    }

    /// Replaces the ended link with a silent one. Returns `false` if no link is needed any more.
    fn replace_link(&mut self) -> bool {
        let id = self.entry.link.endpoint.peer.id.clone();
        let mut by_id = self.links.by_id.lock();
        if self.entry.outdated.is_cancelled() {
            return false;
        }
        let Ok(entry) = self.links.new_entry(&id, Link::silent) else { return false };
        by_id.insert(id, entry.clone());
        self.entry = entry;
        true
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let link = &self.entry.link;
        link.abandon();
        let mut by_id = self.links.by_id.lock();
        if by_id.get(&link.endpoint.peer.id).is_some_and(|entry| Arc::ptr_eq(&entry.link, link)) {
            by_id.remove(&link.endpoint.peer.id);
        }
    }
}

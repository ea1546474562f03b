//! The links to the instances of a ring. They follow the instances' entries, and fail fast.
//!
//! | The link's connection | Asks meanwhile | Next |
//! |---|---|---|
//! | Is being opened for an ask | Wait | |
//! | Has missed a ping | Fail | Any input revives the link |
//! | Was closed by the peer | | The next ask opens another link |
//! | Was refused or rejected | Fail for 100 ms | The next ask opens another link |
//! | Timed out | Fail | A silent link takes over, and connects in the background |
//!
//! A link to a member of replicated rows names a disk, and needs no entry. Each address of the disk has its own link,
//! which ends when it is idle.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::{Instance, Snapshot};
use annulus_core::rows::model::layout::DiskId;
use annulus_core::rows::model::message::Target;
use annulus_core::sharding::frame::{MessageErrorKind as Kind, Verb};
use annulus_core::sharding::{Endpoint, Peer};
use futures_util::future::select_ok;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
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

/// How long a link to a disk stays open without a request.
const MAX_IDLE: Duration = Duration::from_secs(60);

/// Finds the ports of a ring's instances.
pub(super) struct Route {
    pub(super) ring: Arc<RingShared>,
    pub(super) key: RingKey,
    /// The port on every instance, if it is not that of the instance's address.
    pub(super) port: Option<u16>,
    pub(super) exit: watch::Receiver<Option<Exit>>,
}

/// The kind of a link's requests. Each kind has connections of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// The application's asks. Only their failures are [reported](Reachability), because rows have their own verdict.
    Application,
    Rows,
    /// Probes and votes, which must not wait behind rows.
    UrgentRows,
}

/// The process that a link's greeting names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    /// The one that wrote the instance's entry, at the address in that entry.
    Entry,
    /// The one that has this disk, if it is at this address.
    Disk { disk: DiskId, addr: Arc<str> },
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: Arc<str>,
    lane: Lane,
    wanted: Wanted,
}

pub(super) struct Links {
    actor: String,
    route: Route,
    access: Access,
    tasks: Tasks,
    /// Read the ring only under this lock, so that no link to an outdated entry is added after the check for those.
    by_key: Mutex<BTreeMap<Key, Entry>>,
    reachability: Reachability,
    /// Cancelled when the application has dropped all handles. The links outlive the node, so that asks in progress
    /// finish while the application shuts down.
    closed: CancellationToken,
}

struct Entry {
    link: Arc<Link>,
    lifetime: Lifetime,
    /// Cancelled when the lifetime has ended.
    outdated: CancellationToken,
}

enum Lifetime {
    /// As long as the ring has the registration with this timestamp at the link's address.
    Registration(i64),
    /// Until this time, which each request postpones.
    Until(Instant),
}

impl Entry {
    /// New tokens do not matter, because the handshake has already identified the process.
    fn is_outdated_by(&self, ring: &Snapshot) -> bool {
        let Lifetime::Registration(timestamp) = self.lifetime else { return false };
        let peer = &self.link.endpoint.peer;
        !find(ring, &peer.id).is_some_and(|one| one.addr == peer.addr && one.registered_timestamp == timestamp)
    }
}

/// Returns the entry of an instance, even if its zone is excluded from lookups.
fn find<'a>(ring: &'a Snapshot, id: &str) -> Option<&'a Instance> {
    ring.desc().instances.get(id).filter(|entry| !entry.state.is_left())
}

/// Returns the link that responds first, of two that lead to different addresses of one disk. Either address can be
/// stale, and a link to a machine that has vanished looks healthy for some seconds.
async fn first_to_respond(links: [Arc<Link>; 2], deadline: Instant, max_bytes: usize) -> Result<Arc<Link>, Fault> {
    if let Some(down) = links.iter().position(|link| link.is_down()) {
        return Ok(links[1 - down].clone());
    }
    let pings = links.map(|link| {
        Box::pin(async move {
            let ping = Outgoing::internal(Verb::PING, 0, deadline, Vec::new());
            let response = link.request(ping, max_bytes).await;
            response.map(|_| link)
        })
    });
    let (link, _) = select_ok(pings).await.map_err(|fault| match fault.kind {
        // Only the ping was sent.
        Kind::Timeout | Kind::Interrupted => Fault { kind: Kind::Unavailable, ..fault },
        _ => fault,
    })?;
    Ok(link)
}

impl Links {
    pub(super) fn start(
        actor: &str,
        route: Route,
        access: Access,
        tasks: Tasks,
        closed: CancellationToken,
    ) -> Arc<Self> {
        let reachability = Reachability::new(route.ring.clone(), actor);
        let actor = actor.to_owned();
        let links = Arc::new(Self { actor, route, access, tasks, by_key: Mutex::default(), reachability, closed });
        links.tasks.spawn(links.clone().follow_ring());
        links
    }

    /// Sends a request once, and waits for the response until the request's deadline.
    pub(super) async fn request(
        self: &Arc<Self>,
        to: &Target,
        lane: Lane,
        request: Outgoing,
        max_bytes: usize,
    ) -> Response {
        let deadline = request.deadline;
        let open = |wanted| self.link(Key { id: to.id().clone(), lane, wanted }, deadline);
        let link = match to {
            Target::Instance(_) => open(Wanted::Entry)?,
            Target::Member { id, disk, addr: hint } => {
                let listed = find(&self.route.ring.snapshot.load(), id).map(|entry| entry.addr.clone());
                let at = |addr| open(Wanted::Disk { disk: *disk, addr });
                match (listed.filter(|addr| addr != hint).map(at), at(hint.clone())) {
                    (Some(Ok(listed)), Ok(hinted)) => first_to_respond([listed, hinted], deadline, max_bytes).await?,
                    (Some(Ok(listed)), Err(_)) => listed,
                    (_, hinted) => hinted?,
                }
            }
        };
        if link.is_silent() {
            return Err(link.fault(Kind::Unavailable, "it does not respond"));
        }
        link.request(request, max_bytes).await
    }

    /// Returns the link for a request with this deadline.
    fn link(self: &Arc<Self>, key: Key, deadline: Instant) -> Result<Arc<Link>, Fault> {
        let needed_until = || deadline.max(Instant::now() + MAX_IDLE);
        let mut by_key = self.by_key.lock();
        if let Some(entry) = by_key.get_mut(&key) {
            if let Lifetime::Until(end) = &mut entry.lifetime {
                *end = needed_until().max(*end);
            }
            return Ok(entry.link.clone());
        }
        let entry = self.new_entry(&key, needed_until(), Link::new)?;
        let link = entry.link.clone();
        let outdated = entry.outdated.clone();
        by_key.insert(key.clone(), entry);
        drop(by_key);
        self.tasks.spawn(Driver { links: self.clone(), key, link: link.clone(), outdated }.run());
        Ok(link)
    }

    /// `needed_until` applies only to a link to a disk.
    fn new_entry(&self, key: &Key, needed_until: Instant, link: fn(Endpoint) -> Link) -> Result<Entry, Fault> {
        let route = &self.route;
        if route.exit.borrow().is_some() {
            return Err(Fault::CLOSED);
        }
        let entry = |addr: &Arc<str>, incarnation, lifetime| {
            let no_port = || Fault::new(Kind::Unsupported, format!("its address {addr:?} has no port"));
            let port = route.port.or_else(|| port_of(addr)).ok_or_else(no_port)?;
            let endpoint = Endpoint { peer: Peer::new(&*key.id, addr.clone()), port, incarnation };
            Ok(Entry { link: Arc::new(link(endpoint)), lifetime, outdated: self.closed.child_token() })
        };
        if let Wanted::Disk { disk, addr } = &key.wanted {
            return entry(addr, route.key.disk_digest(&self.actor, *disk), Lifetime::Until(needed_until));
        }
        let snapshot = route.ring.snapshot.load();
        let instance = find(&snapshot, &key.id).ok_or(Fault::fixed(Kind::Unavailable, "it is not in the ring"))?;
        let digest = route.key.digest(&key.id, instance);
        entry(&instance.addr, digest, Lifetime::Registration(instance.registered_timestamp))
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
        let mut by_key = self.by_key.lock();
        let ring = self.route.ring.snapshot.load();
        if checked.replace(ring.digest()) == Some(ring.digest()) {
            return;
        }
        by_key.retain(|_, entry| {
            let is_current = !entry.is_outdated_by(&ring);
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
    key: Key,
    link: Arc<Link>,
    outdated: CancellationToken,
}

impl Driver {
    async fn run(mut self) {
        loop {
            let has_timed_out = tokio::select! {
                biased;
                has_timed_out = self.converse() => has_timed_out,
                () = when_woken(self.outdated.cancelled()) => {
                    self.link.end(Err(io::Error::other("it has left the ring, or has registered again")));
                    false
                }
                () = when_woken(self.remove_when_idle()) => false,
            };
            if !has_timed_out || !self.replace_link() {
                return;
            }
        }
    }

    /// Completes when a link to a disk is no longer needed, after removing it. Never completes for another link.
    async fn remove_when_idle(&self) {
        if self.key.wanted == Wanted::Entry {
            return pending().await;
        }
        loop {
            let end = {
                let mut by_key = self.links.by_key.lock();
                match by_key.get(&self.key).map(|entry| &entry.lifetime) {
                    Some(Lifetime::Until(end)) if *end > Instant::now() => *end,
                    _ => {
                        by_key.remove(&self.key);
                        return;
                    }
                }
            };
            sleep_until(end).await;
        }
    }

    /// Carries requests until the link has ended. Returns `true` if the peer did not respond.
    async fn converse(&self) -> bool {
        let link = &self.link;
        let id = &link.endpoint.peer.id;
        let reachability = (self.key.lane == Lane::Application).then_some(&self.links.reachability);
        let began = Instant::now();
        match link.connect(&self.links.access).await {
            Ok(connection) => {
                if let Some(reachability) = reachability {
                    reachability.record_success(id);
                }
                let end = link.carry(connection, &self.links.access).await;
                let has_timed_out = end.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
                link.end(end);
                has_timed_out
            }
            Err(end) => {
                let fault = link.end(end);
                if let Some(reachability) = reachability {
                    reachability.record_failure(id, &fault);
                }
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
        let mut by_key = self.links.by_key.lock();
        if self.outdated.is_cancelled() {
            return false;
        }
        let needed_until = match by_key.get(&self.key).map(|entry| &entry.lifetime) {
            Some(Lifetime::Until(end)) => *end,
            _ => Instant::now(),
        };
        let Ok(entry) = self.links.new_entry(&self.key, needed_until, Link::silent) else { return false };
        self.link = entry.link.clone();
        self.outdated = entry.outdated.clone();
        by_key.insert(self.key.clone(), entry);
        true
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let link = &self.link;
        link.abandon();
        let mut by_key = self.links.by_key.lock();
        if by_key.get(&self.key).is_some_and(|entry| Arc::ptr_eq(&entry.link, link)) {
            by_key.remove(&self.key);
        }
    }
}

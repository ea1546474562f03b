//! Replaces a link's TLS connection periodically, so that both sides verify the other's certificate again.
//!
//! No request fails or overtakes another:
//!
//! 1. The link opens a second connection, while the first one carries requests.
//! 2. It stops sending, and pings on the first connection. The reply shows that the peer has queued all earlier requests.
//! 3. It sends on the second connection, and reads the first one until the earlier requests have their responses.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use annulus_core::sharding::frame::{Frame, Request, RequestId};
use tokio::time::sleep;

use super::{End, Link, PING};
use crate::actors::messages::Kind;
use crate::actors::messages::connection::{Connection, HANDSHAKE_TIMEOUT, MAX_TLS_AGE};
use crate::actors::messages::sockets::Sockets;
use crate::actors::slice::when_woken;
use crate::tls::RENEWAL_AGE;

/// The id of the ping of step 2. No request has the number 0, and other pings have the depth 0.
pub(super) const BARRIER: u64 = RequestId { depth: 1, number: 0 }.encode();

/// A connection of a link.
pub(super) struct Carrier {
    pub(super) connection: Connection,
    pub(super) role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Takes new requests.
    Sending,
    /// Waits for the reply to the [`BARRIER`].
    Yielding,
    /// Only receives responses.
    Retired,
}

impl Carrier {
    pub(super) const fn new(connection: Connection) -> Self {
        Self { connection, role: Role::Sending }
    }
}

/// A replaced connection. Dropping it fails the requests that still wait for a response on it.
struct Predecessor<'a> {
    link: &'a Link,
    carrier: Carrier,
    /// The ids of the requests that were sent on it, in ascending order.
    requests: Vec<u64>,
}

impl<'a> Predecessor<'a> {
    fn new(link: &'a Link, carrier: Carrier, earlier: &[Self]) -> Self {
        let is_earlier = |id: &u64| earlier.iter().any(|one| one.requests.binary_search(id).is_ok());
        let state = link.state.lock();
        let requests = state.pending.keys().copied().filter(|id| state.was_sent(*id) && !is_earlier(id)).collect();
        Self { link, carrier, requests }
    }

    /// Delivers responses. Returns `true` if no more are needed, or if the connection has ended.
    fn is_finished(&mut self, cx: &mut Context<'_>) -> bool {
        let has_ended = self.link.poll(&mut self.carrier, cx).is_ready();
        let state = self.link.state.lock();
        while self.requests.pop_if(|id| !state.pending.contains_key(id)).is_some() {}
        has_ended || self.requests.is_empty()
    }
}

impl Drop for Predecessor<'_> {
    fn drop(&mut self) {
        for (caller, _) in self.requests.iter().filter_map(|id| self.link.remove(*id)) {
            let _ = caller.send(Err(self.link.fault(Kind::Interrupted, "the connection ended before the reply")));
        }
    }
}

impl Link {
    /// Carries requests until the current connection ends, or cannot be replaced in time.
    pub(super) async fn carry_with_renewals(&self, mut current: Carrier, sockets: &Sockets) -> End {
        let mut predecessors = Vec::new();
        loop {
            let successor = tokio::select! {
                biased;
                end = poll_fn(|cx| self.poll_all(&mut current, &mut predecessors, cx)) => return end,
                successor = when_woken(self.open_successor(sockets)) => successor?,
            };
            current.role = Role::Yielding;
            current.connection.queue(Frame::Request(Request { id: BARRIER, ..PING }));
            let barrier = poll_fn(|cx| match self.poll_all(&mut current, &mut predecessors, cx) {
                Poll::Pending if current.role == Role::Retired => Poll::Ready(None),
                polled => polled.map(Some),
            });
            if let Some(end) = barrier.await {
                return end;
            }
            let retired = std::mem::replace(&mut current, Carrier::new(successor));
            let predecessor = Predecessor::new(self, retired, &predecessors);
            predecessors.push(predecessor);
        }
    }

    fn poll_all(
        &self,
        current: &mut Carrier,
        predecessors: &mut Vec<Predecessor<'_>>,
        cx: &mut Context<'_>,
    ) -> Poll<End> {
        predecessors.retain_mut(|predecessor| !predecessor.is_finished(cx));
        self.poll(current, cx)
    }

    /// Opens the next connection when it is due. If that fails, the current one may last until the peer closes it in
    /// order.
    async fn open_successor(&self, sockets: &Sockets) -> io::Result<Connection> {
        sleep(RENEWAL_AGE).await;
        if let Ok(connection) = self.connect(sockets).await {
            return Ok(connection);
        }
        sleep(MAX_TLS_AGE.saturating_sub(RENEWAL_AGE) + HANDSHAKE_TIMEOUT).await;
        Err(io::Error::other("the connection could not be renewed to verify the peer's certificate"))
    }
}

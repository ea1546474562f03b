//! Replaces a link's connection: periodically with TLS, so that both sides verify the other's certificate again, and
//! when this node encrypts with another gossip key.
//!
//! No request fails or overtakes another:
//!
//! 1. The link opens a second connection, while the first one carries requests.
//! 2. It stops sending, and pings on the first connection. The reply shows that the peer has queued all earlier requests.
//! 3. It sends on the second connection, and reads the first one until the earlier requests have their responses.
//!
//! After a change of the key, step 2 comes first, because the peer may remove the old key at any time.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll};

use annulus_core::sharding::frame::{Frame, Request, RequestId};
use tokio::time::sleep;

use super::{End, Link, PING};
use crate::actors::messages::access::Access;
use crate::actors::messages::connection::{Connection, HANDSHAKE_TIMEOUT, MAX_TLS_AGE};
use crate::actors::messages::{Fault, Kind};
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

    /// Fails the requests that still wait for a response.
    fn fail(&self, fault: &Fault) {
        for (caller, _) in self.requests.iter().filter_map(|id| self.link.remove(*id)) {
            let _ = caller.send(Err(fault.clone()));
        }
    }
}

impl Drop for Predecessor<'_> {
    fn drop(&mut self) {
        self.fail(&self.link.fault(Kind::Interrupted, "the connection ended before the reply"));
    }
}

impl Link {
    /// Carries requests until the current connection ends, or cannot be replaced in time.
    pub(super) async fn carry_with_renewals(&self, mut current: Carrier, access: &Access) -> End {
        let mut predecessors = Vec::new();
        loop {
            let key_replaced = access.key_replaced(current.connection.key());
            let opened = tokio::select! {
                biased;
                () = when_woken(key_replaced) => None,
                end = poll_fn(|cx| self.poll_all(&mut current, &mut predecessors, cx)) => return end,
                opened = when_woken(self.open_successor(access)), if access.sockets.uses_tls() => Some(opened?),
            };
            current.role = Role::Yielding;
            current.connection.queue(Frame::Request(Request { id: BARRIER, ..PING }));
            let barrier = poll_fn(|cx| match self.poll_all(&mut current, &mut predecessors, cx) {
                Poll::Pending if current.role == Role::Retired => Poll::Ready(None),
                polled => polled.map(Some),
            });
            let farewell = barrier.await.transpose()?;
            let predecessor = Predecessor::new(self, current, &predecessors);
            match farewell {
                // The peer has closed this connection in order. The unsent requests can still use the next one.
                Some(farewell) => predecessor.fail(&farewell),
                None => predecessors.push(predecessor),
            }
            let successor = match opened {
                Some(connection) => Ok(connection),
                None => self.connect_beside(&mut predecessors, access).await,
            };
            current = match successor {
                Ok(connection) => Carrier::new(connection),
                Err(end) => return end,
            };
        }
    }

    /// Connects, and meanwhile delivers the responses on the replaced connections.
    async fn connect_beside(
        &self,
        predecessors: &mut Vec<Predecessor<'_>>,
        access: &Access,
    ) -> Result<Connection, End> {
        let mut connect = pin!(self.connect(access));
        poll_fn(|cx| {
            predecessors.retain_mut(|predecessor| !predecessor.is_finished(cx));
            connect.as_mut().poll(cx)
        })
        .await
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
    async fn open_successor(&self, access: &Access) -> io::Result<Connection> {
        sleep(RENEWAL_AGE).await;
        if let Ok(connection) = self.connect(access).await {
            return Ok(connection);
        }
        sleep(MAX_TLS_AGE.saturating_sub(RENEWAL_AGE) + HANDSHAKE_TIMEOUT).await;
        Err(io::Error::other("the connection could not be renewed to verify the peer's certificate"))
    }
}

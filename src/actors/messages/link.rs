//! The queue and the connection that carry requests to one peer.

mod renewal;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use annulus_core::sharding::Endpoint;
use annulus_core::sharding::frame::{Frame, MAX_RESPONSE, Request, RequestId, Verb};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::renewal::{Carrier, Role};
use super::access::Access;
use super::connection::{Connection, HANDSHAKE_TIMEOUT, unexpected_frame};
use super::{Fault, Kind};
use crate::transport::secure::Refusal;

/// The maximum number of requests that wait for one peer.
const MAX_PENDING: usize = 65_536;

/// The size at which a write takes no further requests. Until a request is taken, its caller can withdraw it.
const BATCH_BYTES: usize = 64 << 10;

/// The size up to which a request passes larger ones to other shards.
const SMALL_BYTES: usize = 8 << 10;

/// How long a failed link rejects requests before a new one replaces it.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(100);

const PING: Request<'static> = Request { id: 0, verb: Verb::PING, shard: 0, timeout_ms: 0, name: &[], payload: &[] };

/// A request to send.
pub(crate) struct Outgoing {
    pub(crate) verb: Verb,
    pub(crate) shard: u32,
    pub(crate) depth: u8,
    pub(crate) deadline: Instant,
    pub(crate) name: &'static str,
    pub(crate) payload: Vec<u8>,
    /// The trace context, or nothing.
    pub(crate) context: Vec<u8>,
}

impl Outgoing {
    /// Creates a request that carries no message of the application.
    pub(crate) const fn internal(verb: Verb, shard: u32, deadline: Instant, payload: Vec<u8>) -> Self {
        Self { verb, shard, depth: 0, deadline, name: "", payload, context: Vec::new() }
    }

    /// Encodes the request, and frees its payload. Returns the size of that payload.
    fn encode(&mut self, number: u64, now: Instant, into: &mut Vec<u8>) -> usize {
        if !self.context.is_empty() {
            Frame::Request(Request { verb: Verb::TRACE_CONTEXT, payload: &self.context, ..PING }).encode(into);
        }
        let payload = std::mem::take(&mut self.payload);
        let request = Request {
            id: RequestId { depth: self.depth, number }.encode(),
            verb: self.verb,
            shard: self.shard,
            timeout_ms: self.deadline.saturating_duration_since(now).as_millis() as u32,
            name: self.name.as_bytes(),
            payload: &payload,
        };
        Frame::Request(request).encode(into);
        payload.len()
    }
}

/// The sizes of a link's unsent payloads.
#[derive(Default)]
struct Unsent {
    small: usize,
    large: usize,
}

impl Unsent {
    const fn total_for(&mut self, bytes: usize) -> &mut usize {
        if bytes <= SMALL_BYTES { &mut self.small } else { &mut self.large }
    }

    /// A request counts twice, because its caller keeps the message in case the shard moves. Small requests may always
    /// use a quarter of the limit.
    fn admits(&self, bytes: usize, limit: usize) -> bool {
        2 * (self.small + self.large) < limit || (bytes <= SMALL_BYTES && 2 * self.small < limit / 4)
    }
}

pub(crate) type Response = Result<Vec<u8>, Fault>;

/// The end of a connection: the peer's declaration that it handles no more requests, or an error.
pub(crate) type End = io::Result<Fault>;

/// The requests to one process. A task of the link's owner connects it, carries its requests, and ends it.
pub(crate) struct Link {
    pub(crate) endpoint: Endpoint,
    state: Mutex<State>,
    /// Set while the peer leaves a ping unanswered.
    is_silent: AtomicBool,
}

#[derive(Default)]
struct State {
    pending: BTreeMap<u64, (Outgoing, oneshot::Sender<Response>)>,
    last_id: u64,
    /// The requests up to this id may have reached the peer, unless they are postponed.
    last_taken: u64,
    /// The ids of large requests, and of later requests to the same shards.
    postponed: BTreeSet<u64>,
    /// The same ids, each after its shard.
    postponed_by_shard: BTreeSet<(u32, u64)>,
    unsent: Unsent,
    writer: Option<Waker>,
    closed: Option<Fault>,
}

impl State {
    fn was_sent(&self, id: u64) -> bool {
        id <= self.last_taken && !self.postponed.contains(&id)
    }

    /// Encodes a batch of new small requests, and postpones the other requests among them.
    fn take_small(&mut self, now: Instant, into: &mut Vec<u8>) {
        for (&id, (request, _)) in self.pending.range_mut(self.last_taken + 1..) {
            self.last_taken = id;
            let mut earlier = self.postponed_by_shard.range((request.shard, 0)..(request.shard, id));
            if request.payload.len() > SMALL_BYTES || earlier.next().is_some() {
                self.postponed.insert(id);
                self.postponed_by_shard.insert((request.shard, id));
                continue;
            }
            self.unsent.small -= request.encode(id, now, into);
            if into.len() >= BATCH_BYTES {
                break;
            }
        }
    }

    fn take_postponed(&mut self, now: Instant, into: &mut Vec<u8>) {
        let end = into.len() + BATCH_BYTES;
        while into.len() < end
            && let Some(id) = self.postponed.pop_first()
            && let Some((request, _)) = self.pending.get_mut(&id)
        {
            self.postponed_by_shard.remove(&(request.shard, id));
            let bytes = request.encode(id, now, into);
            *self.unsent.total_for(bytes) -= bytes;
        }
    }
}

impl Link {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, state: Mutex::default(), is_silent: AtomicBool::new(false) }
    }

    /// Creates a link that counts as silent until it has connected.
    pub(crate) fn silent(endpoint: Endpoint) -> Self {
        Self { is_silent: AtomicBool::new(true), ..Self::new(endpoint) }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Returns `true` if the link is silent or has ended.
    pub(crate) fn is_down(&self) -> bool {
        self.is_silent() || self.state.lock().closed.is_some()
    }

    /// Sends a request once, and waits for the response until the request's deadline.
    pub(crate) async fn request(&self, request: Outgoing, max_bytes: usize) -> Response {
        let deadline = request.deadline;
        let (sender, response) = oneshot::channel();
        let mut queued = Queued { id: Some(self.queue(request, sender, max_bytes)?), link: self };
        // The timer belongs to the caller, so that the deadline also holds while the link's thread is blocked.
        match timeout_at(deadline, response).await {
            Ok(response) => {
                queued.id = None;
                response.unwrap_or(Err(Fault::NO_REPLY))
            }
            Err(_) if queued.withdraw() => Err(self.fault(Kind::Unavailable, "nothing could be sent by the deadline")),
            Err(_) => Err(self.fault(Kind::Timeout, Fault::TIMEOUT.text)),
        }
    }

    fn queue(&self, request: Outgoing, caller: oneshot::Sender<Response>, max_bytes: usize) -> Result<u64, Fault> {
        let mut state = self.state.lock();
        if let Some(fault) = &state.closed {
            return Err(fault.clone());
        }
        let bytes = request.payload.len();
        if state.pending.len() >= MAX_PENDING || !state.unsent.admits(bytes, max_bytes) {
            return Err(
                self.fault(Kind::Full, "the send queue is full; send less, or raise a shard table's max_queued")
            );
        }
        state.last_id += 1;
        *state.unsent.total_for(bytes) += bytes;
        let id = state.last_id;
        let writer = state.writer.take();
        state.pending.insert(id, (request, caller));
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(id)
    }

    /// Encodes a batch of unsent requests. If there are none, the task is woken when one arrives.
    fn take(&self, cx: &Context<'_>, into: &mut Vec<u8>) {
        let mut state = self.state.lock();
        if state.last_taken < state.last_id || !state.postponed.is_empty() {
            let now = Instant::now();
            state.take_small(now, into);
            state.take_postponed(now, into);
        }
        if into.is_empty() {
            state.writer = Some(cx.waker().clone());
        }
    }

    /// Removes a request. Returns its caller, and whether the request may have reached the peer.
    fn remove(&self, id: u64) -> Option<(oneshot::Sender<Response>, bool)> {
        let mut state = self.state.lock();
        let (request, caller) = state.pending.remove(&id)?;
        let was_sent = state.was_sent(id);
        if !was_sent {
            *state.unsent.total_for(request.payload.len()) -= request.payload.len();
            state.postponed.remove(&id);
            state.postponed_by_shard.remove(&(request.shard, id));
        }
        Some((caller, was_sent))
    }

    /// Fails the unsent requests that `select` picks. Only the link's task may call this, so that no request is sent
    /// meanwhile.
    pub(crate) fn return_unsent(&self, select: impl Fn(&Outgoing) -> bool, fault: &Fault) {
        let state = self.state.lock();
        let unsent = state.pending.iter().filter(|(id, _)| !state.was_sent(**id));
        let ids: Vec<u64> = unsent.filter(|(_, (request, _))| select(request)).map(|(id, _)| *id).collect();
        drop(state);

        for (caller, _) in ids.into_iter().filter_map(|id| self.remove(id)) {
            let _ = caller.send(Err(fault.clone()));
        }
    }

    /// Fails all requests, now and in future, because the connection has ended. Returns the fault of later requests.
    pub(crate) fn end(&self, end: End) -> Fault {
        let (fault, if_sent) = match end {
            Ok(farewell) => (farewell.clone(), farewell.kind),
            Err(error) => (self.io_fault(&error), Kind::Interrupted),
        };
        self.close(&fault, if_sent);
        self.is_silent.store(false, Ordering::Relaxed);
        fault
    }

    /// Fails all requests, because the link's task is gone.
    pub(crate) fn abandon(&self) {
        self.close(&Fault::CLOSED, Kind::Interrupted);
    }

    /// Fails all requests. Those that may have reached the peer get the kind `if_sent`.
    fn close(&self, fault: &Fault, if_sent: Kind) {
        let mut state = self.state.lock();
        state.closed.get_or_insert_with(|| fault.clone());
        for (id, (_, caller)) in std::mem::take(&mut state.pending) {
            let kind = if state.was_sent(id) { if_sent } else { fault.kind };
            let _ = caller.send(Err(Fault { kind, text: fault.text.clone() }));
        }
    }

    pub(crate) fn fault(&self, kind: Kind, text: impl std::fmt::Display) -> Fault {
        Fault::new(kind, format!("instance {}, port {}: {text}", self.endpoint.peer.id, self.endpoint.port))
    }

    fn io_fault(&self, error: &io::Error) -> Fault {
        let is_refused = Refusal::is(error) && !Refusal::is_silent_close(error);
        self.fault(if is_refused { Kind::Refused } else { Kind::Unavailable }, error)
    }

    fn response(&self, frame: Frame<'_>) -> io::Result<(u64, Response)> {
        match frame {
            Frame::Reply(id, payload) => Ok((id, Ok(payload.to_vec()))),
            Frame::Failure(id, kind, text) => Ok((id, Err(self.fault(kind, String::from_utf8_lossy(text))))),
            _ => Err(unexpected_frame()),
        }
    }

    /// Connects, and waits until the peer has confirmed that it is the wanted one.
    pub(crate) async fn connect(&self, access: &Access) -> Result<Connection, End> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let handshake = access.connect(&self.endpoint, deadline);
        match timeout_at(deadline, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(rejection)) => Err(Ok(self.fault(rejection.kind, rejection.text))),
            Err(error) => Err(Err(error)),
        }
    }

    /// Carries requests until the connection ends. A connection with TLS or a key is [replaced](renewal) when needed.
    pub(crate) async fn carry(&self, connection: Connection, access: &Access) -> End {
        let mut carrier = Carrier::new(connection);
        match access.sockets.uses_tls() || carrier.connection.key().is_some() {
            true => self.carry_with_renewals(carrier, access).await,
            false => poll_fn(|cx| self.poll(&mut carrier, cx)).await,
        }
    }

    fn poll(&self, carrier: &mut Carrier, cx: &mut Context<'_>) -> Poll<End> {
        // Read first, so that nothing is written to a connection that is known to be closed.
        if let Poll::Ready(end) = self.poll_responses(carrier, cx) {
            return Poll::Ready(end);
        }
        let Carrier { connection, role } = carrier;
        if connection.has_ticked(cx)? {
            connection.queue(Frame::Request(PING));
        }
        if *role != Role::Retired {
            self.is_silent.store(connection.has_missed_ping(), Ordering::Relaxed);
        }
        ready!(connection.poll_write(cx, |cx, into| {
            if *role == Role::Sending {
                self.take(cx, into);
            }
        }))?;
        Poll::Pending
    }

    fn poll_responses(&self, carrier: &mut Carrier, cx: &mut Context<'_>) -> Poll<End> {
        let Carrier { connection, role } = carrier;
        loop {
            match connection.next_frame(MAX_RESPONSE)? {
                Some(Frame::Reply(renewal::BARRIER, _)) if *role == Role::Yielding => *role = Role::Retired,
                Some(Frame::Close) => {
                    return Poll::Ready(Ok(self.fault(Kind::Unavailable, "it has closed its message port")));
                }
                Some(frame) => {
                    let (id, response) = self.response(frame)?;
                    if let Some((caller, _)) = self.remove(RequestId::decode(id).number) {
                        let _ = caller.send(response);
                    }
                }
                None => ready!(connection.poll_read(cx))?,
            }
        }
    }
}

/// A request that is forgotten if its caller stops waiting.
struct Queued<'a> {
    link: &'a Link,
    id: Option<u64>,
}

impl Queued<'_> {
    /// Returns `true` if the request was not sent.
    fn withdraw(&mut self) -> bool {
        self.id.take().and_then(|id| self.link.remove(id)).is_some_and(|(_, was_sent)| !was_sent)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

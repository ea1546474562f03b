//! Forwards a request to another instance.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::{
    CONNECTION, CONTENT_LENGTH, HeaderName, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Incoming};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::client::{Client, SendError, SendErrorKind};
use super::dialer::Dialer;
use super::grpc_timeout;
use super::refusal::{Refusal, is_grpc};
use super::retry_body::RetryBody;
use super::target::{MISDIRECTED_HEADER, Targets};
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::connector::BoxError;
use crate::node::RingHandle;
use crate::sharding::Peer;

/// The body of a response from another instance, or of an error response from the routing layer.
pub(super) type ForwardedBody = UnsyncBoxBody<Bytes, BoxError>;

/// The result of forwarding: the other instance's response and the outcome for metrics, or the reason for failure.
pub(super) type Forwarded = Result<(Response<ForwardedBody>, RouteOutcome), Refusal>;

/// The header that counts how often a request has been forwarded.
const HOPS_HEADER: HeaderName = HeaderName::from_static("x-annulus-hops");

/// Hop-by-hop headers, which must not be forwarded (RFC 9110 §7.6.1).
static HOP_BY_HOP: [HeaderName; 7] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Forwards requests, with a limit on the number in flight.
#[derive(Clone)]
pub(super) struct Forwarder {
    pub(super) client: Client,
    pub(super) targets: Arc<Targets>,
    slots: Arc<Semaphore>,
    pub(super) deadline: Duration,
    pub(super) most_buffered: u64,
    /// Whether all requests use HTTP/2. gRPC calls always do.
    pub(super) http2: bool,
}

impl Forwarder {
    pub(super) fn new(ring: &RingHandle) -> Self {
        Self {
            client: Client::new(Dialer::new(ring), Dialer::new(ring)),
            targets: Arc::new(Targets::new(ring)),
            slots: Arc::new(Semaphore::new(1024)),
            deadline: Duration::from_secs(30),
            most_buffered: 64 << 10,
            http2: false,
        }
    }

    pub(super) fn set_max_in_flight(&mut self, most: usize) {
        self.slots = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
    }

    /// Returns a clone with its own connection pool, for a thread that other threads must not stall.
    #[cfg(feature = "actix-web")]
    pub(super) fn with_own_pool(&self) -> Self {
        let client = Client::new(self.client.http1_dialer.clone(), self.client.http2_dialer.clone());
        Self { client, ..self.clone() }
    }

    /// Prepares a request for forwarding, and starts its deadline. Reads the body if it is small.
    pub(super) async fn prepare(&self, mut head: Parts, body: ForwardedBody) -> Result<Outgoing<'_>, Refusal> {
        let client_deadline = grpc_timeout::deadline(&head);
        let until = self.deadline_from_now(client_deadline);
        let hops = hops(&head).saturating_add(1);
        let accepts_trailers = lists(&head.headers, TE, "trailers");
        remove_hop_by_hop(&mut head.headers);
        head.headers.insert(HOPS_HEADER, hops.into());
        if accepts_trailers {
            head.headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        let body = match body.size_hint().upper().is_some_and(|upper| upper <= self.most_buffered) {
            false => RetryBody::Unread(Arc::new(Mutex::new(Some(body))), Arc::default()),
            true if body.is_end_stream() => RetryBody::Buffered(Bytes::new(), None),
            true => {
                let read = read(body, usize::try_from(self.most_buffered).unwrap_or(usize::MAX));
                tokio::time::timeout_at(until, read).await.map_err(|_| Refusal::timeout())??
            }
        };
        Ok(Outgoing { forwarder: self, head, body, client_deadline, until })
    }

    fn deadline_from_now(&self, client_deadline: Option<Instant>) -> Instant {
        const FAR_FUTURE: Duration = Duration::from_secs(1 << 30);
        let own = Instant::now() + self.deadline.min(FAR_FUTURE);
        client_deadline.map_or(own, |deadline| deadline.min(own))
    }
}

/// Buffers a body. Enforces the limit, because a body can be larger than its size hint.
fn read(body: ForwardedBody, limit: usize) -> BoxFuture<'static, Result<RetryBody, Refusal>> {
    let buffered = Limited::new(body, limit).collect().map(|body| match body {
        Ok(body) => {
            let trailers = body.trailers().cloned();
            Ok(RetryBody::Buffered(body.to_bytes(), trailers))
        }
        Err(error) => Err(Refusal::new(StatusCode::BAD_REQUEST, format!("failed to read the request body: {error}"))),
    });
    Box::pin(buffered)
}

/// A request that is being forwarded.
pub(super) struct Outgoing<'a> {
    forwarder: &'a Forwarder,
    head: Parts,
    body: RetryBody,
    /// When the client of a gRPC call stops waiting.
    client_deadline: Option<Instant>,
    /// The deadline over all attempts.
    pub(super) until: Instant,
}

/// The result of sending a request to one instance.
pub(super) enum Attempt {
    Response(Response<ForwardedBody>),
    Failed(SendError),
    TimedOut,
}

impl Outgoing<'_> {
    /// Returns whether the request may be sent again after an instance has received it (RFC 9110 §9.2.2).
    pub(super) fn is_idempotent(&self) -> bool {
        self.head.method.is_idempotent()
    }

    /// Returns whether the body is still available for another attempt.
    pub(super) fn has_body(&self) -> bool {
        self.body.is_available()
    }

    /// Tries the owners in order and returns the first usable response.
    pub(super) async fn send_to_any(&mut self, owners: &[Peer]) -> Forwarded {
        let may_repeat = self.is_idempotent();
        let mut reasons = Vec::new();
        let mut last_error = SendErrorKind::Unreachable;
        for (attempt, owner) in owners.iter().enumerate() {
            let address = &owner.addr;
            let left = u32::try_from(owners.len() - attempt).unwrap_or(u32::MAX);
            // If a retry is possible, split the remaining time so that a hanging owner cannot use all of it.
            let leaves_time = left > 1 && may_repeat && matches!(self.body, RetryBody::Buffered(..));
            let end = match leaves_time {
                true => Instant::now() + self.until.saturating_duration_since(Instant::now()) / left,
                false => self.until,
            };
            match self.send(owner, end).await? {
                Attempt::TimedOut if leaves_time => reasons.push(format!("{address} did not respond in time")),
                Attempt::TimedOut => return Err(Refusal::timeout()),
                Attempt::Response(response) => {
                    // 502 or 503 means that the owner is leaving or its proxy cannot reach it. Retry if possible.
                    let is_last = left == 1 || !may_repeat || !self.has_body();
                    if is_last || !is_not_serving(response.status()) {
                        let outcome = if attempt == 0 { RouteOutcome::Forwarded } else { RouteOutcome::Retried };
                        return Ok((response, outcome));
                    }
                    reasons.push(format!("{address}: {}", response.status()));
                }
                Attempt::Failed(error) => {
                    reasons.push(format!("{address}: {}", error.reason));
                    last_error = error.kind;
                    if !self.has_body() || (error.kind == SendErrorKind::Broken && !may_repeat) {
                        break;
                    }
                }
            }
        }
        Err(Refusal::after(last_error, &reasons.join("; ")))
    }

    /// Sends the request to one instance and waits for the response until `end`.
    pub(super) async fn send(&mut self, owner: &Peer, end: Instant) -> Result<Attempt, Refusal> {
        self.forwarder.targets.address(&mut self.head, &owner.id);
        match self.send_once(&owner.addr, end).await? {
            Attempt::Failed(error) if error.kind == SendErrorKind::Unprocessed && self.has_body() => {}
            attempt => return Ok(attempt),
        }
        // The server is closing the pooled connection, so open a new one.
        self.send_once(&owner.addr, end).await
    }

    async fn send_once(&mut self, address: &str, mut end: Instant) -> Result<Attempt, Refusal> {
        let Self { forwarder, head, body, client_deadline, until } = self;
        if let Some(deadline) = *client_deadline {
            grpc_timeout::update(head, deadline)?;
        }
        let Ok(slot) = forwarder.slots.clone().try_acquire_owned() else {
            return Err(Refusal::overloaded("too many forwarded requests are in flight; retry later"));
        };
        let content = body.next().ok_or_else(|| Refusal::unanswered("the request body cannot be sent again"))?;
        let sent = match forwarder.http2 || is_grpc(head) {
            true => forwarder.client.send_http2(address, head, content).boxed(),
            false => forwarder.client.send_http1(address, head, content).boxed(),
        };
        let mut sent = pin!(sent.instrument(tracing::debug_span!("forward", to = %address)));
        loop {
            tokio::select! {
                biased;
                result = &mut sent => {
                    return Ok(result.map_or_else(Attempt::Failed, |response| answered(response, slot)));
                }
                // Progress in sending a streamed body restarts the deadline.
                () = body.progress() => {
                    *until = forwarder.deadline_from_now(*client_deadline);
                    end = *until;
                }
                () = tokio::time::sleep_until(end) => return Ok(Attempt::TimedOut),
            }
        }
    }
}

/// Returns how often a request claims to have been forwarded. Clients can set the header too.
pub(super) fn hops(head: &Parts) -> u32 {
    head.headers.get(HOPS_HEADER).and_then(|hops| hops.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// Counts the outcome of a request that was not served locally, and returns its response.
pub(super) fn conclude(ring: &RingHandle, forwarded: Forwarded, is_grpc: bool) -> Response<ForwardedBody> {
    let (response, outcome) = forwarded.unwrap_or_else(|refusal| {
        let outcome = refusal.outcome;
        (refusal.into_response(is_grpc), outcome)
    });
    ring.routed(outcome);
    response
}

/// Erases the type of a request body.
pub(super) fn erase<B>(body: B) -> ForwardedBody
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

fn answered(response: Response<Incoming>, slot: OwnedSemaphorePermit) -> Attempt {
    if response.headers().contains_key(MISDIRECTED_HEADER) {
        let reason = "another process has taken over this address".to_owned();
        return Attempt::Failed(SendError { kind: SendErrorKind::Misdirected, reason });
    }
    Attempt::Response(boxed(response, slot))
}

/// Boxes a response. Its body holds the in-flight permit until it is dropped.
fn boxed(answer: Response<Incoming>, slot: OwnedSemaphorePermit) -> Response<ForwardedBody> {
    let to_any = move |error: hyper::Error| {
        let _kept = &slot;
        error.into()
    };
    let mut answer = answer.map(|body| body.map_err(to_any).boxed_unsync());
    remove_hop_by_hop(answer.headers_mut());
    answer
}

/// Returns whether this status means that the instance is not serving, so that another owner should be tried.
fn is_not_serving(status: StatusCode) -> bool {
    matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE)
}

/// Returns the elements of a comma-separated header.
fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn lists(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    elements(headers, name).any(|element| element.eq_ignore_ascii_case(wanted))
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // Most messages have one or none, so a scan is faster than a lookup for each name.
    let mut names: Vec<HeaderName> = headers.keys().filter(|name| HOP_BY_HOP.contains(name)).cloned().collect();
    // RFC 9112 §6.3: Transfer-Encoding overrides Content-Length, which would truncate the forwarded body.
    if names.contains(&TRANSFER_ENCODING) {
        names.push(CONTENT_LENGTH);
    }
    if names.contains(&CONNECTION) {
        names.extend(elements(headers, CONNECTION).filter_map(|name| name.parse::<HeaderName>().ok()));
    }
    for name in names {
        headers.remove(name);
    }
}

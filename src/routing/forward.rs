//! Forwards a request to another instance.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, HOST, HeaderName, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, RETRY_AFTER,
};
use http::header::{TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::{PathAndQuery, Scheme, Uri};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::actors::ring::watcher::route_counts::RouteOutcome;

/// A type-erased error.
pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a response from another instance, or of an error response from the routing layer.
pub type ForwardedBody = UnsyncBoxBody<Bytes, BoxError>;

/// The connect timeout. It is short so that a dead instance uses little of the deadline.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Hop-by-hop headers, which must not be forwarded (RFC 9110 §7.6.1).
const HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// The TCP keepalive time and user timeout. They detect pooled connections to a node that has vanished.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Forwards requests, with a limit on the number in flight.
#[derive(Clone)]
pub(super) struct Forwarder {
    client: Client<HttpConnector, ForwardedBody>,
    slots: Arc<Semaphore>,
    pub(super) deadline: Duration,
    pub(super) most_buffered: u64,
}

impl Default for Forwarder {
    fn default() -> Self {
        let (slots, deadline) = (Arc::new(Semaphore::new(1024)), Duration::from_secs(30));
        Self { client: client(), slots, deadline, most_buffered: 64 << 10 }
    }
}

fn client() -> Client<HttpConnector, ForwardedBody> {
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_keepalive(Some(KEEPALIVE_TIMEOUT));
    connector.set_nodelay(true);
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(KEEPALIVE_TIMEOUT));
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
}

impl Forwarder {
    pub(super) fn set_max_in_flight(&mut self, most: usize) {
        self.slots = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
    }

    /// Returns a clone with its own connection pool, for a thread that other threads must not stall.
    #[cfg(feature = "actix-web")]
    pub(super) fn with_own_pool(&self) -> Self {
        Self { client: client(), ..self.clone() }
    }

    /// Tries the owners in order and returns the first usable response.
    pub(super) async fn forward<B>(
        &self,
        owners: &[Arc<str>],
        mut head: Parts,
        body: B,
    ) -> (Response<ForwardedBody>, RouteOutcome)
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let mut until = after(self.deadline);
        remove_hop_by_hop(&mut head.headers);
        let (moved, mut moves) = watch::channel(());
        let is_small = body.size_hint().upper().is_some_and(|upper| upper <= self.most_buffered);
        let bodies = match is_small {
            false => RetryBody::Unread(Arc::new(Mutex::new(Some(body.map_err(Into::into).boxed_unsync()))), moved),
            // Enforce the limit, because a body can be larger than its size hint.
            true => {
                let most = usize::try_from(self.most_buffered).unwrap_or(usize::MAX);
                match tokio::time::timeout_at(until, Limited::new(body, most).collect()).await {
                    Ok(Ok(body)) => RetryBody::Buffered(body.to_bytes()),
                    Ok(Err(error)) => {
                        let reason = format!("failed to read the request body: {error}");
                        return (error_response(StatusCode::BAD_REQUEST, reason), RouteOutcome::Unanswered);
                    }
                    Err(_) => return (timeout_response(), RouteOutcome::Unanswered),
                }
            }
        };
        let Ok(slot) = self.slots.clone().try_acquire_owned() else {
            let mut answer = error_response(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many forwarded requests are in flight; retry later",
            );
            answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            return (answer, RouteOutcome::Overloaded);
        };
        let (may_repeat, mut reasons) = (head.method.is_idempotent(), Vec::new());
        for (attempt, owner) in owners.iter().enumerate() {
            let Some(body) = bodies.next() else { break };
            let Some(request) = request(&head, owner, body) else {
                reasons.push(format!("{owner} is not a valid HTTP address"));
                continue;
            };
            let sent = self.client.request(request).instrument(tracing::debug_span!("forward", to = %owner));
            let left = u32::try_from(owners.len() - attempt).unwrap_or(u32::MAX);
            // If a retry is possible, split the remaining time so that a hanging owner cannot use all of it.
            let leaves_time = left > 1 && may_repeat && matches!(bodies, RetryBody::Buffered(_));
            let end = match leaves_time {
                true => Instant::now() + until.saturating_duration_since(Instant::now()) / left,
                false => until,
            };
            match self.await_response(sent, end, &mut moves, &mut until).await {
                None if leaves_time => reasons.push(format!("{owner} did not respond in time")),
                None => return (timeout_response(), RouteOutcome::Unanswered),
                Some(Ok(answer)) => {
                    // 502 or 503 means that the owner is leaving or its proxy cannot reach it. Retry if possible.
                    let is_last = left == 1 || !may_repeat || !bodies.is_available();
                    if is_last || !is_not_serving(answer.status()) {
                        let outcome = if attempt == 0 { RouteOutcome::Forwarded } else { RouteOutcome::Retried };
                        return (boxed(answer, slot), outcome);
                    }
                    reasons.push(format!("{owner}: {}", answer.status()));
                }
                Some(Err(error)) => {
                    reasons.push(format!("{owner}: {}", RootCause(&error)));
                    // A request that failed to connect was never processed, so it is always safe to retry.
                    if !may_repeat && !error.is_connect() {
                        break;
                    }
                }
            }
        }
        let reason = format!("no owner of this request's key answered: {}", reasons.join("; "));
        (error_response(StatusCode::BAD_GATEWAY, reason), RouteOutcome::Unanswered)
    }

    /// Waits for the response until `end`. Progress in sending a streamed body restarts the deadline.
    async fn await_response<T>(
        &self,
        sent: impl Future<Output = T>,
        mut end: Instant,
        moves: &mut watch::Receiver<()>,
        until: &mut Instant,
    ) -> Option<T> {
        let mut sent = pin!(sent);
        loop {
            tokio::select! {
                biased;
                answer = &mut sent => return Some(answer),
                Ok(()) = moves.changed() => {
                    *until = after(self.deadline);
                    end = *until;
                }
                () = tokio::time::sleep_until(end) => return None,
            }
        }
    }
}

fn after(time: Duration) -> Instant {
    const FAR_FUTURE: Duration = Duration::from_secs(1 << 30);
    Instant::now() + time.min(FAR_FUTURE)
}

/// A request body that may be reusable for another attempt.
enum RetryBody {
    Buffered(Bytes),
    /// A streamed body, reusable until it is first read. Each read is signalled on the channel.
    Unread(Arc<Mutex<Option<ForwardedBody>>>, watch::Sender<()>),
}

impl RetryBody {
    fn is_available(&self) -> bool {
        match self {
            Self::Buffered(_) => true,
            Self::Unread(body, _) => body.lock().is_some(),
        }
    }

    fn next(&self) -> Option<ForwardedBody> {
        match self {
            Self::Buffered(bytes) => Some(Full::new(bytes.clone()).map_err(Into::into).boxed_unsync()),
            Self::Unread(place, moved) => {
                let body = place.lock().take()?;
                Some(BorrowedBody { body: Some(body), place: place.clone(), moved: moved.clone() }.boxed_unsync())
            }
        }
    }
}

/// A borrowed streamed body. If it is dropped unread, it returns to its slot for the next attempt.
struct BorrowedBody {
    body: Option<ForwardedBody>,
    place: Arc<Mutex<Option<ForwardedBody>>>,
    moved: watch::Sender<()>,
}

impl Body for BorrowedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.place = Arc::default();
        self.moved.send_replace(());
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }
}

impl Drop for BorrowedBody {
    fn drop(&mut self) {
        // After the first read, `place` is a detached slot, so the body is discarded.
        *self.place.lock() = self.body.take();
    }
}

/// Builds the request to send to `owner`.
fn request(head: &Parts, owner: &str, body: ForwardedBody) -> Option<Request<ForwardedBody>> {
    let uri = original_uri(head);
    let path = uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    let to = Uri::builder().scheme(Scheme::HTTP).authority(owner).path_and_query(path).build().ok()?;
    let has_length = head.headers.contains_key(CONTENT_LENGTH) || body.size_hint().exact().is_some();
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut(), *request.version_mut()) = (head.method.clone(), to, Version::HTTP_11);
    *request.headers_mut() = head.headers.clone();
    // RFC 9112 §3.2.2: the authority in the request target overrides the Host header.
    if let Some(host) = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()) {
        request.headers_mut().insert(HOST, HeaderValue::from_str(host).ok()?);
    }
    if !has_length {
        // Without this header, the body of a GET would be dropped.
        request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    Some(request)
}

/// Returns the URI that the client requested. Nested axum routers see only the rest of the path.
fn original_uri(head: &Parts) -> &Uri {
    #[cfg(feature = "axum")]
    if let Some(axum::extract::OriginalUri(uri)) = head.extensions.get() {
        return uri;
    }
    &head.uri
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

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

fn timeout_response() -> Response<ForwardedBody> {
    error_response(StatusCode::GATEWAY_TIMEOUT, "no owner of this request's key answered in time")
}

/// Builds an error response.
pub(super) fn error_response(status: StatusCode, reason: impl Into<String>) -> Response<ForwardedBody> {
    let body = Full::new(Bytes::from(reason.into() + "\n")).map_err(Into::into).boxed_unsync();
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer
}

/// Displays an error's root cause. hyper's own message is only "client error".
struct RootCause<'a>(&'a Error);

impl fmt::Display for RootCause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cause = std::error::Error::source(self.0);
        let deepest = std::iter::from_fn(|| {
            let this = cause?;
            cause = this.source();
            Some(this)
        });
        match deepest.last() {
            Some(deepest) => fmt::Display::fmt(deepest, f),
            None => self.0.fmt(f),
        }
    }
}

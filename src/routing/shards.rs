//! Routes requests by a shard table.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Body;
use tokio::time::{Instant, timeout, timeout_at};
use tower_layer::Layer;
use tower_service::Service;

use super::client::SendErrorKind;
use super::forward::{Attempt, Forwarded, ForwardedBody, Forwarder, conclude, erase, hops};
use super::refusal::{Refusal, is_grpc};
#[cfg(feature = "routing-tls")]
use super::{ClientTls, TlsError};
use super::{Responding, grpc_timeout, serve_locally};
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::connector::BoxError;
use crate::sharding::{Location, Peer, ShardError, ShardGuard, ShardRouter};

/// Maximum number of times that a request is forwarded before it is refused. A request normally needs one hop, plus one
/// each time its shard moves.
const MAX_HOPS: u32 = 8;

/// How long to wait for a new owner before an unreachable owner is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum resends of an idempotent request after an owner has received it without responding.
const MAX_REPEATS: u32 = 2;

/// A layer that serves each request on the node that runs the shard of its key. Created by [`ShardRouter::route`].
///
/// - A node that does not run the shard never serves the request, whatever its headers contain.
/// - The shard does not stop until the handler has returned its response. The request's extensions contain the
///   [`ShardGuard`]. Keep a clone of it if a streamed response needs the shard for longer.
/// - A request for a shard in transit waits within the table's `max_wait` and `max_waiting`, then follows the shard.
/// - If the owner is unreachable, the request waits for it or for its successor until the [deadline](Self::deadline).
#[derive(Clone)]
pub struct ShardLayer<K> {
    pub(super) router: Arc<TableRouter>,
    pub(super) key: K,
}

#[derive(Clone)]
pub(super) struct TableRouter {
    table: ShardRouter,
    pub(super) forwarder: Forwarder,
}

impl ShardRouter {
    /// Returns a layer that routes HTTP and gRPC requests by this table. Requires the feature `routing`.
    ///
    /// `key` extracts the key from a request and hashes it. If it returns `None`, the request is served locally.
    pub fn route<K: Fn(&Parts) -> Option<u32>>(&self, key: K) -> ShardLayer<K> {
        let router = TableRouter { table: self.clone(), forwarder: Forwarder::new(self.ring()) };
        ShardLayer { router: Arc::new(router), key }
    }
}

impl<K> ShardLayer<K> {
    /// Sets the time allowed until another instance starts to respond, over all attempts. Default: 30 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.forwarder().deadline = deadline;
        self
    }

    /// Sets the maximum number of forwarded requests in flight. Further requests get status 503. Default: 1024.
    #[must_use]
    pub fn most_forwarded(mut self, most: usize) -> Self {
        self.forwarder().set_max_in_flight(most);
        self
    }

    /// Sets the size of the largest request body that is buffered for retries. Default: 64 KiB.
    #[must_use]
    pub fn most_buffered(mut self, bytes: u64) -> Self {
        self.forwarder().most_buffered = bytes;
        self
    }

    /// Forwards all requests over HTTP/2, like [`RouteLayer::http2`](super::RouteLayer::http2).
    #[must_use]
    pub fn http2(mut self) -> Self {
        self.forwarder().http2 = true;
        self
    }

    /// Connects to other instances over TLS. Requires the feature `routing-tls`.
    ///
    /// # Errors
    /// Returns [`TlsError`] if a file or the server name is unusable.
    #[cfg(feature = "routing-tls")]
    pub fn tls(mut self, tls: &ClientTls) -> Result<Self, TlsError> {
        let forwarder = self.forwarder();
        forwarder.client = tls.secure(&forwarder.client)?;
        Ok(self)
    }

    fn forwarder(&mut self) -> &mut Forwarder {
        &mut Arc::make_mut(&mut self.router).forwarder
    }
}

/// Whether a request can be served locally right away. This is decided before its body is read.
pub(super) enum Admission {
    /// Serve the request locally. The guard is `None` if the request has no key.
    Local(Option<ShardGuard>),
    /// The key's shard is not running on this node. Call [`TableRouter::locate`] with this key to find its owner.
    Elsewhere(u32),
    /// The request was forwarded to another instance.
    Refused(Refusal),
}

impl TableRouter {
    /// Decides without waiting whether a request is served locally.
    pub(super) fn admit(&self, key: Option<u32>, head: &mut Parts) -> Admission {
        if let Err(refusal) = self.forwarder.targets.check(head) {
            return Admission::Refused(refusal);
        }
        let guard = match key.map(|key| (key, self.table.try_locate(key))) {
            None => None,
            Some((_, Some(Location::Local(guard)))) => Some(guard),
            Some((key, _)) => return Admission::Elsewhere(key),
        };
        self.table.ring().routed(RouteOutcome::Here);
        Admission::Local(guard)
    }

    /// Waits until some node runs the key's shard, and deducts the wait from a gRPC call's timeout.
    pub(super) async fn locate(&self, key: u32, head: &mut Parts) -> Result<Location, Refusal> {
        let located = self.table.locate(key);
        let location = match grpc_timeout::deadline(head) {
            None => located.await,
            Some(deadline) => {
                let location = timeout_at(deadline, located).await.map_err(|_| Refusal::timeout())?;
                grpc_timeout::update(head, deadline)?;
                location
            }
        };
        let location = location.map_err(|error| self.refusal(&error))?;
        if let Location::Local(_) = location {
            self.table.ring().routed(RouteOutcome::Here);
        }
        Ok(location)
    }

    /// Forwards the request to `owner`, and returns the response for the client.
    pub(super) async fn respond(
        &self,
        key: u32,
        owner: Peer,
        head: Parts,
        body: ForwardedBody,
    ) -> Response<ForwardedBody> {
        let is_grpc = is_grpc(&head);
        conclude(self.table.ring(), self.forward(key, owner, head, body).await, is_grpc)
    }

    pub(super) fn refuse(&self, refusal: Refusal, head: &Parts) -> Response<ForwardedBody> {
        conclude(self.table.ring(), Err(refusal), is_grpc(head))
    }

    /// Forwards the request, and follows the shard to a new owner if the current one fails.
    async fn forward(&self, key: u32, mut owner: Peer, head: Parts, body: ForwardedBody) -> Forwarded {
        if hops(&head) >= MAX_HOPS {
            let reason = format!(
                "request forwarded too often: nodes disagree about the owner of shard {} in table {}",
                self.table.shard_of(key),
                self.table.name()
            );
            return Err(Refusal::unavailable(reason).counted_as(RouteOutcome::TooManyHops));
        }
        let mut request = self.forwarder.prepare(head, body).await?;
        let mut repeats_left = if request.is_idempotent() { MAX_REPEATS } else { 0 };
        let mut outcome = RouteOutcome::Forwarded;
        let mut last_failure = None::<String>;
        loop {
            let error = match request.send(&owner, request.until).await? {
                Attempt::Response(response) => return Ok((response, outcome)),
                Attempt::TimedOut => return Err(last_failure.as_deref().map_or_else(Refusal::timeout, late)),
                Attempt::Failed(error) => error,
            };
            let failure = format!("{}: {}", owner.addr, error.reason);
            let may_retry = match error.kind {
                SendErrorKind::Unreachable | SendErrorKind::Unprocessed | SendErrorKind::Misdirected => true,
                SendErrorKind::Broken if repeats_left > 0 => {
                    repeats_left -= 1;
                    true
                }
                SendErrorKind::Broken | SendErrorKind::Misconfigured => false,
            };
            let is_self = self.table.ring().own_id() == Some(&*owner.id);
            if !may_retry || is_self || !request.has_body() || Instant::now() + RETRY_INTERVAL >= request.until {
                return Err(Refusal::after(error.kind, &failure));
            }
            owner = match timeout_at(request.until, self.next_owner(key, &owner)).await {
                Ok(Ok(Some(next))) => next,
                Ok(Err(error @ ShardError::TooManyWaiting { .. })) => return Err(self.refusal(&error)),
                Ok(Ok(None) | Err(_)) | Err(_) => return Err(Refusal::after(error.kind, &failure)),
            };
            outcome = RouteOutcome::Retried;
            last_failure = Some(failure);
        }
    }

    /// Returns the owner to try after `failed`: its successor, or `failed` again after a pause.
    ///
    /// The successor may be this node. The request's body has been consumed by then, so the node forwards the request
    /// to its own address.
    async fn next_owner(&self, key: u32, failed: &Peer) -> Result<Option<Peer>, ShardError> {
        let location = match timeout(RETRY_INTERVAL, self.table.relocate(key, failed)).await {
            Ok(location) => location?,
            Err(_) => self.table.locate(key).await?,
        };
        Ok(match location {
            Location::Remote(owner) => Some(owner),
            Location::Local(_) => self.table.owner(key).as_deref().cloned(),
        })
    }

    fn refusal(&self, error: &ShardError) -> Refusal {
        let reason = format!("shard table {}: {error}", self.table.name());
        match error {
            ShardError::TooManyWaiting { .. } => Refusal::overloaded(reason),
            _ => Refusal::unavailable(reason),
        }
    }
}

fn late(last_failure: &str) -> Refusal {
    let reason = format!("no owner of this request's key answered in time; an earlier attempt failed: {last_failure}");
    Refusal::new(http::StatusCode::GATEWAY_TIMEOUT, reason)
}

impl<S, K: Clone> Layer<S> for ShardLayer<K> {
    type Service = ShardRouted<S, K>;

    fn layer(&self, inner: S) -> Self::Service {
        ShardRouted { inner, router: self.router.clone(), key: self.key.clone() }
    }
}

impl<K> fmt::Debug for ShardLayer<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardLayer").field("table", &self.router.table.name()).finish_non_exhaustive()
    }
}

/// A service wrapped by a [`ShardLayer`].
#[derive(Clone)]
pub struct ShardRouted<S, K> {
    pub(super) inner: S,
    pub(super) router: Arc<TableRouter>,
    pub(super) key: K,
}

impl<S: fmt::Debug, K> fmt::Debug for ShardRouted<S, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.router.table.name();
        f.debug_struct("ShardRouted").field("inner", &self.inner).field("table", &table).finish_non_exhaustive()
    }
}

impl<S, K, B, R> Service<Request<B>> for ShardRouted<S, K>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    K: Fn(&Parts) -> Option<u32>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Either<R, ForwardedBody>>;
    type Error = S::Error;
    type Future = Responding<R, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        let key = match self.router.admit((self.key)(&head), &mut head) {
            Admission::Refused(refusal) => {
                let response = self.router.refuse(refusal, &head);
                return Box::pin(async move { Ok(response.map(Either::Right)) });
            }
            Admission::Local(guard) => return serve(&mut self.inner, guard, head, body),
            Admission::Elsewhere(key) => key,
        };
        let router = self.router.clone();
        let mut inner = self.inner.clone();
        // Replace `self.inner` with a fresh clone, which releases the capacity that `poll_ready` reserved. Otherwise
        // the `poll_ready` call below could wait for that capacity forever.
        self.inner = inner.clone();
        Box::pin(async move {
            match router.locate(key, &mut head).await {
                Ok(Location::Local(guard)) => {
                    poll_fn(|context| inner.poll_ready(context)).await?;
                    serve(&mut inner, Some(guard), head, body).await
                }
                Ok(Location::Remote(owner)) => {
                    Ok(router.respond(key, owner, head, erase(body)).await.map(Either::Right))
                }
                Err(refusal) => Ok(router.refuse(refusal, &head).map(Either::Right)),
            }
        })
    }
}

/// Calls the inner service. Holds `guard`, which keeps the shard running, until the service has responded.
fn serve<S, B, R>(inner: &mut S, guard: Option<ShardGuard>, mut head: Parts, body: B) -> Responding<R, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    if let Some(guard) = &guard {
        head.extensions.insert(guard.clone());
    }
    serve_locally(inner, Request::from_parts(head, body), guard)
}

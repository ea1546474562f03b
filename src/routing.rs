//! Routes each HTTP request to an owner of its key.
//!
//! Requires the feature `routing`.
//!
//! [`RouteLayer`] is a [`tower`](https://docs.rs/tower) layer for axum, hyper and other tower-based servers. With the
//! feature `actix-web` it is also an actix-web middleware. A load balancer can send any request to any instance. The
//! layer serves the request locally if the instance owns the key, and otherwise forwards it to an owner over HTTP.
//!
//! ```
//! use annulus::routing::RouteLayer;
//! use annulus::{RingHandle, key_hash};
//! use http::request::Parts;
//!
//! # fn example(ring: RingHandle) {
//! // The key of `/users/7/cart` is 7. Requests without a key are served locally.
//! let key = |request: &Parts| request.uri.path().strip_prefix("/users/")?.split('/').next().map(key_hash);
//! let layer = RouteLayer::new(ring, key);
//! # }
//! // axum: Router::new().route("/users/{id}/cart", get(cart)).layer(layer)
//! // actix-web: App::new().service(cart).wrap(layer)
//! ```
//!
//! # Guarantees and limits
//!
//! - Two nodes may briefly see different rings, and then two instances serve the same key. [Ownership is not a
//!   lock](crate::embedding#ownership-is-not-a-lock).
//! - A request is forwarded at most twice, so it cannot loop. After that it is served locally. A node that only reads
//!   the ring (`join: false`) responds with 503 instead.
//! - If an owner does not respond, the next owner is tried, provided that the request was never sent, or that its
//!   method is idempotent (RFC 9110 §9.2.2) and its body is small. Other requests fail with 502. Large bodies are
//!   streamed.
//! - Protocol upgrades such as WebSocket are not forwarded. Return a key of `None` for them to serve them locally.
//! - Inside a nested axum router, the full path is forwarded only if the feature `axum` is enabled.

#[cfg(feature = "actix-web")]
mod actix;
mod forward;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use annulus_core::ring::{Operation, Strategy};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderName, Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Body;
use tower_layer::Layer;
use tower_service::Service;

pub use self::forward::ForwardedBody;
use self::forward::{BoxError, Forwarder, error_response};
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::node::RingHandle;

/// The header that counts how often a request has been forwarded.
const HOPS_HEADER: HeaderName = HeaderName::from_static("x-annulus-hops");

/// A request that has been forwarded this often is not forwarded again.
const MAX_HOPS: u32 = 2;

/// A layer that forwards each request to an owner of its key.
///
/// `K` extracts the key from a request and hashes it. If it returns `None`, the request is served locally.
#[derive(Clone)]
pub struct RouteLayer<K> {
    router: Arc<Router>,
    key: K,
}

#[derive(Clone)]
struct Router {
    ring: RingHandle,
    operation: Operation,
    forwarder: Forwarder,
}

/// The destination of a request that is not served locally.
enum Destination {
    /// The owners' addresses, in the order in which to try them.
    Owners(Vec<Arc<str>>),
    Unavailable(String),
}

impl<K: Fn(&Parts) -> Option<u32>> RouteLayer<K> {
    /// Creates a layer that routes by `ring`. It reaches other instances over plain HTTP/1.1 at their `node.address`.
    pub fn new(ring: RingHandle, key: K) -> Self {
        Self { router: Arc::new(Router { ring, operation: Operation::Write, forwarder: Forwarder::default() }), key }
    }

    /// Sets the operation used for lookups. Default: [`Operation::Write`].
    #[must_use]
    pub fn operation(self, operation: Operation) -> Self {
        self.with(|router| router.operation = operation)
    }

    /// Sets the time allowed until another instance starts to respond, over all attempts. Default: 30 s.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        self.with(|router| router.forwarder.deadline = deadline)
    }

    /// Sets the maximum number of forwarded requests in flight. Further requests get status 503. Default: 1024.
    #[must_use]
    pub fn most_forwarded(self, most: usize) -> Self {
        self.with(|router| router.forwarder.set_max_in_flight(most))
    }

    /// Sets the size of the largest request body that is buffered for retries. Default: 64 KiB.
    #[must_use]
    pub fn most_buffered(self, bytes: u64) -> Self {
        self.with(|router| router.forwarder.most_buffered = bytes)
    }

    fn with(mut self, change: impl FnOnce(&mut Router)) -> Self {
        change(Arc::make_mut(&mut self.router));
        self
    }
}

impl Router {
    /// Returns the destination of a request, or `None` to serve it locally.
    fn destination(&self, key: Option<u32>, head: &Parts) -> Option<Destination> {
        let destination = key.and_then(|key| self.owners(key, head));
        if destination.is_none() {
            self.ring.routed(RouteOutcome::Here);
        }
        destination
    }

    fn owners(&self, key: u32, head: &Parts) -> Option<Destination> {
        let (ring, own) = (self.ring.snapshot(), self.ring.own_id());
        let owners = ring.replicas_with(key, self.operation, Strategy::IgnoreUnhealthy);
        let mut owners: Vec<_> =
            owners.iter().flat_map(|set| set.instances()).map(|one| (&*one.id, &one.addr)).collect();
        // If no replica is healthy, fall back to the next instance on the ring.
        owners.extend(ring.owner(key, self.operation).filter(|_| owners.is_empty()).map(|one| (&*one.id, &one.addr)));
        if own.is_some_and(|own| owners.iter().any(|(id, _)| *id == own)) {
            return None;
        }
        if hops(head) >= MAX_HOPS {
            self.ring.routed(RouteOutcome::TooManyHops);
            let disagree =
                || Destination::Unavailable("request forwarded too often: nodes disagree about the ring".to_owned());
            return own.is_none().then(disagree);
        }
        if owners.is_empty() {
            return Some(Destination::Unavailable(format!(
                "no instance in ring {} can serve the request's key",
                self.ring.name()
            )));
        }
        Some(Destination::Owners(owners.into_iter().map(|(_, addr)| addr.clone()).collect()))
    }

    /// Forwards the request, or rejects it if it has no destination.
    async fn answer<B>(&self, destination: Destination, mut head: Parts, body: B) -> Response<ForwardedBody>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let (answer, outcome) = match destination {
            Destination::Owners(owners) => {
                let hops = hops(&head) + 1;
                head.headers.insert(HOPS_HEADER, hops.into());
                self.forwarder.forward(&owners, head, body).await
            }
            Destination::Unavailable(reason) => {
                (error_response(StatusCode::SERVICE_UNAVAILABLE, reason), RouteOutcome::Unanswered)
            }
        };
        self.ring.routed(outcome);
        answer
    }
}

fn hops(head: &Parts) -> u32 {
    head.headers.get(HOPS_HEADER).and_then(|hops| hops.to_str().ok()?.parse().ok()).unwrap_or(0)
}

impl<S, K: Clone> Layer<S> for RouteLayer<K> {
    type Service = Routed<S, K>;

    fn layer(&self, inner: S) -> Self::Service {
        Routed { inner, router: self.router.clone(), key: self.key.clone() }
    }
}

impl<K> fmt::Debug for RouteLayer<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouteLayer").field("ring", &self.router.ring).finish_non_exhaustive()
    }
}

/// A service wrapped by a [`RouteLayer`].
#[derive(Clone)]
pub struct Routed<S, K> {
    inner: S,
    router: Arc<Router>,
    key: K,
}

impl<S: fmt::Debug, K> fmt::Debug for Routed<S, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routed").field("inner", &self.inner).field("ring", &self.router.ring).finish_non_exhaustive()
    }
}

impl<S, K, B, R> Service<Request<B>> for Routed<S, K>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
    K: Fn(&Parts) -> Option<u32>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Either<R, ForwardedBody>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (head, body) = request.into_parts();
        match self.router.destination((self.key)(&head), &head) {
            None => {
                let answer = self.inner.call(Request::from_parts(head, body));
                Box::pin(async move { Ok(answer.await?.map(Either::Left)) })
            }
            Some(destination) => {
                let router = self.router.clone();
                Box::pin(async move { Ok(router.answer(destination, head, body).await.map(Either::Right)) })
            }
        }
    }
}

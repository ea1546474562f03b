//! Routes each HTTP request to an owner of its key.
//!
//! Requires the feature `routing`.
//!
//! A load balancer can send any request to any instance. The layers in this module serve the request locally if the
//! instance owns the key, and otherwise forward it to an owner. [`RouteLayer`] finds the owners in a ring, and
//! [`ShardLayer`] in a [shard table](crate::sharding). Both are [`tower`](https://docs.rs/tower) layers for axum, hyper
//! and tonic. With the feature `actix-web` they are also actix-web middleware.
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
//! For [`RouteLayer`]:
//!
//! - Two nodes may briefly see different rings, and then two instances serve the same key. [Ownership is not a
//!   lock](crate::embedding#ownership-is-not-a-lock).
//! - A request cannot loop. After two hops, a node that does not own its key waits up to two seconds for news of the
//!   ring, as when the owner has just begun to leave. It then forwards the request a last time, or responds with 503.
//! - If an owner does not respond, the next owner is tried, provided that the request was never sent, or that its
//!   method is idempotent (RFC 9110 §9.2.2) and its body is at most 64 KiB. Other requests fail with 502.
//! - For a request that is served locally, the layer allocates only its boxed future. It also increments one metric
//!   counter that all threads share, so routing scales less well across threads than [`RingHandle::get`].
//!
//! For both layers:
//!
//! - A forwarded request names its instance and cluster. If another process has taken over the address, its layer
//!   responds with 503 without calling the handler, and the sender treats the owner as unreachable. Servers without a
//!   layer do not check this. An actix-web handler that passes its request's headers on to another
//!   service must remove `x-annulus-target`.
//! - If no response starts within the [deadline](RouteLayer::deadline), the request fails with status 504.
//! - Open streams count towards the [limit of forwarded requests](RouteLayer::most_forwarded).
//! - Large bodies and bodies of unknown length are streamed, in both directions at once.
//! - gRPC calls are forwarded over HTTP/2, and the layer reports its own errors to them as a gRPC status. Other
//!   requests are forwarded over HTTP/1.1 unless you call [`http2`](RouteLayer::http2).
//! - A gRPC call waits no longer than its `grpc-timeout`, and the owner receives the time that is left.
//! - Trailers are forwarded, except by actix-web, which does not support them. Over HTTP/1.1 they must be announced in
//!   the `Trailer` header, and the message must have no `Content-Length`.
//! - Protocol upgrades such as WebSocket are not forwarded. Return a key of `None` for them to serve them locally.
//! - Inside a nested axum router, the full path is forwarded only if the feature `axum` is enabled.
//!
//! # Dead owners
//!
//! | layer | serves a key on | when that instance is dead |
//! |---|---|---|
//! | `RouteLayer::new(ring, key)` | any healthy replica | another replica serves; if there is none, the next instance on the ring does |
//! | with `.strict()` | any healthy replica | another replica serves; if there is none, status 503 |
//! | with `.first_replica()` | the first replica | status 502 until the failure is detected, then the next instance serves |
//! | with both | the first replica | status 502 until the failure is detected, then 503 |
//! | `sharding.route(key)` | the node that runs the key's shard | the request waits for the shard's next owner |
//!
//! # gRPC and TLS
//!
//! The key function sees the path and the metadata of a gRPC call, but not its message, so clients must send the key as
//! metadata. The layers report their own errors as the status `UNAVAILABLE` or `DEADLINE_EXCEEDED`. actix-web does not
//! support trailers, so it cannot serve or forward gRPC.
//!
//! ```ignore
//! let key = |request: &Parts| request.headers.get("x-tenant").map(key_hash);
//! Server::builder().layer(RouteLayer::new(ring, key)).add_service(orders).serve(address).await?;
//! ```
//!
//! If your servers use TLS, enable the feature `routing-tls` and pass a `ClientTls` to the layer's method `tls`.
//! Forwarded requests fail with status 502 once a certificate has expired.

#[cfg(feature = "actix-web")]
mod actix;
mod client;
mod dialer;
mod forward;
mod grpc_timeout;
mod refusal;
mod retry_body;
mod shards;
mod target;
#[cfg(feature = "routing-tls")]
mod tls;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use annulus_core::ring::{Operation, Replicas, Strategy};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Body;
use tower_layer::Layer;
use tower_service::Service;

use self::forward::{Forwarded, ForwardedBody, Forwarder, conclude, erase, hops};
use self::refusal::{Refusal, is_grpc};
pub use self::shards::{ShardLayer, ShardRouted};
#[cfg(feature = "routing-tls")]
pub use self::tls::{ClientTls, TlsError};
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::connector::BoxError;
use crate::node::RingHandle;
use crate::sharding::Peer;

/// Maximum number of times that a request is forwarded without a change of the ring.
const MAX_HOPS: u32 = 2;

/// The longest wait for that change. It covers gossip, and a watch of Consul at its default rate.
const MAX_DISPUTE: Duration = Duration::from_secs(2);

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
    first_replica: bool,
    strict: bool,
    forwarder: Forwarder,
}

/// The destination of a request that is not served locally.
enum Destination {
    /// The owners, in the order in which to try them.
    Owners(Vec<Peer>),
    /// The request has used up its hops, so this node's view of the owners is probably outdated.
    Disputed {
        key: u32,
        owners: Vec<Peer>,
    },
    Refused(Refusal),
}

impl<K: Fn(&Parts) -> Option<u32>> RouteLayer<K> {
    /// Creates a layer that routes by `ring`. It reaches other instances at their `node.address`.
    ///
    /// By default, any healthy replica of a key may serve it. If there is none, the next instance on the ring does.
    pub fn new(ring: RingHandle, key: K) -> Self {
        let forwarder = Forwarder::new(&ring);
        let router = Router { ring, operation: Operation::Write, first_replica: false, strict: false, forwarder };
        Self { router: Arc::new(router), key }
    }

    /// Sends all requests for a key to one instance: its first replica. A failed request is not tried on the others.
    ///
    /// Once the first replica is unhealthy, the next healthy instance takes over, unless the layer is also
    /// [strict](Self::strict).
    #[must_use]
    pub fn first_replica(self) -> Self {
        self.with(|router| router.first_replica = true)
    }

    /// Responds with 503 if a key's owners are unhealthy. By default, the next healthy instance on the ring then serves
    /// the request.
    ///
    /// [`Operation::Write`] still replaces a replica that is joining or leaving. Set the [operation](Self::operation)
    /// to [`Operation::WriteNoExtend`] to prevent that too.
    #[must_use]
    pub fn strict(self) -> Self {
        self.with(|router| router.strict = true)
    }

    /// Forwards all requests over HTTP/2, which every instance's server must accept, with or without TLS. By default,
    /// only gRPC calls use HTTP/2.
    ///
    /// All requests to an instance share one connection, so its server's limit of concurrent streams applies.
    #[must_use]
    pub fn http2(self) -> Self {
        self.with(|router| router.forwarder.http2 = true)
    }

    /// Connects to other instances over TLS. Requires the feature `routing-tls`.
    ///
    /// # Errors
    /// Returns [`TlsError`] if a file or the server name is unusable.
    #[cfg(feature = "routing-tls")]
    pub fn tls(self, tls: &ClientTls) -> Result<Self, TlsError> {
        let client = tls.secure(&self.router.forwarder.client)?;
        Ok(self.with(|router| router.forwarder.client = client))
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
    fn destination(&self, key: Option<u32>, head: &mut Parts) -> Option<Destination> {
        if let Err(refusal) = self.forwarder.targets.check(head) {
            return Some(Destination::Refused(refusal));
        }
        let destination = key.and_then(|key| self.remote_destination(key, head));
        if destination.is_none() {
            self.ring.routed(RouteOutcome::Here);
        }
        destination
    }

    fn remote_destination(&self, key: u32, head: &Parts) -> Option<Destination> {
        let owners = self.remote_owners(key)?;
        Some(match hops(head) {
            MAX_HOPS => Destination::Disputed { key, owners },
            hops if hops > MAX_HOPS => Destination::Refused(too_many_hops()),
            _ => Destination::Owners(owners),
        })
    }

    /// Returns the instances that may serve a key, or `None` if this instance is one of them.
    fn remote_owners(&self, key: u32) -> Option<Vec<Peer>> {
        let ring = self.ring.current();
        let own = self.ring.own_id();
        let operation = self.operation;
        let (first, replicas) = if self.first_replica {
            (ring.first_replica(key, operation).filter(|first| ring.is_healthy(&first.id, operation)), None)
        } else {
            (None, ring.replicas_with(key, operation, Strategy::IgnoreUnhealthy).ok())
        };
        let healthy = || first.into_iter().chain(replicas.iter().flat_map(Replicas::instances));
        let fallback = if self.strict || healthy().next().is_some() { None } else { ring.owner(key, operation) };
        // The instances that may serve the key, in the order in which to try them. They are collected only for
        // forwarding, so that a local request does not allocate here.
        let owners = || healthy().chain(fallback);
        if own.is_some_and(|own| owners().any(|owner| *owner.id == *own)) {
            return None;
        }
        Some(owners().map(|owner| Peer::new(owner.id.clone(), owner.addr.clone())).collect())
    }

    /// Waits until a key has other owners than `outdated`, and returns them. This instance is reached at its address.
    async fn new_owners(&self, key: u32, outdated: &[Peer]) -> Result<Vec<Peer>, Refusal> {
        let changed = self.ring.wait_until(|_| self.remote_owners(key).as_deref() != Some(outdated));
        let Ok(Ok(())) = tokio::time::timeout(MAX_DISPUTE, changed).await else { return Err(too_many_hops()) };
        Ok(self.remote_owners(key).unwrap_or_else(|| {
            let ring = self.ring.snapshot();
            let own = self.ring.own_id().and_then(|id| ring.instance(id));
            own.map(|own| Peer::new(own.id.clone(), own.addr.clone())).into_iter().collect()
        }))
    }

    async fn forward(&self, destination: Destination, head: Parts, body: ForwardedBody) -> Forwarded {
        let owners = match destination {
            Destination::Owners(owners) => owners,
            Destination::Disputed { key, owners } => self.new_owners(key, &owners).await?,
            Destination::Refused(refusal) => return Err(refusal),
        };
        if owners.is_empty() {
            let reason = format!("no instance in ring {} can serve the request's key", self.ring.name());
            return Err(Refusal::unavailable(reason));
        }
        self.forwarder.prepare(head, body).await?.send_to_any(&owners).await
    }

    /// Forwards the request, or rejects it if it has no destination.
    async fn respond(&self, destination: Destination, head: Parts, body: ForwardedBody) -> Response<ForwardedBody> {
        let is_grpc = is_grpc(&head);
        conclude(&self.ring, self.forward(destination, head, body).await, is_grpc)
    }
}

fn too_many_hops() -> Refusal {
    let reason = "request forwarded too often: nodes disagree about the ring";
    Refusal::unavailable(reason).counted_as(RouteOutcome::TooManyHops)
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

/// The response future of a routed service whose inner service has the response body `R` and the error `E`.
type Responding<R, E> = BoxFuture<'static, Result<Response<Either<R, ForwardedBody>>, E>>;

/// Calls the inner service, and holds `guard` until the service has responded.
fn serve_locally<S, B, R>(inner: &mut S, request: Request<B>, guard: impl Send + 'static) -> Responding<R, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    let response = inner.call(request);
    Box::pin(async move {
        let response = response.await;
        drop(guard);
        Ok(response?.map(Either::Left))
    })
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
    type Future = Responding<R, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        match self.router.destination((self.key)(&head), &mut head) {
            None => serve_locally(&mut self.inner, Request::from_parts(head, body), ()),
            Some(destination) => {
                let router = self.router.clone();
                let body = erase(body);
                Box::pin(async move { Ok(router.respond(destination, head, body).await.map(Either::Right)) })
            }
        }
    }
}

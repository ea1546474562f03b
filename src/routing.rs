//! Serving each request where its key lives: a [`tower`](https://docs.rs/tower) layer for axum, hyper and whatever else
//! takes one, and a middleware of actix-web where that feature is on as well (feature `routing`).
//!
//! Every instance gets any request, from whatever balances the load, and [`RouteLayer`] hands it to an owner of its
//! key: itself, or another one over HTTP.
//!
//! ```
//! use annulus::routing::RouteLayer;
//! use annulus::{RingHandle, key_hash};
//! use http::request::Parts;
//!
//! # fn example(ring: RingHandle) {
//! // The key of `/users/7/cart` is 7; what has none is served wherever it arrives.
//! let key = |request: &Parts| request.uri.path().strip_prefix("/users/")?.split('/').next().map(key_hash);
//! let layer = RouteLayer::new(ring, key);
//! # }
//! // axum: Router::new().route("/users/{id}/cart", get(cart)).layer(layer)
//! // actix-web: App::new().service(cart).wrap(layer)
//! ```
//!
//! # What is safe
//! Two nodes may see different rings for a moment, and then two instances serve one key. A request is handed on twice
//! at most, and then served where it is: it never goes in circles. An owner is not a lock; see `docs/embedding.md`.
//!
//! Where an owner does not answer, the next one is asked, if the request may be repeated (by its method, RFC 9110
//! §9.2.2) and its body is small; or if it never went out. Everything else is streamed, and fails with 502. Connections
//! that change their protocol (WebSocket) are not handed on: serve them where they arrive, by a key of `None`.
//!
//! A layer inside of a nested axum router hands on the whole path where the feature `axum` is on.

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
use self::forward::{BoxError, Forwarder, refusal};
use crate::actors::ring_watcher::routed::RoutedTo;
use crate::node::RingHandle;

/// How often a request has been handed on.
const HOPS: HeaderName = HeaderName::from_static("x-annulus-hops");

/// After so many it is served where it is.
const MOST_HOPS: u32 = 2;

/// Hands requests to the owners of their keys. `K` finds the key of a request and hashes it; `None`: it has none.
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

/// Where a request goes that is not served here.
enum Away {
    /// To one of these, the first one first.
    To(Vec<Arc<str>>),
    Nowhere(String),
}

impl<K: Fn(&Parts) -> Option<u32>> RouteLayer<K> {
    /// Routes by this ring. Instances are reached at their addresses, `node.address`, by HTTP/1.1.
    pub fn new(ring: RingHandle, key: K) -> Self {
        Self { router: Arc::new(Router { ring, operation: Operation::Write, forwarder: Forwarder::default() }), key }
    }

    /// What look-ups are for. Default [`Operation::Write`].
    #[must_use]
    pub fn operation(self, operation: Operation) -> Self {
        self.with(|router| router.operation = operation)
    }

    /// How long the answer of another instance may take to begin, all attempts together. Default 30 s.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        self.with(|router| router.forwarder.deadline = deadline)
    }

    /// How many requests may be under way to other instances. More are answered 503. Default 1024.
    #[must_use]
    pub fn most_forwarded(self, most: usize) -> Self {
        self.with(|router| router.forwarder.allow(most))
    }

    /// The largest body that is kept, to be sent again. Default 64 KiB.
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
    /// Whether another instance has to serve a request, and which.
    fn away(&self, key: Option<u32>, head: &Parts) -> Option<Away> {
        let away = key.and_then(|key| self.owners(key, head));
        if away.is_none() {
            self.ring.routed(RoutedTo::Here);
        }
        away
    }

    fn owners(&self, key: u32, head: &Parts) -> Option<Away> {
        let (ring, own) = (self.ring.snapshot(), self.ring.own_id());
        let owners = ring.replicas_with(key, self.operation, Strategy::IgnoreUnhealthy);
        let mut owners: Vec<_> =
            owners.iter().flat_map(|set| set.instances()).map(|one| (&*one.id, &one.addr)).collect();
        // All that had it are gone: whoever takes over.
        owners.extend(ring.owner(key, self.operation).filter(|_| owners.is_empty()).map(|one| (&*one.id, &one.addr)));
        if own.is_some_and(|own| owners.iter().any(|(id, _)| *id == own)) {
            return None;
        }
        if hops(head) >= MOST_HOPS {
            self.ring.routed(RoutedTo::TooManyHops);
            let disagree = || Away::Nowhere("it was handed on too often: nodes do not agree on the ring".to_owned());
            return own.is_none().then(disagree);
        }
        if owners.is_empty() {
            return Some(Away::Nowhere(format!("nobody in ring {} serves its key", self.ring.name())));
        }
        Some(Away::To(owners.into_iter().map(|(_, addr)| addr.clone()).collect()))
    }

    /// Has another instance answer.
    async fn answer<B>(&self, away: Away, mut head: Parts, body: B) -> Response<ForwardedBody>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let (answer, outcome) = match away {
            Away::To(owners) => {
                let hops = hops(&head) + 1;
                head.headers.insert(HOPS, hops.into());
                self.forwarder.forward(&owners, head, body).await
            }
            Away::Nowhere(reason) => (refusal(StatusCode::SERVICE_UNAVAILABLE, reason), RoutedTo::Unanswered),
        };
        self.ring.routed(outcome);
        answer
    }
}

fn hops(head: &Parts) -> u32 {
    head.headers.get(HOPS).and_then(|hops| hops.to_str().ok()?.parse().ok()).unwrap_or(0)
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

/// A service behind a [`RouteLayer`].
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
        match self.router.away((self.key)(&head), &head) {
            None => {
                let answer = self.inner.call(Request::from_parts(head, body));
                Box::pin(async move { Ok(answer.await?.map(Either::Left)) })
            }
            Some(away) => {
                let router = self.router.clone();
                Box::pin(async move { Ok(router.answer(away, head, body).await.map(Either::Right)) })
            }
        }
    }
}

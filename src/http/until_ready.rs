//! Middleware that makes an application's routes depend on the node's readiness.

use std::task::{Context, Poll};

use ::http::{Request, StatusCode};
use futures_util::future::{Either, Ready, ready};
use tower_layer::Layer;
use tower_service::Service;

use crate::actors::diagnostics::disclosure::Disclosure;
use crate::node::Node;

/// A `tower` layer that responds with 503 until the node is ready, and again once it starts leaving. The response body
/// lists the reasons.
///
/// ```no_run
/// # fn example(node: annulus::Node, app: axum::Router) -> axum::Router {
/// app.layer(annulus::http::UntilReady::new(node))
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct UntilReady(Node);

impl UntilReady {
    /// Creates a layer that follows this node's readiness.
    #[must_use]
    pub const fn new(node: Node) -> Self {
        Self(node)
    }
}

impl<S> Layer<S> for UntilReady {
    type Service = Waiting<S>;

    fn layer(&self, inner: S) -> Self::Service {
        Waiting { node: self.0.clone(), inner }
    }
}

/// The service produced by [`UntilReady`].
#[derive(Clone, Debug)]
pub struct Waiting<S> {
    node: Node,
    inner: S,
}

impl<S, B, R> Service<Request<B>> for Waiting<S>
where
    S: Service<Request<B>, Response = ::http::Response<R>>,
    R: From<String>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Err(reasons) = self.node.ready() else { return Either::Right(self.inner.call(request)) };
        let reasons = Disclosure::without_token(&self.node.config().http).describe_not_ready(reasons);
        let mut response = ::http::Response::new(R::from(reasons.join("\n")));
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        Either::Left(ready(Ok(response)))
    }
}

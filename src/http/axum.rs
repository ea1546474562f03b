//! Serves a node's pages and API from an application's axum server.
//!
//! Requires the feature `axum`.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::task::{Context, Poll};

use ::axum::Router;
use ::axum::body::Body;
use ::axum::extract::{ConnectInfo, OriginalUri, Request};
use ::http::Method;
use futures_util::future::{Either, Ready, ready};
use tower_service::Service;

use super::api::Api;
use super::auth::caller::Caller;
use super::call::wants_page;
use super::response::{Response, redirect_to_directory};
use crate::node::Node;

/// Returns a router with the node's pages and API. Mount it under any path with [`Router::nest_service`]. Do not use
/// `nest`, which does not route the trailing slash that the overview page's links need.
///
/// axum does not expose its listening address, so changes and reads of values need the admin token
/// (`http.admin_token_file`), even from this host.
///
/// ```no_run
/// # async fn example(node: annulus::Node) -> std::io::Result<()> {
/// let app = axum::Router::new().nest_service("/annulus", annulus::http::axum::router(&node));
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:3000").await?;
/// axum::serve(listener, app).await
/// # }
/// ```
pub fn router(node: &Node) -> Router {
    Router::new().fallback_service(Mounted(Api::new(node.clone())))
}

/// Wraps the API and adds the client's address, if axum provides it.
#[derive(Clone)]
struct Mounted(Api);

impl Service<Request> for Mounted {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<Ready<Result<Response, Infallible>>, <Api as Service<Request<Body>>>::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request>::poll_ready(&mut self.0, context)
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        if let Some(ConnectInfo(peer)) = request.extensions().get::<ConnectInfo<SocketAddr>>().copied() {
            let listener = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
            request.extensions_mut().insert(Caller { peer: peer.ip(), listener });
        }
        // `/prefix` and `/prefix/` both arrive as `/`, but relative links only work with the trailing slash.
        let asked = request.extensions().get::<OriginalUri>().map_or("/", |uri| uri.path());
        if request.uri().path() == "/"
            && !asked.ends_with('/')
            && request.method() == Method::GET
            && wants_page(request.headers())
        {
            return Either::Left(ready(Ok(redirect_to_directory(asked))));
        }
        Either::Right(self.0.call(request))
    }
}

//! The service that dispatches requests to handlers. Every server integration uses it.

use std::convert::Infallible;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::header::CONTENT_LENGTH;
use ::http::request::Parts;
use ::http::{Method, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use tokio::time::timeout;

use super::auth::admin::Admin;
use super::auth::session::{Session, constant_time_eq};
use super::call::{Call, Form, wants_page};
use super::error::ApiError;
use super::pages;
use super::response::{Response, redirect_to_directory};
use super::route::{Route, RouteMatch};
use super::sse::{self, Streams};
use super::state::{ApiShared, FleetCache};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::node::{Node, Severity};

const UNKNOWN_PATH: &str = if cfg!(feature = "pages") {
    "unknown path; `GET /` lists all routes"
} else {
    "unknown path. This program has no pages, because it was built without the Cargo feature `pages` of annulus. The \
     JSON API is under /api/v1"
};

/// Maximum size of a request body in bytes (16 MiB), which is also the largest value that gossip accepts.
pub const MAX_BODY: usize = 16 << 20;

/// Maximum size of an imported backup, which must hold the largest value in Base64.
const MAX_IMPORT_BODY: usize = 24 << 20;

/// Maximum size of a login form, which unauthenticated clients can send.
const MAX_LOGIN_BODY: usize = 4 << 10;

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a handler. Store operations have shorter timeouts, but a write also waits for the first join attempts.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the `http_crowded` problem stays raised after the connection limit was reached.
const CROWDED_PROBLEM_DURATION: Duration = Duration::from_secs(60);

/// A node's pages and HTTP API, as a [`tower_service::Service`]. Clones are cheap and share their state.
///
/// The server must pass requests on with all their headers, and should add a [`Caller`](super::Caller) extension that
/// identifies the client.
#[derive(Clone)]
pub struct Api {
    pub(super) shared: Arc<ApiShared>,
    /// The path prefix under which the API is mounted.
    prefix: Arc<str>,
}

impl Api {
    /// Creates the API for a node and reads `http.admin_token_file`, if set. If the file is unusable, all changes are
    /// rejected. To get that error at startup instead, use [`Admin::from_config`] and [`Api::with_admin`].
    #[must_use]
    pub fn new(node: Node) -> Self {
        let admin = Admin::from_config(&node.config().http).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot load the admin token; changes over HTTP are disabled");
            Admin::deny_all(&node.config().http, &error)
        });
        Self::with_admin(node, admin)
    }

    /// Creates the API for a node with the given access policy. While the API exists, the node reloads the token file
    /// every five seconds and on [`Node::reload`]. `http.protect_values` comes from the node's configuration.
    #[must_use]
    pub fn with_admin(node: Node, admin: Admin) -> Self {
        admin.spawn_token_reloader(&node);
        let shared = ApiShared { node, admin, streams: Streams::default(), fleet: FleetCache::default() };
        Self { shared: Arc::new(shared), prefix: Arc::default() }
    }

    /// Mounts the API under a prefix such as `/annulus`, for servers that do not strip the prefix themselves.
    #[must_use]
    pub fn under(self, prefix: &str) -> Self {
        Self { prefix: prefix.trim_end_matches('/').into(), ..self }
    }

    /// Reports that the server has reached its connection limit.
    pub(super) fn report_connection_limit(&self) {
        let text = "the HTTP connection limit was reached. Idle connections are being closed, and if none is idle, new \
                    connections can only use /live, /ready and /metrics. Find the clients that hold the connections, \
                    or restrict access to this port";
        self.shared.node.hub().raise_for(
            CROWDED_PROBLEM_DURATION,
            ProblemCode::HttpCrowded,
            "",
            Severity::Warning,
            text,
        );
    }

    /// Ends all event streams, so that the server can shut down. Streams opened later end immediately.
    pub fn close(&self) {
        self.shared.streams.closing.cancel();
    }

    /// Handles a request. Errors are returned as HTTP error responses.
    pub async fn handle<B>(&self, request: Request<B>) -> Response
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        let head = Arc::new(head);
        let path = match head.uri.path().strip_prefix(&*self.prefix) {
            Some("") if wants_page(&head.headers) => return redirect_to_directory(&self.prefix),
            Some("") => "/",
            Some(path) if path.starts_with('/') => path,
            _ => "",
        };
        let session = self.shared.admin.session(&head.headers, &self.shared.node);
        let answered = self.dispatch(&head, path, body).await.map(|response| match session {
            Some(session) => sse::end_with(response, session.ended),
            None => response,
        });
        answered.unwrap_or_else(|error| pages::failure(&head, path, &error).unwrap_or_else(|| error.into()))
    }

    async fn dispatch<B>(&self, head: &Arc<Parts>, path: &str, body: B) -> Result<Response, ApiError>
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let nothing = || ApiError::not_found(UNKNOWN_PATH);
        let found = RouteMatch::at(path).ok_or_else(nothing)?;
        let handler = found.route.handler(&head.method)?;
        if !found.route.is_probe() {
            self.shared.admin.check_host(head)?;
        }
        let node = &self.shared.node;
        if found.route.shows_values() && node.config().http.protect_values {
            self.shared.admin.check_read(head, node)?;
        }
        let body = if matches!(head.method, Method::GET | Method::HEAD) {
            Bytes::new()
        } else {
            self.body(head, found.route, body).await?
        };
        let is_long = found.route.is_long();
        let call = Call::new(self.shared.clone(), head.clone(), path, found.names()?, body)?;
        if is_long {
            return handler(call).await;
        }
        let late = |_| ApiError::new(StatusCode::GATEWAY_TIMEOUT, "the request timed out");
        timeout(HANDLER_TIMEOUT, handler(call)).await.map_err(late)?
    }

    /// Authorises a request that changes state, and returns its body. The body is read only if the client is
    /// authorised, has a session, or is logging in.
    async fn body<B>(&self, head: &Parts, route: &Route, body: B) -> Result<Bytes, ApiError>
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let limit = if route.is_import() { MAX_IMPORT_BODY } else { MAX_BODY };
        let Err(refused) = self.shared.admin.check_change(head) else { return read(head, body, limit).await };
        if route.is_login() {
            return read(head, body, MAX_LOGIN_BODY).await;
        }
        let Some(Session { mark, .. }) = self.shared.admin.session(&head.headers, &self.shared.node) else {
            return Err(refused);
        };
        let body = read(head, body, MAX_BODY).await?;
        let form = Form::parse(&body)?;
        if form.field("mark").is_some_and(|given| constant_time_eq(given, &mark)) {
            return Ok(body);
        }
        Err(ApiError::forbidden("the form's session token is missing or invalid; reload the page and try again"))
    }
}

/// Reads a request body of at most `limit` bytes.
async fn read<B>(head: &Parts, body: B, limit: usize) -> Result<Bytes, ApiError>
where
    B: hyper::body::Body,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let too_large = || ApiError::too_large(format!("the body has more than {limit} bytes"));
    // Refuse before reading, because the first read invites the client to send the body (`100 Continue`).
    let announced = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if announced.is_some_and(|length| length > limit as u64) {
        return Err(too_large());
    }
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time");
    let body = timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await.map_err(late)?;
    let body = body.map_err(|error| match error.downcast_ref::<LengthLimitError>() {
        Some(_) => too_large(),
        None => ApiError::bad_request(format!("the body cannot be read: {error}")),
    });
    Ok(body?.to_bytes())
}

impl<B> tower_service::Service<Request<B>> for Api
where
    B: hyper::body::Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let api = self.clone();
        Box::pin(async move { Ok(api.handle(request).await) })
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api")
            .field("node", &self.shared.node)
            .field("admin", &self.shared.admin)
            .finish_non_exhaustive()
    }
}

//! From a request to its handler: the one service that every server runs.

use std::convert::Infallible;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::request::Parts;
use ::http::{Method, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use tokio::time::timeout;

use super::admin::Admin;
use super::call::{Call, Form, wants_page};
use super::error::ApiError;
use super::pages;
use super::response::Response;
use super::route::{Route, RouteMatch};
use super::session::same;
use super::shared::{ApiShared, LastLook};
use super::stream::Streams;
use crate::node::{Node, Severity};

/// Largest body of a request, in bytes (16 MiB): the largest value that gossip takes.
pub const MAX_BODY: usize = 16 << 20;

/// The same of a log-in, which anybody may send.
const MAX_LOGIN: usize = 4 << 10;

/// How long the body of a request may take to arrive.
const BODY: Duration = Duration::from_secs(20);

/// How long an answer may take to be found. Operations on stores have limits of their own, which are shorter; a write
/// waits for the first attempts to join.
const ANSWER: Duration = Duration::from_secs(120);

/// For how long a server without a free place counts as something that is wrong.
const CROWDED_SHOWN_FOR: Duration = Duration::from_secs(60);

/// Answers requests about one node, as a [`tower_service::Service`]. Cheap to clone; clones answer alike.
///
/// It takes requests as they came, every header included, and asks of a server one thing besides: that it says who
/// sends them ([`Caller`](super::Caller)).
#[derive(Clone)]
pub struct Api {
    pub(super) shared: ApiShared,
    /// What all paths begin with.
    prefix: Arc<str>,
}

impl Api {
    /// An API for this node. Reads the file of `http.admin_token_file`, if one is set; when it cannot be read, every
    /// change is refused. To learn of that at start, use [`Admin::from_config`] and [`Api::with_admin`].
    #[must_use]
    pub fn new(node: Node) -> Self {
        let admin = Admin::from_config(&node.config().http).unwrap_or_else(|error| {
            tracing::error!(%error, "changes over HTTP are refused");
            Admin::nobody(&node.config().http, &error)
        });
        Self::with_admin(node, admin)
    }

    /// An API for this node, with a decision already made on who may change state. While the API is there, the node
    /// reads the token file again every five seconds, and at [`Node::reload`].
    #[must_use]
    pub fn with_admin(node: Node, admin: Admin) -> Self {
        admin.keep_fresh(&node);
        let shared = ApiShared { node, admin, streams: Streams::default(), fleet: LastLook::default() };
        Self { shared, prefix: Arc::default() }
    }

    /// The same below a path such as `/annulus`, for a server that passes on whole paths.
    #[must_use]
    pub fn under(self, prefix: &str) -> Self {
        Self { prefix: prefix.trim_end_matches('/').into(), ..self }
    }

    /// A server has no place left for a connection, but for those that it closes for it, or for probes.
    pub(super) fn crowded(&self) {
        let text = "more clients hold HTTP connections than there are places: those that ask nothing are closed, and when \
                    there are none, only /live, /ready and /metrics are answered; see who opens them, or keep them \
                    away from this port";
        self.shared.node.hub().raise_for(CROWDED_SHOWN_FOR, "http_crowded", "", Severity::Warning, text);
    }

    /// Ends all streams, so that a server can shut down. Further streams end at once.
    pub fn close(&self) {
        self.shared.streams.closing.cancel();
    }

    /// Answers a request. Never fails: an error is a response as well.
    pub async fn handle<B>(&self, request: Request<B>) -> Response
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        let path = match head.uri.path().strip_prefix(&*self.prefix) {
            Some("") if wants_page(&head.headers) => return pages::to_directory(&self.prefix),
            Some("") => "/",
            Some(path) if path.starts_with('/') => path,
            _ => "",
        };
        let path = path.to_owned();
        let answered = self.answer(&head, &path, body).await;
        answered.unwrap_or_else(|error| pages::failure(&head, &path, &error).unwrap_or_else(|| error.into()))
    }

    async fn answer<B>(&self, head: &Parts, path: &str, body: B) -> Result<Response, ApiError>
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let nothing = || ApiError::not_found("there is nothing at this path; `/` lists what there is");
        let found = RouteMatch::at(path).ok_or_else(nothing)?;
        let handler = found.route.handler(&head.method)?;
        if !found.route.is_probe() {
            self.shared.admin.check_host(head)?;
        }
        let body = if matches!(head.method, Method::GET | Method::HEAD) {
            Bytes::new()
        } else {
            self.body(head, found.route, body).await?
        };
        let call = Call::new(self.shared.clone(), head.clone(), path, found.names()?, body)?;
        let late = |_| ApiError::new(StatusCode::GATEWAY_TIMEOUT, "no answer was found in time");
        timeout(ANSWER, handler(call)).await.map_err(late)?
    }

    /// The body of a request that may be carried out: it is not read of any other.
    async fn body<B>(&self, head: &Parts, route: &Route, body: B) -> Result<Bytes, ApiError>
    where
        B: hyper::body::Body,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let Err(refused) = self.shared.admin.check_change(head) else { return read(body, MAX_BODY).await };
        if route.is_login() {
            return read(body, MAX_LOGIN).await;
        }
        let Some(mark) = self.shared.admin.session(&head.headers, self.shared.node.env().now()) else {
            return Err(refused);
        };
        let body = read(body, MAX_BODY).await?;
        let form = Form::parse(&body)?;
        if form.field("mark").is_some_and(|given| same(given, &mark)) {
            return Ok(body);
        }
        Err(ApiError::forbidden("this form does not come from a page of this node; open the page again"))
    }
}

/// The whole body of a request.
async fn read<B>(body: B, most: usize) -> Result<Bytes, ApiError>
where
    B: hyper::body::Body,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time");
    let body = timeout(BODY, Limited::new(body, most).collect()).await.map_err(late)?;
    let body = body.map_err(|error| match error.downcast_ref::<LengthLimitError>() {
        Some(_) => ApiError::too_large(format!("the body has more than {most} bytes")),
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

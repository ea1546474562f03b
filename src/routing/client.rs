//! Pooled HTTP/1.1 and HTTP/2 connections to other instances.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ForwardedBody;
use super::dialer::Dialer;
use crate::connector::causes;
use crate::task;
use crate::tls::RENEWAL_AGE;

/// How long an idle HTTP/1.1 connection is reused. actix-web closes it after 5 s, which would race with a new request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The largest body that is sure to fit into the receive buffer of an owner that is not reading.
const SMALL_BODY: u64 = 16 << 10;

/// The HTTP/2 flow-control window of one response.
const STREAM_WINDOW: u32 = 256 << 10;

/// The HTTP/2 flow-control window of a connection. It is large so that slow readers cannot stall other responses.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// An HTTP/2 connection, or the attempt to open it, that all requests to one address share.
type Http2Connection = Shared<BoxFuture<'static, Result<http2::SendRequest<ForwardedBody>, SendError>>>;

/// A request that got no response.
#[derive(Clone, Debug)]
pub(super) struct SendError {
    pub(super) kind: SendErrorKind,
    pub(super) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendErrorKind {
    /// The connection could not be opened.
    Unreachable,
    /// The connection is closing, and the server has not processed the request.
    Unprocessed,
    /// The address or the TLS settings are wrong. The request was not sent, and waiting will not help.
    Misconfigured,
    /// Another process has the address, and has refused the request without processing it.
    Misdirected,
    /// The server may have processed the request.
    Broken,
}

/// Sends requests to other instances. Clones share their connections.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) http1_dialer: Dialer,
    pub(super) http2_dialer: Dialer,
    pools: Arc<ArcSwap<Pools>>,
}

/// The open connections. Dropping them lets the requests in progress finish.
struct Pools {
    http1: legacy::Client<Dialer, ForwardedBody>,
    /// The connections for bodies that may exceed [`SMALL_BODY`]. HTTP/2 has its own flow control, so it needs none.
    http1_uploads: legacy::Client<Dialer, ForwardedBody>,
    /// hyper-util's pool is not used for HTTP/2, because it would replace the request's authority with the address.
    http2: Mutex<HashMap<Authority, Http2Connection>>,
    /// With TLS, the time from which requests need new connections, so that certificates are verified again.
    expires: Option<Instant>,
}

impl Pools {
    fn new(http1_dialer: &Dialer) -> Self {
        let mut pool = legacy::Client::builder(TokioExecutor::new());
        pool.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let http1_uploads = pool.build(http1_dialer.clone().for_uploads());
        // Copying a small body behind its head is cheaper than a vectored write.
        let http1 = pool.http1_writev(false).build(http1_dialer.clone());
        let expires = http1_dialer.uses_tls().then(|| Instant::now() + RENEWAL_AGE);
        Self { http1, http1_uploads, http2: Mutex::default(), expires }
    }
}

impl Client {
    pub(super) fn new(http1_dialer: Dialer, http2_dialer: Dialer) -> Self {
        let pools = Arc::new(ArcSwap::from_pointee(Pools::new(&http1_dialer)));
        Self { http1_dialer, http2_dialer, pools }
    }

    /// Returns the pools, after replacing them if they have expired.
    fn pools(&self) -> Arc<Pools> {
        let pools = self.pools.load_full();
        if pools.expires.is_none_or(|expires| Instant::now() < expires) {
            return pools;
        }
        self.pools.compare_and_swap(&pools, Arc::new(Pools::new(&self.http1_dialer)));
        self.pools.load_full()
    }

    /// Sends a request to `address` over HTTP/1.1.
    pub(super) async fn send_http1(
        &self,
        address: &str,
        head: &Parts,
        body: ForwardedBody,
    ) -> Result<Response<Incoming>, SendError> {
        let address = parse(address)?;
        let has_length = head.headers.contains_key(CONTENT_LENGTH) || body.size_hint().exact().is_some();
        let is_small = body.size_hint().upper().is_some_and(|upper| upper <= SMALL_BODY);
        let pools = self.pools();
        let pool = if is_small { &pools.http1 } else { &pools.http1_uploads };
        let mut request = request(head, Version::HTTP_11, Scheme::HTTP, address.clone(), body)?;
        let headers = request.headers_mut();
        if let Some(host) = original_authority(head).and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
            headers.insert(HOST, host);
        }
        join_cookies(headers);
        if headers.contains_key(TE) {
            headers.insert(CONNECTION, HeaderValue::from_static("te"));
        }
        if !has_length {
            // The body's length is unknown, so request chunked encoding. Otherwise hyper would send a GET without its
            // body.
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        pool.request(request).await.map_err(|error| match error.is_connect() {
            true => connect_error(&self.http1_dialer, &address, &error),
            false => SendError::new(SendErrorKind::Broken, &error),
        })
    }

    /// Sends a request to `address` over HTTP/2.
    pub(super) async fn send_http2(
        &self,
        address: &str,
        head: &Parts,
        body: ForwardedBody,
    ) -> Result<Response<Incoming>, SendError> {
        let address = parse(address)?;
        let scheme = if self.http2_dialer.uses_tls() { Scheme::HTTPS } else { Scheme::HTTP };
        let authority = original_authority(head).unwrap_or_else(|| address.clone());
        let mut request = request(head, Version::HTTP_2, scheme, authority, body)?;
        request.headers_mut().remove(HOST);
        let pools = self.pools();
        let connection = self.http2_connection(&pools, &address);
        let mut sender = connection.clone().await?;
        sender.try_send_request(request).boxed().await.map_err(|mut error| {
            let was_returned = error.take_message().is_some();
            let error = error.into_error();
            if !was_returned && !was_rejected(&error) {
                return SendError::new(SendErrorKind::Broken, &error);
            }
            let mut pool = pools.http2.lock();
            if pool.get(&address).is_some_and(|pooled| pooled.ptr_eq(&connection)) {
                pool.remove(&address);
            }
            SendError::new(SendErrorKind::Unprocessed, &error)
        })
    }

    fn http2_connection(&self, pools: &Pools, address: &Authority) -> Http2Connection {
        let is_usable = |connection: &Http2Connection| {
            connection.peek().is_none_or(|opened| opened.as_ref().is_ok_and(|sender| !sender.is_closed()))
        };
        let mut pool = pools.http2.lock();
        if let Some(connection) = pool.get(address).filter(|connection| is_usable(connection)) {
            return connection.clone();
        }
        pool.retain(|_, connection| is_usable(connection));
        let connection = open_http2(self.http2_dialer.clone(), address.clone()).boxed().shared();
        // Keep connecting in the background even if all waiting requests are cancelled. Otherwise a later request would
        // resume the stalled attempt and inherit its timeout.
        task::spawn(connection.clone().map(drop));
        pool.insert(address.clone(), connection.clone());
        connection
    }
}

async fn open_http2(dialer: Dialer, address: Authority) -> Result<http2::SendRequest<ForwardedBody>, SendError> {
    let uri = uri(Scheme::HTTP, address.clone(), PathAndQuery::from_static("/"))?;
    let stream = dialer.connect(uri).await.map_err(|error| connect_error(&dialer, &address, &*error))?;
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    let opened = builder.handshake(stream).boxed().await;
    let (sender, connection) = opened.map_err(|error| connect_error(&dialer, &address, &error))?;
    // Errors of the connection also fail its requests, which report them.
    task::spawn(connection.map(drop));
    Ok(sender)
}

/// Joins the `Cookie` fields. HTTP/2 clients send several, but HTTP/1.1 allows only one (RFC 9113 §8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let fields: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if fields.len() > 1
        && let Ok(joined) = HeaderValue::try_from(fields.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// Returns whether the server stated that it has not processed the request (RFC 9113 §8.7).
fn was_rejected(error: &hyper::Error) -> bool {
    let mut remote = causes(error).filter_map(|cause| cause.downcast_ref::<h2::Error>()).filter(|h2| h2.is_remote());
    remote.any(|error| match error.reason() {
        Some(h2::Reason::REFUSED_STREAM) => true,
        Some(h2::Reason::NO_ERROR) => error.is_go_away(),
        _ => false,
    })
}

impl SendError {
    /// Reports the error's root cause. hyper's own message is only "client error".
    fn new(kind: SendErrorKind, error: &(dyn Error + 'static)) -> Self {
        Self { kind, reason: causes(error).last().unwrap_or(error).to_string() }
    }
}

fn connect_error(dialer: &Dialer, address: &Authority, error: &(dyn Error + 'static)) -> SendError {
    match dialer.connector.tls_failure(error, address.host()) {
        Some(reason) => SendError { kind: SendErrorKind::Misconfigured, reason },
        None => SendError::new(SendErrorKind::Unreachable, error),
    }
}

fn invalid_address() -> SendError {
    SendError { kind: SendErrorKind::Misconfigured, reason: "not a valid HTTP address".to_owned() }
}

fn parse(address: &str) -> Result<Authority, SendError> {
    address.parse().map_err(|_| invalid_address())
}

fn uri(scheme: Scheme, authority: Authority, path: PathAndQuery) -> Result<Uri, SendError> {
    Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build().map_err(|_| invalid_address())
}

/// Builds the request to forward, from the original request's head and the given body.
fn request(
    head: &Parts,
    version: Version,
    scheme: Scheme,
    authority: Authority,
    body: ForwardedBody,
) -> Result<Request<ForwardedBody>, SendError> {
    let path = original_uri(head).path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    let mut request = Request::new(body);
    *request.uri_mut() = uri(scheme, authority, path)?;
    *request.method_mut() = head.method.clone();
    *request.version_mut() = version;
    *request.headers_mut() = head.headers.clone();
    Ok(request)
}

/// Returns the host that the client requested. The request target overrides the Host header (RFC 9112 §3.2.2).
fn original_authority(head: &Parts) -> Option<Authority> {
    let host = match original_uri(head).authority() {
        Some(authority) => authority.as_str(),
        None => head.headers.get(HOST)?.to_str().ok()?,
    };
    host.rsplit('@').next()?.parse().ok()
}

/// Returns the URI that the client requested. Nested axum routers see only the rest of the path.
fn original_uri(head: &Parts) -> &Uri {
    #[cfg(feature = "axum")]
    if let Some(axum::extract::OriginalUri(uri)) = head.extensions.get() {
        return uri;
    }
    &head.uri
}

//! The HTTP transport for Consul: a connection pool, optional TLS, and a deadline for every response.
//!
//! Redirects are not followed and proxy environment variables are ignored. Callers read bodies in chunks and enforce
//! their own size limits.

use std::error::Error as StdError;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{StoreError, StoreName};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::{HeaderMap, HeaderName};
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;

use super::ConsulOptions;
use super::connections::MAX_IDLE;
use super::token::Token;
use crate::config::store_address::StoreAddress;
use crate::connector::{Connector, causes};
use crate::stores::remote::abandoned::if_abandoned;

const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

type Pool = Arc<legacy::Client<Connector, Full<Bytes>>>;

fn new_pool(connector: &Connector) -> Pool {
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    Arc::new(builder.pool_timer(TokioTimer::new()).pool_max_idle_per_host(MAX_IDLE).build(connector.clone()))
}

/// The HTTP client of one store.
pub(super) struct Http {
    pool: Mutex<Pool>,
    /// `http://HOST:PORT` or `https://HOST:PORT`, followed by the path of a reverse proxy, if any.
    base: String,
    /// The datacenter, namespace and partition query parameters added to every request.
    scope: String,
    token: Token,
    pub(super) connector: Connector,
    /// The host of `base`.
    host: String,
    timeout: Duration,
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Http").field("base", &self.base).field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// A response whose body has not been read yet. The request's deadline also applies to the body.
pub(super) struct HttpResponse {
    response: Response<Incoming>,
    end: Instant,
    pool: Pool,
}

/// The reason why a request produced no response.
#[derive(Debug)]
pub(super) enum RequestError {
    /// The request timed out.
    TimedOut,
    /// Any other failure, with its message.
    Other(String),
}

impl Http {
    pub(super) fn new(config: &ConsulOptions, tunnel: Option<&Path>) -> Result<Self, StoreError> {
        let Server { base, host, secure, socket } = Server::of(config)?;
        if config.http_client_timeout.is_zero() {
            return Err(unavailable("the HTTP client timeout must not be zero"));
        }
        let token = match &config.acl_token_file {
            Some(path) => Token::file(path),
            None => Token::fixed(config.acl_token.expose()),
        };
        let token = token.map_err(unavailable)?;
        let connector = match secure {
            false => Connector::new(),
            #[cfg(feature = "consul-tls")]
            true => super::tls::connector(config.tls.clone().unwrap_or_default(), &host).map_err(unavailable)?,
            #[cfg(not(feature = "consul-tls"))]
            true => return Err(unavailable("TLS requires a build with the `consul-tls` feature")),
        };
        let connector = connector.with_unix_socket(tunnel.or(socket.as_deref()));
        connector.resolver().pin(&host);
        let pool = Mutex::new(new_pool(&connector));
        let scope = [("dc", &config.datacenter), ("ns", &config.namespace), ("partition", &config.partition)];
        let scope = scope.into_iter().filter(|(_, value)| !value.is_empty());
        let scope: Vec<String> = scope.map(|(name, value)| format!("{name}={}", escape(value))).collect();
        let scope = scope.join("&");
        Ok(Self { pool, base, scope, token, connector, host, timeout: config.http_client_timeout })
    }

    /// Sends a request to `path`, which includes the query, and waits for the response headers.
    pub(super) async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<HttpResponse, RequestError> {
        let mut request = Request::new(Full::new(Bytes::from(body)));
        *request.method_mut() = method;
        let more = match (self.scope.as_str(), path.contains('?')) {
            ("", _) => "",
            (_, true) => "&",
            (_, false) => "?",
        };
        let uri = format!("{}{path}{more}{}", self.base, self.scope);
        *request.uri_mut() =
            uri.parse().map_err(|_| RequestError::Other("the key does not form a valid URL".into()))?;
        request.headers_mut().extend(self.token.current().await.map(|token| (TOKEN, token)));
        let end = Instant::now() + self.timeout;
        let pool = self.pool.lock().clone();
        let response = tokio::time::timeout_at(end, pool.request(request));
        // A healthy server holds a blocking query too. After a failure, a watch sends a query that does not block.
        let blocks = path.contains("&wait=");
        let response = if blocks { response.await } else { if_abandoned(response, || self.fail_over(&pool)).await };
        // Each Consul server has its own rate limit, so another one may accept a request after status 429.
        let is_failure = |status: StatusCode| status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        if !matches!(&response, Ok(Ok(response)) if !is_failure(response.status())) {
            self.fail_over(&pool);
        }
        match response {
            Ok(Ok(response)) => Ok(HttpResponse { response, end, pool }),
            Ok(Err(error)) => Err(self.failed(&error)),
            Err(_) => Err(RequestError::TimedOut),
        }
    }

    /// Moves on from the server that sent `response`.
    pub(super) fn leave_server(&self, response: &HttpResponse) {
        self.fail_over(&response.pool);
    }

    /// Drops the idle connections of a failed pool, unless another request already did. New connections go to the
    /// host's next address, or to the server that a load balancer picks.
    fn fail_over(&self, failed: &Pool) {
        let mut pool = self.pool.lock();
        if Arc::ptr_eq(&pool, failed) {
            self.connector.resolver().rotate(&self.host);
            *pool = new_pool(&self.connector);
        }
    }

    /// Returns the next chunk of the body, or `None` at its end.
    pub(super) async fn chunk(&self, answer: &mut HttpResponse) -> Result<Option<Bytes>, RequestError> {
        loop {
            match tokio::time::timeout_at(answer.end, answer.response.body_mut().frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
                Ok(Some(Err(error))) => return Err(self.failed(&error)),
                Err(_) => return Err(RequestError::TimedOut),
            }
        }
    }

    /// Converts a request failure into a store error.
    pub(super) fn error(&self, failed: RequestError) -> StoreError {
        match failed {
            RequestError::TimedOut => StoreError::Timeout { store: StoreName::CONSUL, after: self.timeout },
            RequestError::Other(reason) => unavailable(reason),
        }
    }

    fn failed(&self, error: &(dyn StdError + 'static)) -> RequestError {
        // Include all causes: the outermost error is just "client error".
        let chain = || causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
        RequestError::Other(self.connector.tls_failure(error, &self.host).unwrap_or_else(chain))
    }
}

/// The parsed address of Consul.
struct Server {
    /// The scheme, authority and path prefix of request URLs.
    base: String,
    /// The name expected in the server certificate.
    host: String,
    secure: bool,
    /// A Unix socket to use instead of the address.
    socket: Option<PathBuf>,
}

impl Server {
    fn of(config: &ConsulOptions) -> Result<Self, StoreError> {
        if let Some(path) = config.host.strip_prefix("unix://") {
            if !cfg!(unix) || !path.starts_with('/') || config.tls.is_some() {
                return Err(unavailable(
                    "a Unix socket needs an absolute path (unix:///run/consul.sock), no TLS settings and a Unix \
                     platform",
                ));
            }
            let base = "http://localhost".to_owned();
            let host = "localhost".to_owned();
            return Ok(Self { base, host, secure: false, socket: Some(path.into()) });
        }
        let address = StoreAddress::consul(&config.host).and_then(|address| address.allowing_tls(config.tls.is_some()));
        let StoreAddress { https, host_port, path } =
            address.map_err(|reason| unavailable(format!("invalid host: {reason}")))?;
        let secure = https.unwrap_or(config.tls.is_some());
        let base = format!("{}://{host_port}{path}", if secure { "https" } else { "http" });
        let uri =
            base.parse::<Uri>().map_err(|error| unavailable(format!("invalid host {:?}: {error}", config.host)))?;
        let host = uri.host().unwrap_or_default().to_owned();
        Ok(Self { base, host, secure, socket: None })
    }
}

impl HttpResponse {
    pub(super) fn status(&self) -> StatusCode {
        self.response.status()
    }

    pub(super) fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the `Content-Length`, if present.
    pub(super) fn length(&self) -> Option<u64> {
        self.headers().get(hyper::header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    }
}

fn unavailable(reason: impl Into<String>) -> StoreError {
    StoreError::Unavailable { store: StoreName::CONSUL, reason: reason.into() }
}

/// Percent-encodes everything except `/` and the unreserved characters of RFC 3986.
pub(super) fn escape(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    utf8_percent_encode(key, ESCAPED).to_string()
}

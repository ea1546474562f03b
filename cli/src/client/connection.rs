//! Configures reqwest for one HTTP API, and explains its errors.

use std::net::ToSocketAddrs as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus_core::certificate_advice;
use annulus_core::escape::hide_password;
use anyhow::{Context, anyhow, bail};
use http::header::HOST;
use http::{HeaderMap, Uri};
use reqwest::redirect::Policy;
use reqwest::{Certificate, ClientBuilder, Method, RequestBuilder, Response, Url};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::output::escape;
use crate::output::log::print_stderr;

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The advice for a server that accepts the connection, but does not speak the expected protocol.
pub(crate) const WRONG_PORT: &str = "check that the port is that of the HTTP API, and not the gossip port";

/// Stands in for an IPv6 address with a zone, which reqwest's URL parser rejects.
const SCOPED_HOST: &str = "scoped-address.invalid";

/// The address of an HTTP API, and a client for it.
pub(crate) struct Endpoint {
    /// Scheme, host and path prefix, without credentials or a trailing slash.
    base: String,
    client: reqwest::Client,
}

/// Creates the clients for any number of endpoints. Each is built once, because loading CA certificates is slow.
pub(crate) struct Clients {
    ca_cert: Option<PathBuf>,
    plain: Option<reqwest::Client>,
    tls: Option<reqwest::Client>,
}

impl Clients {
    /// `ca_cert` replaces the system's CA certificates for `https://`.
    pub(crate) fn new(ca_cert: Option<&Path>) -> Self {
        Self { ca_cert: ca_cert.map(Path::to_owned), plain: None, tls: None }
    }

    fn plain(&mut self) -> anyhow::Result<reqwest::Client> {
        // An empty trust store lets plain HTTP work on a system without CA certificates.
        let client = self.plain.take().map_or_else(|| builder().tls_certs_only([]).build(), Ok)?;
        Ok(self.plain.insert(client).clone())
    }

    fn tls(&mut self) -> anyhow::Result<reqwest::Client> {
        let client = self.tls.take().map_or_else(|| tls_client(self.ca_cert.as_deref()), Ok)?;
        Ok(self.tls.insert(client).clone())
    }
}

/// The reason that a request got no complete response.
pub(crate) enum RequestError {
    /// No connection could be established.
    Connect(String),
    /// The request failed for another reason, such as a broken connection.
    Broken(String),
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        let reason = root_cause(&error);
        if !error.is_connect() {
            let lacks_response = error.is_request() && !error.is_timeout();
            return Self::Broken(match lacks_response {
                true => format!("the server sent no HTTP response ({reason}); {WRONG_PORT}"),
                false => reason,
            });
        }
        Self::Connect(if error.is_timeout() {
            format!("no connection within {}", humantime::format_duration(CONNECT_TIMEOUT))
        } else if reason.contains("InvalidContentType") {
            "the server does not use TLS; use http://".to_owned()
        } else if reason.contains("handshake eof") || reason.contains("reset by peer") {
            format!("the server closed the connection during the TLS handshake; {WRONG_PORT}")
        } else if reason.contains("UnknownIssuer") {
            format!("{reason}; pass the server's CA certificate with --ca-cert FILE")
        } else if reason.contains("invalid peer certificate") {
            format!("the server's certificate cannot be accepted: {}", certificate_advice::explain(&reason))
        } else {
            reason
        })
    }
}

impl Endpoint {
    /// Parses `url`. `ca_cert` replaces the system's CA certificates for `https://`. `option` is the name of the
    /// command-line option, for error messages.
    pub(crate) fn new(option: &str, url: &str, ca_cert: Option<&Path>) -> anyhow::Result<Self> {
        Self::with_clients(option, url, &mut Clients::new(ca_cert))
    }

    /// Like [`new`](Self::new), but shares the client with other endpoints.
    pub(crate) fn with_clients(option: &str, url: &str, clients: &mut Clients) -> anyhow::Result<Self> {
        let public = escape(&hide_password(url));
        let invalid = || format!("{option} {public} is not a URL");
        let uri: Uri = url.parse().with_context(invalid)?;
        // reqwest would send a user name and password as basic authentication, so they are removed.
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let host_port = authority.rsplit('@').next().unwrap_or_default();
        // A comma or slash in a password truncates the URL. What remains, `user:pass`, then looks like a host with an
        // invalid port.
        let after_host = host_port.strip_prefix(uri.host().unwrap_or_default()).unwrap_or_default();
        if after_host.len() > 1 && uri.port_u16().is_none() {
            bail!("{option}: the port is not a number; a URL cannot contain a user name or password");
        }
        if authority.contains('@') {
            print_stderr(&format!("annulus: {option} {public}: the user name and password are ignored"));
        }
        let host = uri.host().with_context(invalid)?.trim_matches(['[', ']']);
        let scheme = uri.scheme_str().unwrap_or_default();
        if scheme == "http" && host.contains('%') {
            let port = uri.port_u16().unwrap_or(80);
            let client = scoped_client(host, port, host_port).with_context(invalid)?;
            return Ok(Self {
                base: format!("http://{SCOPED_HOST}:{port}{}", uri.path().trim_end_matches('/')),
                client,
            });
        }
        let client = match scheme {
            "http" => clients.plain()?,
            "https" => {
                ServerName::try_from(host)
                    .with_context(|| format!("{} is not a valid TLS server name", escape(host)))?;
                clients.tls()?
            }
            _ => bail!("{option} {public}: the URL must start with http:// or https://"),
        };
        // Check the origin alone: with an empty host, the URL parser would read the path as the host.
        let origin = format!("{scheme}://{host_port}");
        Url::parse(&origin).with_context(invalid)?;
        Ok(Self { base: origin + uri.path().trim_end_matches('/'), client })
    }

    /// Starts a request. `path` includes the query, and is relative to this endpoint.
    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.base))
    }
}

/// Reads a whole response body. Returns `None` as soon as it exceeds `limit` bytes.
pub(crate) async fn read_body(mut response: Response, limit: usize) -> Result<Option<Vec<u8>>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if chunk.len() > limit - body.len() {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

/// Returns the settings that all clients share.
///
/// Nodes are on this host or the local network, so proxy variables are ignored. A redirect could send the admin token
/// or a change elsewhere. Connections are not reused, so a request never fails on one that the node has just closed.
pub(crate) fn builder() -> ClientBuilder {
    // reqwest uses the process-wide provider. This call fails only if one is installed already.
    let _ = annulus::internal::crypto_provider().install_default();
    reqwest::Client::builder()
        .no_proxy()
        .redirect(Policy::none())
        .pool_max_idle_per_host(0)
        .http1_only()
        .connect_timeout(CONNECT_TIMEOUT)
}

/// Returns a client that reaches an IPv6 address with a zone, such as `fe80::1%eth0`, as [`SCOPED_HOST`].
fn scoped_client(host: &str, port: u16, authority: &str) -> anyhow::Result<reqwest::Client> {
    let addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    let headers = HeaderMap::from_iter([(HOST, authority.parse()?)]);
    Ok(builder().tls_certs_only([]).resolve_to_addrs(SCOPED_HOST, &addresses).default_headers(headers).build()?)
}

/// Returns a client that trusts the CAs in `ca_cert`, or else those of the system.
fn tls_client(ca_cert: Option<&Path>) -> anyhow::Result<reqwest::Client> {
    let Some(file) = ca_cert else {
        let client = builder().build();
        return client.map_err(|_| anyhow!("this system has no CA certificates; pass one with --ca-cert FILE"));
    };
    let pem = crate::input::pem(file)?;
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(&pem) {
        certificates.push(Certificate::from_der(&der?)?);
    }
    anyhow::ensure!(!certificates.is_empty(), "{} contains no PEM certificate", file.display());
    let client = builder().tls_certs_only(certificates).build();
    client.map_err(|error| anyhow!("{} cannot be used: {}", file.display(), root_cause(&error)))
}

/// Returns the root cause of an error. The outer errors only say that a request failed.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

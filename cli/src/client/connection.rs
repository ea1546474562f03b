//! A minimal HTTP client. Each request opens its own connection, because a command sends only a few.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::certificate_advice;
use annulus_core::escape::hide_password;
use anyhow::{Context, bail};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::rt::{Read, Write};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::output::escape;
use crate::output::log::print_stderr;

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address and TLS settings of an HTTP API.
pub(crate) struct Endpoint {
    /// Scheme, host and path prefix.
    base: Uri,
    host: String,
    port: u16,
    tls: Option<(TlsConnector, ServerName<'static>)>,
}

/// The reason that a request got no response.
pub(crate) enum RequestError {
    /// No connection could be established.
    Connect(String),
    /// The request failed for another reason, such as a broken connection.
    Broken(String),
}

impl Endpoint {
    /// Parses `url`. `ca_cert` replaces the system's CA certificates for `https://`. `option` is the name of the
    /// command-line option, for error messages.
    pub(crate) fn new(option: &str, url: &str, ca_cert: Option<&Path>) -> anyhow::Result<Self> {
        let public = escape(&hide_password(url));
        let shown = || format!("{option} {public} is not a URL");
        let base: Uri = url.parse().with_context(shown)?;
        // A comma or slash in a password cuts the URL short, and the start of the password then looks like a port.
        let after_host = authority(&base).strip_prefix(base.host().unwrap_or_default()).unwrap_or_default();
        if after_host.len() > 1 && base.port_u16().is_none() {
            bail!("{option}: the port is not a number; a URL cannot contain a user name or password");
        }
        if base.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            print_stderr(&format!("annulus: {option} {public}: the user name and password are ignored"));
        }
        let host = base.host().with_context(shown)?.trim_matches(['[', ']']).to_owned();
        let (port, tls) = match base.scheme_str() {
            Some("http") => (80, None),
            Some("https") => {
                let name = ServerName::try_from(host.clone());
                let name = name.with_context(|| format!("{} is not a valid TLS server name", escape(&host)))?;
                (443, Some((TlsConnector::from(Arc::new(client_config(ca_cert)?)), name)))
            }
            _ => bail!("{option} {public}: the URL must start with http:// or https://"),
        };
        Ok(Self { port: base.port_u16().unwrap_or(port), base, host, tls })
    }

    /// Sends a request whose path is relative to this endpoint. Returns as soon as the response headers arrive.
    pub(crate) async fn send(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, RequestError> {
        let broken = |error: &dyn std::error::Error| RequestError::Broken(root_cause(error));
        let below = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let target = format!("{}{below}", self.base.path().trim_end_matches('/'));
        *request.uri_mut() = target.parse().map_err(|error| broken(&error))?;
        let host = authority(&self.base);
        request.headers_mut().insert(HOST, host.parse().map_err(|error| broken(&error))?);
        let late =
            |_| RequestError::Connect(format!("no connection within {}", humantime::format_duration(CONNECT_TIMEOUT)));
        timeout(CONNECT_TIMEOUT, self.connect()).await.map_err(late)??.send(request).await
    }

    async fn connect(&self) -> Result<Connection, RequestError> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await;
        let stream = stream.map_err(|error| RequestError::Connect(error.to_string()))?;
        let Some((connector, name)) = &self.tls else { return Connection::handshake(TokioIo::new(stream)).await };
        let stream = connector.connect(name.clone(), stream).await;
        let hint = |error: std::io::Error| match error.to_string() {
            reason if reason.contains("InvalidContentType") => "the server does not use TLS; use http://".to_owned(),
            reason if reason.contains("UnknownIssuer") => {
                format!("{reason}; pass the server's CA certificate with --ca-cert FILE")
            }
            reason if reason.contains("invalid peer certificate") => {
                format!("the server's certificate cannot be accepted: {}", certificate_advice::explain(&reason))
            }
            reason => reason,
        };
        let stream = stream.map_err(|error| RequestError::Connect(hint(error)))?;
        Connection::handshake(TokioIo::new(stream)).await
    }
}

/// Returns the host and port of a URL, without any user name and password.
fn authority(url: &Uri) -> &str {
    url.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default()
}

struct Connection(http1::SendRequest<Full<Bytes>>);

impl Connection {
    async fn handshake(stream: impl Read + Write + Send + Unpin + 'static) -> Result<Self, RequestError> {
        let shaken = http1::handshake(stream).await;
        let (sender, connection) = shaken.map_err(|error| RequestError::Connect(root_cause(&error)))?;
        // Drives the connection. Its errors surface when the response is read.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    async fn send(mut self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, RequestError> {
        self.0.send_request(request).await.map_err(|error| RequestError::Broken(root_cause(&error)))
    }
}

/// Returns the root cause of an error. The outer errors only say that a request failed.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

fn client_config(ca_cert: Option<&Path>) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    match ca_cert {
        Some(file) => {
            let pem = crate::input::pem(file)?;
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                roots.add(certificate?).with_context(|| format!("{} cannot be used", file.display()))?;
            }
            anyhow::ensure!(!roots.is_empty(), "{} contains no PEM certificate", file.display());
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            anyhow::ensure!(!roots.is_empty(), "this system has no CA certificates; pass one with --ca-cert FILE");
        }
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}

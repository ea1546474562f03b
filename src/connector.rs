//! Opens outgoing connections for the HTTP and gRPC clients: TCP or a Unix socket, with optional TLS.
//!
//! Consul, etcd, the peer client and request routing all connect through [`Connector`]. Proxy environment variables are
//! ignored.

#![cfg_attr(
    not(all(feature = "consul-tls", feature = "etcd-tls")),
    allow(dead_code, unused_imports, reason = "each client uses only some of the options")
)]

mod resolver;
mod silent_dns;
#[cfg(feature = "_tls")]
mod tls;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};

use annulus_core::kv::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service;

pub(crate) use self::resolver::Resolver;
#[cfg(feature = "_tls")]
pub use self::tls::{Tls, server_name};
use crate::tls::Reload;

/// A type-erased error.
pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// An established connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns whether ALPN selected HTTP/2.
    fn is_http2(&self) -> bool {
        false
    }
}

impl Io for tokio::net::TcpStream {}

#[cfg(unix)]
impl Io for tokio::net::UnixStream {}

impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        if self.is_http2() { Connected::new().negotiated_h2() } else { Connected::new() }
    }
}

/// Connects to the server of a URI. Usable directly, or as the connector of a hyper or tonic client.
#[derive(Clone)]
pub struct Connector {
    tcp: HttpConnector<Resolver>,
    resolver: Resolver,
    #[cfg(feature = "_tls")]
    tls: Option<Tls>,
    #[cfg_attr(not(unix), allow(dead_code, reason = "Unix sockets are not available"))]
    unix_socket: Option<PathBuf>,
}

impl Default for Connector {
    fn default() -> Self {
        Self::new()
    }
}

impl Connector {
    /// Returns a connector for plain TCP, with Nagle's algorithm disabled.
    pub fn new() -> Self {
        let resolver = Resolver::default();
        let mut tcp = HttpConnector::new_with_resolver(resolver.clone());
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        Self {
            tcp,
            resolver,
            #[cfg(feature = "_tls")]
            tls: None,
            unix_socket: None,
        }
    }

    /// Returns the TCP options. Their connect timeout does not cover the TLS handshake.
    pub(crate) fn tcp_mut(&mut self) -> &mut HttpConnector<Resolver> {
        &mut self.tcp
    }

    pub(crate) fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// Uses TLS on every connection, regardless of the URI's scheme.
    #[cfg(feature = "_tls")]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Connects to this Unix socket, if one is given, instead of the URI's address.
    pub(crate) fn with_unix_socket(self, path: Option<&Path>) -> Self {
        Self { unix_socket: path.map(Path::to_owned), ..self }
    }

    /// Opens a connection. An `https` URI is rejected if TLS is not configured.
    pub async fn connect(&self, uri: Uri) -> Result<Box<dyn Io>, BoxError> {
        #[cfg(feature = "_tls")]
        if let Some(tls) = &self.tls {
            let stream = self.connect_plain(uri.clone()).await?;
            return Ok(Box::new(tls.handshake(uri.host().unwrap_or_default(), stream).await?));
        }
        if uri.scheme_str() == Some("https") {
            return Err("the URL starts with https://, but TLS is not configured".into());
        }
        self.connect_plain(uri).await
    }

    async fn connect_plain(&self, uri: Uri) -> Result<Box<dyn Io>, BoxError> {
        #[cfg(unix)]
        if let Some(path) = &self.unix_socket {
            return Ok(Box::new(tokio::net::UnixStream::connect(path).await?));
        }
        let mut tcp = self.tcp.clone();
        std::future::poll_fn(|cx| tcp.poll_ready(cx)).await?;
        Ok(Box::new(tcp.call(uri).await?.into_inner()))
    }

    /// Returns the certificate files if TLS is enabled.
    pub(crate) fn files(&self) -> Option<Arc<dyn Reload>> {
        #[cfg(feature = "_tls")]
        if let Some(tls) = &self.tls {
            return Some(tls.files());
        }
        None
    }

    /// Returns the explanation if a request to `host` failed because of TLS.
    ///
    /// In TLS 1.3 a server rejects the client certificate after the handshake, so that error comes from the first read.
    #[cfg_attr(not(feature = "_tls"), allow(unused_variables))]
    pub(crate) fn tls_failure(&self, error: &(dyn Error + 'static), host: &str) -> Option<String> {
        #[cfg(feature = "_tls")]
        if let Some(tls) = &self.tls {
            return causes(error).find_map(|cause| tls.explain(cause, host));
        }
        None
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(uri).await.map(TokioIo::new) })
    }
}

/// Returns an error and its sources, outermost first.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn https_is_never_downgraded_to_plaintext() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = |scheme: &str| format!("{scheme}://{}/", listener.local_addr().unwrap()).parse().unwrap();
        assert!(Connector::new().connect(uri("http")).await.is_ok());
        let error = Connector::new().connect(uri("https")).await.err().unwrap();
        assert!(error.to_string().contains("TLS is not configured"), "{error}");
    }
}

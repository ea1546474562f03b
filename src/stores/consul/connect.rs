//! Opens connections to Consul over TCP, TLS or a Unix socket.

use std::error::Error as StdError;
use std::path::PathBuf;
use std::task::{Context, Poll};

use annulus_core::kv::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::tls::{Io, Tls};

/// The connector for the HTTP connection pool.
#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    tls: Tls,
    /// A Unix socket to use instead of the address.
    #[cfg_attr(not(unix), allow(dead_code, reason = "Unix sockets are not available"))]
    socket: Option<PathBuf>,
}

impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Connector {
    pub(super) fn new(tls: Tls, socket: Option<PathBuf>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        Self { tcp, tls, socket }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = Box<dyn StdError + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        #[cfg(unix)]
        if let Some(path) = self.socket.clone() {
            return Box::pin(async move {
                let stream: Box<dyn Io> = Box::new(tokio::net::UnixStream::connect(path).await?);
                Ok(TokioIo::new(stream))
            });
        }
        let (tcp, tls) = (self.tcp.call(uri), self.tls.clone());
        Box::pin(async move {
            let stream = tcp.await?.into_inner();
            Ok(TokioIo::new(tls.secure(stream).await?))
        })
    }
}

//! Opens connections to other instances, over the real or the simulated network.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tower_service::Service;

use crate::connector::{BoxError, Connector, Io};
#[cfg(feature = "testing")]
use crate::env::service_network::{Dial, Socket};
use crate::node::RingHandle;

/// The TCP connect timeout. It is short so that a dead instance uses little of the deadline.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for name resolution, the TCP connection and the TLS handshake together.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The TCP keepalive time and user timeout. They detect pooled connections to a node that has vanished.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Dialer {
    /// Shared, because the pool clones its dialer for every request.
    pub(super) connector: Arc<Connector>,
    /// The network of a test cluster. It replaces `connector`, so it does not use TLS.
    #[cfg(feature = "testing")]
    simulated: Option<Dial>,
}

impl Dialer {
    #[cfg_attr(not(feature = "testing"), expect(unused_variables, reason = "there is no simulated network"))]
    pub(super) fn new(ring: &RingHandle) -> Self {
        let mut connector = Connector::new();
        let tcp = connector.tcp_mut();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE_TIMEOUT));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(KEEPALIVE_TIMEOUT));
        Self {
            connector: Arc::new(connector),
            #[cfg(feature = "testing")]
            simulated: ring.service_network(),
        }
    }

    /// Returns a dialer without the TCP user timeout, which also ends a connection whose live peer pauses reading.
    /// Keepalive probes still detect a vanished peer once everything has been sent.
    pub(super) fn for_uploads(mut self) -> Self {
        let tcp = Arc::make_mut(&mut self.connector).tcp_mut();
        tcp.set_keepalive_interval(Some(Duration::from_secs(1)));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(None);
        self
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.connector.files().is_some()
    }

    pub(super) async fn connect(&self, uri: Uri) -> Result<TokioIo<Box<dyn Io>>, BoxError> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "timed out connecting");
        #[cfg(feature = "testing")]
        if let Some(dial) = &self.simulated {
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            let socket = tokio::time::timeout(CONNECT_TIMEOUT, dial(address)).await.map_err(timed_out)??;
            return Ok(TokioIo::new(Box::new(socket) as Box<dyn Io>));
        }
        let stream = tokio::time::timeout(SETUP_TIMEOUT, self.connector.connect(uri)).await.map_err(timed_out)??;
        Ok(TokioIo::new(stream))
    }
}

#[cfg(feature = "testing")]
impl Io for Box<dyn Socket> {}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move { dialer.connect(uri).await })
    }
}

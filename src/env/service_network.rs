//! Lets the routing layers of a simulated node reach other nodes over the simulated network.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Env;

/// A simulated connection.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Connects to the service at a `node.address`.
pub(crate) type Dial = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> + Send + Sync>;

impl Env {
    /// Sets the network of a simulated environment. Only the first call has an effect.
    pub(crate) fn set_service_network(&self, dial: Dial) {
        if let Some(simulated) = &self.simulated {
            let _ = simulated.service_network.set(dial);
        }
    }

    /// Returns the simulated network, or `None` if services use real sockets.
    pub(crate) fn service_network(&self) -> Option<Dial> {
        self.simulated.as_ref()?.service_network.get().cloned()
    }
}

//! Builds the connection settings for one etcd server.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::escape::hide_password;
use annulus_core::kv::StoreError;
use tonic::transport::{Channel, Endpoint};

use super::EtcdOptions;
use super::error::unavailable;
use crate::config::store_address::StoreAddress;
use crate::connector::Connector;
use crate::tls::Reload;

/// etcd disconnects clients that send HTTP/2 pings more often than every 5 s.
const MIN_KEEPALIVE: Duration = Duration::from_secs(6);
const MAX_KEEPALIVE: Duration = Duration::from_secs(10);

/// Validates `address` and returns its endpoint.
pub(super) fn endpoint(address: &str, config: &EtcdOptions) -> Result<Endpoint, StoreError> {
    let bad = || unavailable(format!("an endpoint must be HOST:PORT, not {:?}", hide_password(address)));
    let parsed = StoreAddress::etcd(address).and_then(|parsed| parsed.allowing_tls(config.tls.is_some()));
    let host = parsed.map_err(|reason| unavailable(format!("invalid endpoint: {reason}")))?.host_port;
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    // Always use `http` here, because the `Dialer` adds TLS. Given an `https` address, tonic would add a second TLS
    // layer if another crate enabled its TLS feature.
    let endpoint = Endpoint::from_shared(format!("http://{host}")).map_err(|_| bad())?;
    let endpoint = endpoint.origin(format!("{scheme}://{host}").parse().map_err(|_| bad())?);
    if endpoint.uri().port_u16().is_none_or(|port| port == 0) {
        return Err(bad());
    }
    Ok(endpoint
        .connect_timeout(config.dial_timeout)
        .http2_keep_alive_interval(config.request_timeout.clamp(MIN_KEEPALIVE, MAX_KEEPALIVE))
        .keep_alive_timeout(config.request_timeout)
        .keep_alive_while_idle(true))
}

/// Opens channels to the servers, with or without TLS.
pub(super) struct Dialer(Connector);

impl Dialer {
    /// Loads the certificate files if TLS is enabled.
    pub(super) fn new(config: &EtcdOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        let mut connector = match &config.tls {
            None => Connector::new(),
            #[cfg(feature = "etcd-tls")]
            Some(tls) => super::tls::connector(tls).map_err(unavailable)?,
            #[cfg(not(feature = "etcd-tls"))]
            Some(_) => return Err(unavailable("TLS requires a build with the `etcd-tls` feature")),
        };
        // The tonic endpoint has the same timeout. The TCP connector also needs it, to divide it among a host's
        // addresses so that each is tried.
        connector.tcp_mut().set_connect_timeout(Some(config.dial_timeout));
        Ok(Self(connector.with_unix_socket(socket)))
    }

    /// Returns a channel that connects on first use.
    pub(super) fn channel(&self, endpoint: &Endpoint) -> Channel {
        self.0.resolver().pin(endpoint.uri().host().unwrap_or_default());
        endpoint.connect_with_connector_lazy(self.0.clone())
    }

    /// Makes the next channel prefer another address, if the endpoint's host has several.
    pub(super) fn rotate(&self, endpoint: &Endpoint) {
        self.0.resolver().rotate(endpoint.uri().host().unwrap_or_default());
    }

    /// Returns the certificate files if TLS is enabled.
    pub(super) fn files(&self) -> Option<Arc<dyn Reload>> {
        self.0.files()
    }
}

//! Builds the connection settings for one etcd server.

#[cfg(feature = "etcd-tls")]
use std::error::Error as _;
use std::time::Duration;

use annulus_core::kv::StoreError;
use tonic::transport::Endpoint;

use super::EtcdOptions;
use super::error::unavailable;

/// etcd disconnects clients that send HTTP/2 pings more often than every 5 s.
const SHORTEST_KEEPALIVE: Duration = Duration::from_secs(6);
const LONGEST_KEEPALIVE: Duration = Duration::from_secs(10);

/// Validates `address` and returns its endpoint.
pub(super) fn endpoint(address: &str, config: &EtcdOptions) -> Result<Endpoint, StoreError> {
    let bad = || unavailable(format!("an endpoint must be HOST:PORT, not {address:?}"));
    let host = match config.tls {
        Some(_) => address.strip_prefix("https://").unwrap_or(address),
        None => address.strip_prefix("http://").unwrap_or(address),
    };
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || "/@?#\\".contains(c)) {
        return Err(bad());
    }
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{host}")).map_err(|_| bad())?;
    if endpoint.uri().port_u16().is_none_or(|port| port == 0) {
        return Err(bad());
    }
    let endpoint = endpoint
        .connect_timeout(config.dial_timeout)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(config.request_timeout.clamp(SHORTEST_KEEPALIVE, LONGEST_KEEPALIVE))
        .keep_alive_timeout(config.request_timeout)
        .keep_alive_while_idle(true);
    with_tls(endpoint, config)
}

#[cfg(feature = "etcd-tls")]
fn with_tls(endpoint: Endpoint, config: &EtcdOptions) -> Result<Endpoint, StoreError> {
    use tonic::transport::{Certificate, ClientTlsConfig, Identity};
    let Some(tls) = &config.tls else { return Ok(endpoint) };
    let read = |path: &std::path::Path| crate::text_file::read_pem(path).map_err(unavailable);
    let mut settings = ClientTlsConfig::new();
    settings = match &tls.ca_path {
        Some(path) => settings.ca_certificate(Certificate::from_pem(read(path)?)),
        None => settings.with_native_roots(),
    };
    match (&tls.cert_path, &tls.key_path) {
        (Some(cert), Some(key)) => settings = settings.identity(Identity::from_pem(read(cert)?, read(key)?)),
        (None, None) => {}
        _ => return Err(unavailable("the client certificate and its key must be set together")),
    }
    if let Some(name) = &tls.server_name {
        settings = settings.domain_name(name.clone());
    }
    endpoint.tls_config(settings).map_err(|error| {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        unavailable(format!("invalid TLS settings: {error}{cause}"))
    })
}

#[cfg(not(feature = "etcd-tls"))]
fn with_tls(endpoint: Endpoint, config: &EtcdOptions) -> Result<Endpoint, StoreError> {
    match config.tls {
        None => Ok(endpoint),
        Some(_) => Err(unavailable("TLS requires a build with the `etcd-tls` feature")),
    }
}

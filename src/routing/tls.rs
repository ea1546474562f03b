//! TLS for forwarded requests.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::client::Client;
use super::dialer::Dialer;
use crate::connector::{Tls, server_name};
use crate::tls::{Authorities, OwnCertificate};

/// TLS settings for the connections from a routing layer to other instances. Requires the feature `routing-tls`.
///
/// The files are in PEM format. They are read again for each new connection, so they can be replaced at run time.
/// A connection takes new requests for at most 15 minutes. The node does not monitor the expiry of these certificates.
///
/// ```no_run
/// use annulus::routing::{ClientTls, RouteLayer};
///
/// # fn example(ring: annulus::RingHandle) -> Result<(), annulus::routing::TlsError> {
/// # let key = |_: &http::request::Parts| None;
/// let tls = ClientTls::new().ca_file("ca.pem").identity("shop.pem", "shop.key").server_name("shop.internal");
/// let layer = RouteLayer::new(ring, key).tls(&tls)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ClientTls {
    ca_file: Option<PathBuf>,
    identity: Option<OwnCertificate>,
    server_name: Option<String>,
}

/// An unusable file or server name in a [`ClientTls`]. Requires the feature `routing-tls`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("invalid TLS settings for routing: {0}")]
pub struct TlsError(String);

impl ClientTls {
    /// Returns settings that trust the operating system's certificate authorities and present no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the certificate authorities in this file.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Presents a client certificate, for mutual TLS.
    pub fn identity(self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { identity: Some(OwnCertificate { cert: certificate.into(), key: key.into() }), ..self }
    }

    /// Sets the name that the certificates of all instances must contain. Default: the host in each `node.address`.
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Loads the files, and returns a client like `client` that uses TLS.
    pub(super) fn secure(&self, client: &Client) -> Result<Client, TlsError> {
        let http1 = self.secure_dialer(&client.http1_dialer, &["http/1.1"]).map_err(TlsError)?;
        let http2 = self.secure_dialer(&client.http2_dialer, &["h2"]).map_err(TlsError)?;
        Ok(Client::new(http1, http2))
    }

    fn secure_dialer(&self, dialer: &Dialer, alpn: &'static [&'static str]) -> Result<Dialer, String> {
        let system = Authorities::System { setting: "ClientTls::ca_file" };
        let authorities = self.ca_file.clone().map_or(system, Authorities::File);
        let tls = Tls::new("request routing", alpn, authorities, self.identity.clone())?
            .with_server_name(self.server_name.as_deref().map(server_name).transpose()?)
            .with_explanation(explain);
        let mut dialer = dialer.clone();
        dialer.connector = Arc::new(Arc::unwrap_or_clone(dialer.connector).with_tls(tls));
        Ok(dialer)
    }
}

/// Describes a TLS error. rustls reports its own errors as `InvalidData`; all others come from the network.
fn explain(error: &io::Error, name: &str) -> Option<String> {
    (error.kind() == io::ErrorKind::InvalidData).then(|| format!("TLS handshake with {name} failed: {error}"))
}

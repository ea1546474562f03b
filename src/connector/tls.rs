//! The TLS layer of outgoing connections.

use std::error::Error;
use std::io;
use std::sync::Arc;

use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{BoxError, Io};
use crate::tls::{self, Authorities, OwnCertificate, Reload};

/// Describes a TLS error and its remedy, given the expected server name. Returns `None` to keep the original error.
type Explanation = dyn Fn(&io::Error, &str) -> Option<String> + Send + Sync;

/// A failed handshake whose message already explains the cause.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct HandshakeError(String);

/// The TLS settings of a client. The files are checked for changes before each handshake.
#[derive(Clone)]
pub struct Tls {
    connector: Arc<tls::Connector>,
    server_name: Option<ServerName<'static>>,
    explanation: Arc<Explanation>,
}

impl Tls {
    /// Loads the certificate files. `whose` names the server in logs, and `alpn` lists the protocols to offer.
    pub fn new(
        whose: &'static str,
        alpn: &'static [&'static str],
        authorities: Authorities,
        own: Option<OwnCertificate>,
    ) -> Result<Self, String> {
        let connector = Arc::new(tls::Connector::with_protocols(whose, alpn, authorities, own)?);
        Ok(Self { connector, server_name: None, explanation: Arc::new(|_: &io::Error, _: &str| None) })
    }

    /// Sets the name expected in server certificates. `None` expects the host of each URI.
    pub fn with_server_name(self, server_name: Option<ServerName<'static>>) -> Self {
        Self { server_name, ..self }
    }

    /// Sets the function that describes a TLS error, given the expected server name. It returns `None` to keep the
    /// original error.
    pub(crate) fn with_explanation(
        self,
        explanation: impl Fn(&io::Error, &str) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        Self { explanation: Arc::new(explanation), ..self }
    }

    pub(super) fn files(&self) -> Arc<dyn Reload> {
        self.connector.clone()
    }

    pub(super) async fn handshake(&self, host: &str, stream: Box<dyn Io>) -> Result<TlsStream<Box<dyn Io>>, BoxError> {
        let result = match self.server_name.clone().map_or_else(|| server_name(host), Ok) {
            Ok(name) => self.connector.connect(name, stream).await,
            Err(reason) => Err(io::Error::new(io::ErrorKind::InvalidInput, reason)),
        };
        result.map_err(|error| match self.explain(&error, host) {
            Some(explanation) => HandshakeError(explanation).into(),
            None => error.into(),
        })
    }

    /// Explains one error from a connection to `host`. Does not inspect the error's sources.
    pub(super) fn explain(&self, error: &(dyn Error + 'static), host: &str) -> Option<String> {
        if let Some(HandshakeError(explanation)) = error.downcast_ref::<HandshakeError>() {
            return Some(explanation.clone());
        }
        let name = self.server_name.as_ref().map_or_else(|| host.trim_matches(['[', ']']).into(), ServerName::to_str);
        (self.explanation)(error.downcast_ref::<io::Error>()?, &name)
    }
}

impl Io for TlsStream<Box<dyn Io>> {
    fn is_http2(&self) -> bool {
        self.get_ref().1.alpn_protocol() == Some(b"h2".as_slice())
    }
}

/// Parses a host name or IP address. An IPv6 address may have brackets.
pub fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
        .map_err(|_| format!("{name:?} is not a valid TLS server name"))
}

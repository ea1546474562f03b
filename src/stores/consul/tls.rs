//! TLS for connections to Consul.
//!
//! Files are read when the store is opened, so that mistakes fail early, and again for every new connection. See
//! `src/tls`.

use std::io;
use std::sync::Arc;

use annulus_core::kv::{StoreError, StoreKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::ConsulTls;
use crate::tls::Reload;

/// A connection over any transport.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The optional TLS layer of a connection.
#[derive(Clone)]
pub(super) struct Tls {
    #[cfg(feature = "consul-tls")]
    with: Option<Arc<with_rustls::Settings>>,
}

impl Tls {
    /// Disables TLS.
    pub(super) fn none() -> Self {
        Self {
            #[cfg(feature = "consul-tls")]
            with: None,
        }
    }

    /// Enables TLS for the Consul server at `host`.
    #[cfg(feature = "consul-tls")]
    pub(super) fn new(config: ConsulTls, host: &str) -> Result<Self, StoreError> {
        Ok(Self { with: Some(Arc::new(with_rustls::Settings::new(config, host).map_err(unavailable)?)) })
    }

    /// Always fails: this build has no TLS support for Consul.
    #[cfg(not(feature = "consul-tls"))]
    pub(super) fn new(_: ConsulTls, _: &str) -> Result<Self, StoreError> {
        Err(unavailable("TLS requires a build with the `consul-tls` feature".to_owned()))
    }

    /// Performs the TLS handshake if TLS is enabled, and returns the stream to use for HTTP.
    #[cfg_attr(not(feature = "consul-tls"), allow(clippy::unused_async))]
    pub(super) async fn secure(&self, stream: TcpStream) -> io::Result<Box<dyn Io>> {
        #[cfg(feature = "consul-tls")]
        if let Some(settings) = &self.with {
            return Ok(Box::new(settings.handshake(stream).await?));
        }
        Ok(Box::new(stream))
    }

    /// Returns the certificate files if TLS is enabled.
    pub(super) fn files(&self) -> Option<Arc<dyn Reload>> {
        #[cfg(feature = "consul-tls")]
        if let Some(settings) = &self.with {
            return Some(settings.connector.clone());
        }
        None
    }

    /// Returns the cause of a TLS error and its remedy, or `None` if `error` is not a TLS error.
    pub(super) fn explain(&self, error: &io::Error) -> Option<String> {
        #[cfg(feature = "consul-tls")]
        if let Some(settings) = &self.with {
            return settings.explain(error);
        }
        let _ = error;
        None
    }
}

fn unavailable(reason: String) -> StoreError {
    StoreError::Unavailable { store: StoreKind::Consul, reason }
}

#[cfg(feature = "consul-tls")]
mod with_rustls {
    use std::io;
    use std::sync::Arc;

    use tokio::net::TcpStream;
    use tokio_rustls::client::TlsStream;
    use tokio_rustls::rustls::AlertDescription;
    use tokio_rustls::rustls::pki_types::ServerName;

    use super::ConsulTls;
    use crate::tls::{Authorities, BadCertificate, Connector, Fault, OwnCertificate};

    /// The configuration key of the CA file.
    const CA_PATH: &str = "kv.consul.tls_ca_path";

    /// The TLS settings and the connector built from them.
    pub(super) struct Settings {
        config: ConsulTls,
        /// The name expected in Consul's certificate.
        name: ServerName<'static>,
        pub(super) connector: Arc<Connector>,
    }

    impl Settings {
        pub(super) fn new(config: ConsulTls, host: &str) -> Result<Self, String> {
            let name = config.server_name.as_deref().unwrap_or(host.trim_matches(['[', ']'])).to_owned();
            let name = ServerName::try_from(name.clone())
                .map_err(|_| format!("{name:?} is not a valid TLS server name; set kv.consul.tls_server_name"))?;
            let own = match (config.cert_path.clone(), config.key_path.clone()) {
                (Some(cert), Some(key)) => Some(OwnCertificate { cert, key }),
                (None, None) => None,
                _ => return Err("the client certificate and its key must be set together".to_owned()),
            };
            if config.insecure_skip_verify {
                tracing::warn!(
                    "Consul's certificate is not checked (tls_insecure_skip_verify): an attacker who can redirect the \
                     connection can read the ACL token and modify the ring"
                );
            }
            let authorities = match &config.ca_path {
                _ if config.insecure_skip_verify => Authorities::Unverified,
                Some(path) => Authorities::File(path.clone()),
                None => Authorities::System { setting: CA_PATH },
            };
            let connector = Arc::new(Connector::new("Consul", authorities, own)?);
            Ok(Self { config, name, connector })
        }

        pub(super) async fn handshake(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
            self.connector.connect(self.name.clone(), stream).await
        }

        pub(super) fn explain(&self, error: &io::Error) -> Option<String> {
            let fault = Fault::of(error)?;
            let name = self.name.to_str();
            let authorities = match &self.config.ca_path {
                Some(path) => format!("the authorities in {}", path.display()),
                None => format!("the system's certificate authorities; set {CA_PATH} to use another CA"),
            };
            let about_own = || match &self.config.cert_path {
                None => "Consul requires a client certificate: set kv.consul.tls_cert_path and kv.consul.tls_key_path"
                    .to_owned(),
                Some(path) => format!(
                    "Consul rejected the client certificate in {}: check that it is signed by Consul's ca_file, has \
                     not expired, and allows client authentication",
                    path.display()
                ),
            };
            Some(match fault {
                Fault::Certificate(bad @ BadCertificate::NameMismatch(_)) => format!(
                    "Consul's certificate {}: set kv.consul.tls_server_name to a name in it",
                    bad.explain(&authorities, &name)
                ),
                Fault::Certificate(bad) => format!("Consul's certificate {}", bad.explain(&authorities, &name)),
                Fault::Refused(AlertDescription::HandshakeFailure) => {
                    format!("Consul rejected the TLS handshake: {}. Otherwise, {}", Fault::KEY_TYPES, about_own())
                }
                Fault::Refused(_) => about_own(),
                Fault::NoTls => {
                    "Consul does not use TLS on this port: use the port in Consul's `ports.https`, or disable TLS"
                        .to_owned()
                }
                Fault::NoCertificate => "TLS: the server presented no certificate".to_owned(),
                Fault::Incompatible(error) | Fault::Other(error) => format!("TLS: {error}"),
            })
        }
    }
}

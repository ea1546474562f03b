//! TLS for connections to etcd.
//!
//! tonic's own TLS support fixes the certificates when the endpoint is built. This connector reads the files again for
//! every new connection. See `src/tls`.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulus_core::kv::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::Uri;
use tower_service::Service;

use super::EtcdTls;
use crate::tls::{Authorities, BadCertificate, Connector, Fault, OwnCertificate};

/// The configuration key of the CA file.
const CA_PATH: &str = "kv.etcd.tls_ca_path";

/// Opens TLS connections to the etcd servers.
#[derive(Clone)]
pub(super) struct Tls {
    pub(super) connector: Arc<Connector>,
    /// The name expected in all certificates. `None` expects the host of each endpoint.
    name: Option<ServerName<'static>>,
    /// A description of the trusted CAs, for error messages.
    authorities: String,
}

impl Tls {
    /// Loads the files.
    pub(super) fn new(config: &EtcdTls) -> Result<Self, String> {
        let name = config.server_name.as_deref().map(server_name).transpose()?;
        let own = match (config.cert_path.clone(), config.key_path.clone()) {
            (Some(cert), Some(key)) => Some(OwnCertificate { cert, key }),
            (None, None) => None,
            _ => return Err("the client certificate and its key must be set together".to_owned()),
        };
        let (trusted, authorities) = match &config.ca_path {
            Some(path) => (Authorities::File(path.clone()), format!("the authorities in {}", path.display())),
            None => (
                Authorities::System { setting: CA_PATH },
                format!("the system's certificate authorities; set {CA_PATH} to use another CA"),
            ),
        };
        Ok(Self { connector: Arc::new(Connector::with_protocols("etcd", &["h2"], trusted, own)?), name, authorities })
    }

    /// Returns the cause of a failed handshake and its remedy.
    fn explain(&self, error: &io::Error, name: &str) -> String {
        match Fault::of(error) {
            Some(Fault::Certificate(bad @ BadCertificate::NameMismatch(_))) => format!(
                "etcd's certificate {}: set kv.etcd.tls_server_name to a name in it",
                bad.explain(&self.authorities, name)
            ),
            Some(Fault::Certificate(bad)) => format!("etcd's certificate {}", bad.explain(&self.authorities, name)),
            Some(Fault::Refused(AlertDescription::HandshakeFailure)) => {
                format!("etcd rejected the TLS handshake ({error}): {}", Fault::KEY_TYPES)
            }
            Some(Fault::NoTls) => "etcd does not use TLS on this port".to_owned(),
            _ => format!("the TLS handshake failed: {error}"),
        }
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
        .map_err(|_| format!("{name:?} is not a valid TLS server name; set kv.etcd.tls_server_name"))
}

impl Service<Uri> for Tls {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        let name = self.name.clone().map_or_else(|| server_name(uri.host().unwrap_or_default()), Ok);
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        let connecting = tcp.call(uri);
        Box::pin(async move {
            let name = name?;
            let stream = connecting.await?.into_inner();
            let secured = this.connector.connect(name.clone(), stream).await;
            Ok(TokioIo::new(secured.map_err(|error| this.explain(&error, &name.to_str()))?))
        })
    }
}

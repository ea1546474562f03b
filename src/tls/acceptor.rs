//! The server side of TLS.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use super::files::FromFiles;
use super::pem::{certificates, private_key, unusable};
use super::provider::crypto_provider;
use super::reload::{Reload, Validity};
use super::validity::first_to_expire;

/// Performs TLS handshakes on accepted connections.
pub(crate) struct Acceptor(FromFiles<(Arc<ServerConfig>, Validity)>);

impl Acceptor {
    /// Loads the certificate and key. `whose` names the listener in logs, and `protocol` is its ALPN identifier.
    pub(crate) fn new(
        whose: &'static str,
        protocol: &'static [u8],
        cert: PathBuf,
        key: PathBuf,
    ) -> Result<Self, String> {
        let paths = vec![cert.clone(), key.clone()];
        let make = move |contents: &[Vec<u8>]| {
            let [chain, private] = contents else { return Err("expected a certificate and a key file".to_owned()) };
            let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
                .with_safe_default_protocol_versions()
                .map_err(|error| error.to_string())?;
            let chain = certificates(chain, &cert)?;
            let validity = Validity { own: first_to_expire(&chain), authority: None };
            let built = builder.with_no_client_auth().with_single_cert(chain, private_key(private, &key)?);
            let mut built = built.map_err(|error| unusable(&cert, &key, &error))?;
            built.alpn_protocols = vec![protocol.to_vec()];
            Ok((Arc::new(built), validity))
        };
        FromFiles::new(whose, paths, make).map(Self)
    }

    /// Reloads the files if they changed, then performs the handshake with a client.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsAcceptor::from(self.0.current().await.0.clone()).accept(stream).await
    }
}

impl Reload for Acceptor {
    fn renew(&self) -> Result<bool, String> {
        self.0.renew()
    }

    fn validity(&self) -> Validity {
        self.0.last().1
    }
}

//! The client side of TLS: trusted CAs and the optional client certificate.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::files::FromFiles;
use super::pem::{certificates, private_key, unusable};
use super::provider::crypto_provider;
use super::reload::{Reload, Validity};
use super::validity::{first_to_expire, span};

/// The certificate authorities to trust.
#[derive(Clone, Debug)]
pub enum Authorities {
    /// The operating system's trust store.
    System {
        /// The setting for a CA file, suggested in the error if the trust store is empty.
        setting: &'static str,
    },
    /// The CAs in a PEM file.
    File(PathBuf),
    /// No verification: every certificate is accepted.
    Unverified,
}

/// Paths of the local certificate and its private key.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl OwnCertificate {
    /// Combines two optional settings. Fails if only one of them is set.
    pub fn from_paths(cert: Option<PathBuf>, key: Option<PathBuf>) -> Result<Option<Self>, String> {
        match (cert, key) {
            (Some(cert), Some(key)) => Ok(Some(Self { cert, key })),
            (None, None) => Ok(None),
            _ => Err("the client certificate and its key must be set together".to_owned()),
        }
    }
}

/// Performs TLS handshakes on outgoing connections.
pub(crate) struct Connector(FromFiles<(Arc<ClientConfig>, Validity)>);

impl Connector {
    /// Loads the files. `whose` names the server in logs.
    pub(crate) fn new(
        whose: &'static str,
        authorities: Authorities,
        own: Option<OwnCertificate>,
    ) -> Result<Self, String> {
        Self::with_protocols(whose, &[], authorities, own)
    }

    /// Like [`new`](Self::new), but offers the ALPN identifiers in `protocols`.
    pub(crate) fn with_protocols(
        whose: &'static str,
        protocols: &'static [&'static str],
        authorities: Authorities,
        own: Option<OwnCertificate>,
    ) -> Result<Self, String> {
        let mut paths = Vec::new();
        if let Authorities::File(path) = &authorities {
            paths.push(path.clone());
        }
        if let Some(own) = &own {
            paths.extend([own.cert.clone(), own.key.clone()]);
        }
        let make = move |contents: &[Vec<u8>]| {
            let (mut config, validity) = client_config(&authorities, own.as_ref(), contents)?;
            // A resumed session would skip the verification of both certificates.
            config.resumption = Resumption::disabled();
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
            Ok((Arc::new(config), validity))
        };
        FromFiles::new(whose, paths, make).map(Self)
    }

    /// Reloads the files if they changed, then performs the handshake with the server `name`.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        name: ServerName<'static>,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        TlsConnector::from(self.0.current().await.0.clone()).connect(name, stream).await
    }
}

impl Reload for Connector {
    fn renew(&self) -> Result<bool, String> {
        self.0.renew()
    }

    fn validity(&self) -> Validity {
        self.0.last().1
    }
}

/// Builds the client configuration. `contents` holds the CA file, if any, then the client certificate and key, if any.
fn client_config(
    authorities: &Authorities,
    own: Option<&OwnCertificate>,
    mut contents: &[Vec<u8>],
) -> Result<(ClientConfig, Validity), String> {
    let provider = Arc::new(crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let mut validity = Validity::default();
    let ca = match (authorities, contents) {
        (Authorities::File(path), [ca, rest @ ..]) => {
            validity.authority = certificates(ca, path)?.iter().filter_map(span).max_by_key(|span| span.until);
            contents = rest;
            &ca[..]
        }
        _ => &[],
    };
    let builder = match trusted(authorities, ca)? {
        None => builder.dangerous().with_custom_certificate_verifier(Arc::new(NoVerification(provider))),
        Some(roots) => builder.with_root_certificates(roots),
    };
    let (Some(own), [cert, key]) = (own, contents) else { return Ok((builder.with_no_client_auth(), validity)) };
    let chain = certificates(cert, &own.cert)?;
    validity.own = first_to_expire(&chain);
    let built = builder.with_client_auth_cert(chain, private_key(key, &own.key)?);
    Ok((built.map_err(|error| unusable(&own.cert, &own.key, &error))?, validity))
}

/// Returns the trusted roots, or `None` if verification is disabled. `ca` is the content of the CA file, if any.
pub(super) fn trusted(authorities: &Authorities, ca: &[u8]) -> Result<Option<RootCertStore>, String> {
    Ok(Some(match authorities {
        Authorities::Unverified => return Ok(None),
        Authorities::System { setting } => system(setting)?,
        Authorities::File(path) => {
            let mut roots = RootCertStore::empty();
            // Like Go, skip the unreadable certificates in a bundle.
            match roots.add_parsable_certificates(certificates(ca, path)?) {
                (0, _) => return Err(format!("{}: no certificate in this file can be parsed", path.display())),
                (_, 0) => {}
                (_, skipped) => tracing::warn!(?path, skipped, "ignoring CA certificates that cannot be parsed"),
            }
            roots
        }
    }))
}

/// Loads the operating system's trust store.
fn system(setting: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(format!("no CA certificates found in the system trust store; set {setting} to a CA file")),
        false => Ok(roots),
    }
}

/// A verifier that accepts every certificate. Used only when verification is explicitly disabled.
#[derive(Debug)]
pub(super) struct NoVerification(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

//! The side that connects: whom it trusts, and how it shows itself.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::files::FromFiles;
use super::pem::{certificates, private_key};

/// Whose certificates are accepted.
#[derive(Clone, Debug)]
pub(crate) enum Authorities {
    /// Those that this system trusts.
    System {
        /// The setting that names others, for when there are none.
        setting: &'static str,
    },
    /// Those in a file.
    File(PathBuf),
    /// Any certificate at all.
    Anybody,
}

/// The certificate by which this side shows who it is, and its key.
#[derive(Clone, Debug)]
pub(crate) struct OwnCertificate {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// Makes connections secure.
pub(crate) struct Connector(FromFiles<ClientConfig>);

impl Connector {
    /// `whose` names in the log who is connected to.
    pub(crate) fn new(
        whose: &'static str,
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
        let make = move |contents: &[Vec<u8>]| client_config(&authorities, own.as_ref(), contents);
        FromFiles::new(whose, paths, make).map(Self)
    }

    /// The handshake with the server of this name.
    pub(crate) async fn connect(
        &self,
        name: ServerName<'static>,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        TlsConnector::from(self.0.current().await).connect(name, stream).await
    }
}

/// `contents` are those of the authorities' file, if there is one, then of the own certificate and its key, if there is
/// one.
fn client_config(
    authorities: &Authorities,
    own: Option<&OwnCertificate>,
    mut contents: &[Vec<u8>],
) -> Result<ClientConfig, String> {
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let ca = match (authorities, contents) {
        (Authorities::File(_), [ca, rest @ ..]) => {
            contents = rest;
            &ca[..]
        }
        _ => &[],
    };
    let builder = match trusted(authorities, ca)? {
        None => builder.dangerous().with_custom_certificate_verifier(Arc::new(NothingChecked(provider))),
        Some(roots) => builder.with_root_certificates(roots),
    };
    let (Some(own), [cert, key]) = (own, contents) else { return Ok(builder.with_no_client_auth()) };
    let built = builder.with_client_auth_cert(certificates(cert, &own.cert)?, private_key(key, &own.key)?);
    built.map_err(|error| format!("{} and {} cannot be used: {error}", own.cert.display(), own.key.display()))
}

/// Who signs the certificates that are accepted; `None`: anybody. `ca` is what their file holds, if they have one.
pub(super) fn trusted(authorities: &Authorities, ca: &[u8]) -> Result<Option<RootCertStore>, String> {
    Ok(Some(match authorities {
        Authorities::Anybody => return Ok(None),
        Authorities::System { setting } => system(setting)?,
        Authorities::File(path) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(ca, path)? {
                roots.add(certificate).map_err(|error| format!("{}: {error}", path.display()))?;
            }
            roots
        }
    }))
}

/// The authorities that this system trusts.
fn system(setting: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(format!("this system has no authorities; name one by {setting}")),
        false => Ok(roots),
    }
}

/// Accepts every certificate, for those who asked for it.
#[derive(Debug)]
pub(super) struct NothingChecked(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for NothingChecked {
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

//! Parsing of PEM certificate and key files.

use std::path::Path;

use annulus_core::certificate_advice::explain;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Returns all certificates in a file. Fails if there is none.
pub(super) fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err(format!("{}: no PEM certificate found", path.display())),
        Ok(found) => Ok(found),
        Err(Error::MissingSectionEnd { .. }) => {
            Err(format!("{} ends in the middle of a certificate: the file is incomplete", path.display()))
        }
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

/// Returns the private key in a file. The parser's error is discarded so that key material never appears in a message.
pub(super) fn private_key(pem: &[u8], path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = String::from_utf8_lossy(pem);
    let is_encrypted = text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| match is_encrypted {
        true => format!("{}: the private key is encrypted; decrypt it with `openssl pkey`", path.display()),
        false => format!("{}: no PEM private key found", path.display()),
    })
}

/// Explains why rustls rejected a certificate and its key.
pub(super) fn unusable(cert: &Path, key: &Path, error: &tokio_rustls::rustls::Error) -> String {
    format!("the certificate {} and its key {} cannot be used: {}", cert.display(), key.display(), explain(error))
}

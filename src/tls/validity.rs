//! Reads the validity periods of certificates.

use std::time::Duration;

use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, Error, RootCertStore};

use super::reload::Span;

/// Returns the validity period of the certificate in `chain` that expires first.
pub(super) fn first_to_expire(chain: &[CertificateDer<'_>]) -> Option<Span> {
    chain.iter().filter_map(span).min_by_key(|span| span.until)
}

/// Returns a certificate's validity period, extracted from rustls's errors.
///
/// rustls checks the period first, and its error includes the bound that was violated. Verifying the certificate at the
/// earliest and at the latest possible time therefore reveals both bounds.
pub(super) fn span(certificate: &CertificateDer<'_>) -> Option<Span> {
    let certificate = ParsedCertificate::try_from(certificate).ok()?;
    let at = |seconds| {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        verify_server_cert_signed_by_trust_anchor(&certificate, &RootCertStore::empty(), &[], now, &[])
    };
    let since_epoch = |time: UnixTime| Duration::from_secs(time.as_secs());
    let from = match at(0) {
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => {
            since_epoch(not_before)
        }
        _ => Duration::ZERO,
    };
    match at(u64::MAX) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(Span { from, until: since_epoch(not_after) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio_rustls::rustls::pki_types::pem::PemObject as _;

    use super::*;

    /// A CA certificate valid from 2020-01-01 to 2050-01-01.
    const AUTHORITY: &str = include_str!("authority.pem");

    #[test]
    fn the_validity_period_is_read_from_the_certificate() {
        let certificate = CertificateDer::from_pem_slice(AUTHORITY.as_bytes()).unwrap();
        let wanted = Span { from: Duration::from_secs(1_577_836_800), until: Duration::from_secs(2_524_608_000) };
        assert_eq!(span(&certificate), Some(wanted));
        assert_eq!(span(&CertificateDer::from_slice(b"no certificate")), None);
    }
}

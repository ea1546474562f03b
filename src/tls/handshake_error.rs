//! TLS handshake failures, classified by the fix that the operator must apply.

use std::io;

use annulus_core::certificate_advice::explain;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Why a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The peer's certificate was rejected.
    Certificate(BadCertificate),
    /// The peer presented no certificate, although one is required.
    NoCertificate,
    /// The peer rejected the handshake, most likely because of the local certificate.
    Refused(AlertDescription),
    /// The peer does not use TLS.
    NoTls,
    /// The two sides share no TLS version or cipher suite.
    Incompatible(String),
    /// Any other TLS error, with the message from rustls.
    Other(String),
}

/// Why a certificate was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BadCertificate {
    /// It is not signed by a trusted CA.
    Untrusted,
    /// Its issuer has the name of a trusted CA but a different key, as happens when a CA is regenerated.
    WrongIssuerKey,
    /// It is not valid for the expected name. Holds the names in the certificate, if known.
    NameMismatch(Vec<String>),
    /// It has expired or is not yet valid.
    OutsideValidity(String),
    /// Any other reason.
    Other(String),
}

impl Fault {
    /// Advice for a failed handshake in which the peer gave no reason. A peer cannot present a certificate whose key is
    /// of a type that this node does not offer.
    pub(crate) const KEY_TYPES: &'static str =
        "check that its certificate has a P-256, P-384, Ed25519 or RSA key, because P-521 is not supported";

    /// Classifies a TLS error. Returns `None` for other I/O errors.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Error>().map(Self::from)
    }
}

impl From<&Error> for Fault {
    fn from(error: &Error) -> Self {
        match error {
            Error::InvalidCertificate(_) => Self::Certificate(error.into()),
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::AlertReceived(
                alert @ (AlertDescription::CertificateRequired
                | AlertDescription::BadCertificate
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::AccessDenied
                | AlertDescription::DecryptError
                | AlertDescription::HandshakeFailure),
            ) => Self::Refused(*alert),
            Error::AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::InsufficientSecurity)
            | Error::PeerIncompatible(_) => Self::Incompatible(error.to_string()),
            Error::InvalidMessage(_) => Self::NoTls,
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<&Error> for BadCertificate {
    fn from(error: &Error) -> Self {
        let Error::InvalidCertificate(why) = error else { return Self::Other(error.to_string()) };
        match why {
            CertificateError::UnknownIssuer => Self::Untrusted,
            CertificateError::BadSignature => Self::WrongIssuerKey,
            CertificateError::NotValidForName => Self::NameMismatch(Vec::new()),
            CertificateError::NotValidForNameContext { presented, .. } => Self::NameMismatch(presented.clone()),
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => Self::OutsideValidity(error.to_string()),
            _ => Self::Other(explain(error)),
        }
    }
}

impl BadCertificate {
    /// Describes the fault as a phrase that follows "the certificate", such as "is not signed by …". `authorities`
    /// describes the trusted CAs, and `name` is the expected name.
    pub(crate) fn explain(&self, authorities: &str, name: &str) -> String {
        match self {
            Self::Untrusted => format!("is not signed by {authorities}"),
            Self::WrongIssuerKey => {
                format!(
                    "is not signed by {authorities}: the CA that signed it has the same name as a trusted CA, but a \
                     different key"
                )
            }
            Self::NameMismatch(names) if names.is_empty() => format!("is not valid for {name}"),
            Self::NameMismatch(names) => format!("is not valid for {name}, only for {}", names.join(", ")),
            Self::OutsideValidity(error) => {
                format!("is not valid now: renew it, or correct this machine's clock ({error})")
            }
            Self::Other(error) => format!("cannot be accepted: {error}"),
        }
    }
}

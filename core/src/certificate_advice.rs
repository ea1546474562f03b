//! Plain explanations of certificates that Go and OpenSSL accept, but rustls does not.

/// Pairs of a substring of a rustls error and its explanation. rustls exposes most of these causes only as text.
const KNOWN: [(&str, &str); 6] = [
    (
        "CaUsedAsEndEntity",
        "it is a CA certificate (basicConstraints CA:TRUE), which `openssl req -x509` creates by default. Issue a \
         separate certificate with CA:FALSE, and sign it with the CA",
    ),
    (
        "UnsupportedCertVersion",
        "it is an X.509 version 1 certificate, which `openssl x509 -req` may create if it is given no extensions. \
         Issue a version 3 certificate with a subjectAltName",
    ),
    (
        "UnsupportedSignatureAlgorithm",
        "it is signed with an unsupported algorithm, such as ECDSA with P-521 or SHA-512, or RSA with SHA-1. Use a CA \
         with a P-256, P-384, Ed25519 or RSA key, and sign with SHA-256 or SHA-384",
    ),
    (
        "failed to parse private key",
        "the private key is damaged or of an unsupported type, such as P-521 or RSA with 1024 bits. Issue a \
         certificate for a P-256, P-384, Ed25519 or RSA key (2048 to 4096 bits)",
    ),
    ("KeyMismatch", "the private key does not belong to the first certificate in the file. Install a matching pair"),
    ("UnsupportedCriticalExtension", "it has an unknown extension that is marked critical. Issue it without that mark"),
];

/// Returns the cause and remedy of a certificate error from rustls, or the error's own text if it is not a known one.
#[must_use]
pub fn explain(error: &dyn std::fmt::Display) -> String {
    let text = error.to_string();
    KNOWN.iter().find(|(part, _)| text.contains(part)).map_or(text, |(_, advice)| (*advice).to_owned())
}

//! The cryptography of all TLS connections.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the provider that is built on `ring`.
///
/// rustls deprecates it because it has no post-quantum key exchange. The alternative, `aws-lc-rs`, would add two CPU
/// minutes to every first build.
#[allow(deprecated, reason = "not in the older versions of rustls that we also accept")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

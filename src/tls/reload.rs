//! The interface through which a node monitors its certificate files. It does not depend on rustls.

use std::time::Duration;

/// The age at which a client replaces a TLS connection to another node, so that both certificates are verified again.
#[cfg(any(feature = "messages", feature = "routing"))]
pub(crate) const RENEWAL_AGE: Duration = Duration::from_secs(15 * 60);

/// A certificate's validity period, as time since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: Duration,
    pub(crate) until: Duration,
}

/// The validity periods of the certificates in use. `None` means that there is no such certificate, or that its period
/// cannot be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Validity {
    /// The local certificate or one of its intermediates, whichever expires first.
    pub(crate) own: Option<Span>,
    /// The CA in the CA file that expires last. For gossip, only the CAs that signed the local certificate count.
    pub(crate) authority: Option<Span>,
}

/// A TLS configuration that is loaded from files.
pub(crate) trait Reload: Send + Sync {
    /// Reloads the files and returns whether they changed. May block.
    ///
    /// # Errors
    /// Returns the reason if the files are unusable. The last valid configuration stays in use.
    fn renew(&self) -> Result<bool, String>;

    /// Returns the validity periods of the certificates in use.
    fn validity(&self) -> Validity;

    /// Discards cached sessions, so that every peer's certificate is verified at its next handshake.
    fn forget_sessions(&self) {}
}

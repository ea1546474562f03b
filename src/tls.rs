//! TLS configured from PEM files. Certificates, keys and certificate authorities (CAs) are reloaded without a restart.
//! If the new files are unusable, the error is reported and the last valid configuration stays in use.
//!
//! | file | contents |
//! |---|---|
//! | `files.rs` | a value that is built from files and rebuilt when they change |
//! | `pem.rs` | PEM parsing |
//! | `provider.rs` | the choice of cryptography |
//! | `reload.rs` | the interface for monitoring the files; the only part that is built without TLS |
//! | `validity.rs` | validity periods of certificates |
//! | `connector.rs` | TLS client |
//! | `acceptor.rs` | TLS server |
//! | `members.rs` | mutual TLS between cluster members |
//! | `handshake_error.rs` | classification of handshake failures |

#![cfg_attr(
    not(all(feature = "consul-tls", feature = "etcd-tls")),
    allow(dead_code, unused_imports, reason = "mostly used by the clients of the stores")
)]

#[cfg(feature = "https")]
mod acceptor;
#[cfg(feature = "_tls")]
mod connector;
#[cfg(feature = "_tls")]
mod files;
#[cfg(feature = "_tls")]
mod handshake_error;
#[cfg(feature = "tls")]
mod members;
#[cfg(feature = "_tls")]
mod pem;
#[cfg(feature = "_tls")]
pub(crate) mod provider;
mod reload;
#[cfg(feature = "_tls")]
mod validity;

#[cfg(feature = "https")]
pub(crate) use self::acceptor::Acceptor;
#[cfg(feature = "_tls")]
pub(crate) use self::connector::Connector;
#[cfg(feature = "_tls")]
pub use self::connector::{Authorities, OwnCertificate};
#[cfg(feature = "_tls")]
pub(crate) use self::handshake_error::{BadCertificate, Fault};
#[cfg(feature = "tls")]
pub(crate) use self::members::{MemberTls, MemberTlsOptions};
#[cfg(any(feature = "messages", feature = "routing"))]
pub(crate) use self::reload::RENEWAL_AGE;
pub(crate) use self::reload::{Reload, Span};

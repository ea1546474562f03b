//! TLS configured from PEM files. Certificates, keys and certificate authorities (CAs) are reloaded without a restart.
//! If the new files are unusable, the error is reported and the last valid configuration stays in use.
//!
//! | file | contents |
//! |---|---|
//! | `files.rs` | a value that is built from files and rebuilt when they change |
//! | `pem.rs` | PEM parsing |
//! | `connector.rs` | TLS client |
//! | `acceptor.rs` | TLS server |
//! | `members.rs` | mutual TLS between cluster members |
//! | `fault.rs` | classification of handshake failures |

#![cfg_attr(not(feature = "consul-tls"), allow(dead_code, unused_imports, reason = "mostly used by the Consul client"))]

#[cfg(feature = "https")]
mod acceptor;
mod connector;
mod fault;
mod files;
#[cfg(feature = "tls")]
mod members;
mod pem;

#[cfg(feature = "https")]
pub(crate) use self::acceptor::Acceptor;
pub(crate) use self::connector::{Authorities, Connector, OwnCertificate};
pub(crate) use self::fault::{BadCertificate, Fault};
#[cfg(feature = "tls")]
pub(crate) use self::members::{MemberTls, MemberTlsOptions, Span};

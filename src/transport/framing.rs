//! Framing of packets and streams for a TCP-only transport.
//!
//! The transport module is protocol-agnostic, so the caller gives [`TcpTransport`](super::TcpTransport) a [`Framing`]
//! that marks each connection as a packet or a stream and encodes packets. Annulus uses dskit's framing. This module's
//! tests define their own.

use std::net::SocketAddr;

use bytes::Bytes;

/// The type of a connection, as given by its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// One packet, which ends when the connection closes.
    Packet,
    /// A stream, made of everything after the first byte.
    Stream,
    /// The first byte is not recognized.
    Unknown,
}

/// A packet extracted from its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unframed {
    /// The address that the sender advertises. Like the source address of a datagram, it is not authenticated.
    pub from: SocketAddr,
    /// The packet without its framing.
    pub packet: Bytes,
}

/// Why a packet could not be extracted from its connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FramingError {
    /// The packet does not match the sender's digest. It is dropped so that a partial packet is never processed.
    #[error("the packet does not match its digest")]
    Damaged,
    /// Any other framing error, with a description.
    #[error("{0}")]
    Malformed(String),
}

/// Defines how packets and streams are encoded on TCP connections.
pub trait Framing: Send + Sync + 'static {
    /// Returns the type of a connection that starts with the byte `first`.
    fn carries(&self, first: u8) -> Carries;

    /// Returns the first byte of a stream connection.
    fn stream_byte(&self) -> u8;

    /// Returns the maximum framed length of a packet of `packet` bytes.
    fn frame_len(&self, packet: usize) -> usize;

    /// Returns the complete contents of a connection that carries `packet`. `from` is the local advertised address.
    fn frame(&self, from: SocketAddr, packet: &[u8]) -> Vec<u8>;

    /// Extracts the packet from the complete contents of a connection.
    ///
    /// # Errors
    /// Returns a [`FramingError`] if the frame is invalid. The transport drops and counts the packet.
    fn unframe(&self, connection: Bytes) -> Result<Unframed, FramingError>;
}

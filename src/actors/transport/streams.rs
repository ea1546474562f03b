//! Reading and writing one message of the stream protocol.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_core::swim::{ContactError, ContactErrorKind};
use annulus_core::wire::{Label, PacketOptions, ProcessTag, StreamDecoder, StreamMessage, StreamSide, WireError};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::transport::BytePermit;
use crate::transport::io::{ReadError, ReadLimits, feed_until};
use crate::transport::secure::Refusal;

/// Why a stream exchange failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("refused: {0}")]
    Wire(#[from] WireError),
    #[error(transparent)]
    Read(#[from] ReadError<WireError>),
    #[error("the stream ended without a message")]
    NoMessage,
    #[error("the stream is meant for another process at this address")]
    ForAnotherProcess,
    #[error("too many members watch this node")]
    TooManyWatches,
}

impl StreamError {
    /// Returns the reason as a metric label value.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Io(_) | Self::Read(ReadError::Io(_)) => "io",
            Self::Wire(error) | Self::Read(ReadError::Refused(error)) => error.reason(),
            Self::Read(ReadError::Silent) => "silent",
            Self::Read(ReadError::TooSlow { .. }) => "too_slow",
            Self::Read(ReadError::Deadline { .. }) => "deadline",
            Self::Read(ReadError::TooLarge { .. }) => "too_large",
            Self::Read(ReadError::Overloaded) => "overloaded",
            Self::Read(ReadError::Closed { .. }) | Self::NoMessage => "no_message",
            Self::ForAnotherProcess => "for_another_process",
            Self::TooManyWatches => "too_many_watches",
        }
    }

    /// Converts the error to the form reported for an outbound contact.
    pub(crate) fn contact(&self) -> ContactError {
        let kind = match self {
            Self::Io(error) | Self::Read(ReadError::Io(error)) if Refusal::is_silent_close(error) => {
                ContactErrorKind::TlsClosed
            }
            Self::Io(error) | Self::Read(ReadError::Io(error)) if Refusal::is(error) => ContactErrorKind::Tls,
            Self::Io(error) | Self::Read(ReadError::Io(error)) => match error.kind() {
                ErrorKind::ConnectionRefused => ContactErrorKind::Refused,
                ErrorKind::TimedOut => ContactErrorKind::Timeout,
                // The peer closed the connection without reading the request.
                ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe => {
                    return ContactError::closed();
                }
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown => {
                    ContactErrorKind::Unreachable
                }
                _ => ContactErrorKind::Other,
            },
            Self::Wire(error) | Self::Read(ReadError::Refused(error)) => error.into(),
            Self::Read(ReadError::Closed { received: 0 }) => return ContactError::closed(),
            Self::Read(ReadError::Silent | ReadError::TooSlow { .. } | ReadError::Deadline { .. }) => {
                ContactErrorKind::Timeout
            }
            Self::Read(ReadError::Closed { .. } | ReadError::TooLarge { .. }) | Self::NoMessage => {
                ContactErrorKind::Unreadable
            }
            Self::Read(ReadError::Overloaded) | Self::ForAnotherProcess | Self::TooManyWatches => {
                ContactErrorKind::Other
            }
        };
        ContactError::new(kind, self.to_string())
    }

    /// Returns the decoding error, if that was the cause.
    pub(crate) fn wire(&self) -> Option<&WireError> {
        match self {
            Self::Wire(error) | Self::Read(ReadError::Refused(error)) => Some(error),
            _ => None,
        }
    }
}

/// A message that was read from a stream.
#[derive(Debug)]
pub(crate) struct Received {
    /// The tag of the process that the message is meant for.
    pub(crate) tag: Option<ProcessTag>,
    pub(crate) label: Label,
    pub(crate) message: StreamMessage,
}

/// A failure to read a message from a stream.
#[derive(Debug)]
pub(crate) struct ReadFailure {
    pub(crate) error: StreamError,
    /// The stream's label, if this node accepts it.
    pub(crate) label: Option<Label>,
    /// The first byte of the stream, if any arrived.
    pub(crate) first_byte: Option<u8>,
}

impl ReadFailure {
    /// Returns the label and error text to send back, if the peer belongs to this cluster and its data was invalid.
    pub(crate) fn error_reply(&self) -> Option<(&Label, String)> {
        Some((self.label.as_ref()?, self.error.wire()?.to_string()))
    }
}

/// Counters for inbound streams.
#[derive(Debug, Default)]
pub(crate) struct StreamCounts {
    active: AtomicU64,
    refused: Mutex<BTreeMap<&'static str, u64>>,
}

impl StreamCounts {
    /// Counts a stream as active until the returned guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> impl Drop + use<> {
        self.active.fetch_add(1, Ordering::Relaxed);
        Active(self.clone())
    }

    pub(crate) fn refuse(&self, reason: &'static str) {
        *self.refused.lock().entry(reason).or_default() += 1;
    }

    /// Returns the number of streams being served.
    pub(crate) fn active(&self) -> u64 {
        self.active.load(Ordering::Relaxed)
    }

    /// Returns the counts of rejected streams, by reason.
    pub(crate) fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.refused.lock().clone()
    }
}

struct Active(Arc<StreamCounts>);

impl Drop for Active {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Reads one message. Memory use grows as data arrives, bounded by the decoder's limits and by the
/// budget that all streams share. Keep the permit for as long as the message is alive.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    options: &PacketOptions,
    side: StreamSide,
    limits: &ReadLimits,
    permit: &mut BytePermit,
) -> Result<Received, ReadFailure> {
    let mut decoder = StreamDecoder::new(options, side);
    let mut message = None;
    let mut first_byte = None;
    let fed = feed_until(stream, limits, permit, |piece| {
        first_byte = first_byte.or_else(|| piece.first().copied());
        decoder.feed(piece)?;
        message = decoder.poll()?;
        Ok(message.is_some())
    });
    let fed = fed.await;
    let label = decoder.is_admitted().then(|| decoder.label().clone());
    let error = match (fed, message) {
        // Decompression happens in one step, so its memory can be charged to the budget only afterwards. Only one
        // stream at a time can exceed the budget this way.
        (Ok(_), _) if !permit.try_grow(decoder.decompressed()) => ReadError::Overloaded.into(),
        (Ok(_), Some(message)) => return Ok(Received { tag: decoder.tag(), label: decoder.label().clone(), message }),
        // The peer closed the stream in the middle of a message. Use the decoder's error, which says what was missing.
        (Err(ReadError::Closed { received }), _) if received > 0 => {
            decoder.finish().map_or_else(StreamError::from, |()| StreamError::NoMessage)
        }
        (Ok(_), None) => StreamError::NoMessage,
        (Err(error), _) => error.into(),
    };
    Err(ReadFailure { error, label, first_byte })
}

/// Writes all bytes. The write side stays open, because peers respond on the same stream.
pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &Bytes) -> Result<(), StreamError> {
    stream.write_all(bytes).await?;
    stream.flush().await?;
    Ok(())
}

/// Waits for the peer to close the connection, which it does after reading everything. Returns the data that arrived
/// until then, up to a limit.
///
/// If this side closed first while it had unread input, its own data still in transit would be discarded. With TLS 1.3
/// there is always unread input after the handshake.
///
/// The side that closes first also keeps the connection in `TIME_WAIT`. On this side, that would occupy a local port.
pub(crate) async fn wait_for_close(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    const MAX_RESPONSE: u64 = 4096;
    let mut response = Vec::new();
    let _ = stream.take(MAX_RESPONSE).read_to_end(&mut response).await;
    response
}

//! Stream reads and writes with limits on time and memory.
//!
//! An untrusted peer can open a stream and then send nothing, send one byte at a time, or never stop sending.
//! [`read_until`] guards against all three while it reads until the caller has a complete message. [`feed_until`] does
//! the same for callers with an incremental decoder.

use std::io;
use std::ops::Deref;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::limits::budget::{ByteBudget, BytePermit};

/// Minimum growth of the read buffer, in bytes. Larger buffers double.
const MIN_BUFFER_GROWTH: usize = 4096;
/// Initial chunk size of [`feed_until`]. It doubles, up to `MAX_FEED_SIZE`, while reads fill the chunk. It starts small
/// because most exchanges are short and a node may run a hundred at once.
const INITIAL_FEED_SIZE: usize = 2 * 1024;
const MAX_FEED_SIZE: usize = 16 * 1024;

/// Time and size limits for reading one side of an exchange.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// The deadline for the whole exchange.
    pub deadline: Instant,
    /// Maximum number of bytes to read.
    pub max_bytes: usize,
    /// How long to wait for the first byte. Default 2 s.
    pub first_byte: Duration,
    /// Minimum average rate after `first_byte` has elapsed, in bytes per second. 0 allows any rate. Default 64 KiB/s.
    pub min_rate: u32,
}

impl ReadLimits {
    /// Creates limits with the default timeouts: 2 s for the first byte, then at least 64 KiB/s.
    #[must_use]
    pub fn new(deadline: Instant, max_bytes: usize) -> Self {
        Self { deadline, max_bytes, first_byte: Duration::from_secs(2), min_rate: 64 * 1024 }
    }

    /// Returns the deadline for the next byte, given that `received` bytes have arrived since `start`.
    ///
    /// The allowance is the first-byte timeout plus the time that `received` bytes would take at the minimum rate, so
    /// one rule enforces both limits.
    fn next_byte_deadline(&self, start: Instant, received: usize) -> Instant {
        let patience = if received > 0 && self.min_rate == 0 {
            None
        } else {
            let earned = Duration::from_secs_f64(received as f64 / f64::from(self.min_rate.max(1)));
            self.first_byte.checked_add(earned)
        };
        let by = patience.and_then(|patience| start.checked_add(patience));
        by.map_or(self.deadline, |by| by.min(self.deadline))
    }
}

/// Why a read failed. The bytes read so far are discarded, and the stream cannot be used further.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError<E> {
    /// The first byte did not arrive in time.
    #[error("timed out waiting for the peer's first byte")]
    Silent,
    /// The peer sent more slowly than the minimum rate.
    #[error("the peer is sending too slowly: {received} bytes received")]
    TooSlow {
        /// Bytes received before the error.
        received: usize,
    },
    /// The deadline of the whole exchange passed.
    #[error("the exchange timed out after {received} bytes were received")]
    Deadline {
        /// Bytes received before the error.
        received: usize,
    },
    /// The size limit was reached before the message was complete.
    #[error("the peer sent more than the limit of {max} bytes")]
    TooLarge {
        /// The limit, in bytes.
        max: usize,
    },
    /// The [`ByteBudget`] shared by all streams is exhausted. This stream is not necessarily the cause.
    #[error("too many bytes are being received at the same time; the memory budget for incoming streams is used up")]
    Overloaded,
    /// The peer closed the stream before the message was complete.
    #[error("the stream ended after {received} bytes")]
    Closed {
        /// Bytes received before the stream closed. May be 0.
        received: usize,
    },
    /// An I/O error occurred.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The caller's `step` function rejected the data.
    #[error("{0}")]
    Refused(E),
}

/// Bytes that were read. They count against their [`ByteBudget`] until this is dropped.
#[derive(Debug)]
pub struct Received {
    bytes: Bytes,
    _permit: BytePermit,
}

impl Received {
    /// Returns a handle to the bytes. The handle may outlive `self`, and then no longer counts against the budget.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }
}

impl Deref for Received {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Reads from `stream` until `step` reports a complete message.
///
/// After every read, `step` is called with all bytes received so far. It returns `Ok(true)` if they are sufficient,
/// `Ok(false)` if it needs more, or an error if they are invalid. The result includes any bytes that arrived after the
/// end of the message.
///
/// The buffer grows with the bytes actually received (at most twice as many, plus a small initial size), never with a
/// length declared in a header. Memory is reserved from `budget` before it is allocated.
///
/// Not cancel safe: dropping the future loses the bytes already read.
///
/// # Errors
/// See [`ReadError`].
pub async fn read_until<S, E>(
    stream: &mut S,
    limits: &ReadLimits,
    budget: &ByteBudget,
    mut step: impl FnMut(&[u8]) -> Result<bool, E>,
) -> Result<Received, ReadError<E>>
where
    S: AsyncRead + Unpin + ?Sized,
{
    let start = Instant::now();
    let mut buffer = BytesMut::new();
    let mut permit = budget.permit();
    loop {
        let received = buffer.len();
        let room = limits.max_bytes.saturating_sub(received);
        if room == 0 {
            return Err(ReadError::TooLarge { max: limits.max_bytes });
        }
        if buffer.capacity() == received {
            let more = received.max(MIN_BUFFER_GROWTH).min(room);
            if !permit.try_grow(more) {
                return Err(ReadError::Overloaded);
            }
            buffer.reserve(more);
        }
        read_some(stream, &mut buffer, limits, start, received).await?;
        if step(&buffer).map_err(ReadError::Refused)? {
            return Ok(Received { bytes: buffer.freeze(), _permit: permit });
        }
        // Yield occasionally, so that a stream that is always ready cannot starve other tasks.
        tokio::task::coop::consume_budget().await;
    }
}

/// Like [`read_until`], but passes only the new bytes to `step`, for a decoder that does its own buffering. Returns the
/// number of bytes read.
///
/// Every byte is added to `permit` before `step` sees it. Keep the permit for as long as the decoder and the message
/// are alive.
///
/// # Errors
/// See [`ReadError`].
pub async fn feed_until<S, E>(
    stream: &mut S,
    limits: &ReadLimits,
    permit: &mut BytePermit,
    mut step: impl FnMut(&[u8]) -> Result<bool, E>,
) -> Result<usize, ReadError<E>>
where
    S: AsyncRead + Unpin + ?Sized,
{
    let start = Instant::now();
    let mut piece = BytesMut::with_capacity(INITIAL_FEED_SIZE);
    let mut received = 0;
    loop {
        if received >= limits.max_bytes {
            return Err(ReadError::TooLarge { max: limits.max_bytes });
        }
        piece.clear();
        let more = read_some(stream, &mut piece, limits, start, received).await?;
        if !permit.try_grow(more) {
            return Err(ReadError::Overloaded);
        }
        received += more;
        if step(&piece).map_err(ReadError::Refused)? {
            return Ok(received);
        }
        if piece.len() == piece.capacity() && piece.len() < MAX_FEED_SIZE {
            piece = BytesMut::with_capacity(piece.len() * 2);
        }
        tokio::task::coop::consume_budget().await;
    }
}

/// Reads at least one byte into the buffer's spare capacity, within the limits.
async fn read_some<S, E>(
    stream: &mut S,
    buffer: &mut BytesMut,
    limits: &ReadLimits,
    start: Instant,
    received: usize,
) -> Result<usize, ReadError<E>>
where
    S: AsyncRead + Unpin + ?Sized,
{
    // Enforce the size limit even if the allocator rounded up the buffer's capacity.
    let room = limits.max_bytes.saturating_sub(received);
    let mut limited = (&mut *stream).take(room as u64);
    match timeout_at(limits.next_byte_deadline(start, received), limited.read_buf(buffer)).await {
        Err(_) if Instant::now() >= limits.deadline => Err(ReadError::Deadline { received }),
        Err(_) if received == 0 => Err(ReadError::Silent),
        Err(_) => Err(ReadError::TooSlow { received }),
        Ok(Err(error)) => Err(ReadError::Io(error)),
        Ok(Ok(0)) => Err(ReadError::Closed { received }),
        Ok(Ok(more)) => Ok(more),
    }
}

/// Writes all bytes and flushes the stream before `deadline`.
///
/// # Errors
/// Returns `TimedOut` at the deadline, or the stream's own error. Some bytes may have been written.
pub async fn write_all_deadline<S>(stream: &mut S, bytes: &[u8], deadline: Instant) -> io::Result<()>
where
    S: AsyncWrite + Unpin + ?Sized,
{
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    timeout_at(deadline, write).await.map_err(|_| timed_out("timed out writing to the peer"))?
}

/// Runs a connection attempt until `deadline`. Fails immediately if the deadline has already passed.
pub(super) async fn connect_by<T>(deadline: Instant, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || timed_out("timed out connecting to the peer");
    if Instant::now() >= deadline {
        return Err(late());
    }
    timeout_at(deadline, work).await.map_err(|_| late())?
}

fn timed_out(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, text)
}

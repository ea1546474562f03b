//! Reads and writes frames on a stream, many with each system call.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use annulus_core::sharding::frame::Frame;
use annulus_core::wire::Key;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::noise::Cipher;
use crate::tls::RENEWAL_AGE;
use crate::transport::Stream;

/// The time limit for connecting, for TLS and for the first exchange of frames together.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The age at which a server takes no more requests on a TLS connection. A current client has replaced it long before.
pub(crate) const MAX_TLS_AGE: Duration = RENEWAL_AGE.saturating_mul(2);

/// The interval of the client's pings, and the number of intervals without input after which a connection is closed.
const TICK: Duration = Duration::from_secs(5);
const SILENT_TICKS: u32 = 6;

/// The least free space for a read.
const READ_SIZE: usize = 16 << 10;

/// The capacity that an empty buffer keeps.
const KEPT_CAPACITY: usize = 128 << 10;

/// The most output that is encrypted ahead of the socket.
const ENCRYPTED_AHEAD: usize = 64 << 10;

/// The records of an encrypted connection.
struct Records {
    cipher: Cipher,
    /// The start of a record that has not arrived whole.
    input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
}

pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    records: Option<Records>,
    input: Vec<u8>,
    decoded: usize,
    output: Vec<u8>,
    written: usize,
    ticks: Interval,
    silent_ticks: u32,
}

impl Connection {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            stream,
            records: None,
            input: Vec::new(),
            decoded: 0,
            output: Vec::new(),
            written: 0,
            ticks,
            silent_ticks: 0,
        }
    }

    /// Encrypts all further frames. Input that followed the last decoded frame must be encrypted too.
    pub(super) fn encrypt(&mut self, mut cipher: Cipher) -> io::Result<()> {
        let mut input = self.input.split_off(self.decoded);
        cipher.decrypt(&mut input, &mut self.input)?;
        self.records = Some(Records { cipher, input, output: Vec::new(), written: 0 });
        Ok(())
    }

    /// Returns the gossip key that the peer has proven.
    pub(super) fn key(&self) -> Option<Key> {
        self.records.as_ref().map(|records| records.cipher.key.clone())
    }

    /// Returns the next frame if all of it has been read.
    pub(crate) fn next_frame(&mut self, max_payload: usize) -> io::Result<Option<Frame<'_>>> {
        let decoded = Frame::decode(&self.input[self.decoded..], max_payload).map_err(io::Error::other)?;
        let Some((frame, size)) = decoded else { return Ok(None) };
        self.decoded += size;
        Ok(Some(frame))
    }

    /// Reads more input. The end of the stream is an error.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.drain(..std::mem::take(&mut self.decoded));
        if self.input.is_empty() {
            self.input.shrink_to(KEPT_CAPACITY);
        }
        let known = self.input.len();
        let buffer = self.records.as_mut().map_or(&mut self.input, |records| &mut records.input);
        buffer.reserve(READ_SIZE);
        if ready!(pin!(self.stream.read_buf(buffer)).poll(cx))? == 0 {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection")));
        }
        if let Some(records) = &mut self.records {
            records.cipher.decrypt(&mut records.input, &mut self.input)?;
        }
        // Part of a record proves nothing, so it does not keep the connection open.
        if self.input.len() > known {
            self.silent_ticks = 0;
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for the next frame, and passes it to `read`.
    pub(crate) async fn receive<T>(&mut self, max_payload: usize, read: impl FnOnce(Frame<'_>) -> T) -> io::Result<T> {
        loop {
            if let Some(frame) = self.next_frame(max_payload)? {
                return Ok(read(frame));
            }
            poll_fn(|cx| self.poll_read(cx)).await?;
        }
    }

    pub(crate) fn queue(&mut self, frame: Frame<'_>) {
        frame.encode(&mut self.output);
    }

    /// Writes the queued frames, and then those that `refill` puts into the emptied buffer, until it adds none.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut refill: impl FnMut(&Context<'_>, &mut Vec<u8>),
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_write_output(cx))?;
            self.written = 0;
            self.output.clear();
            self.output.shrink_to(KEPT_CAPACITY);
            refill(cx, &mut self.output);
            if self.output.is_empty() {
                return Pin::new(&mut self.stream).poll_flush(cx);
            }
        }
    }

    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(records) = &mut self.records else {
            return poll_write_all(&mut self.stream, cx, &self.output, &mut self.written);
        };
        loop {
            ready!(poll_write_all(&mut self.stream, cx, &records.output, &mut records.written))?;
            records.written = 0;
            records.output.clear();
            let Some(batch) = self.output[self.written..].chunks(ENCRYPTED_AHEAD).next() else {
                return Poll::Ready(Ok(()));
            };
            records.cipher.encrypt(batch, &mut records.output)?;
            self.written += batch.len();
        }
    }

    pub(crate) async fn send(&mut self, frame: Frame<'_>) -> io::Result<()> {
        self.queue(frame);
        poll_fn(|cx| self.poll_write(cx, |_, _| ())).await
    }

    /// Returns `true` if nothing has arrived for a whole interval after a ping.
    pub(crate) const fn has_missed_ping(&self) -> bool {
        self.silent_ticks > 1
    }

    /// Returns `true` once in each interval, and an error if the peer has been silent for too long.
    pub(crate) fn has_ticked(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let before = self.silent_ticks;
        while self.ticks.poll_tick(cx).is_ready() {
            self.silent_ticks += 1;
        }
        if self.silent_ticks > SILENT_TICKS {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not respond"));
        }
        Ok(self.silent_ticks > before)
    }
}

/// Writes the bytes from `written` on, and advances it.
fn poll_write_all(
    stream: &mut Box<dyn Stream>,
    cx: &mut Context<'_>,
    bytes: &[u8],
    written: &mut usize,
) -> Poll<io::Result<()>> {
    while *written < bytes.len() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, &bytes[*written..]))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            count => *written += count,
        }
    }
    Poll::Ready(Ok(()))
}

pub(super) fn unexpected_frame() -> io::Error {
    io::Error::other("received an unexpected frame")
}

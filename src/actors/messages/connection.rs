//! Reads and writes frames on a stream, many with each system call.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use annulus_core::sharding::Endpoint;
use annulus_core::sharding::frame::Frame;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::sockets::Sockets;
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

pub(crate) struct Connection {
    stream: Box<dyn Stream>,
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
        Self { stream, input: Vec::new(), decoded: 0, output: Vec::new(), written: 0, ticks, silent_ticks: 0 }
    }

    /// Connects to a peer's message port and sends the greeting. The next frame is the peer's response.
    pub(crate) async fn open(sockets: &Sockets, endpoint: &Endpoint, deadline: Instant) -> io::Result<Self> {
        let mut connection = Self::new(sockets.connect(endpoint, deadline).await?);
        connection.send(Frame::Hello(endpoint.incarnation, sockets.label())).await?;
        Ok(connection)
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
        self.input.reserve(READ_SIZE);
        if ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))? == 0 {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection")));
        }
        self.silent_ticks = 0;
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
            while self.written < self.output.len() {
                match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[self.written..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.written += count,
                }
            }
            self.written = 0;
            self.output.clear();
            self.output.shrink_to(KEPT_CAPACITY);
            refill(cx, &mut self.output);
            if self.output.is_empty() {
                return Pin::new(&mut self.stream).poll_flush(cx);
            }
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

pub(crate) fn unexpected_frame() -> io::Error {
    io::Error::other("received an unexpected frame")
}

//! The streams of the in-memory network.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::Hub;

/// Bytes that a stream buffers in each direction before writes wait.
const STREAM_BUFFER: usize = 64 * 1024;

/// One end of a stream. While the two addresses cannot reach each other, neither data nor EOF is delivered.
#[derive(Debug)]
pub(crate) struct MemoryStream {
    pipe: DuplexStream,
    hub: Arc<Mutex<Hub>>,
    local: SocketAddr,
    remote: SocketAddr,
    /// The link's delay as of the last read or write. It is cached because `drop` needs it and may run while the hub is
    /// locked.
    delay: Duration,
    incoming: Arc<Mutex<Transit>>,
    outgoing: Arc<Mutex<Transit>>,
    arrival: Option<Pin<Box<Sleep>>>,
    idle: Option<IdleTimer>,
}

/// A proxy's timer for a stream without traffic.
#[derive(Debug)]
struct IdleTimer {
    timeout: Duration,
    expiry: Pin<Box<Sleep>>,
}

/// The numbers of bytes written and read in one direction of a stream, and the delays that still apply to them.
#[derive(Debug, Default)]
struct Transit {
    written: u64,
    read: u64,
    /// Pairs of a stream offset and a time. The reader may not read past the offset before that time.
    holds: VecDeque<(u64, Instant)>,
}

impl Transit {
    /// Makes all data written from now on, and EOF, unreadable until `delay` has passed.
    fn hold(&mut self, delay: Duration) {
        if !delay.is_zero() {
            self.holds.push_back((self.written, Instant::now() + delay));
        }
    }
}

/// The outgoing bandwidth that the streams of one address share.
#[derive(Debug, Default)]
pub(super) struct Uplink {
    /// 0 means unlimited.
    pub(super) bytes_per_second: u64,
    busy_until: Option<Instant>,
}

impl Uplink {
    /// Queues bytes, and returns the time until they are sent.
    fn send(&mut self, bytes: usize) -> Duration {
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second) else {
            return Duration::ZERO;
        };
        // Timers round up to a millisecond, which must not count as idle time.
        let now = Instant::now();
        let start = self.busy_until.filter(|until| now <= *until + Duration::from_millis(1)).unwrap_or(now);
        self.busy_until.insert(start + Duration::from_nanos(nanos)).saturating_duration_since(now)
    }
}

impl MemoryStream {
    /// Returns the ends at `from` and at `to` of a new stream.
    pub(super) fn pair(hub: &Arc<Mutex<Hub>>, from: SocketAddr, to: SocketAddr) -> (Self, Self) {
        let delay = hub.lock().delay(from, to);
        let (near, far) = tokio::io::duplex(STREAM_BUFFER);
        let (there, back) = <(Arc<Mutex<Transit>>, Arc<Mutex<Transit>>)>::default();
        let end = |pipe, local, remote, incoming, outgoing| {
            let hub = hub.clone();
            Self { pipe, hub, local, remote, delay, incoming, outgoing, arrival: None, idle: None }
        };
        (end(near, from, to, back.clone(), there.clone()), end(far, to, from, there, back))
    }

    /// Makes reads return EOF once the stream has had no traffic for `timeout`.
    pub(super) fn close_when_idle(&mut self, timeout: Duration) {
        self.idle = Some(IdleTimer { timeout, expiry: Box::pin(tokio::time::sleep(timeout)) });
    }

    fn restart_idle_timer(&mut self) {
        if let Some(IdleTimer { timeout, expiry }) = &mut self.idle {
            expiry.as_mut().reset(Instant::now() + *timeout);
        }
    }

    fn poll_link(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut hub = self.hub.lock();
        if hub.rejects(self.local, self.remote) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        self.delay = hub.delay(self.local, self.remote);
        hub.poll_link(self.local, self.remote, cx).map(Ok)
    }

    /// Reads the data whose delay has passed.
    fn poll_arrived(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut transit = self.incoming.lock();
        while let Some((_, due)) = transit.holds.front().copied().filter(|(offset, _)| *offset <= transit.read) {
            if due > Instant::now() {
                ready!(self.arrival.insert(Box::pin(tokio::time::sleep_until(due))).as_mut().poll(cx));
            }
            transit.holds.pop_front();
        }
        let before = buf.filled().len();
        match transit.holds.front() {
            None => ready!(Pin::new(&mut self.pipe).poll_read(cx, buf))?,
            Some((offset, _)) => {
                let limit = usize::try_from(offset - transit.read).unwrap_or(usize::MAX).min(buf.remaining());
                let mut part = ReadBuf::new(buf.initialize_unfilled_to(limit));
                ready!(Pin::new(&mut self.pipe).poll_read(cx, &mut part))?;
                let count = part.filled().len();
                buf.advance(count);
            }
        }
        transit.read += (buf.filled().len() - before) as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_link(cx))?;
        let read = this.poll_arrived(cx, buf);
        if read.is_ready() {
            this.restart_idle_timer();
            return read;
        }
        this.idle.as_mut().map_or(Poll::Pending, |idle| idle.expiry.as_mut().poll(cx).map(Ok))
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_link(cx))?;
        this.restart_idle_timer();
        let mut hub = this.hub.lock();
        let mut transit = this.outgoing.lock();
        let count = ready!(Pin::new(&mut this.pipe).poll_write(cx, bytes))?;
        hub.stream_bytes += count as u64;
        let queued = hub.uplinks.get_mut(&this.local).map(|uplink| uplink.send(count));
        transit.hold(this.delay + queued.unwrap_or_default());
        transit.written += count as u64;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.lock().hold(self.delay);
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        self.outgoing.lock().hold(self.delay);
    }
}

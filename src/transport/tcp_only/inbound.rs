//! Accepts inbound connections and reads them within fixed time and size limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::counters::Counted;
use super::{Shared, Stream};
use crate::task;
use crate::transport::counters::add;
use crate::transport::framing::{Carries, FramingError, Unframed};
use crate::transport::io::{ReadError, ReadLimits, feed_until};
use crate::transport::limits::accepted::Accepted;
use crate::transport::limits::budget::StreamRefused;
use crate::transport::tcp::is_peer_error;
use crate::transport::{InboundPacket, RETRY};

/// Timeout for the first byte of a connection.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sets the `ended` signal when the accept task ends for any reason.
struct Ended(Arc<Shared>);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.ended.close();
    }
}

/// Accepts connections until the transport is closed. A panic loses only the connection being handled.
pub(super) async fn accept_loop(shared: Arc<Shared>) {
    let ended = Ended(shared);
    restart_on_panic(|| accept(ended.0.clone())).await;
}

/// Runs `work`, restarting it with backoff whenever it panics.
async fn restart_on_panic<F: Future<Output = ()> + Send + 'static>(mut work: impl FnMut() -> F) {
    let mut backoff = RETRY;
    while let Err(error) = task::spawn(work()).await
        && error.is_panic()
    {
        tracing::error!(%error, "the task that accepts gossip connections panicked; restarting it");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Accepts connections until the transport is closed. The listeners are locked only while they are polled, so closing
/// the transport closes them immediately.
async fn accept(shared: Arc<Shared>) {
    let shared = &shared;
    let accepting = async {
        let mut backoff = RETRY;
        loop {
            let accepted = std::future::poll_fn(|cx| {
                let listeners = shared.listeners();
                let Some(listeners) = &*listeners else { return Poll::Ready(None) };
                let accepted = ready!(listeners.poll_accept(cx));
                let admit = |stream: TcpStream, from: SocketAddr| match &shared.allowed {
                    Some(allowed) if !allowed.admits_stream(from, &shared.counters) => None,
                    _ => listeners.admit(stream, from, &shared.counters),
                };
                Poll::Ready(Some(accepted.map(|(stream, from)| (admit(stream, from), from))))
            });
            match accepted.await {
                None => return Ok(()),
                Some(Ok((None, _))) => {}
                Some(Ok((Some(stream), from))) => {
                    let is_crowded = stream.is_crowded();
                    task::spawn(serve(shared.clone(), stream, from));
                    // Senders do not wait until a packet is read, so the listener can hold more complete packets than
                    // the limits allow connections. Read some before accepting more.
                    if is_crowded {
                        tokio::task::yield_now().await;
                    }
                }
                Some(Err(error)) => {
                    add(&shared.counters.stream_errors, 1);
                    if !is_peer_error(&error) {
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    };
    let _: io::Result<()> = shared.closed.unless_closed(accepting).await;
}

/// Returns a flag that, once set, makes the connection close with a reset.
///
/// The sender of a packet closes first. After an orderly close, its port would stay in `TIME_WAIT` for a minute, and
/// Linux would run out of ports at about 470 packets a second to one peer.
fn reset_flag(stream: &mut Accepted<TcpStream>) -> Arc<AtomicBool> {
    let flag = Arc::new(AtomicBool::new(false));
    let reset = flag.clone();
    stream.before_close(move |socket| {
        if reset.load(Ordering::Relaxed) {
            // A failure only makes the close orderly.
            let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
        }
    });
    flag
}

async fn serve(shared: Arc<Shared>, mut stream: Accepted<TcpStream>, from: SocketAddr) {
    let reset = reset_flag(&mut stream);
    let work = async {
        if let Some(stream) = secured(&shared, stream, from).await {
            receive(&shared, Box::new(Counted::new(stream, shared.tcp.clone())), from, &reset).await;
        }
        Ok(())
    };
    let _: io::Result<()> = shared.closed.unless_closed(work).await;
}

/// Applies the security layer, if any. Returns `None` if the connection should be dropped.
async fn secured(shared: &Shared, stream: Accepted<TcpStream>, from: SocketAddr) -> Option<Box<dyn Stream>> {
    let Some(secure) = &shared.secure else { return Some(Box::new(stream)) };
    let start = Instant::now();
    let mut first = [0];
    match timeout_at(start + FIRST_BYTE_TIMEOUT, stream.get_ref().peek(&mut first)).await {
        Ok(Ok(1)) => secure.accepted(from, first[0], Box::new(stream), start + shared.settings.read_timeout).await.ok(),
        // Closed without data, as load balancer health checks do. Not an error.
        Ok(_) => None,
        Err(_) => {
            add(&shared.tcp.unknown_connections, 1);
            None
        }
    }
}

async fn receive(shared: &Arc<Shared>, mut stream: Box<dyn Stream>, from: SocketAddr, reset: &AtomicBool) {
    let start = Instant::now();
    let first = match timeout_at(start + FIRST_BYTE_TIMEOUT, stream.read_u8()).await {
        Ok(Ok(first)) => first,
        // Closed without data, as load balancer health checks do. Not an error.
        Ok(Err(_)) => return,
        Err(_) => return add(&shared.tcp.unknown_connections, 1),
    };
    match shared.framing.carries(first) {
        Carries::Packet => match read_packet(shared, &mut stream, first, start).await {
            Ok(packet) => {
                reset.store(true, Ordering::Relaxed);
                // If the queue is full, its oldest packet is dropped.
                if shared.packets.push(packet).is_some() {
                    add(&shared.counters.packets_dropped, 1);
                }
            }
            Err(error) => {
                add(&shared.tcp.packets_received_errors, 1);
                add(&shared.counters.packet_errors, 1);
                if matches!(error, ReadError::Refused(FramingError::Damaged)) {
                    add(&shared.tcp.packets_damaged, 1);
                }
            }
        },
        Carries::Stream => match shared.streams.try_send((stream, from)) {
            Ok(()) => add(&shared.counters.streams_in, 1),
            Err(_) => shared.counters.stream_refused(StreamRefused::Total),
        },
        Carries::Unknown => add(&shared.tcp.unknown_connections, 1),
    }
}

/// Reads a connection to EOF, which marks the end of the packet.
async fn read_packet(
    shared: &Shared,
    stream: &mut Box<dyn Stream>,
    first: u8,
    start: Instant,
) -> Result<InboundPacket, ReadError<FramingError>> {
    let settings = &shared.settings;
    // Allow one extra byte, so that EOF is still seen after a packet of maximum size.
    let max = shared.framing.frame_len(settings.max_packet) + 1;
    let limits = ReadLimits { first_byte: FIRST_BYTE_TIMEOUT, ..ReadLimits::new(start + settings.read_timeout, max) };
    let mut permit = shared.budget.permit();
    let mut connection = BytesMut::from(&[first][..]);
    let read = feed_until(stream, &limits, &mut permit, |piece| {
        connection.extend_from_slice(piece);
        Ok(false)
    });
    match read.await {
        Err(ReadError::Closed { .. }) => {}
        Err(error) => return Err(error),
        Ok(_) => return Err(ReadError::TooLarge { max }),
    }
    let Unframed { from, packet } = shared.framing.unframe(connection.freeze()).map_err(ReadError::Refused)?;
    if packet.len() > settings.max_packet {
        return Err(ReadError::TooLarge { max });
    }
    // Copy, because a slice would keep the whole buffer (up to twice the size) alive while the packet is queued.
    Ok(InboundPacket { from, bytes: Bytes::copy_from_slice(&packet) })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[tokio::test]
    async fn accept_loop_restarts_after_a_panic() {
        let runs = Arc::new(AtomicU32::new(0));
        let work = || {
            let run = runs.fetch_add(1, Ordering::Relaxed);
            async move { assert!(run == 2, "a bug") }
        };
        restart_on_panic(work).await;
        assert_eq!(runs.load(Ordering::Relaxed), 3);
    }
}

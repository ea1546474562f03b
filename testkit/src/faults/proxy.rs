//! An HTTP proxy in front of a server, which makes the network and the server misbehave on demand.
//!
//! The proxy forwards one request per connection. A fault applies from the next request on, and also breaks requests in
//! flight.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// A fault to inject.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Nothing.
    None,
    /// Connections are refused.
    Refuse,
    /// Requests are read, then the connection is closed without an answer.
    Cut,
    /// Forwards requests with this method, but delays their responses by `by`.
    Late { method: &'static str, by: Duration },
    /// Like [`Fault::Late`], for a fraction (0 to 1) of requests, selected by the seed and the request number.
    SomeLate { method: &'static str, by: Duration, share: f64, seed: u64 },
    /// Responds to requests with this method with the given status, headers and body, without contacting the server.
    Answer { method: &'static str, status: &'static str, headers: String, body: String },
    /// Responds to requests whose URL contains `part` with the given status and body, without contacting the server.
    RejectUrl { part: &'static str, status: &'static str, body: &'static str },
    /// Responds to requests with this method with these raw bytes and closes the connection, without contacting the
    /// server.
    Raw { method: &'static str, bytes: Vec<u8> },
    /// Requests with this method are handled, and the connection is reset in the middle of the answer.
    ResetMidResponse { method: &'static str },
    /// Forwards requests with this method, but holds back every second response until a later response has been sent or
    /// `at_most` has elapsed.
    Reordered { method: &'static str, at_most: Duration },
    /// Requests are read and never reach the server. The connection stays open, and nothing comes back.
    DropRequests,
    /// Requests are handled. The connection stays open, and nothing comes back.
    DropResponses,
}

impl Fault {
    /// Returns a fault that sends this response, without extra headers.
    pub fn answer(method: &'static str, status: &'static str, body: &str) -> Self {
        Self::Answer { method, status, headers: String::new(), body: body.to_owned() }
    }
}

#[derive(Debug, Default)]
struct Stats {
    requests: Mutex<Vec<String>>,
    /// Requests that matched the fault since it was set.
    matched: AtomicU64,
    /// The number of responses that were sent ahead of a held-back one.
    overtook: watch::Sender<u64>,
    injected: AtomicU64,
}

/// The proxy. It ends when it is dropped.
pub struct FaultProxy {
    addr: SocketAddr,
    fault: watch::Sender<Fault>,
    seen: Arc<Stats>,
    _task: AbortOnDropHandle<()>,
}

impl FaultProxy {
    /// A proxy on a port of its own. Must be called within a tokio runtime.
    ///
    /// # Panics
    /// When no port can be bound.
    pub async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (fault, faults) = watch::channel(Fault::None);
        let seen = Arc::<Stats>::default();
        let task = tokio::spawn(accept(listener, upstream, faults, seen.clone()));
        Self { addr, fault, seen, _task: AbortOnDropHandle::new(task) }
    }

    /// `HOST:PORT` for clients.
    pub fn host(&self) -> String {
        self.addr.to_string()
    }

    /// Sets the current fault.
    pub fn set(&self, fault: Fault) {
        self.seen.matched.store(0, Ordering::Relaxed);
        self.fault.send_replace(fault);
    }

    /// Request line and headers of every request so far.
    pub fn requests(&self) -> Vec<String> {
        self.seen.requests.lock().unwrap().clone()
    }

    /// Returns the number of requests that a fault affected, excluding refused connections.
    pub fn injected(&self) -> u64 {
        self.seen.injected.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, upstream: SocketAddr, mut faults: watch::Receiver<Fault>, seen: Arc<Stats>) {
    let addr = listener.local_addr().unwrap();
    let mut listener = Some(listener);
    loop {
        if matches!(*faults.borrow_and_update(), Fault::Refuse) {
            listener = None;
        } else if listener.is_none() {
            listener = TcpListener::bind(addr).await.ok();
        }
        let accepted = async {
            match &listener {
                Some(listener) => listener.accept().await.ok(),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = faults.changed() => if changed.is_err() { return },
            Some((client, _)) = accepted => {
                let mut faults = faults.clone();
                let seen = seen.clone();
                tokio::spawn(async move {
                    let fault = faults.borrow_and_update().clone();
                    tokio::select! {
                        () = broken(&mut faults, &seen) => {}
                        _ = serve(client, upstream, fault, &seen) => {}
                    }
                });
            }
        }
    }
}

/// Resolves when the fault becomes one that breaks connections (or the proxy ends).
async fn broken(faults: &mut watch::Receiver<Fault>, seen: &Stats) {
    while faults.changed().await.is_ok() {
        if matches!(*faults.borrow_and_update(), Fault::Refuse | Fault::Cut) {
            seen.injected.fetch_add(1, Ordering::Relaxed);
            return;
        }
    }
}

/// Reads a request. Returns its head, the offset of its body and all its bytes, or `None` if the client disconnected.
async fn request(client: &mut TcpStream) -> std::io::Result<Option<(String, usize, Vec<u8>)>> {
    let mut request = Vec::new();
    let head = loop {
        if client.read_buf(&mut request).await? == 0 {
            return Ok(None);
        }
        if let Some(end) = request.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
    };
    let text = String::from_utf8_lossy(&request[..head]).into_owned();
    let length = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .map_or(0, |(_, value)| value.trim().parse::<usize>().unwrap());
    while request.len() < head + length {
        if client.read_buf(&mut request).await? == 0 {
            return Ok(None);
        }
    }
    Ok(Some((text, head, request)))
}

async fn serve(mut client: TcpStream, upstream: SocketAddr, fault: Fault, seen: &Stats) -> std::io::Result<()> {
    let Some((text, head, mut request)) = request(&mut client).await? else { return Ok(()) };
    seen.requests.lock().unwrap().push(text.clone());
    let method = text.split(' ').next().unwrap_or_default();
    let hit = || seen.injected.fetch_add(1, Ordering::Relaxed);
    match fault {
        Fault::Cut | Fault::Refuse => {
            hit();
            return Ok(());
        }
        Fault::DropRequests => {
            hit();
            return wait_for_disconnect(&mut client).await;
        }
        Fault::Answer { method: which, status, headers, body } if which == method => {
            hit();
            return respond(&mut client, status, &headers, &body).await;
        }
        Fault::RejectUrl { part, status, body } if text.split(' ').nth(1).is_some_and(|url| url.contains(part)) => {
            hit();
            return respond(&mut client, status, "", body).await;
        }
        Fault::Raw { method: which, bytes } if which == method => {
            hit();
            return client.write_all(&bytes).await;
        }
        _ => {}
    }
    let number = seen.matched.fetch_add(u64::from(affects(&fault, method)), Ordering::Relaxed);
    let mut server = TcpStream::connect(upstream).await?;
    let body = request.split_off(head);
    request.truncate(head - 2);
    request.extend_from_slice(b"Connection: close\r\n\r\n");
    server.write_all(&request).await?;
    server.write_all(&body).await?;
    if !affects(&fault, method) {
        tokio::io::copy(&mut server, &mut client).await?;
        return Ok(());
    }
    let mut answer = Vec::new();
    server.read_to_end(&mut answer).await?;
    match fault {
        Fault::Late { by, .. } => {
            hit();
            tokio::time::sleep(by).await;
        }
        Fault::SomeLate { by, share, seed, .. }
            if SmallRng::seed_from_u64((seed << 32) ^ number).random_bool(share) =>
        {
            hit();
            tokio::time::sleep(by).await;
        }
        Fault::ResetMidResponse { .. } => {
            hit();
            answer.truncate(answer.len() / 2);
            client.write_all(&answer).await?;
            client.flush().await?;
            // A zero linger time closes the connection with a reset.
            return socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO));
        }
        Fault::Reordered { at_most, .. } if number.is_multiple_of(2) => {
            hit();
            let mut overtook = seen.overtook.subscribe();
            let _ = tokio::time::timeout(at_most, overtook.changed()).await;
        }
        Fault::Reordered { .. } => {
            client.write_all(&answer).await?;
            client.shutdown().await?;
            seen.overtook.send_modify(|count| *count += 1);
            return Ok(());
        }
        Fault::DropResponses => {
            hit();
            return wait_for_disconnect(&mut client).await;
        }
        _ => {}
    }
    client.write_all(&answer).await
}

async fn respond(client: &mut TcpStream, status: &str, headers: &str, body: &str) -> std::io::Result<()> {
    let length = body.len();
    let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}");
    client.write_all(response.as_bytes()).await
}

/// Returns whether the fault affects responses to this method.
fn affects(fault: &Fault, method: &str) -> bool {
    match fault {
        Fault::Late { method: which, .. }
        | Fault::SomeLate { method: which, .. }
        | Fault::ResetMidResponse { method: which }
        | Fault::Reordered { method: which, .. } => *which == method,
        Fault::DropResponses => true,
        _ => false,
    }
}

/// Waits, without responding, until the client disconnects.
async fn wait_for_disconnect(client: &mut TcpStream) -> std::io::Result<()> {
    let mut rest = [0; 64];
    while client.read(&mut rest).await? > 0 {}
    Ok(())
}

//! Notifies systemd (`Type=notify`) of the agent's readiness, status, reloads and shutdown, and sends watchdog
//! keep-alives so that a hung agent is restarted.
//!
//! The protocol is sd_notify(3): lines of text in a datagram to the socket in `NOTIFY_SOCKET`. If that variable is not
//! set, nothing is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::Node;
use tokio::time::{sleep, timeout};

use crate::output::escape;

/// Interval between status checks, and the time after which an unresponsive node thread counts as stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout extension requested at every check during startup and shutdown, whose duration depends on other nodes. A
/// stalled node requests no extension.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Timeout for sending a datagram.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the service manager, if there is one.
pub(crate) struct Systemd(Option<Arc<Manager>>);

struct Manager {
    socket: Socket,
    /// The watchdog timeout, if the watchdog is enabled.
    watchdog: Option<Duration>,
    /// Whether `READY=1` has been sent.
    ready_sent: AtomicBool,
}

impl Systemd {
    /// Connects to the service manager and starts reporting the node's status.
    pub(crate) fn watch(node: &Node) -> Self {
        let socket = match connect() {
            Ok(Some(socket)) => socket,
            Ok(None) => return Self(None),
            Err(error) => {
                tracing::warn!(target: "annulus::systemd", %error, "cannot connect to NOTIFY_SOCKET; systemd will get no status updates");
                return Self(None);
            }
        };
        let variable = |name| std::env::var(name).ok();
        let watchdog = watchdog(variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"), std::process::id());
        let manager = Arc::new(Manager { socket, watchdog, ready_sent: AtomicBool::new(false) });
        tokio::spawn(manager.clone().watch(node.clone()));
        Self(Some(manager))
    }

    /// Reloads the node's reloadable settings, and reports the start and end of the reload.
    pub(crate) fn reload(&self, node: &Node) {
        node.reload();
        // During startup, systemd would mistake the `READY=1` that ends a reload for the end of startup.
        let Some(manager) = self.0.clone().filter(|manager| manager.ready_sent.load(Ordering::Relaxed)) else {
            return;
        };
        let node = node.clone();
        tokio::spawn(async move {
            manager.notify(&format!("RELOADING=1\nMONOTONIC_USEC={}", monotonic_micros())).await;
            node.reload_runtime_config().await;
            if !manager.notify("READY=1").await {
                // The next status check resends it.
                manager.ready_sent.store(false, Ordering::Relaxed);
            }
        });
    }

    /// Reports that the node is shutting down.
    pub(crate) async fn leaving(&self) {
        if let Some(manager) = &self.0 {
            manager.notify("STOPPING=1").await;
        }
    }
}

impl Manager {
    async fn watch(self: Arc<Self>, node: Node) {
        let period = self.watchdog.map_or(POLL_INTERVAL, |watchdog| POLL_INTERVAL.min(watchdog / 4));
        let mut told = String::new();
        loop {
            let responsive = match timeout(period, node.pulse()).await {
                Ok(Ok(())) => true,
                Ok(Err(_)) => return,
                Err(_) => false,
            };
            let seen = Snapshot::of(&node, responsive);
            let ready_sent = self.ready_sent.load(Ordering::Relaxed);
            let mut lines = seen.lines(ready_sent, self.watchdog.is_some());
            if seen.status != told {
                lines.push(format!("STATUS={}", seen.status));
            }
            if !lines.is_empty() && self.notify(&lines.join("\n")).await {
                self.ready_sent.store(ready_sent || seen.ready, Ordering::Relaxed);
                told = seen.status;
            }
            sleep(period).await;
        }
    }

    /// Sends a notification and returns whether that succeeded.
    async fn notify(&self, lines: &str) -> bool {
        matches!(timeout(SEND_TIMEOUT, self.socket.send(lines.as_bytes())).await, Ok(Ok(_)))
    }
}

/// A snapshot of the node's status.
struct Snapshot {
    /// Whether the node's thread responded in time.
    responsive: bool,
    ready: bool,
    leaving: bool,
    status: String,
}

impl Snapshot {
    fn of(node: &Node, responsive: bool) -> Self {
        let reasons = node.ready().err();
        // The status contains names from the network. Escape them, because a line break would start a new message.
        let status = match &reasons {
            _ if !responsive => "the node's thread is stalled; peers will consider this node dead".to_owned(),
            None => {
                let mut wrong: Vec<_> = node.problems().iter().map(|problem| problem.code.to_string()).collect();
                wrong.dedup();
                let alive = node.members().list.iter().filter(|member| member.is_live()).count();
                let with = if wrong.is_empty() { String::new() } else { format!("; problems: {}", wrong.join(", ")) };
                if alive == 0 { format!("ready{with}") } else { format!("ready, {alive} members alive{with}") }
            }
            Some(reasons) => reasons.iter().map(|reason| escape(&reason.to_string())).collect::<Vec<_>>().join("; "),
        };
        Self { responsive, ready: responsive && reasons.is_none(), leaving: node.is_leaving(), status }
    }

    /// Returns the notification lines for one check, other than `STATUS`.
    fn lines(&self, ready_sent: bool, watchdog: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if self.ready && !ready_sent {
            lines.push("READY=1".to_owned());
        }
        if self.responsive && watchdog {
            lines.push("WATCHDOG=1".to_owned());
        }
        if self.responsive && (self.leaving || !(ready_sent || self.ready)) {
            lines.push(format!("EXTEND_TIMEOUT_USEC={}", TIMEOUT_EXTENSION.as_micros()));
        }
        lines
    }
}

/// Returns the watchdog timeout, or `None` if the watchdog is off or applies to another process.
fn watchdog(micros: Option<String>, of: Option<String>, process: u32) -> Option<Duration> {
    if of.is_some_and(|of| of != process.to_string()) {
        return None;
    }
    micros?.parse().ok().filter(|micros| *micros > 0).map(Duration::from_micros)
}

#[cfg(target_os = "linux")]
use tokio::net::UnixDatagram as Socket;

/// Connects to the socket in `NOTIFY_SOCKET`: a path, or an abstract name prefixed with `@`.
#[cfg(target_os = "linux")]
fn connect() -> std::io::Result<Option<Socket>> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Ok(None) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_nonblocking(true)?;
    Socket::from_std(socket).map(Some)
}

/// Returns the monotonic time that systemd uses to distinguish one reload from the next.
#[cfg(target_os = "linux")]
fn monotonic_micros() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1000
}

/// A placeholder for platforms without systemd.
#[cfg(not(target_os = "linux"))]
enum Socket {}

#[cfg(not(target_os = "linux"))]
impl Socket {
    async fn send(&self, _: &[u8]) -> std::io::Result<usize> {
        match *self {}
    }
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "as on Linux")]
fn connect() -> std::io::Result<Option<Socket>> {
    Ok(None)
}

#[cfg(not(target_os = "linux"))]
fn monotonic_micros() -> i64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(responsive: bool, ready: bool, leaving: bool) -> Snapshot {
        Snapshot { responsive, ready, leaving, status: String::new() }
    }

    #[test]
    fn ready_is_sent_once_and_the_timeout_is_extended_while_starting_or_leaving() {
        let more = "EXTEND_TIMEOUT_USEC=30000000";
        assert_eq!(seen(true, false, false).lines(false, true), ["WATCHDOG=1", more]);
        assert_eq!(seen(true, true, false).lines(false, false), ["READY=1"]);
        assert_eq!(seen(true, true, false).lines(true, true), ["WATCHDOG=1"]);
        assert!(seen(true, false, false).lines(true, false).is_empty(), "a node that is no longer ready");
        assert_eq!(seen(true, false, true).lines(true, false), [more]);
        for (leaving, ready_sent) in [(false, false), (false, true), (true, true)] {
            assert!(seen(false, false, leaving).lines(ready_sent, true).is_empty(), "a hung node sends nothing");
        }
    }

    #[test]
    fn watchdog_for_another_pid_is_ignored() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(watchdog(text("3000000"), None, 7), Some(Duration::from_secs(3)));
        assert_eq!(watchdog(text("3000000"), text("7"), 7), Some(Duration::from_secs(3)));
        assert_eq!(watchdog(text("3000000"), text("8"), 7), None);
        assert_eq!([watchdog(None, None, 7), watchdog(text("0"), None, 7), watchdog(text("x"), None, 7)], [None; 3]);
    }
}

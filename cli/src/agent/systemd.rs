//! Notifies systemd (`Type=notify`) of the agent's readiness, status, reloads and shutdown, and sends watchdog
//! keep-alives so that a hung agent is restarted.
//!
//! The protocol is sd_notify(3): lines of text in a datagram to the socket in `NOTIFY_SOCKET`. If that variable is not
//! set, nothing is sent.
//!
//! The `sd-notify` crate provides the messages, the clock and the watchdog settings. Its `notify` function is not used,
//! because it does not support abstract socket names and blocks while the socket's queue is full.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::Node;
use sd_notify::NotifyState;
use tokio::net::UnixDatagram as Socket;
use tokio::time::{sleep, timeout};

use crate::output::escape;

/// Interval between status checks, and the time after which an unresponsive node thread counts as stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How much extra time each status check requests from systemd during startup and shutdown. Those phases can be slow
/// because they wait for other nodes. No extra time is requested while the node's thread is stalled.
const TIMEOUT_EXTENSION_MICROS: u32 = 30_000_000;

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
        let watchdog = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero());
        let manager = Arc::new(Manager { socket, watchdog, ready_sent: AtomicBool::new(false) });
        crate::task::spawn(manager.clone().watch(node.clone()));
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
        crate::task::spawn(async move {
            // systemd uses the timestamp to distinguish one reload from the next.
            let mut states = vec![NotifyState::Reloading];
            states.extend(NotifyState::monotonic_usec_now().ok());
            manager.notify(&states).await;
            node.reload_runtime_config().await;
            if !manager.notify(&[NotifyState::Ready]).await {
                // The next status check resends `READY=1`.
                manager.ready_sent.store(false, Ordering::Relaxed);
            }
        });
    }

    /// Reports that the node is shutting down.
    pub(crate) async fn leaving(&self) {
        if let Some(manager) = &self.0 {
            manager.notify(&[NotifyState::Stopping]).await;
        }
    }
}

impl Manager {
    async fn watch(self: Arc<Self>, node: Node) {
        let period = self.watchdog.map_or(POLL_INTERVAL, |watchdog| POLL_INTERVAL.min(watchdog / 4));
        let mut last_status = String::new();
        loop {
            let responsive = match timeout(period, node.pulse()).await {
                Ok(Ok(())) => true,
                Ok(Err(_)) => return,
                Err(_) => false,
            };
            let seen = Snapshot::of(&node, responsive);
            let ready_sent = self.ready_sent.load(Ordering::Relaxed);
            let mut states = seen.states(ready_sent, self.watchdog.is_some());
            if seen.status != last_status {
                states.push(NotifyState::Status(&seen.status));
            }
            if !states.is_empty() && self.notify(&states).await {
                self.ready_sent.store(ready_sent || seen.ready, Ordering::Relaxed);
                last_status = seen.status;
            }
            sleep(period).await;
        }
    }

    /// Sends a notification and returns whether that succeeded.
    async fn notify(&self, states: &[NotifyState<'_>]) -> bool {
        let lines = states.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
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
                if alive == 0 {
                    format!("ready{with}")
                } else {
                    format!("ready, {} alive{with}", annulus_core::plural::count(alive, "member"))
                }
            }
            Some(reasons) => reasons.iter().map(|reason| escape(&reason.to_string())).collect::<Vec<_>>().join("; "),
        };
        Self { responsive, ready: responsive && reasons.is_none(), leaving: node.is_leaving(), status }
    }

    /// Returns the notifications for one check, other than `STATUS`.
    fn states(&self, ready_sent: bool, watchdog: bool) -> Vec<NotifyState<'static>> {
        let mut states = Vec::new();
        if self.ready && !ready_sent {
            states.push(NotifyState::Ready);
        }
        if self.responsive && watchdog {
            states.push(NotifyState::Watchdog);
        }
        if self.responsive && (self.leaving || !(ready_sent || self.ready)) {
            states.push(NotifyState::ExtendTimeoutUsec(TIMEOUT_EXTENSION_MICROS));
        }
        states
    }
}

/// Connects to the socket in `NOTIFY_SOCKET`: a path, or an abstract name prefixed with `@`.
fn connect() -> std::io::Result<Option<Socket>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    impl Snapshot {
        fn lines(&self, ready_sent: bool, watchdog: bool) -> Vec<String> {
            self.states(ready_sent, watchdog).iter().map(ToString::to_string).collect()
        }
    }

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
}

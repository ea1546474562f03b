//! Detects that this node started while another process, called its twin, was running under the same name.
//!
//! If there is a twin, the response to a join lists this node's name with the twin's address. The response looks the
//! same if this node crashed and restarted at a new address. To tell the two apart, the node pings the listed address.
//! Only a running twin responds.
//!
//! A twin that appears later is pinged too, so that the conflict is reported for as long as that process runs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::swim::api::Output;
use crate::swim::members::destination::Destination;
use crate::swim::push_pull::merge::is_at;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::message::{MemberState, Message, Ping, PushNode};

/// How long after its start a node may conclude that it is the later of two processes with the same name. After that,
/// it may already be serving.
const STARTUP_PERIOD: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the first ack.
const FIRST_ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a twin that has responded may be silent before it counts as stopped.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Twin {
    /// The end of the startup period. `None` once it is known which of the two processes started first.
    starting_until: Option<Instant>,
    check: Option<Check>,
}

#[derive(Debug)]
struct Check {
    twin: Destination,
    ping: Ping,
    /// When the check ends unless an ack arrives.
    until: Instant,
    /// Whether the twin had the name first.
    is_earlier: bool,
}

impl Twin {
    /// Creates the state of a process that has just started.
    pub(crate) fn starting(now: Instant) -> Self {
        Self { starting_until: Some(now + STARTUP_PERIOD), check: None }
    }

    /// Returns whether any twin may be running.
    pub(crate) const fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    /// Returns whether a twin that had the name first may be running.
    pub(crate) fn may_be_running(&self) -> bool {
        self.check.as_ref().is_some_and(|check| check.is_earlier)
    }

    /// Handles the member list in a peer's push/pull request. If the twin first appears in such a request, this node
    /// started before the twin.
    pub(crate) fn requested(&mut self, nodes: &[PushNode], shared: &Shared) {
        if self.starting_until.is_some() && other_process(nodes, shared).is_some() {
            self.starting_until = None;
        }
    }

    /// Handles the members in the response to a join through `seed`, before they are merged.
    pub(crate) fn joined(&mut self, now: Instant, seed: SocketAddr, nodes: &[PushNode], shared: &mut Shared) {
        if self.starting_until.is_none_or(|until| now > until) {
            return;
        }
        let Some(twin) = other_process(nodes, shared) else { return };
        // A twin always lists itself. So if the response came from the twin and this node is already in a cluster, it
        // does not prove that this node started later.
        if twin.addr == seed && shared.has_live_peers() {
            return;
        }
        self.starting_until = None;
        shared.effects.push(Output::Twin { addr: twin.addr, running: true });
        self.begin(now, twin, true, shared);
    }

    /// Handles the report that another address has announced this node's name.
    pub(crate) fn reported(&mut self, now: Instant, twin: Destination, shared: &mut Shared) {
        if self.check.is_none() {
            self.begin(now, twin, false, shared);
        }
    }

    fn begin(&mut self, now: Instant, twin: Destination, is_earlier: bool, shared: &mut Shared) {
        let seq_no = shared.effects.next_seq_no();
        let ping = Ping { seq_no, node: shared.local.name.clone(), source: shared.source() };
        self.check = Some(Check { twin, ping, until: now + FIRST_ACK_TIMEOUT, is_earlier });
        self.due(now, shared);
    }

    /// Handles [`Timer::Twin`]: pings the twin again, or ends the check.
    pub(crate) fn due(&mut self, now: Instant, shared: &mut Shared) {
        let Some(check) = &self.check else { return };
        if now >= check.until {
            return self.end(shared);
        }
        shared.send(check.twin, &Message::Ping(check.ping.clone()));
        shared.effects.timers.schedule(now + PING_INTERVAL, Timer::Twin);
    }

    /// Ends the check if this node receives the ping that it sent to the twin. The supposed twin's address then leads
    /// to this node.
    pub(crate) fn pinged(&mut self, ping: &Ping, shared: &mut Shared) {
        if self.check.as_ref().is_some_and(|check| check.ping == *ping) {
            self.end(shared);
        }
    }

    /// Handles an ack. Returns `true` if it came from the twin.
    pub(crate) fn ack(&mut self, now: Instant, seq_no: u32, shared: &mut Shared) -> bool {
        let Some(check) = self.check.as_mut().filter(|check| check.ping.seq_no == seq_no) else { return false };
        check.until = now + SILENCE_TIMEOUT;
        shared.effects.push(Output::Twin { addr: check.twin.addr, running: true });
        true
    }

    fn end(&mut self, shared: &mut Shared) {
        if let Some(Check { twin, .. }) = self.check.take() {
            shared.effects.push(Output::Twin { addr: twin.addr, running: false });
        }
    }
}

/// Returns the process that `nodes` lists as alive under this node's name. Returns `None` if there is no such entry, or
/// if the address is this node's own or outside the allowed networks.
fn other_process(nodes: &[PushNode], shared: &Shared) -> Option<Destination> {
    let node = nodes.iter().find(|node| shared.is_self(&node.name))?;
    let ip = node.addr.to_ip()?;
    let networks = &shared.config.allowed_networks;
    let is_other = node.state == Some(MemberState::Alive) && !is_at(node, shared.local.addr);
    (is_other && (networks.is_empty() || networks.allows(ip)))
        .then(|| Destination::announced(SocketAddr::new(ip, node.port), &node.meta))
}

//! Tracks members that respond to probes only through a fallback path (a "detour").
//!
//! When a direct ping gets no ack, other members ping the target and a stream is opened to it. These fallbacks keep the
//! member alive, but hide that its packets are lost: it receives updates only by push/pull, so they arrive late. The
//! fallback is therefore recorded until direct packets work again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use crate::wire::message::NodeName;

/// The path by which a member responded to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeWay {
    /// Directly, by packet. This is the normal case.
    Packets,
    /// Through other members, which pinged it and relayed its ack.
    Helpers,
    /// Over a stream. Neither this node nor the other members received an ack by packet.
    Stream,
}

impl ProbeWay {
    /// Returns a short, stable name for status output and scripts.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Packets => "packets",
            Self::Helpers => "helpers",
            Self::Stream => "stream",
        }
    }
}

/// Records that a member responded to its last probe only through a fallback path, which indicates packet loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detour {
    /// The fallback path. Never [`ProbeWay::Packets`].
    pub way: ProbeWay,
    /// The number of consecutive probes that succeeded through this path.
    pub times: u32,
    /// When the first of those probes succeeded.
    pub since: Instant,
}

/// The fallback paths in use, at most one per member.
#[derive(Debug, Default)]
pub(crate) struct Detours(Arc<BTreeMap<NodeName, Detour>>);

impl Detours {
    pub(crate) fn all(&self) -> &Arc<BTreeMap<NodeName, Detour>> {
        &self.0
    }

    /// Records the path by which a member responded to a probe.
    pub(crate) fn record(&mut self, now: Instant, name: &NodeName, way: ProbeWay) {
        if way == ProbeWay::Packets {
            return self.forget(name);
        }
        let first = Detour { way, times: 0, since: now };
        let detour = Arc::make_mut(&mut self.0).entry(name.clone()).or_insert(first);
        if detour.way != way {
            *detour = first;
        }
        detour.times = detour.times.saturating_add(1);
    }

    /// Removes the record of a member that is gone or responds directly again.
    pub(crate) fn forget(&mut self, name: &NodeName) {
        if self.0.contains_key(name) {
            Arc::make_mut(&mut self.0).remove(name);
        }
    }
}

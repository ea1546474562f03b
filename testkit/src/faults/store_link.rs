//! Network faults with one interface for Consul (behind the proxy) and etcd (behind the relay).

#![allow(dead_code, unreachable_pub, reason = "every test uses its own part of this")]

use std::time::Duration;

use annulus::config::Config;

use crate::faults::proxy::{Fault, FaultProxy};
use crate::faults::relay::{Relay, RelayMode};

/// A fault between the nodes and a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Responses are delayed, but arrive before the timeout.
    Delay,
    /// Connections break before an answer.
    Lost,
    /// Connections are reset in the middle of a response, after the request took effect.
    ResetMidResponse,
    /// Later answers overtake earlier ones.
    Reordered,
    /// Half-open: requests are silently dropped.
    DropRequests,
    /// Half-open: everything reaches the server, and nothing comes back.
    DropResponses,
    /// The server is gone.
    Down,
}

impl LinkFault {
    /// All faults.
    pub const ALL: [Self; 7] = [
        Self::Delay,
        Self::Lost,
        Self::ResetMidResponse,
        Self::Reordered,
        Self::DropRequests,
        Self::DropResponses,
        Self::Down,
    ];

    /// Returns whether a store with this fault can become primary.
    pub fn flip_outcome(self) -> FlipOutcome {
        match self {
            Self::Delay | Self::Reordered => FlipOutcome::Primary,
            Self::Lost | Self::DropRequests | Self::DropResponses | Self::Down => FlipOutcome::Never,
            // Requests reach the store but their responses are cut off. The ring may change again before the node can
            // confirm its write, so the flip may or may not complete.
            Self::ResetMidResponse => FlipOutcome::Perhaps,
        }
    }
}

/// Whether a flip to a store can complete while that store's link has a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlipOutcome {
    Primary,
    Never,
    Perhaps,
}

/// The proxy or relay in front of a server.
pub enum StoreLink {
    Http(FaultProxy),
    Bytes(Relay),
}

impl StoreLink {
    /// Injects a fault.
    pub fn set(&self, trouble: LinkFault) {
        match self {
            Self::Http(proxy) => proxy.set(match trouble {
                LinkFault::Delay => Fault::Late { method: "PUT", by: Duration::from_millis(500) },
                LinkFault::Lost => Fault::Cut,
                LinkFault::ResetMidResponse => Fault::ResetMidResponse { method: "PUT" },
                LinkFault::Reordered => Fault::Reordered { method: "PUT", at_most: Duration::from_millis(500) },
                LinkFault::DropRequests => Fault::DropRequests,
                LinkFault::DropResponses => Fault::DropResponses,
                LinkFault::Down => Fault::Refuse,
            }),
            Self::Bytes(relay) => relay.set(match trouble {
                // A longer delay would starve the slowest of the clients that compare-and-swap one key.
                LinkFault::Delay => RelayMode::Slow(Duration::from_millis(50)),
                LinkFault::ResetMidResponse => RelayMode::ResetMidResponse(5),
                LinkFault::Reordered => RelayMode::Uneven(Duration::from_millis(50)),
                LinkFault::DropRequests => RelayMode::DropRequests,
                LinkFault::DropResponses => RelayMode::DropResponses,
                LinkFault::Lost | LinkFault::Down => RelayMode::Closed,
            }),
        }
    }

    /// Removes the fault.
    pub fn heal(&self) {
        match self {
            Self::Http(proxy) => proxy.set(Fault::None),
            Self::Bytes(relay) => relay.set(RelayMode::Open),
        }
    }

    /// Returns the number of faults injected.
    pub fn injected(&self) -> u64 {
        match self {
            Self::Http(proxy) => proxy.injected(),
            Self::Bytes(relay) => relay.injected() as u64,
        }
    }

    /// Configures a node to reach its store through this proxy or relay.
    pub fn configure(&self, config: &mut Config) {
        match self {
            Self::Http(proxy) => config.kv.consul.host = proxy.host(),
            Self::Bytes(relay) => config.kv.etcd.endpoints = vec![relay.host()],
        }
    }
}

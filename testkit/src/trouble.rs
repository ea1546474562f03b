//! Network faults with one interface for Consul (behind the proxy) and etcd (behind the relay).

#![allow(dead_code, unreachable_pub, reason = "every test uses its own part of this")]

use std::time::Duration;

use annulus::config::Config;

use crate::proxy::{Fault, FaultProxy};
use crate::relay::{Line, Relay};

/// A fault between the nodes and a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Responses are delayed, but arrive before the timeout.
    Delay,
    /// Connections break before an answer.
    Lost,
    /// Connections are reset in the middle of a response, after the request took effect.
    Torn,
    /// Later answers overtake earlier ones.
    Overtaken,
    /// Half-open: requests are silently dropped.
    Unheard,
    /// Half-open: everything reaches the server, and nothing comes back.
    Unanswered,
    /// The server is gone.
    Down,
}

impl Trouble {
    /// All faults.
    pub const ALL: [Self; 7] =
        [Self::Delay, Self::Lost, Self::Torn, Self::Overtaken, Self::Unheard, Self::Unanswered, Self::Down];

    /// Returns whether a store with this fault can become primary.
    pub fn becoming_primary(self) -> Becoming {
        match self {
            Self::Delay | Self::Overtaken => Becoming::Primary,
            Self::Lost | Self::Unheard | Self::Unanswered | Self::Down => Becoming::Never,
            // Requests take effect, but the ring may change before the client can confirm that.
            Self::Torn => Becoming::Perhaps,
        }
    }
}

/// Whether a store in trouble can become primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Becoming {
    Primary,
    Never,
    Perhaps,
}

/// The proxy or relay in front of a server.
pub enum Way {
    Http(FaultProxy),
    Bytes(Relay),
}

impl Way {
    /// Injects a fault.
    pub fn set(&self, trouble: Trouble) {
        match self {
            Self::Http(proxy) => proxy.set(match trouble {
                Trouble::Delay => Fault::Late { method: "PUT", by: Duration::from_millis(500) },
                Trouble::Lost => Fault::Cut,
                Trouble::Torn => Fault::Torn { method: "PUT" },
                Trouble::Overtaken => Fault::Overtaken { method: "PUT", at_most: Duration::from_millis(500) },
                Trouble::Unheard => Fault::Unheard,
                Trouble::Unanswered => Fault::Unanswered,
                Trouble::Down => Fault::Refuse,
            }),
            Self::Bytes(relay) => relay.set(match trouble {
                // A longer delay would starve the slowest of the clients that compare-and-swap one key.
                Trouble::Delay => Line::Slow(Duration::from_millis(50)),
                Trouble::Torn => Line::Torn(5),
                Trouble::Overtaken => Line::Uneven(Duration::from_millis(50)),
                Trouble::Unheard => Line::Unheard,
                Trouble::Unanswered => Line::Unanswered,
                Trouble::Lost | Trouble::Down => Line::Closed,
            }),
        }
    }

    /// Removes the fault.
    pub fn heal(&self) {
        match self {
            Self::Http(proxy) => proxy.set(Fault::None),
            Self::Bytes(relay) => relay.set(Line::Open),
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
    pub fn point(&self, config: &mut Config) {
        match self {
            Self::Http(proxy) => config.kv.consul.host = proxy.host(),
            Self::Bytes(relay) => config.kv.etcd.endpoints = vec![relay.host()],
        }
    }
}

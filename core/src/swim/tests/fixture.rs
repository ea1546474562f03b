//! Shared state for testing one state machine in isolation.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::{SmallRng, StdRng};

use crate::clock::Now;
use crate::swim::shared::Shared;
use crate::swim::{LocalNode, Output, SwimConfig, Trailer};
use crate::test_support::members::alive_at;

pub(in crate::swim) fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7946))
}

/// Returns the shared state of node "n1" at host 1, with live members up to host `hosts`.
pub(in crate::swim) fn shared(now: Now, hosts: u8) -> Shared {
    with_annulus(now, hosts, 0)
}

/// Like [`shared`]. The members up to host `annulus` run Annulus.
pub(in crate::swim) fn with_annulus(now: Now, hosts: u8, annulus: u8) -> Shared {
    let local = LocalNode { name: "n1".into(), addr: addr(1), meta: Bytes::new() };
    let rng = SmallRng::seed_from_u64(1);
    let nonces = StdRng::seed_from_u64(1);
    let mut shared = Shared::new(SwimConfig::lan(), local, rng, nonces);
    for host in 1..=hosts {
        let mut member = alive_at(&format!("n{host}"), addr(host), now.mono);
        if host <= annulus {
            member
                .set_announced(Trailer { compact: true, own_types: true, ..Trailer::default() }.around(&Bytes::new()));
        }
        shared.members.insert(Arc::new(member), &mut shared.effects.rng);
    }
    shared
}

pub(in crate::swim) fn outputs(shared: &mut Shared) -> Vec<Output> {
    std::iter::from_fn(|| shared.effects.poll()).collect()
}

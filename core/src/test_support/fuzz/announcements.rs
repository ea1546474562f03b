//! Passes a user message to a membership core that announces updates.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::{SmallRng, StdRng};

use crate::clock::Now;
use crate::swim::{ExchangeId, Input, LocalNode, Output, ResumeState, Swim, SwimConfig, Trailer, UserBroadcast};
use crate::test_support::members::alive_at;
use crate::wire::{Label, Message, StreamMessage, encode_message};

/// The update that the core has announced to the member `n1`.
pub const OFFERED_UPDATE: &[u8] = &[b'u'; 200];

/// Delivers the message from an unknown address, in a packet and on a stream. The core must never send to that address.
pub(super) fn deliver(message: &Bytes) {
    let now = Now::read();
    let member = SocketAddr::from(([10, 0, 0, 1], 7946));
    let from = SocketAddr::from(([10, 0, 0, 9], 7946));
    let mut swim = announcer(now, member);

    swim.handle(now, Input::Packet { from, bytes: encode_message(&Message::User(message.clone())) });
    let message = StreamMessage::User(message.clone());
    swim.handle(now, Input::StreamRequest { exchange: ExchangeId(1 << 63), from, label: Label::NONE, message });
    swim.handle(now + Duration::from_millis(100), Input::Tick);
    while let Some(output) = swim.poll_output() {
        if let Output::SendPacket { to, .. } | Output::OpenStream { to, .. } = output {
            assert_eq!(to, member);
        }
    }
}

fn announcer(now: Now, member: SocketAddr) -> Swim {
    let meta = Trailer { announcements: true, ..Trailer::default() }.around(&Bytes::new());
    let mut peer = alive_at("n1", member, now.mono);
    peer.set_announced(meta.clone());
    let local = LocalNode { name: "me".into(), addr: SocketAddr::from(([10, 0, 0, 2], 7946)), meta };
    let state = ResumeState { members: vec![Arc::new(peer)], left: false, seeds: Vec::new() };
    let rng = SmallRng::seed_from_u64(0);
    let mut swim = Swim::resume(SwimConfig::lan(), local, rng, StdRng::seed_from_u64(0), now, state);

    let update = UserBroadcast {
        key: "key".into(),
        content: Vec::new(),
        version: 1,
        local: false,
        annulus_only: false,
        payload: Bytes::from_static(OFFERED_UPDATE),
        beats: Vec::new(),
        retires: Vec::new(),
        removes: None,
    };
    swim.handle(now, Input::Broadcast(update));
    swim.handle(now, Input::GossipWrites(1));
    swim
}

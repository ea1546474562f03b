//! Counts the packets and streams that local writes and direct messages cause.

use bytes::Bytes;

use super::broadcasts::user;
use super::fixture;
use crate::clock::Now;
use crate::swim::gossip::direct::send_user;
use crate::swim::gossip::gossip;
use crate::swim::gossip::writes::gossip_writes;
use crate::swim::shared::Shared;
use crate::swim::{Output, UserBroadcast};
use crate::wire::message::Message;
use crate::wire::{PacketOptions, decode_packet};

const WRITES: u8 = 60;

/// Writes the keys in groups of `group`. Each payload repeats its key's number, and the odd keys are Annulus-only.
fn write(now: Now, shared: &mut Shared, group: u8, len: usize) -> Vec<Output> {
    for key in 0..WRITES {
        let payload = Bytes::from(vec![key; len]);
        shared.broadcast_user(
            now.mono,
            UserBroadcast { payload, annulus_only: key % 2 == 1, ..user(&key.to_string(), &["a"], 1, 0) },
        );
        if (key + 1) % group == 0 {
            gossip_writes(now.mono, group.into(), shared);
        }
    }
    fixture::outputs(shared)
}

/// Returns how often a host gets each key in packets.
fn copies(outputs: &[Output], host: u8) -> Vec<usize> {
    let mut copies = vec![0; WRITES.into()];
    for output in outputs {
        if let Output::SendPacket { to, bytes } = output
            && *to == fixture::addr(host)
        {
            assert!(bytes.len() <= 1400);
            for message in decode_packet(bytes, &PacketOptions::default()).unwrap().messages {
                let Message::User(payload) = message else { continue };
                copies[usize::from(payload[0])] += 1;
            }
        }
    }
    copies
}

#[test]
fn every_peer_gets_every_write_of_a_group_that_it_can_decode() {
    for len in [20, 175, 600, 1300] {
        let now = Now::read();
        let outputs = write(now, &mut fixture::with_annulus(now, 4, 3), 20, len);
        for host in 2..=4 {
            for (key, copies) in copies(&outputs, host).into_iter().enumerate() {
                assert_eq!(copies > 0, host < 4 || key % 2 == 0, "{len} bytes, host {host}, key {key}");
            }
        }
    }
}

#[test]
fn a_burst_in_a_small_cluster_gets_few_retransmissions_until_a_probe_fails() {
    let now = Now::read();
    for (group, ack_missed_at, each) in [(1, None, 3), (20, None, 2), (20, Some(now.mono), 6)] {
        let mut shared = fixture::with_annulus(now, 3, 3);
        shared.ack_missed_at = ack_missed_at;
        let total: usize = copies(&write(now, &mut shared, group, 175), 2).iter().sum();
        assert_eq!(total.div_ceil(WRITES.into()), each, "groups of {group}");
        assert!(shared.broadcasts.own_len() < 4, "a long local queue would hold up relays");
    }
}

#[test]
fn an_oversized_write_is_streamed_once_to_each_peer() {
    for (hosts, group) in [(2, 1), (3, 1), (3, 20), (6, 20)] {
        let now = Now::read();
        let mut shared = fixture::with_annulus(now, hosts, hosts);
        let mut outputs = write(now, &mut shared, group, 2000);
        (0..300).for_each(|_| gossip(now.mono, &mut shared));
        outputs.extend(fixture::outputs(&mut shared));

        let mut streams = std::collections::BTreeSet::new();
        for output in outputs {
            let Output::OpenStream { to, bytes, .. } = output else { continue };
            assert!(streams.insert((to, bytes)), "{to} gets a write twice");
        }
        assert!(streams.len() >= usize::from(WRITES) * usize::from(hosts - 1).min(3));
        assert_eq!(shared.broadcasts.len(), 0);
    }
}

#[test]
fn a_large_value_for_annulus_is_streamed_even_if_a_packet_could_hold_it() {
    let now = Now::read();
    let mut shared = fixture::with_annulus(now, 3, 3);
    shared.config.packet_budget = 10 << 20;
    let payload = Bytes::from(vec![1; 100_000]);
    send_user(&"n2".into(), vec![payload.clone()], &mut shared);
    shared.broadcast_user(now.mono, UserBroadcast { payload, annulus_only: true, ..user("key", &["a"], 1, 0) });
    gossip_writes(now.mono, 1, &mut shared);

    let outputs = fixture::outputs(&mut shared);
    assert_eq!(outputs.iter().filter(|output| matches!(output, Output::OpenStream { .. })).count(), 3);
    assert_eq!(shared.broadcasts.own_len(), 0);
}

#[test]
fn messages_for_one_member_share_packets() {
    let mut shared = fixture::shared(Now::read(), 2);
    send_user(&"n2".into(), (0..WRITES).map(|key| Bytes::from(vec![key; 200])).collect(), &mut shared);
    let outputs = fixture::outputs(&mut shared);
    assert_eq!(copies(&outputs, 2), [1; WRITES as usize]);
    assert_eq!(outputs.len(), 10);
}

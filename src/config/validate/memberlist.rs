//! Validation of the `memberlist` section.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{MAX_NAME_BYTES, Problems, is_host, is_host_port};
use annulus_core::swim::MAX_ZONE_LEN;
use annulus_core::swim::Networks;

use crate::config::{Config, MemberlistConfig, TransportKind};

/// Maximum number of encryption keys that a node tries on incoming messages.
const MAX_KEYS: usize = 8;
/// Largest payload of a UDP packet over IPv4.
const MAX_UDP_PAYLOAD: usize = 65_507;
/// Largest packet that dskit sends over TCP.
const MAX_TCP_PAYLOAD: usize = 10 << 20;

pub(super) fn problems(m: &MemberlistConfig, found: &mut Problems) {
    addresses(m, found);
    labels(m, found);
    timings(m, found);
    packets(m, found);
    found.check((64..=16 << 20).contains(&m.page_size.0), "memberlist.page_size", "must be between 64B and 16MiB");
    encryption(m, found);
    super::tls::problems(m, found);
}

/// Checks that a node for which the user has requested a disk can use one.
pub(super) fn durability(config: &Config, found: &mut Problems) {
    // A serialised configuration repeats the default, which is no request.
    let is_written = config.choices.contains("memberlist.durable") && !config.choices.looks_serialised();
    let is_requested = config.memberlist.durable && is_written;
    for obstacle in config.disk_obstacles() {
        found.check(!is_requested, "memberlist.durable", &format!("is true, but {obstacle}"));
    }
}

/// Checks the advertised address, the seeds and the allowed networks.
fn addresses(m: &MemberlistConfig, found: &mut Problems) {
    found.check(
        m.advertise_addr.is_empty() || m.advertise_addr.parse::<IpAddr>().is_ok() || is_host(&m.advertise_addr),
        "memberlist.advertise_addr",
        "is neither an IP address nor a host name; to set the port, use memberlist.advertise_port",
    );
    found.check(!m.node_name.chars().any(char::is_control), "memberlist.node_name", "contains a control character");
    let members = m.join_members.iter().enumerate().map(|member| ("join_members", member));
    let members = members.chain(m.rejoin_seed_nodes.iter().enumerate().map(|member| ("rejoin_seed_nodes", member)));
    for (key, (index, member)) in members {
        if !is_join_member(member) {
            found.add(
                format!("memberlist.{key}[{index}]"),
                if is_srv(member) && !cfg!(feature = "dns-srv") {
                    format!("`{member}` needs SRV lookups, but this program was built without the feature dns-srv")
                } else {
                    format!(
                        "`{member}` is not a valid seed; use host:port, dns+host:port, dnssrv+name or dnssrvnoa+name"
                    )
                },
            );
        }
    }
    match Networks::parse(&m.cidrs_allowed) {
        Err(error) => found.add(format!("memberlist.cidrs_allowed[{}]", error.index), error.to_string()),
        Ok(networks) => {
            found.check(
                m.advertise_addr.parse().map_or(true, |ip| networks.allows(ip)),
                "memberlist.cidrs_allowed",
                "does not contain memberlist.advertise_addr, so peers would reject this node",
            );
        }
    }
}

fn labels(m: &MemberlistConfig, found: &mut Problems) {
    let label = "memberlist.cluster_label";
    found.check(
        m.cluster_label.len() <= MAX_NAME_BYTES,
        label,
        "is longer than 255 bytes, the limit of the wire format",
    );
    found.check(!m.cluster_label.chars().any(char::is_control), label, "contains a control character");
    for (index, label) in m.accepted_labels.iter().enumerate() {
        if label.len() > MAX_NAME_BYTES {
            found.add(format!("memberlist.accepted_labels[{index}]"), "is longer than 255 bytes");
        }
    }
}

fn timings(m: &MemberlistConfig, found: &mut Problems) {
    found.check(
        !m.min_join_backoff.is_zero() && m.min_join_backoff <= m.max_join_backoff,
        "memberlist.min_join_backoff",
        "must be longer than zero and at most max_join_backoff",
    );
    let set = m.settings();
    found.check(!set.probe_interval.is_zero(), "memberlist.probe_interval", "must be longer than zero");
    found.check(
        !set.probe_timeout.is_zero() && set.probe_timeout < set.probe_interval,
        "memberlist.probe_timeout",
        "must be longer than zero and shorter than probe_interval",
    );
    found.check(!set.stream_timeout.is_zero(), "memberlist.stream_timeout", "must be longer than zero");
    for (key, positive) in [
        ("gossip_nodes", set.gossip_nodes > 0),
        ("retransmit_factor", set.retransmit_mult > 0),
        ("suspicion_mult", set.suspicion_mult > 0),
        ("suspicion_max_mult", set.suspicion_max_mult > 0),
    ] {
        found.check(positive, &format!("memberlist.{key}"), "must be at least 1");
    }
}

fn packets(m: &MemberlistConfig, found: &mut Problems) {
    let bytes = m.settings().packet_budget;
    if m.transport == TransportKind::Udp {
        found.check(
            (512..=MAX_UDP_PAYLOAD).contains(&bytes),
            "memberlist.udp_buffer_size",
            "must be between 512B and 65507B with transport udp",
        );
    } else {
        found.check(
            (512..=MAX_TCP_PAYLOAD).contains(&bytes),
            "memberlist.udp_buffer_size",
            "must be between 512B and 10MiB with transport tcp; peers reject larger packets",
        );
        found.check(m.max_concurrent_writes >= 2, "memberlist.max_concurrent_writes", "must be at least 2");
        for (key, value) in [("dial", m.packet_dial_timeout), ("write", m.packet_write_timeout)] {
            found.check(!value.is_zero(), &format!("memberlist.packet_{key}_timeout"), "must be longer than zero");
        }
    }
}

/// Checks the zone announced for zone-aware routing, which defaults to `node.zone`.
pub(super) fn zone(config: &Config, found: &mut Problems) {
    let routing = &config.memberlist.zone_aware_routing;
    let Some(place) = routing.place(&config.node.zone).filter(|place| place.encode().is_none()) else { return };
    let key = "memberlist.zone_aware_routing.instance_availability_zone";
    let said = if routing.instance_availability_zone.is_empty() { "is not set, and node.zone" } else { "" };
    let reason = match place.zone {
        "" => "is not set, nor is node.zone, but zone-aware routing is enabled; set this node's zone".to_owned(),
        zone if zone.len() > MAX_ZONE_LEN => format!(
            "{said} has {} bytes, but the limit is {MAX_ZONE_LEN}; set a shorter zone name here, and use it on all \
             nodes in the zone",
            zone.len()
        ),
        _ => format!("{said} contains a control character"),
    };
    found.add(key, reason.trim_start());
}

/// Checks the encryption keys. Messages never contain a key.
fn encryption(m: &MemberlistConfig, found: &mut Problems) {
    for (index, key) in m.encryption_keys.iter().enumerate() {
        let length = STANDARD.decode(key.expose().trim()).map(|bytes| bytes.len());
        let reason = match length {
            Ok(16 | 24 | 32) => continue,
            Ok(length) => format!("has {length} bytes; a key must have 16, 24 or 32"),
            Err(_) => "is not base64; generate a key with `openssl rand -base64 32`".to_owned(),
        };
        found.add(format!("memberlist.encryption_keys[{index}]"), reason);
    }
    if m.encryption_keys.len() > MAX_KEYS {
        found.add("memberlist.encryption_keys", "holds more than 8 keys; remove those that no node encrypts with");
    }
    found.check(
        m.encryption_keys.is_empty() || m.gossip_verify_outgoing || !m.gossip_verify_incoming,
        "memberlist.gossip_verify_outgoing",
        "is off while gossip_verify_incoming is on, so nodes would reject each other; enable gossip_verify_outgoing \
         first",
    );
}

fn is_join_member(text: &str) -> bool {
    if let Some(rest) = text.strip_prefix("dns+") {
        // An A record has no port, so the seed must include one.
        return is_host_port(rest);
    }
    if let Some(name) = text.strip_prefix("dnssrv+").or_else(|| text.strip_prefix("dnssrvnoa+")) {
        return cfg!(feature = "dns-srv") && (is_host_port(name) || is_host(name));
    }
    is_host_port(text) || is_host(text) || text.parse::<IpAddr>().is_ok()
}

fn is_srv(text: &str) -> bool {
    text.starts_with("dnssrv+") || text.starts_with("dnssrvnoa+")
}

//! Settings of the membership core, and presets that match memberlist's.
//!
//! Source of the presets: memberlist v0.7.0, config.go, `DefaultLANConfig`, `DefaultWANConfig` and
//! `DefaultLocalConfig`.

use std::time::Duration;

use super::members::table::MAX_MEMBERS;
use super::rules::networks::Networks;
use crate::wire::PacketOptions;
use crate::wire::message::{VSN, Vsn};

/// The number of seeds contacted concurrently, and the default number of responses that completes a join.
pub(super) const JOIN_CONCURRENCY: usize = 3;

/// Settings of the SWIM membership protocol.
///
/// [`SwimConfig::default`] is [`SwimConfig::lan`], and the defaults given below are those of that preset.
///
/// All members of a cluster should use the same probe and suspicion settings, because these determine how long a member
/// has to respond before it is declared dead.
#[derive(Clone, Debug)]
pub struct SwimConfig {
    /// Label, encryption and compression settings.
    pub packet: PacketOptions,
    /// Interval between probes, each of one member. Default 1 s. A shorter interval detects failures sooner and sends
    /// more packets. Zero disables probing: the node then learns of failures only from peers, and computes suspicion
    /// timeouts as if the interval were 1 s.
    pub probe_interval: Duration,
    /// How long to wait for an ack before asking other members to ping the target. Default 500 ms. It should be below
    /// `probe_interval`, because the probe ends after that time.
    pub probe_timeout: Duration,
    /// Interval between gossip rounds. Default 200 ms. A shorter interval spreads updates faster and sends more
    /// packets. Zero disables the rounds, so updates spread only with probes and push/pulls.
    pub gossip_interval: Duration,
    /// How long a dead member still receives gossip, so that it can refute, and how long dead and left members stay in
    /// the member table. Default 30 s.
    pub gossip_to_dead_time: Duration,
    /// Interval between full state exchanges (push/pulls) with a random member. Default 30 s. It is scaled up in
    /// clusters of more than 32 members. Zero disables periodic exchanges.
    pub push_pull_interval: Duration,
    /// How long [`Input::Leave`](super::Input::Leave) waits for the leave message to be sent often enough. Default 5 s.
    /// Zero waits without a limit.
    pub leave_timeout: Duration,
    /// Timeout for a stream exchange, including dialing. Default 10 s.
    pub stream_timeout: Duration,
    /// Number of members asked to ping a target that did not respond directly. Default 3.
    pub indirect_checks: usize,
    /// Number of members that receive each gossip round. Default 3.
    pub gossip_nodes: usize,
    /// Each broadcast is sent `retransmit_mult × ⌈log10(N + 1)⌉` times in a cluster of N members. Default 4. See
    /// [`retransmit_limit`](super::retransmit_limit) for small clusters.
    pub retransmit_mult: u32,
    /// The minimum suspicion timeout is `suspicion_mult × max(1, log10(N)) × probe_interval` in a cluster of N members.
    /// It applies once `suspicion_mult − 2` other members have confirmed the suspicion. Default 4. A higher value gives
    /// slow members more time to refute, and delays failure detection.
    pub suspicion_mult: u32,
    /// The maximum suspicion timeout, as a multiple of the minimum. Default 6.
    pub suspicion_max_mult: u32,
    /// The maximum factor by which an unhealthy node stretches its probe interval. The local health score ranges from 0
    /// to this value minus one. Default 8.
    pub awareness_max: u32,
    /// Maximum size of an outgoing packet, in bytes. Larger broadcasts are sent over streams. Default 1400.
    pub packet_budget: usize,
    /// Disables the fallback to a TCP ping when a probe gets no ack. Set it if packets already use TCP. Default false.
    pub disable_tcp_pings: bool,
    /// Interval between attempts to contact failed members and seeds that are not live members, so that the cluster
    /// merges again after a partition. Default 30 s. With zero, they are contacted only while this node has no live
    /// peer.
    pub rejoin_interval: Duration,
    /// Number of seeds that must respond before a join stops contacting further seeds. Default 3.
    pub join_answers: usize,
    /// How long after a member's death its name may be reused with a different address. Default 10 s (memberlist's is
    /// zero). With zero, the name is reserved until the member is removed from the table. The name of a member that
    /// left is free immediately.
    pub dead_reclaim_time: Duration,
    /// The networks in which members may have addresses. The default, an empty list, allows all.
    pub allowed_networks: Networks,
    /// Maximum size of the member table, including dead and left members. Default [`MAX_MEMBERS`]. When the table is
    /// full, new members replace dead ones, and are rejected if there are none.
    pub max_members: usize,
    /// The application's protocol versions: lowest supported, highest supported and current. Default `[0, 0, 0]`, as in
    /// memberlist. Members with incompatible versions reject each other. Serf agents, including Consul and Nomad, need
    /// `[2, 5, 5]`.
    pub delegate_versions: [u8; 3],
}

impl Default for SwimConfig {
    fn default() -> Self {
        Self::lan()
    }
}

impl SwimConfig {
    /// Returns the preset for one data center, based on memberlist's `DefaultLANConfig`.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            packet: PacketOptions::default(),
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            gossip_interval: Duration::from_millis(200),
            gossip_to_dead_time: Duration::from_secs(30),
            push_pull_interval: Duration::from_secs(30),
            leave_timeout: Duration::from_secs(5),
            stream_timeout: Duration::from_secs(10),
            indirect_checks: 3,
            gossip_nodes: 3,
            retransmit_mult: 4,
            suspicion_mult: 4,
            suspicion_max_mult: 6,
            awareness_max: 8,
            packet_budget: 1400,
            disable_tcp_pings: false,
            rejoin_interval: Duration::from_secs(30),
            join_answers: JOIN_CONCURRENCY,
            dead_reclaim_time: Duration::from_secs(10),
            allowed_networks: Networks::default(),
            max_members: MAX_MEMBERS,
            delegate_versions: [0; 3],
        }
    }

    /// Returns the preset for wide-area networks, based on memberlist's `DefaultWANConfig`. It has slower probes and
    /// longer suspicion timeouts.
    #[must_use]
    pub fn wan() -> Self {
        Self {
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(3),
            gossip_interval: Duration::from_millis(500),
            gossip_to_dead_time: Duration::from_secs(60),
            push_pull_interval: Duration::from_secs(60),
            leave_timeout: Duration::from_secs(10),
            stream_timeout: Duration::from_secs(30),
            gossip_nodes: 4,
            suspicion_mult: 6,
            rejoin_interval: Duration::from_secs(60),
            dead_reclaim_time: Duration::from_secs(30),
            ..Self::lan()
        }
    }

    /// Returns the preset for members on one machine, based on memberlist's `DefaultLocalConfig`.
    #[must_use]
    pub fn local() -> Self {
        Self {
            probe_timeout: Duration::from_millis(200),
            gossip_interval: Duration::from_millis(100),
            gossip_to_dead_time: Duration::from_secs(15),
            push_pull_interval: Duration::from_secs(15),
            stream_timeout: Duration::from_secs(1),
            indirect_checks: 1,
            retransmit_mult: 2,
            suspicion_mult: 3,
            rejoin_interval: Duration::from_secs(10),
            dead_reclaim_time: Duration::from_secs(5),
            ..Self::lan()
        }
    }

    /// Returns the preset for clusters with Mimir, Loki, Tempo or Cortex, which send packets over TCP. It has a 5 s
    /// probe interval, no TCP pings, packets of up to 10 MiB and a 2 s stream timeout.
    #[must_use]
    pub fn grafana() -> Self {
        Self {
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(2),
            leave_timeout: Duration::from_secs(20),
            stream_timeout: Duration::from_secs(2),
            packet_budget: 10 << 20,
            disable_tcp_pings: true,
            rejoin_interval: Duration::from_secs(60),
            ..Self::lan()
        }
    }

    /// Returns the version bytes that this node announces.
    pub(super) fn vsn(&self) -> Vsn {
        let [min, max, current] = self.delegate_versions;
        [VSN[0], VSN[1], VSN[2], min, max, current]
    }
}

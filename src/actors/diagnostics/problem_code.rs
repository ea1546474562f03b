//! The problem codes, each with its explanation, remedy and alert.
//!
//! This list is the source of `annulus explain`, the node's `/explain` pages and `docs/reference/problems.md`.

use std::fmt;

use annulus_core::migration::MigrationFault;

/// The alert that covers every code without an alert of its own.
pub(super) const DEFAULT_ALERT: &str = "AnnulusProblem";

/// The documentation of one code.
struct Entry {
    name: &'static str,
    explanation: &'static str,
    remedy: &'static str,
    alert: Option<&'static str>,
    not_ready: Option<&'static str>,
}

/// Defines [`ProblemCode`] from a list that is sorted by code. `alert` and `not_ready` are optional.
macro_rules! problem_codes {
    (@optional) => { None };
    (@optional $text:literal) => { Some($text) };
    ($($variant:ident = $name:literal {
        explanation: $explanation:literal,
        remedy: $remedy:literal,
        $(alert: $alert:literal,)?
        $(not_ready: $not_ready:literal,)?
    })*) => {
        /// The code of a [`Problem`](crate::Problem) that Annulus raises. Applications can raise further codes with
        /// [`Node::raise_problem`](crate::Node::raise_problem).
        ///
        /// ```
        /// use annulus::ProblemCode;
        ///
        /// let code = ProblemCode::from_name("store_lost").unwrap();
        /// assert_eq!((code, code.alert()), (ProblemCode::StoreLost, "AnnulusStoreFailure"));
        /// ```
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum ProblemCode {
            $(#[doc = concat!("The code `", $name, "`.")] $variant,)*
        }

        impl ProblemCode {
            /// All codes, in alphabetical order.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            const fn entry(self) -> &'static Entry {
                match self {
                    $(Self::$variant => &Entry {
                        name: $name,
                        explanation: $explanation,
                        remedy: $remedy,
                        alert: problem_codes!(@optional $($alert)?),
                        not_ready: problem_codes!(@optional $($not_ready)?),
                    },)*
                }
            }
        }
    };
}

impl ProblemCode {
    /// Returns the code with this name, or `None` if Annulus does not define it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == name)
    }

    /// Returns the name that appears in logs, metrics and JSON, such as `store_lost`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.entry().name
    }

    /// Returns the meaning of the code, as Markdown. Links are relative to the manual's folder, `docs/`.
    #[must_use]
    pub const fn explanation(self) -> &'static str {
        self.entry().explanation
    }

    /// Returns the steps that resolve the problem, as Markdown.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        self.entry().remedy
    }

    /// Returns the name of the Prometheus alert that covers the code.
    #[must_use]
    pub fn alert(self) -> &'static str {
        self.entry().alert.unwrap_or(DEFAULT_ALERT)
    }

    /// Returns the condition under which the problem makes `/ready` return 503, such as `always`. Returns `None` if the
    /// problem never affects readiness.
    #[must_use]
    pub const fn not_ready(self) -> Option<&'static str> {
        self.entry().not_ready
    }
}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Returns the code under which a fault from the migration core is reported.
pub(crate) const fn migration_code(fault: MigrationFault) -> ProblemCode {
    match fault {
        MigrationFault::FleetOnOtherStore => ProblemCode::FleetOnOtherStore,
        MigrationFault::FlipBlocked => ProblemCode::FlipBlocked,
        MigrationFault::FlippedNodeMissing => ProblemCode::FlippedNodeMissing,
        MigrationFault::ForeignInstances => ProblemCode::ForeignInstances,
        MigrationFault::KeysHidden => ProblemCode::KeysHidden,
        MigrationFault::MirrorBehind => ProblemCode::MirrorBehind,
        MigrationFault::OnlyInOtherStore => ProblemCode::OnlyInOtherStore,
        MigrationFault::RestoreWaits => ProblemCode::RestoreWaits,
        MigrationFault::ValuesDiffer => ProblemCode::ValuesDiffer,
    }
}

problem_codes! {
    ActorPanicked = "actor_panicked" {
        explanation: "One of the node's internal tasks (actors) panicked in the last five minutes and was restarted.",
        remedy: "Report the panic message.",
        alert: "AnnulusActorRestarts",
    }
    AddressLost = "address_lost" {
        explanation: "The host no longer has an IP address that this node advertises. Peers cannot reach the node \
            there, and healthy peers may look dead to it. An address that the host never had, as with NAT, is not \
            reported.",
        remedy: "Restore the address, or restart the node with the new one. Do not forget its peers.",
    }
    AdminTokenUnreadable = "admin_token_unreadable" {
        explanation: "The file in `http.admin_token_file` is unusable. The last token that was read still applies.",
        remedy: "Fix the file as the message describes.",
    }
    AdvertisedAddressUnreachable = "advertised_address_unreachable" {
        explanation: "This node reaches other members, but none of their probes arrives, over UDP or TCP. They declare \
            the node dead again and again. Usually it advertises a wrong address, or that of another member.",
        remedy: "Correct `memberlist.advertise_addr` and `advertise_port`, and restart the node. If they are right, \
            open the gossip port for incoming UDP and TCP.",
    }
    AdvertisedNameMoved = "advertised_name_moved" {
        explanation: "The host name in `memberlist.advertise_addr` resolves to a new address, but members still dial \
            the old one.",
        remedy: "Restart the node.",
    }
    AdvertisesLoopback = "advertises_loopback" {
        explanation: "A member, possibly this node, advertises a loopback address to peers on other hosts. Those peers \
            cannot reach the member and will declare it dead.",
        remedy: "Set `memberlist.advertise_addr` on that member, or bind a reachable address.",
    }
    Alone = "alone" {
        explanation: "The node knows no other member, or most seeds reject it and the members that it knows. It \
            therefore forms a separate cluster and ring. This is normal for the first node until the second joins. A \
            node without seeds has this problem only during a migration, if its ring has other live instances. \
            Otherwise it shows the notice `no_seeds`.",
        remedy: "The message gives each seed's error. Check `memberlist.join_members`, transports, cluster labels, \
            encryption keys, DNS and firewalls.",
        not_ready: "depending on `memberlist.ready_without_seeds`",
    }
    AutoForgetHeldBack = "auto_forget_held_back" {
        explanation: "Instances have been unhealthy long enough to be removed automatically \
            (`auto_forget_unhealthy_periods`), but a [safeguard](maintenance.md#forgetting-dead-instances) prevents \
            their removal.",
        remedy: "If they are gone for good, run `annulus ring forget RING ID`.",
    }
    BridgeCutOff = "bridge_cut_off" {
        explanation: "This node is a [bridge](maintenance.md#reducing-traffic-between-zones), which carries gossip \
            between zones, but it cannot reach live members in other zones. Until it can, it acts as an ordinary \
            member so that other nodes carry that traffic.",
        remedy: "Check routes, firewalls and network policies between this host and other zones.",
    }
    BroadcastsLost = "broadcasts_lost" {
        explanation: "Recent updates reached this node only in the periodic state exchange (push/pull), so it sees \
            changes late. The packets that normally carry updates to it are being lost, either all of them or the \
            large ones. If the subject is this node's address, push/pulls time out too, so the node misses large \
            updates entirely.",
        remedy: "Open this node's gossip port for UDP in both directions. Check the path MTU. If only UDP is \
            affected, you can instead lower `memberlist.udp_buffer_size` on its peers.",
        alert: "AnnulusUdpBlocked",
    }
    CatchUpIncomplete = "catch_up_incomplete" {
        explanation: "The node serves the prefix in the subject, but may lack some of its keys. A member that had more \
            stopped during the [catch-up](values.md#catching-up), a live member was unreachable, or this \
            node cannot decode some values.",
        remedy: "Restart no other node. Reconnect the member that the message names; the problem clears when its keys \
            have arrived. If they are lost, write them again and run `annulus kv catch-up --skip`.",
    }
    CatchUpStalled = "catch_up_stalled" {
        explanation: "The node has made no progress in [catching up](values.md#catching-up) on the prefix in the \
            subject for 30 seconds, or its limits are too small. Operations \
            on that prefix in gossip fail.",
        remedy: "Restart no other node, and remove the cause that the message names. `annulus kv catch-up --skip` ends \
            the wait without the missing keys.",
        not_ready: "while gossip is the primary store",
    }
    CertificateExpires = "certificate_expires" {
        explanation: "A certificate for gossip, HTTPS, Consul or etcd has expired or will soon. The subject [names \
            it](security.md#certificates). The warning starts when a tenth of the certificate's lifetime remains, but \
            at most two weeks before expiry.",
        remedy: "Renew the certificate. The new file is loaded within a second.",
    }
    CertificateNotUsed = "certificate_not_used" {
        explanation: "The certificate, key or CA file for gossip, HTTPS, Consul or etcd is unusable. The text names \
            the settings. The previous certificates stay in use.",
        remedy: "Fix the files before the next restart, because the node cannot start with them.",
    }
    ClockOff = "clock_off" {
        explanation: "Judging by the heartbeats of most other instances, this node's clock is so far off that \
            heartbeats expire: by about `heartbeat_timeout` minus `heartbeat_period`, and by more than 5 s. Also \
            reported if most heartbeats are over 30 minutes ahead of this node's clock, unless those of the running \
            instances show that it is right.",
        remedy: "Correct this node's clock. If there is only one other instance, check both clocks.",
        alert: "AnnulusClockSkew",
    }
    Configuration = "configuration" {
        explanation: "A setting is valid but probably not what you intended. `annulus config check` reports this \
            too.",
        remedy: "Change the setting and restart.",
    }
    DirectPathLost = "direct_path_lost" {
        explanation: "The member in the subject responds to this node's probes only when other members relay them. If \
            the subject is this node, it cannot reach most members directly. The problem clears when a direct probe \
            succeeds.",
        remedy: "Check routes, firewalls and network policies between the hosts.",
        alert: "AnnulusUdpBlocked",
    }
    DiskFailed = "disk_failed" {
        explanation: "The node cannot read or write the [file of values](durability.md) in the subject, or the disk \
            has not responded for 20 seconds. This disk confirms nothing. Rings and reads keep working, and so do \
            writes while another member has a working disk.",
        remedy: "Free space in `node.data_dir`, or correct its permissions. The node retries at least every 30 \
            seconds. If another file has appeared at the path, move it away. Do not stop all nodes meanwhile.",
    }
    DiskOutdated = "disk_outdated" {
        explanation: "The node in the subject merged an [outdated disk](durability.md#what-a-starting-node-does), \
            because the fleet may have lacked some of its changes. Removed keys and entries may have returned.",
        remedy: "Check the values and remove them again. Then [end the doubt](durability.md#doubt) with `annulus kv \
            accept-loss`.",
    }
    DiskSetAside = "disk_set_aside" {
        explanation: "The file in the subject was damaged, was outdated or came from another cluster. The node kept it \
            under the name in the message, and started a new one. Values that no other member has are missing.",
        remedy: "Check the values, and [restore](durability.md#files-that-were-set-aside) missing ones. Then run \
            `annulus kv accept-loss`.",
    }
    EntryOverwritten = "entry_overwritten" {
        explanation: "Another process with the same `node.id` has overwritten this node's ring entry. Lookups alternate \
            between the two addresses until one process stops writing and reports `id_taken`. The problem clears \
            about 90 s after the other process's last write.",
        remedy: "Give each node its own `node.id`, and restart the one that reports `id_taken`.",
        alert: "AnnulusDuplicateId",
    }
    EtcdClustersDiffer = "etcd_clusters_differ" {
        explanation: "`kv.etcd.endpoints` lists servers of different etcd clusters. Nodes that use different endpoints \
            have separate rings, values and leases. The node compares its endpoints at startup and every 20 s.",
        remedy: "List the servers of only one cluster, and restart the nodes. If the servers should form one cluster, \
            check their `--initial-cluster`. Values that were written to the other cluster stay there.",
    }
    ExportBlocked = "export_blocked" {
        explanation: "The node cannot make a [complete export](backup.md#exporting) of the values in gossip. For a \
            minute, it has not reached a live member, or more than half of the disks that last held the values. \
            Confirmed changes may be missing. If too many members have returned without their disks, the problem \
            appears at once.",
        remedy: "Start or reconnect the members that the message names, with their disks. If the disks are gone for \
            good, restore missing values, remove those that have returned, and run `annulus kv accept-loss`.",
        alert: "AnnulusExportBlocked",
    }
    FleetOnOtherStore = "fleet_on_other_store" {
        explanation: "Other instances have been writing heartbeats to this node's secondary store for a whole \
            heartbeat timeout. Either this node does not write to that store, so nodes that read it cannot see this \
            node, or this node reads outdated heartbeats from its primary.",
        remedy: "Give all nodes the same `multi_kv_config` in the runtime file. Compare the metric \
            `runtime_config_hash` to find the nodes that differ.",
        alert: "AnnulusPhasesDisagree",
    }
    FlipBlocked = "flip_blocked" {
        explanation: "The runtime file has named another primary store for a heartbeat timeout, or has turned the \
            mirror on or off, but a [gate](reference/gates.md) is not open. The node keeps its current settings, and \
            takes the step once the gates open.",
        remedy: "Fix the reported cause, or undo the change of the runtime file. To take the step anyway, run \
            `annulus migrate override GATE=REASON` with a `--node` for each waiting node.",
    }
    FlippedNodeMissing = "flipped_node_missing" {
        explanation: "A node vanished while it read the new store of a migration. It may only be cut off and still \
            write there, so the nodes that read the old store neither copy nor repair values.",
        remedy: "Start or reconnect the node. If it has stopped for good, run `annulus migrate forget NODE`.",
    }
    ForeignInstances = "foreign_instances" {
        explanation: "During a migration, the named instances write heartbeats to this node's secondary store but are \
            not in its primary store. A flip would give them a part of the ring, so it is blocked. The problem ends \
            one heartbeat timeout after their last write.",
        remedy: "If they belong to another cluster, separate the clusters with a [cluster label](labels.md) or \
            `kv.root`, then remove them with `annulus ring forget`. Otherwise configure them to write to both \
            stores.",
    }
    ForeignKeys = "foreign_keys" {
        explanation: "Gossip from the address in the subject is rejected, because that peer uses a different \
            encryption key or only one side encrypts.",
        remedy: "Compare `memberlist.encryption_keys`, `gossip_verify_incoming` and `gossip_verify_outgoing` on both \
            nodes.",
        alert: "AnnulusForeignLabel",
    }
    ForeignLabel = "foreign_label" {
        explanation: "Gossip from the address in the subject is rejected, because that peer has a different [cluster \
            label](labels.md).",
        remedy: "Fix the peer's `memberlist.cluster_label`. If the peer belongs to another cluster, remove your \
            addresses from its `join_members`.",
        alert: "AnnulusForeignLabel",
    }
    ForeignNetwork = "foreign_network" {
        explanation: "A peer gossips from the address in the subject, which is outside `memberlist.cidrs_allowed`. Its \
            [traffic is dropped](security.md#limits-on-peers).",
        remedy: "If the address is that of a member, or of a NAT or proxy in front of one, add its network to the \
            setting. Otherwise remove your addresses from the peer's `join_members`.",
    }
    ForeignTransport = "foreign_transport" {
        explanation: "Gossip from the address in the subject is rejected, because that peer uses the transport `tcp` \
            and this node uses `udp`. In the opposite case, only the peer reports a problem: `seed_unreachable`.",
        remedy: "Set the same `memberlist.transport` on all members. Mimir, Loki and Tempo use `tcp`.",
    }
    FutureHeartbeat = "future_heartbeat" {
        explanation: "An instance's heartbeat is over 30 minutes in the future. The instance counts as unhealthy and \
            can be forgotten automatically. Its entry is neither gossiped nor copied to the secondary store. **Mimir, \
            Loki and Tempo count the instance as healthy until it is forgotten.** Also reported for such a \
            [timestamp in a partition ring](reference/timers.md#wrong-clocks-in-partition-rings). For an entry that \
            gossip rejects, the problem clears three push/pull intervals after the last rejection.",
        remedy: "Correct that node's clock. If the node is dead, run `annulus ring forget RING ID`. For a partition \
            ring, follow the message.",
        alert: "AnnulusClockSkew",
    }
    GossipNotSent = "gossip_not_sent" {
        explanation: "A write on this node could not be sent to any other member, and the writer got an error. The \
            node keeps the write and sends it when the network recovers. The problem clears a minute after the last \
            such write.",
        remedy: "Fix this host's network, then repeat the write.",
    }
    GossipStoreFull = "gossip_store_full" {
        explanation: "The node's gossip store has reached `memberlist.max_keys` or `memberlist.max_bytes`, or one \
            value would exceed 16 MiB. The node ignores further keys from peers, and rejects local writes that need \
            more space. Rings are accepted even beyond `max_bytes`. The problem clears 90 seconds after the node last \
            dropped data. With the subject `memory`, the process uses three quarters of its memory limit. The node \
            then rejects local writes that need more space, but still takes its peers' keys.",
        remedy: "Delete unused keys, or raise the limits on all nodes.",
    }
    HandOverFailed = "hand_over_failed" {
        explanation: "The application's [hand-over callback](maintenance.md#flushing-and-warming) returned the error \
            in the message, or panicked. The node repeats the call, and the problem clears when it succeeds. A leave \
            waits for at most `hand_over_timeout`.",
        remedy: "Fix the cause of the error.",
    }
    HandOverLate = "hand_over_late" {
        explanation: "The application's [hand-over callback](maintenance.md#flushing-and-warming) did not succeed \
            within `hand_over_timeout`. A joining instance stays JOINING and repeats the call until it succeeds. A \
            leave, or a join with `join_without_hand_over`, has proceeded without it. The problem then clears after \
            ten minutes.",
        remedy: "Check the application's log, or raise `hand_over_timeout`.",
    }
    HeartbeatsLate = "heartbeats_late" {
        explanation: "The instances in the message are running, but their heartbeats expire before the next one \
            arrives. This node counts them as unhealthy some or all of the time. The problem begins after three such \
            heartbeats.",
        remedy: "The message gives the cause. Keep each instance's `heartbeat_period` well below every node's \
            `heartbeat_timeout`, or [correct its clock](runbooks.md#annulusclockskew). If both are right, look for \
            slow writes to the store. Restarting or forgetting the instance does not help.",
    }
    HttpCrowded = "http_crowded" {
        explanation: "The node reached its limit on HTTP connections in the last minute. It closes idle connections to \
            make room. If none is idle, new connections can use only `/live`, `/ready` and `/metrics`.",
        remedy: "Find the client that opens the connections, and block it.",
    }
    IdTaken = "id_taken" {
        explanation: "Another process with this `node.id` keeps the ring entry, usually because it started first. This \
            node writes nothing to the ring. It takes the entry over when the other process leaves, or misses two to \
            three heartbeats. In gossip, it waits for at least three push/pull intervals.",
        remedy: "Stop this node, or give it its own `node.id`.",
        alert: "AnnulusDuplicateId",
        not_ready: "always",
    }
    InstanceActorFailed = "instance_actor_failed" {
        explanation: "An [actor of an instance](messages.md#an-actor-on-every-instance) panicked, stopped or \
            failed to load on this node in the last ten minutes. Or this node has failed for two heartbeat timeouts \
            to connect to the actor of a healthy instance. Writes to a quorum then succeed with fewer replicas.",
        remedy: "The text names the actor and the cause. Fix the code after a panic. For a failed connection, \
            check the firewall, and that all nodes use the same port, cluster label and certificates.",
    }
    KeyDatedAhead = "key_dated_ahead" {
        explanation: "A key was created or deleted by a node whose clock was over 30 minutes ahead. Later changes to \
            the key are not lost, because they get even later timestamps.",
        remedy: "Compare the nodes' clocks. The problem clears three push/pull intervals after the key's timestamp \
            was last seen in the future.",
        alert: "AnnulusClockSkew",
    }
    KeysHidden = "keys_hidden" {
        explanation: "During a migration, the node's ACL token may not read all keys under a registered prefix. Any \
            hidden values are not copied, compared or restored.",
        remedy: "[Extend the token](stores.md#hidden-keys), then run `annulus migrate parity`. A fleet that has \
            only rings can migrate regardless.",
    }
    LeaseStoreRefused = "lease_store_refused" {
        explanation: "This node started with a lease store that does not hold the current leases of a [shard \
            table](sharding.md). The store was changed without a move, has lost its data, or the leases have left it.",
        remedy: "Restore `kv.lease_stores` and `kv.root`, and then [move the leases](sharding.md#moving-leases). If \
            the table is gone, see [the lease store lost its data](sharding.md#the-lease-store-lost-its-data).",
        not_ready: "always",
    }
    LogUnwritable = "log_unwritable" {
        explanation: "The agent cannot write to standard error, for example because the disk is full or the reader has \
            stalled. Log lines are dropped and counted. The node keeps working.",
        remedy: "Free disk space, or restart the agent with a writable log.",
    }
    MigrationForgotten = "migration_forgotten" {
        explanation: "The node cannot read its saved copy of the last decision of a [guided \
            migration](migration.md#migrate-with-commands) from `node.data_dir`. The problem clears after ten minutes.",
        remedy: "None. The node reads the decision from the stores.",
    }
    MirrorBehind = "mirror_behind" {
        explanation: "Writes have been queued for the secondary store for a quarter of the heartbeat timeout, or that \
            store can never hold them. The message gives the number and age of the writes, the last error, and whether \
            a rollback is safe.",
        remedy: "Check the secondary's permissions, space, limits and network. Queued writes are retried \
            automatically.",
        alert: "AnnulusMirrorLag",
    }
    NameTaken = "name_taken" {
        explanation: "Another node gossips under this node's name from a different address. Peers accept only one of \
            the two. If the subject is this node's name, peers have reserved it for another address for over a \
            heartbeat timeout.",
        remedy: "Give each node its own `node.id`. If the other process has stopped, lower \
            `memberlist.dead_node_reclaim_time` on the peers.",
        alert: "AnnulusDuplicateId",
        not_ready: "on the later node, while the other responds",
    }
    NoActivePartition = "no_active_partition" {
        explanation: "A partition ring has had no ACTIVE partition for a heartbeat timeout plus \
            `min_partition_owners_duration`. No key can be written.",
        remedy: "Start the owners, or run `annulus partitions state RING PARTITION active`.",
        alert: "AnnulusPartitionUnavailable",
    }
    NotLocked = "not_locked" {
        explanation: "The node cannot take the file lock that keeps other nodes from using its `node.data_dir` or a \
            tokens file.",
        remedy: "Create the directory and make it writable. If the file system has no locks, make sure that each node \
            has its own directory. The node retries every 5 s.",
    }
    NotSaved = "not_saved" {
        explanation: "The node could not save a file that it needs for its next start: its tokens, its read-only flag, \
            the states of its partitions, \
            its list of prefixes with values, or its copy of the runtime file. It retries the tokens after 1 to 60 s, \
            the flag every 5 s, the list every second, and the copy on each reload. If the saved copy is out of date, \
            it is renamed with the suffix `.outdated` and is not used.",
        remedy: "Check disk space and write access to `node.data_dir` and the directory of `tokens_file_path`.",
    }
    OnlyInOtherStore = "only_in_other_store" {
        explanation: "The secondary store has keys that the primary lacks, for example after the primary was wiped or \
            restored from a snapshot, or after all nodes crashed. If mirroring is off, a node looks for such keys only \
            if its gossip store was empty at startup.",
        remedy: "If the keys belong to this fleet, copy them to the primary with `annulus migrate restore`. To keep or \
            discard single keys, use `annulus migrate resolve`.",
    }
    OwnsNothing = "owns_nothing" {
        explanation: "Live instances own no keys, because other instances have the same tokens.",
        remedy: "Give each instance its own tokens file. Forget dead instances whose tokens were reused.",
        alert: "AnnulusInstanceOwnsNothing",
    }
    PartitionNotRemoved = "partition_not_removed" {
        explanation: "An INACTIVE partition is past `delete_inactive_partition_after`, but stays in the ring because \
            of owners that are not running.",
        remedy: "Run `annulus partitions forget RING ID` for each owner that will not return.",
    }
    PartitionTokensUnknown = "partition_tokens_unknown" {
        explanation: "A partition's tokens are not stored in the ring, and this node cannot derive them. It gives the \
            partition's keys to other partitions, so it can disagree with dskit members.",
        remedy: "Upgrade Annulus, or have the partition's owners store its tokens in the ring.",
    }
    PartitionWithoutOwner = "partition_without_owner" {
        explanation: "An ACTIVE partition has had no live owner for a heartbeat timeout. Keys are written to it, but \
            cannot be read.",
        remedy: "Start an owner, or [drain the partition](maintenance.md#draining-a-partition).",
        alert: "AnnulusPartitionUnavailable",
    }
    PartitionsNotWritten = "partitions_not_written" {
        explanation: "This node could not write its partitions or their ownership to the partition ring. It retries \
            every 5 s.",
        remedy: "Fix the store error in the message.",
    }
    PlacementDiffers = "placement_differs" {
        explanation: "Gossip members use different settings for a ring, so they can choose different owners for a \
            key. Nodes compare `replication_factor`, `zone_awareness_enabled`, `excluded_zones` and `placement`, and \
            a partition ring's `instance_ring` and `multi_partition_ownership`. An observer's settings raise the \
            problem only on that observer. Nodes without gossip and other programs are not compared; \
            `annulus status` names them in the notice `placement_unchecked`.",
        remedy: "Finish the rollout, or give all nodes the same settings, including the nodes that only read the ring.",
    }
    PrimaryRefusesWrites = "primary_refuses_writes" {
        explanation: "The store serves reads but rejects this node's heartbeats. If the store rejects the heartbeats \
            of all nodes, lookups continue but failed instances go unnoticed. If it rejects only this node's, the \
            other nodes consider this node dead. A node that only reads the ring has this problem if the store \
            reports that it refuses writes, as etcd does when it is full.",
        remedy: "Check the store's access policy, space and quorum, and this node's ACL token or account. If writes \
            are mirrored to a second store, you can flip to that store.",
        alert: "AnnulusStoreFailure",
        not_ready: "once the node's own instance is unhealthy",
    }
    ReadOnlyFileNotUsed = "read_only_file_not_used" {
        explanation: "The node could not read its saved read-only flag or partition states at startup, so an instance \
            or a partition that was being drained may accept writes. The problem clears after ten minutes.",
        remedy: "Run `annulus ring read-only RING` or `annulus partitions state` again if a drain is in progress. \
            Otherwise delete the file.",
    }
    RestoreWaits = "restore_waits" {
        explanation: "During a migration, the node started with an empty gossip store while mirroring was on. It needs \
            to restore the data from the other store, but cannot reach that store. Until it can, operations on \
            unrestored values fail.",
        remedy: "Bring the other store back. The restore is automatic. If that store is lost, turn mirroring off.",
    }
    ReturnedTooLate = "returned_too_late" {
        explanation: "The named member and this node were out of contact for longer than [removals](values.md#removals) \
            were kept. Keys and entries that were removed meanwhile may have returned on every node.",
        remedy: "Check the values, and remove those keys and entries again. Restart such a member before you reconnect \
            it, or raise `memberlist.removal_window`. The problem clears after an hour.",
    }
    RingDegraded = "ring_degraded" {
        explanation: "Instances of the ring are dead or unreachable, but every key still has a quorum. The message \
            names them, and gives the effect. An instance that stopped gracefully gets one heartbeat timeout to \
            return.",
        remedy: "Restart the instances. If they will not return, remove them with `annulus ring forget`. If they are \
            running, check that their `heartbeat_period` is below every node's `heartbeat_timeout`.",
        alert: "AnnulusInstanceUnhealthy",
    }
    RingFailing = "ring_failing" {
        explanation: "Some keys have too few healthy replicas for a quorum, so their writes or reads fail. The message \
            gives the cause and the share of the keys.",
        remedy: "Restart the dead instances, or remove them with `annulus ring forget`. If no instance is dead, let \
            fewer instances join, leave or be read-only at a time.",
        alert: "AnnulusLookupsFail",
    }
    RingKeyTaken = "ring_key_taken" {
        explanation: "The ring's `key` is not set, and the default key holds a ring with another name, probably that \
            of another service. This node does not join that ring, and its lookups fail as in an empty ring. Instances \
            of dskit announce no name.",
        remedy: "Give the ring its own `key`. To share the other ring, use its name or write its key. If the other \
            service is gone, remove its entries with `annulus ring forget` or `annulus partitions forget`, and restart \
            this node.",
        not_ready: "always",
    }
    RowsDegraded = "rows_degraded" {
        explanation: "For longer than the heartbeat timeout, [replicated rows](replication.md) have lacked a copy, or a \
            change of their layout has been blocked. Requests succeed. The message names the instances and the causes.",
        remedy: "Run `annulus rows status`, and stop only instances that may stop. Start the missing instances or fix \
            their disks; they then catch up by themselves. Remove those that will not return with `annulus ring forget`.",
        alert: "AnnulusRingDegraded",
    }
    RowsFailing = "rows_failing" {
        explanation: "Requests for [replicated rows](replication.md) can fail. Members are missing in several zones, \
            the first layout has not been founded, or this node cannot find the layout. The message gives the cause.",
        remedy: "Run `annulus rows status`. Start the missing instances with their disks. If those are lost for good, \
            start replacements and run `annulus rows accept-loss`. Erase those disks if they turn up again. For a new \
            service, run `annulus rows found`.",
        alert: "AnnulusLookupsFail",
    }
    RuntimeConfigCached = "runtime_config_cached" {
        explanation: "The node started without a usable runtime file. It uses its saved copy, or waits if it has no \
            trustworthy copy.",
        remedy: "Fix the runtime file.",
    }
    RuntimeConfigRefused = "runtime_config_refused" {
        explanation: "The runtime file is missing or invalid. The last good one stays in effect.",
        remedy: "Fix the file as the message describes.",
        alert: "AnnulusBadRuntimeConfig",
    }
    RuntimeFileAwaited = "runtime_file_awaited" {
        explanation: "The node started with neither a readable runtime file nor a saved copy, so it does not know \
            which store is the primary. It writes nothing and is not in the ring. The stores are not at fault.",
        remedy: "Put the file at `runtime_config.file`; no restart is needed. If it exists, see \
            `runtime_config_refused`.",
        alert: "AnnulusStoreFailure",
        not_ready: "always",
    }
    RuntimeFileOverruled = "runtime_file_overruled" {
        explanation: "The runtime file contradicts a migration that is being run with the `annulus migrate` commands. \
            The commands take precedence over the file.",
        remedy: "Do not edit the file during the migration. To cancel, run `annulus migrate abort`.",
    }
    RuntimeSectionMisnamed = "runtime_section_misnamed" {
        explanation: "In the runtime file, the section `multi_kv_config` is misspelled (for example as \
            `multi-kv-config`) or is not at the top level, or `primary` or `mirror_enabled` is outside the section or \
            repeated. These keys are ignored.",
        remedy: "Write `multi_kv_config` at the top level and indent its keys with plain spaces, unless they belong to \
            another program.",
    }
    SeedUnreachable = "seed_unreachable" {
        explanation: "A seed, or one of the addresses that its name resolves to, is not a cluster member and does not \
            respond. The node retries it every `rejoin_interval`, or more often while it knows no other member. A \
            seed that has left in order is reported only if no seed has worked for two minutes. While another seed is \
            a member, an address at which nothing listens is reported only if DNS still returns it two minutes later, \
            or if it is written in `join_members`. The same applies if a proxy closes the connection without a \
            response. If a name has IPv4 and IPv6 addresses, only those of the node's own IP version are reported.",
        remedy: "Fix the error in the message. Replace retired seeds in `memberlist.join_members`, because a split \
            cluster needs live seeds to heal.",
    }
    SeedUnresolved = "seed_unresolved" {
        explanation: "DNS returns no address for a seed, or has not responded for 8 s. The seed's last known \
            addresses stay in use.",
        remedy: "Check DNS and the name in `memberlist.join_members`.",
    }
    ServerAwaited = "server_awaited" {
        explanation: "The agent is waiting for your server, at the address in `annulus agent --wait-for-port`, to \
            accept connections. A joining instance stays JOINING until the server does.",
        remedy: "Start the server, or fix the address.",
    }
    ShardMessageLocalOnly = "shard_message_local_only" {
        explanation: "A message or its reply worked with a local shard, but [cannot travel to another \
            node](messages.md#types-that-cannot-travel). Only debug builds check this. The problem lasts until the \
            node restarts.",
        remedy: "The text names the message and the cause. Change the type.",
    }
    ShardPanicked = "shard_panicked" {
        explanation: "In the last ten minutes, the code of a shard [panicked](messages.md#panics) on this node. If the \
            shard was running, it started again without the state in its memory.",
        remedy: "The text names the shard, the panic, and the ask or tell that was being handled. Fix the code.",
    }
    ShardStateLost = "shard_state_lost" {
        explanation: "In the last ten minutes, a shard lost its [state](messages.md#state-that-moves-with-a-shard) \
            in a crash, a partition or a move, or did not decode it. Or a shard stopped before it had handled its \
            tells. A node also reports the losses of a peer that drains or leaves.",
        remedy: "The text names the shards and causes. Check that the message ports are reachable, that the state is \
            within its limit, and that all versions can decode it. If a stop or a leave took too long, raise \
            `handoff_timeout`. For lost tells, you can also lower `max_queued`.",
    }
    ShardStuck = "shard_stuck" {
        explanation: "A shard on this node [makes no progress or blocks its \
            thread](messages.md#busy-and-stuck-shards). A blocked thread also stops the other shards on it.",
        remedy: "The text names the shard. Restart the node, and fix the handler that waits or blocks.",
    }
    ShardingDegraded = "sharding_degraded" {
        explanation: "This node cannot take part normally in a [shard table](sharding.md). It cannot reach the lease \
            store or publish its claim, has not joined, is in a minority, fails to load shards, or runs a shard that \
            blocks its thread. Or a message port is blocked, a move of the leases does not finish, or a peer has the \
            wrong lease store.",
        remedy: "The text names the cause. Restore the store or the network, or find the blocking code. Shards resume \
            by themselves.",
    }
    ShardingRefused = "sharding_refused" {
        explanation: "This node runs no shards of a [shard table](sharding.md). Its number of shards or its use of \
            leases differs from the other instances, or the lease table is older than one already in use.",
        remedy: "Configure all instances alike. If the lease store lost data, see [the lease store lost its \
            data](sharding.md#the-lease-store-lost-its-data).",
    }
    SharedAddress = "shared_address" {
        explanation: "Several ACTIVE instances send heartbeats with the same host and port, so one server receives \
            the requests for all their replicas. The verdict counts them as one instance. Host names are not \
            resolved for this comparison.",
        remedy: "Set `node.address` on each node to its own address, not to that of a service or load balancer.",
    }
    StoreLost = "store_lost" {
        explanation: "A ring's store is unreachable or has no leader, or its data cannot be read. Lookups use the last \
            known ring. With the subject `watch of values`, another watch keeps failing, and the log names its key.",
        remedy: "Check that the store is running, has a quorum, and is reachable from this node.",
        alert: "AnnulusStoreFailure",
    }
    StoreServerFailed = "store_server_failed" {
        explanation: "One etcd server failed, and the node uses another endpoint. The failed one is retried every 20 \
            s.",
        remedy: "Repair it, or remove it from `kv.etcd.endpoints`.",
    }
    SuspectedMerge = "suspected_merge" {
        explanation: "The instances in the message appeared long after they registered, and without any member that \
            this node has known. They may belong to [another cluster](labels.md#detecting-a-merge). The problem lasts \
            until they leave the ring, and becomes a notice after an hour.",
        remedy: "If the instances are not yours, give each cluster its own `memberlist.cluster_label`, then remove \
            them with `annulus ring forget`.",
        alert: "AnnulusSuspectedMerge",
    }
    TlsFailed = "tls_failed" {
        explanation: "The TLS handshake with the address in the subject failed. A certificate is untrusted, expired, \
            missing or for the wrong name, or one side does not use TLS.",
        remedy: "Compare `memberlist.tls_enabled`, `tls_ca_path`, `tls_server_name` and the certificates on both \
            nodes.",
    }
    TokenFileOpenToOthers = "token_file_open_to_others" {
        explanation: "The file in `http.admin_token_file` is world-readable, or writable by its group or by others.",
        remedy: "Run `chmod 600`. In Kubernetes, set `defaultMode: 0400`.",
    }
    TokensFileNotUsed = "tokens_file_not_used" {
        explanation: "The tokens file is damaged or unreadable, or was moved aside. A damaged or unreadable file is \
            kept with the suffix `.unreadable`. If the ring had no entry with the instance's tokens either, the node \
            generated new ones. The problem clears after ten minutes.",
        remedy: "None, or restore the file and restart to get the old tokens back.",
    }
    TokensHeld = "tokens_held" {
        explanation: "Another instance, named in the message, holds all of this instance's tokens. This instance takes \
            them over as soon as they are free.",
        remedy: "Forget the holder if it is dead. With spread-minimizing tokens, give each instance in a zone its own \
            number.",
        alert: "AnnulusInstanceOwnsNothing",
    }
    TokensRedrawn = "tokens_redrawn" {
        explanation: "Other live instances already had some of this instance's tokens, so the node generated and saved \
            replacements. The problem clears after ten minutes.",
        remedy: "Find out how the tokens file was copied, for example in an image or a volume snapshot.",
    }
    TooFewInstances = "too_few_instances" {
        explanation: "The ring has too few healthy instances for a write quorum, so all writes fail. Unless an \
            instance has crashed, the ring gets [one heartbeat timeout](operations.md#the-verdict) to fill.",
        remedy: "Restart the dead instances. If none is dead, start more instances, or lower `replication_factor`. If \
            enough nodes are already running, check that all have the same `kv.prefix` and `rings[].key`.",
        alert: "AnnulusLookupsFail",
    }
    TooFewZones = "too_few_zones" {
        explanation: "For a whole heartbeat timeout, a zone-aware ring has had too few zones to tolerate one failure. \
            For example, with a replication factor of 3 but only 2 zones, a key gets two replicas, and both must be \
            healthy.",
        remedy: "Add a zone, or turn zone awareness off.",
        alert: "AnnulusRingDegraded",
    }
    UdpBlocked = "udp_blocked" {
        explanation: "The member in the subject responds to probes over TCP only. It counts as alive, but receives \
            changes seconds late, over connections that it opens itself. If the subject is this node, \
            no UDP reaches this node. The problem clears when a probe over UDP succeeds.",
        remedy: "Open the gossip port for UDP in both directions; in Kubernetes, also declare the container port with \
            `protocol: UDP`. Or set `memberlist.transport: tcp` on all nodes.",
        alert: "AnnulusUdpBlocked",
    }
    UndecodableEntry = "undecodable_entry" {
        explanation: "Gossip holds entries that this node cannot decode, usually because they were written with \
            [another version of their type](values.md#changing-a-type). The node keeps and relays them, but its reads \
            omit them.",
        remedy: "Deploy a version that can read the entries in the message, or overwrite or remove them.",
    }
    UndialableMember = "undialable_member" {
        explanation: "A member was rejected because peers cannot connect to the address that it advertises: port 0, or \
            an unspecified, multicast, broadcast or link-local IPv6 address. The member sees the cluster, but no other \
            node sees the member. The problem clears 150 seconds after the last rejection.",
        remedy: "Set `memberlist.advertise_addr` (in Go, `AdvertiseAddr`) on that member.",
    }
    UnknownRing = "unknown_ring" {
        explanation: "This node is the only instance in its ring, while other members gossip rings that are stored \
            under different keys. This node's ring key is probably mistyped.",
        remedy: "Compare `kv.prefix` and `rings[].key` with the other nodes, unless this ring should have one \
            instance.",
    }
    UserCodePanicked = "user_code_panicked" {
        explanation: "The application's code for a stored value (a codec or a value type) panicked on the key in the \
            subject. The node skips that value, and further updates of the key for up to a minute. The problem clears \
            five minutes after the last panic.",
        remedy: "Fix the code, or delete the key.",
    }
    ValuesDiffer = "values_differ" {
        explanation: "Application values differ between the two stores of a migration, and the stores do not show \
            which is right. A node has flipped, a store was restored, or the data is of unknown origin.",
        remedy: "List the keys with `annulus migrate resolve --all`, then keep one version of each or discard it.",
    }
    ValuesLost = "values_lost" {
        explanation: "Values in gossip under the prefix in the subject may be lost. A node did not find them after a \
            restart, stopped with changes that it could not save, or could not load a key from its disk. Usually \
            [all nodes were stopped](maintenance.md#stopping-all-nodes) without `memberlist.durable`. Only a node \
            with a `node.data_dir` detects this.",
        remedy: "Start or reconnect any node that still has all the values; the problem then clears. Otherwise \
            restore them with `annulus kv import`, and [end the doubt](durability.md#doubt) with `annulus kv \
            accept-loss`.",
    }
    ZoneWithoutBridge = "zone_without_bridge" {
        explanation: "The zone has had no live [bridge](maintenance.md#reducing-traffic-between-zones) for ten \
            seconds. Nothing is lost, but traffic between zones increases.",
        remedy: "Start a bridge in that zone, preferably two. If you do not recognize the zone's name, check the \
            members' `instance_availability_zone` for typos.",
    }
}

//! All messages that actors receive, with their response types.
//!
//! An actor usually holds a [`Recipient`](actix::Recipient) for each message that it sends, and knows nothing else
//! about the receiver.

pub(crate) mod keys;
pub(crate) mod metadata;
pub(crate) mod order;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::kv::gossip::durability;
use annulus_core::kv::gossip::transfer::{Envelope, Purpose, Request, Response, Reviewed};
use annulus_core::kv::{CasOutcome, StoreError, Value};
use annulus_core::migration::procedures::operation::UserWrite;
use annulus_core::migration::{OpId, ParityReport, Side};
use annulus_core::ring::Desc;
use annulus_core::swim::{ContactError, LeaveTerms, UnconfirmedLeave, UserBroadcast};
use annulus_core::wire::compact::Outbound;
use annulus_core::wire::{Key, Label, StreamMessage};
use bytes::Bytes;

use self::keys::{KeyChangeError, LabelCheck};
use self::metadata::MetaError;
use self::order::GuideOrder;
use crate::transport::BytePermit;

/// Declares a message's response type.
macro_rules! message {
    ($message:ty => $answer:ty) => {
        impl actix::Message for $message {
            type Result = $answer;
        }
    };
}

// To every actor.

/// A fault to inject into an actor in a drill (a fault injection test).
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// The actor panics while it handles a message.
    Panic,
    /// The actor stops itself.
    Stop,
    /// The actor blocks the node's thread for a minute. Peers declare the node dead, and a watchdog (systemd's, or one
    /// that checks [`Node::pulse`](crate::Node::pulse) or `/live`) should restart the process.
    Hang,
}

/// The duration of [`Fault::Hang`].
pub(crate) const HANG: std::time::Duration = std::time::Duration::from_secs(60);

/// Injects a fault into a running actor. Used by drills and chaos tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drill(pub(crate) Fault);
message!(Drill => ());

/// Implements fault injection for an actor.
macro_rules! drillable {
    ($actor:ty) => {
        impl actix::Handler<$crate::actors::protocol::Drill> for $actor {
            type Result = ();

            fn handle(&mut self, drill: $crate::actors::protocol::Drill, ctx: &mut actix::Context<Self>) {
                match drill.0 {
                    $crate::actors::protocol::Fault::Panic => panic!("panic injected by a drill"),
                    $crate::actors::protocol::Fault::Stop => actix::ActorContext::stop(ctx),
                    $crate::actors::protocol::Fault::Hang => std::thread::sleep($crate::actors::protocol::HANG),
                }
            }
        }
    };
}
pub(crate) use drillable;

// To `transport`.

/// Opens a stream, writes `bytes` and, if `expect_reply` is set, reads one message in response.
pub(crate) struct OpenStream {
    pub(crate) to: SocketAddr,
    pub(crate) bytes: Bytes,
    pub(crate) expect_reply: bool,
    pub(crate) timeout: Duration,
}
message!(OpenStream => Result<Option<StreamMessage>, ContactError>);

// To `membership`.

/// A request on an inbound stream. The response is the bytes to write back, if any.
pub(crate) struct StreamRequest {
    pub(crate) from: SocketAddr,
    pub(crate) label: Label,
    pub(crate) message: StreamMessage,
    /// Whether the message is a ping with another process's tag.
    pub(crate) is_for_another: bool,
}
message!(StreamRequest => Option<Bytes>);

/// Contacts seeds now.
pub(crate) struct JoinSeeds {
    pub(crate) seeds: Vec<SocketAddr>,
    /// The number of responses after which the join stops waiting for slower seeds. `None` waits for every seed.
    pub(crate) enough: Option<usize>,
}
message!(JoinSeeds => JoinOutcome);

/// Contacts the seeds and the failed members now.
pub(crate) struct Reconnect;
message!(Reconnect => JoinOutcome);

/// The result of a join.
#[derive(Clone, Debug, Default)]
pub(crate) struct JoinOutcome {
    /// Number of peers that responded, excluding this node.
    pub(crate) joined: usize,
    /// Errors for the other peers.
    pub(crate) errors: Vec<String>,
}

/// Sets the seed addresses. They are retried with backoff for as long as they are not members.
pub(crate) struct SetSeeds(pub(crate) Vec<SocketAddr>);
message!(SetSeeds => ());

/// Leaves the cluster. Responds with `true` once the leave message was sent to enough members, or with `false` if that
/// fails. If the actor crashes first, the restarted actor also sends the leave message and responds to a retry.
pub(crate) struct LeaveCluster;
message!(LeaveCluster => bool);

/// Checks that the members that stay have this node's leave. Send it after [`LeaveCluster`].
pub(crate) struct CheckLeave(pub(crate) LeaveTerms);
message!(CheckLeave => Result<(), UnconfirmedLeave>);

/// Broadcasts store updates. Local updates are sent to a few members immediately, and the response follows once the
/// operating system has accepted those packets. An acknowledged write has therefore already left the process. Fails if
/// there are other members and sending to all of them fails.
///
/// Sent in batches, so the response has its own channel.
pub(crate) struct BroadcastUpdates {
    pub(crate) updates: Vec<UserBroadcast>,
    pub(crate) sent: tokio::sync::oneshot::Sender<Result<(), BroadcastError>>,
}

/// The error returned when an update could not be sent to any other member.
#[derive(Debug, thiserror::Error)]
#[error("could not send to any other member ({members} known; {reason})")]
pub(crate) struct BroadcastError {
    pub(crate) members: usize,
    pub(crate) reason: String,
}

/// A compact message from the local store to the stores of other nodes. Sent in batches.
pub(crate) struct SendCompact(pub(crate) Outbound);

/// Runs a gossip round now instead of at the next tick, to speed up leaving. The node sends whole updates from then
/// on. Responds with the number of local updates still queued.
pub(crate) struct GossipNow;
message!(GossipNow => usize);

/// Drops the queued local updates of the selected keys, which the members have got in pages.
pub(crate) struct DropTransferred(pub(crate) Box<dyn Fn(&str) -> bool + Send>);
message!(DropTransferred => ());

/// A change of the keyring.
#[derive(Debug)]
pub(crate) enum ChangeKeys {
    /// Install a key without using it for encryption yet.
    Install(Key),
    /// Encrypt with the key that has this id.
    Use(String),
    /// Remove the key that has this id.
    Remove(String),
}
message!(ChangeKeys => Result<(), KeyChangeError>);

/// Checks whether each live member accepts a label.
pub(crate) struct CheckLabel(pub(crate) Label);
message!(CheckLabel => Result<LabelCheck, String>);

/// Changes the metadata that this node announces. Safe to repeat.
pub(crate) enum SetMeta {
    /// The application's metadata.
    Application(Bytes),
    /// The URL of this node's API, which is announced after the application's metadata.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "there is none"))]
    Api(Option<String>),
    /// The stores that this node writes to.
    Mirroring(annulus_core::swim::Mirroring),
    /// Whether a central store is the primary of this node's two stores.
    CentralPrimary(bool),
    /// Whether this node may lack values that a restore would add.
    MayLackValues(bool),
    /// The Unix time in seconds before which this node has dropped deleted keys.
    DeleteHorizon(u32),
    /// The state of this node's disk.
    Durable(annulus_core::swim::Durable),
}
message!(SetMeta => Result<(), MetaError>);

// To `gossip`.

/// Updates gossiped by peers. They count against the memory budget while they are in the mailbox.
pub(crate) struct UserMessages {
    pub(crate) messages: Vec<Bytes>,
    pub(crate) permit: BytePermit,
}
message!(UserMessages => ());

/// The state of a peer, from a push/pull.
pub(crate) struct RemoteState {
    pub(crate) bytes: Bytes,
    pub(crate) join: bool,
    /// The state's share of the memory budget for the mailbox.
    pub(crate) permit: BytePermit,
}
message!(RemoteState => ());

/// Encodes the local state for a push/pull, in at most `room` bytes. `ours` is whether the peer is an Annulus node.
pub(crate) struct EncodeState {
    pub(crate) room: usize,
    pub(crate) ours: bool,
    /// Whether the peer fetches values in pages instead.
    pub(crate) pages: bool,
}
message!(EncodeState => Bytes);

/// Reports that a new member list is published.
pub(crate) struct MembersChanged;
message!(MembersChanged => ());

/// A peer's request in a transfer of values. There is no response if it was meant for another member.
pub(crate) struct TransferRequest(pub(crate) Envelope<Request>);
message!(TransferRequest => Option<Envelope<Response>>);

/// Starts or ends transfers of values. Responds once the resulting state is published. Safe to repeat.
#[derive(Clone)]
pub(crate) enum TransferOrder {
    /// Start catching up, because the first join attempt has ended.
    Begin,
    /// Stop taking changes of values, and offload the keys to a member that stays.
    Leave,
    /// Record that a backup was imported.
    #[cfg(feature = "http")]
    Imported,
}
message!(TransferOrder => ());

/// Confirms the write `id` once this key, or every key, is on the disk. Sent in batches, which share a sync.
pub(crate) struct SaveKey {
    pub(crate) key: Option<String>,
    pub(crate) id: u64,
}

/// Accepts the local keys as complete. Responds with the descriptions of the doubts that this has ended, or with `None`
/// if it has ended a wait instead.
pub(crate) struct SkipCatchUp;
message!(SkipCatchUp => Option<Vec<String>>);

/// Exchanges the values with every live member, and reviews their rosters. Safe to repeat.
pub(crate) struct ReviewRosters(pub(crate) Purpose);
message!(ReviewRosters => Reviewed);

/// Reads or writes the file of values.
#[cfg_attr(not(feature = "durable"), expect(dead_code, reason = "there is no disk actor"))]
pub(crate) struct DiskTask {
    pub(crate) task: durability::Task,
    pub(crate) outcome: tokio::sync::oneshot::Sender<durability::Outcome>,
}
message!(DiskTask => ());

/// Requeues the local changes of the last minute, for example because the membership actor lost its queue.
pub(crate) struct RebroadcastOwn;
message!(RebroadcastOwn => ());

/// Responds once all earlier messages have been merged.
pub(crate) struct Barrier;
message!(Barrier => ());

/// Re-arms the timer, because a local write or a newly registered type may have moved the next deadline.
pub(crate) struct RearmTimer;
message!(RearmTimer => ());

// To `mirror`.

/// A write operation on the multi store.
pub(crate) struct WriteRequest {
    pub(crate) key: Arc<str>,
    pub(crate) request: UserWrite,
}
message!(WriteRequest => Result<CasOutcome, StoreError>);

/// The delta that an operation is about to write, sent before a store can acknowledge it.
pub(crate) struct WriteIntent {
    pub(crate) id: OpId,
    pub(crate) delta: Value,
}
message!(WriteIntent => ());

/// Reports that a value was delivered to a watcher.
pub(crate) struct Delivered {
    pub(crate) key: Arc<str>,
    pub(crate) side: Side,
    pub(crate) value: Option<Value>,
}
message!(Delivered => ());

/// Reports the value that a read found. The response is the value to return to the reader.
pub(crate) struct CompleteRead {
    pub(crate) key: Arc<str>,
    pub(crate) side: Side,
    pub(crate) found: Option<Value>,
}
message!(CompleteRead => Option<Value>);

/// Wakes the receiver, which then loads the runtime configuration that the config watcher has swapped in.
pub(crate) struct RuntimeReloaded;
message!(RuntimeReloaded => ());

/// Reports that the runtime file is unusable. The last good configuration stays in effect.
pub(crate) struct RuntimeRejected {
    pub(crate) reason: String,
}
message!(RuntimeRejected => ());

/// The mirror's settings. On a node with guided migrations enabled, this message replaces [`RuntimeReloaded`].
pub(crate) struct GuidedSettings(pub(crate) annulus_core::guide::MirrorSettings);
message!(GuidedSettings => ());

/// Leads the fleet to another stage of a guided migration. Responds once the decision is recorded.
pub(crate) struct SetGoal(pub(crate) GuideOrder);
message!(SetGoal => Result<(), String>);

/// Runs a full comparison of both stores.
pub(crate) struct CompareStores {
    /// Whether the report names every differing key, rather than the first few.
    pub(crate) all_keys: bool,
}
message!(CompareStores => ParityResult);

/// The result of a comparison, or the reason why it failed.
pub(crate) type ParityResult = Result<Arc<ParityReport>, String>;

/// Copies keys that exist only in the secondary store back to the primary. By sending this, the sender confirms that
/// those keys belong to this cluster.
pub(crate) struct RestoreNow;
message!(RestoreNow => ());

/// Lets a pending flip pass these gates, given with the operator's reasons. The response names those that still block.
pub(crate) struct OverrideGates(pub(crate) std::collections::BTreeMap<String, String>);
message!(OverrideGates => Result<Vec<String>, String>);

/// Reports that an operator has resolved a difference between the stores, so that all nodes compare them again.
pub(crate) struct Resolved;
message!(Resolved => ());

/// Takes background requests from the budget of the store `side`. The response is the time at which to send them.
pub(crate) struct ReserveRequests {
    pub(crate) side: Side,
    pub(crate) requests: u32,
}
message!(ReserveRequests => Instant);

/// Requests the change of the migration record that declares a node gone, given the record in the primary.
pub(crate) struct PlanDeparture {
    pub(crate) node: String,
    pub(crate) stored: Option<Value>,
}
message!(PlanDeparture => Result<Value, String>);

/// Reports a change of the gossip store to this node's earlier writes, which the other store must follow.
pub(crate) enum WriteRevised {
    /// Another node's delete or removal, made at `removed_at`, may have discarded this `change`.
    Discarded { key: Arc<str>, change: Value, removed_at: i64, is_delete: bool },
    /// A removal of entries that looked absent has left these tombstones.
    Amended { key: Arc<str>, change: Value },
}
message!(WriteRevised => ());

/// Waits at most this long for the queued writes (the outbox) to be mirrored to the other store.
/// `MirrorShared::drained` signals completion.
pub(crate) struct Drain(pub(crate) Duration);
message!(Drain => ());

// To `heartbeat`.

/// Starts leaving the ring. `HeartbeatShared::finished` signals completion.
pub(crate) struct Shutdown;
message!(Shutdown => ());

/// Sets whether this node's instance is read-only.
pub(crate) struct SetReadOnly(pub(crate) bool);
message!(SetReadOnly => ());

/// The ring as just delivered by the store, for checking that this node's instance is still in it.
pub(crate) struct RingObserved(pub(crate) Desc);
message!(RingObserved => ());

// To `ring-watcher`.

/// Re-evaluates instance health because the health clock changed.
pub(crate) struct RefreshHealth;
message!(RefreshHealth => ());

// To `config-watcher`.

/// Reads the files now instead of at the next period.
pub(crate) struct ReloadConfig;
message!(ReloadConfig => ());

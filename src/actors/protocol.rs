//! What actors say to each other, and a node to its actors: every message, and what it is answered with.
//!
//! An actor holds a [`Recipient`](actix::Recipient) of each message that it sends, and knows nothing else of who gets
//! it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{CasFn, CasOutcome, Decide, StoreError, Value};
use annulus_core::migration::{OpId, ParityReport, RuntimeMulti, Side};
use annulus_core::ring::Desc;
use annulus_core::swim::{ContactError, UserBroadcast};
use annulus_core::wire::{Key, Label, NodeName, StreamMessage};
use bytes::Bytes;
use parking_lot::Mutex;

use super::guide::order::GuideOrder;
use super::keys::{KeyChangeError, LabelCheck};
use super::meta::MetaError;
use crate::transport::BytePermit;

/// Declares what a message is answered with.
macro_rules! message {
    ($message:ty => $answer:ty) => {
        impl actix::Message for $message {
            type Result = $answer;
        }
    };
}

// To every actor.

/// A fault that a drill makes happen in an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// The actor panics while it handles a message.
    Panic,
    /// The actor stops itself.
    Stop,
    /// The actor holds up the node's thread for a minute, as code that blocks does. Others take the node for dead, and
    /// a watchdog that asks [`Node::pulse`](crate::Node::pulse), `/live` or systemd's, should restart its process.
    Hang,
}

/// How long [`Fault::Hang`] takes.
pub(crate) const HANG: std::time::Duration = std::time::Duration::from_secs(60);

/// "Fail now": how drills and chaos tests kill an actor that is at work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drill(pub(crate) Fault);
message!(Drill => ());

/// Lets an actor take part in drills.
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

/// Opens a stream, writes `bytes`, and, if asked to, reads the one message that answers.
pub(crate) struct OpenStream {
    pub(crate) to: SocketAddr,
    pub(crate) bytes: Bytes,
    pub(crate) expect_reply: bool,
    pub(crate) timeout: Duration,
}
message!(OpenStream => Result<Option<StreamMessage>, ContactError>);

// To `membership`.

/// A stream that a peer opened. The answer is what to write back, or nothing.
pub(crate) struct StreamRequest {
    pub(crate) from: SocketAddr,
    pub(crate) label: Label,
    pub(crate) message: StreamMessage,
}
message!(StreamRequest => Option<Bytes>);

/// Contacts seeds now.
pub(crate) struct JoinSeeds(pub(crate) Vec<SocketAddr>);
message!(JoinSeeds => JoinOutcome);

/// How a join went.
#[derive(Clone, Debug, Default)]
pub(crate) struct JoinOutcome {
    /// Peers that answered; oneself does not count.
    pub(crate) joined: usize,
    /// What went wrong with the others.
    pub(crate) errors: Vec<String>,
}

/// Addresses that are tried again, with back-off, for as long as they are not members.
pub(crate) struct SetSeeds(pub(crate) Vec<SocketAddr>);
message!(SetSeeds => ());

/// Says goodbye. The answer comes when the goodbye was sent to enough of them (true), or cannot be (false). When the
/// actor dies before, its successor says goodbye too, and answers whoever asks again.
pub(crate) struct LeaveCluster;
message!(LeaveCluster => bool);

/// Updates of the store that the others should hear of. Our own are sent to a first few members at once, and the
/// answer comes when those packets are with the operating system: a write that is acknowledged is then already on its
/// way out of this process. When there are other members and none of them could be sent to, the answer says so.
#[derive(Clone)]
pub(crate) struct BroadcastUpdates(pub(crate) Vec<UserBroadcast>);
message!(BroadcastUpdates => Result<(), Unheard>);

/// There are other members, and none of them could be sent to.
#[derive(Debug, thiserror::Error)]
#[error("could not send to any of the {members} other members ({reason})")]
pub(crate) struct Unheard {
    pub(crate) members: usize,
    pub(crate) reason: String,
}

/// What the store says to those of other nodes, in few bytes.
pub(crate) enum SayInShort {
    /// To one member.
    To(NodeName, Bytes),
    /// To a random one that understands it.
    Anybody(Bytes),
    /// It does not help: everything is to be exchanged with somebody.
    Exchange,
}
message!(SayInShort => ());

/// Gossips a round now instead of at the next tick: a node that leaves waits for nothing else. The answer is how many
/// updates of this node's own still wait to be gossiped.
pub(crate) struct GossipNow;
message!(GossipNow => usize);

/// A change of the keyring.
#[derive(Debug)]
pub(crate) enum ChangeKeys {
    /// Install a key behind the others.
    Install(Key),
    /// Encrypt with the key of this id.
    Use(String),
    /// Remove the key of this id.
    Remove(String),
}
message!(ChangeKeys => Result<(), KeyChangeError>);

/// Asks every live member whether it accepts a label.
pub(crate) struct CheckLabel(pub(crate) Label);
message!(CheckLabel => Result<LabelCheck, String>);

/// Announces something else about this node to the members. Safe to repeat.
pub(crate) enum SetMeta {
    /// What its application says.
    Application(Bytes),
    /// Where our API is, which we say behind that.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "there is none"))]
    Api(Option<String>),
}
message!(SetMeta => Result<(), MetaError>);

// To `gossip`.

/// Gossiped updates from peers, which count as held until they are taken.
pub(crate) struct UserMessages {
    pub(crate) messages: Vec<Bytes>,
    pub(crate) permit: BytePermit,
}
message!(UserMessages => ());

/// The state of a peer, from a push/pull.
pub(crate) struct RemoteState {
    pub(crate) bytes: Bytes,
    pub(crate) join: bool,
    /// Its share of what may wait in the mailbox.
    pub(crate) permit: BytePermit,
}
message!(RemoteState => ());

/// Our state, for a push/pull, in so many bytes at most, with a node of ours or another one.
pub(crate) struct EncodeState {
    pub(crate) room: usize,
    pub(crate) ours: bool,
}
message!(EncodeState => Bytes);

/// Queue again what this node changed in the last minute: the membership actor lost its queue.
pub(crate) struct RebroadcastOwn;
message!(RebroadcastOwn => ());

/// The callback of a compare-and-swap, kept by the caller so that it can ask again when an actor dies over it.
pub(crate) type SharedCas = Arc<Mutex<CasFn>>;

/// The same for a callback that is waited for.
pub(crate) type SharedDecide = Arc<Mutex<Decide>>;

/// Answered when all is merged that came before. Also sets the timer by what was written meanwhile.
pub(crate) struct UpToHere;
message!(UpToHere => ());

// To `mirror`.

/// An operation of a user.
pub(crate) struct Operate {
    pub(crate) key: Arc<str>,
    pub(crate) request: UserWrite,
}
message!(Operate => Result<CasOutcome, StoreError>);

/// What a user wants done.
#[derive(Clone)]
pub(crate) enum UserWrite {
    /// With a callback of the node's own.
    Cas(SharedCas),
    /// With a callback that decides in its caller's task.
    Decide(SharedDecide),
    Join(Value),
    Delete,
}

/// What an operation is about to write, noted before a store can acknowledge it.
pub(crate) struct WillWrite {
    pub(crate) id: OpId,
    pub(crate) delta: Value,
}
message!(WillWrite => ());

/// A reader was handed this value.
pub(crate) struct Delivered {
    pub(crate) key: Arc<str>,
    pub(crate) side: Side,
    pub(crate) value: Option<Value>,
}
message!(Delivered => ());

/// A reader found this; the answer is what to hand it.
pub(crate) struct CompleteRead {
    pub(crate) key: Arc<str>,
    pub(crate) side: Side,
    pub(crate) found: Option<Value>,
}
message!(CompleteRead => Option<Value>);

/// The runtime configuration, as read now, or why it cannot be used.
pub(crate) struct Runtime(pub(crate) Result<RuntimeMulti, String>);
message!(Runtime => ());

/// Leads the fleet to another stage of a guided migration. Answered when that is decided.
pub(crate) struct Aim(pub(crate) GuideOrder);
message!(Aim => Result<(), String>);

/// Compares both stores thoroughly.
pub(crate) struct CompareStores;
message!(CompareStores => ParityResult);

/// How the stores compare, or why that is not known.
pub(crate) type ParityResult = Result<Arc<ParityReport>, String>;

/// Somebody says that what the other store has and the primary does not is ours.
pub(crate) struct RestoreNow;
message!(RestoreNow => ());

/// Drains the outbox, up to a limit. `MirrorShared::drained` says when it is over.
pub(crate) struct Drain(pub(crate) Duration);
message!(Drain => ());

// To `heartbeat`.

/// Begins the goodbye. `HeartbeatShared::finished` says when it is over.
pub(crate) struct Shutdown;
message!(Shutdown => ());

/// Whether our instance takes reads only from now on.
pub(crate) struct SetReadOnly(pub(crate) bool);
message!(SetReadOnly => ());

/// The ring as it was just delivered: shows whether our instance is still in it.
pub(crate) struct Observed(pub(crate) Desc);
message!(Observed => ());

// To `ring-watcher`.

/// Something else than the ring decides by which time it is judged: look again.
pub(crate) struct Judge;
message!(Judge => ());

// To `config-watcher`.

/// Reads the files now instead of at the next period.
pub(crate) struct ReadNow;
message!(ReadNow => ());

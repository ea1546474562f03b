//! The actor that runs on every ingester, and its messages.

use std::future::ready;
use std::path::PathBuf;

use actix::{Actor, Context, Handler, Message};
use annulus::instances::{InstanceActorBuilder, InstanceActors};
use annulus::ring::{InstanceState, KeyRange};
use annulus::sharding::ShardMessage;
use annulus::{Operation, RingHandle, key_hash};
use serde::{Deserialize, Serialize};

use crate::ingester::log::{Line, Log};

/// The actor's name.
pub const ACTOR: &str = "ingester";

/// The most lines in a message. With [`MAX_LINE`], this keeps messages below their limit of 1 MiB.
pub const PAGE: usize = 500;

/// The most bytes in a line's stream and text.
pub const MAX_LINE: usize = 1024;

/// Stores a client's lines, if the ingester is one of their replicas.
#[derive(Serialize, Deserialize)]
pub struct Push {
    /// The lines' tenant.
    pub tenant: String,
    /// At most [`PAGE`] lines.
    pub lines: Vec<Line>,
}

/// Stores the lines of a hand-over. The ingester may become their replica only afterwards.
#[derive(Serialize, Deserialize)]
pub struct Adopt(pub Push);

/// Returns the next [`PAGE`] lines of a tenant, in order.
#[derive(Clone, Serialize, Deserialize)]
pub struct Read {
    /// The lines' tenant.
    pub tenant: String,
    /// The keys of the streams to return.
    pub ranges: Vec<KeyRange>,
    /// The last line of the previous page.
    pub after: Option<Line>,
}

/// Returns the tenants of which the ingester has lines.
#[derive(Serialize, Deserialize)]
pub struct Tenants;

/// The reason why an ingester has not stored lines.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The sender's view of the ring differs from the ingester's.
    #[error("the ingester is not an active replica of these streams")]
    NotReplica,
    /// The sender has not seen that the ingester is leaving too.
    #[error("the ingester is leaving")]
    Leaving,
    /// The disk has failed.
    #[error("cannot write the log: {0}")]
    Disk(String),
}

/// An ingester's actor.
pub struct Ingester {
    id: String,
    ring: RingHandle,
    log: Log,
}

impl Ingester {
    /// Prepares the actor of instance `id`. After a panic, it starts again from the log at `path`.
    pub fn builder(id: &str, ring: &RingHandle, path: PathBuf) -> InstanceActorBuilder<Self> {
        let builder = InstanceActors::builder(ring, ACTOR);
        let id = id.to_owned();
        let ring = ring.clone();
        let load = move |_| ready(Log::open(&path).map(|log| Self { id: id.clone(), ring: ring.clone(), log }));
        builder.actor(load).handle::<Push>().handle::<Adopt>().handle::<Read>().handle::<Tenants>()
    }

    /// Returns whether this instance takes writes for all the lines, in its own view of the ring.
    fn is_replica(&self, push: &Push) -> bool {
        let shard = self.ring.tenant_shard(&push.tenant);
        let owns = |line: &Line| {
            let replicas = shard.get(key_hash(&line.stream), Operation::WriteNoExtend);
            replicas.is_ok_and(|replicas| replicas.ids().any(|id| id == self.id))
        };
        // While the store is down, the ring still shows a leaving instance as ACTIVE.
        self.ring.own().is_some_and(|own| own.state == InstanceState::Active) && push.lines.iter().all(owns)
    }

    fn store(&mut self, push: Push) -> Result<(), Refusal> {
        self.log.append(push.tenant, push.lines).map_err(|error| Refusal::Disk(error.to_string()))
    }
}

impl Actor for Ingester {
    type Context = Context<Self>;
}

impl Handler<Push> for Ingester {
    type Result = Result<(), Refusal>;

    fn handle(&mut self, push: Push, _: &mut Context<Self>) -> Self::Result {
        // A distributor that sees a change late would otherwise add lines after they were handed over.
        if !self.is_replica(&push) {
            return Err(Refusal::NotReplica);
        }
        self.store(push)
    }
}

impl Handler<Adopt> for Ingester {
    type Result = Result<(), Refusal>;

    fn handle(&mut self, Adopt(push): Adopt, _: &mut Context<Self>) -> Self::Result {
        // This ingester's last hand-over may have passed these lines already. The sender plans again.
        if self.ring.own().is_some_and(|own| own.state == InstanceState::Leaving) {
            return Err(Refusal::Leaving);
        }
        self.store(push)
    }
}

impl Handler<Read> for Ingester {
    type Result = Vec<Line>;

    fn handle(&mut self, read: Read, _: &mut Context<Self>) -> Vec<Line> {
        let is_wanted = |line: &&Line| {
            let key = key_hash(&line.stream);
            read.ranges.iter().any(|range| range.contains(key))
        };
        self.log.lines(&read.tenant, read.after.as_ref()).filter(is_wanted).take(PAGE).cloned().collect()
    }
}

impl Handler<Tenants> for Ingester {
    type Result = Vec<String>;

    fn handle(&mut self, _: Tenants, _: &mut Context<Self>) -> Vec<String> {
        self.log.tenants().cloned().collect()
    }
}

impl Message for Push {
    type Result = Result<(), Refusal>;
}

impl Message for Adopt {
    type Result = Result<(), Refusal>;
}

impl Message for Read {
    type Result = Vec<Line>;
}

impl Message for Tenants {
    type Result = Vec<String>;
}

impl ShardMessage for Push {
    const NAME: &'static str = "push";
}

impl ShardMessage for Adopt {
    const NAME: &'static str = "adopt";
}

impl ShardMessage for Read {
    const NAME: &'static str = "read";
}

impl ShardMessage for Tenants {
    const NAME: &'static str = "tenants";
}

//! An actor on every instance of a ring, which any node can ask. Use it for data that several replicas hold.
//!
//! Requires the feature `messages`. Messages implement [`ShardMessage`], and fail with
//! [`MessageError`](crate::sharding::MessageError), as those to [shards](crate::sharding) do.
//!
//! ```no_run
//! use std::convert::Infallible;
//!
//! use actix::{Actor, Context, Handler, Message};
//! use annulus::instances::InstanceActors;
//! use annulus::sharding::ShardMessage;
//! use annulus::{Config, Node, Operation, key_hash};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default)]
//! struct Ingester {
//!     lines: Vec<String>,
//! }
//!
//! impl Actor for Ingester {
//!     type Context = Context<Self>;
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Push(Vec<String>);
//!
//! impl Message for Push {
//!     type Result = ();
//! }
//!
//! impl ShardMessage for Push {
//!     const NAME: &'static str = "push";
//! }
//!
//! impl Handler<Push> for Ingester {
//!     type Result = ();
//!
//!     fn handle(&mut self, Push(lines): Push, _: &mut Context<Self>) {
//!         self.lines.extend(lines);
//!     }
//! }
//!
//! # async fn example(config: Config, lines: Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder(config).instance_actor("logs", "ingester").start().await?;
//! let ring = node.ring("logs").expect("the ring is configured");
//! let ingesters = InstanceActors::builder(&ring, "ingester")
//!     .actor(|_| async { Ok::<_, Infallible>(Ingester::default()) })
//!     .handle::<Push>()
//!     .start()
//!     .await?;
//!
//! let keys: Vec<u32> = lines.iter().map(key_hash).collect();
//! let push = |indices: &[usize]| Push(indices.iter().map(|index| lines[*index].clone()).collect());
//! let (written, rest) =
//!     ring.batch(Operation::Write, &keys, |instance, indices| ingesters.ask(instance, push(indices))).await;
//! // A quorum has each line. The remaining replicas get theirs in the background.
//! tokio::spawn(rest);
//! written?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! **A message reaches the named instance of this ring or no actor, and is handled at most once.** A connection begins
//! with a digest of the instance's entry, which includes a random number. Another process at the same address therefore
//! refuses it, even if it belongs to a fleet with the same ring and ids. The store holds nothing but the ring, so asks
//! work on every store and during a migration.
//!
//! **The actor serves as long as its instance is in the ring.** The instance does not register before the actors that
//! [`NodeBuilder::instance_actor`](crate::NodeBuilder::instance_actor) declares have started. In
//! [`Node::leave`](crate::Node::leave), they stop after the last hand-over of every ring. Handlers that have begun then
//! get 2 s to finish.
//!
//! # Deadlines and metrics
//!
//! [`InstanceActors::ask`] waits for 10 s, and [`InstanceActors::ask_within`] for a time of your choice. The deadline
//! travels with the message. The receiver drops an ask that is still queued then, but a handler that has begun runs to
//! its end. The metrics `annulus_instance_*` report the asks' number, failures and duration, by ring and actor.
//!
//! # Unreachable instances
//!
//! An ask is never repeated, and fails with `Unavailable` at once if its instance is not in the ring, refuses the
//! connection, or is known not to respond. To learn that takes 5 s on a new connection, and 5 to 10 s on an open one.
//! Asks that were made before then wait until the connection fails or their deadline passes. The node keeps trying to
//! connect, and asks succeed again as soon as the instance responds.
//!
//! # Panics in the actor
//!
//! If the actor panics or stops itself, the asks that it has begun fail with `Interrupted`. Other asks fail with
//! `Unavailable` until it has been loaded again, which begins after 100 ms. Failed loads lengthen that delay to 30 s.
//! The problem `instance_actor_failed` reports each failure. A panic in a `ResponseFuture` is outside the actor, and
//! fails only its own ask.

use std::fmt::{self, Display};

use actix::{Actor, Context, Handler};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tracing::Span;

use crate::actors::instances::Setup;
pub use crate::actors::instances::{InstanceActorError, InstanceActors};
use crate::actors::messages::Settings;
use crate::actors::messages::actor::call_actor;
use crate::actors::messages::handler::ShardMessage;
use crate::actors::messages::trace::Tracing;
use crate::node::RingHandle;

impl InstanceActors {
    /// Returns a builder for the actor `name` on the instances of `ring`. Use the same name on every node.
    pub fn builder(ring: &RingHandle, name: impl Into<String>) -> InstanceActorsBuilder {
        let (registry, shared) = ring.sharding();
        InstanceActorsBuilder(Setup {
            name: name.into(),
            settings: Settings::DEFAULT,
            port: None,
            ring: shared.clone(),
            instance: ring.instance().map(|instance| instance.registration()),
            sockets: registry.sockets.clone(),
            exit: registry.exit.clone(),
        })
    }
}

/// A builder for the actor of an instance or for a gateway, returned by [`InstanceActors::builder`].
#[derive(Debug)]
#[must_use]
pub struct InstanceActorsBuilder(Setup);

impl InstanceActorsBuilder {
    /// Sets the port of the actors, on the host of each instance's `node.address`. Set it if your own server listens on
    /// `node.address`, and use the same port on all instances and gateways. Default: the port of `node.address`.
    ///
    /// All actors of a ring share one listener, so they need the same port. Each ring needs another.
    pub fn port(mut self, port: u16) -> Self {
        self.0.port = Some(port);
        self
    }

    /// Exchanges messages also with peers that prove neither a gossip key nor a certificate.
    /// Any program that reaches the port and knows the ring may then be able to send messages. Connections between
    /// nodes that have the key are still encrypted.
    ///
    /// All actors of a ring share one listener, so call this for all of them or for none.
    pub fn allow_unauthenticated(mut self) -> Self {
        self.0.settings.allow_unauthenticated = true;
        self
    }

    /// Continues traces across nodes, like
    /// [`ShardingBuilder::trace_context`](crate::sharding::ShardingBuilder::trace_context).
    ///
    /// Each handler runs in a span named `instance_message`, with the fields `actor`, `message_name`, `otel.name`
    /// (`ACTOR/NAME`) and `otel.kind` (`server`).
    pub fn trace_context(
        mut self,
        write: impl Fn(&Span) -> Vec<u8> + Send + Sync + 'static,
        read: impl Fn(&Span, &[u8]) + Send + Sync + 'static,
    ) -> Self {
        self.0.settings.tracing = Tracing::across_nodes(Box::new(write), Box::new(read));
        self
    }

    /// Returns a builder for this node's actor. `load` creates the actor, at the start and after each
    /// [panic](self#panics-in-the-actor). It gets the handle with which the actor can ask other instances.
    pub fn actor<A, E, F>(self, load: impl Fn(InstanceActors) -> F + 'static) -> InstanceActorBuilder<A>
    where
        A: Actor<Context = Context<A>>,
        E: Display,
        F: Future<Output = Result<A, E>> + 'static,
    {
        let load = move |actors| load(actors).map(|loaded| loaded.map_err(|error| error.to_string())).boxed_local();
        InstanceActorBuilder { setup: self.0, load: Box::new(load) }
    }

    /// Returns a handle that asks without running an actor, for example on a distributor. The node need not be an
    /// instance of the ring, and opens no port. The connections run on the calling runtime, and close when the last
    /// clone of the handle is dropped.
    ///
    /// On a node that runs the actor, use the handle from [`InstanceActorBuilder::start`] instead. A gateway encodes
    /// its asks even if they go to its own node.
    ///
    /// # Errors
    /// Returns [`InstanceActorError`] if a setting is invalid or the node has ended.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn start_gateway(self) -> Result<InstanceActors, InstanceActorError> {
        self.0.start_gateway()
    }
}

type Load<A> = dyn Fn(InstanceActors) -> LocalBoxFuture<'static, Result<A, String>>;

/// A builder that registers an actor's messages, returned by [`InstanceActorsBuilder::actor`].
#[must_use]
pub struct InstanceActorBuilder<A> {
    setup: Setup,
    load: Box<Load<A>>,
}

impl<A: Actor<Context = Context<A>>> InstanceActorBuilder<A> {
    /// Lets the actor receive `M` from [`InstanceActors::ask`].
    pub fn handle<M: ShardMessage>(mut self) -> Self
    where
        A: Handler<M>,
    {
        self.setup.settings.handlers.add::<M>(call_actor::<A, M>);
        self
    }

    /// Opens the port, loads the actor, and lets the instance join its ring. The actor and its connections run on the
    /// calling thread, which must keep running until the node has left.
    ///
    /// # Errors
    /// Returns [`InstanceActorError`] if the actor is not [declared](crate::NodeBuilder::instance_actor) or already
    /// runs, a setting is invalid, the port cannot be opened, the load fails, or the node has left. You can then try
    /// again.
    ///
    /// # Panics
    /// Panics if called outside an actix system or a [`tokio::task::LocalSet`].
    pub async fn start(self) -> Result<InstanceActors, InstanceActorError> {
        self.setup.start_actor(self.load).await
    }
}

impl<A> fmt::Debug for InstanceActorBuilder<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceActorBuilder").field("setup", &self.setup).finish_non_exhaustive()
    }
}

//! Building and starting a node.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc as std_mpsc;

use annulus_core::kv::{Codec, Codecs, Mergeable};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::{Node, cbor_codec};
use crate::actors::heartbeat::hand_over::{HandOver, HandOverCallback};
use crate::actors::heartbeat::instance_options::InstanceOptions;
use crate::actors::supervision::supervisor::ExitGuard;
use crate::actors::system::advertised_address::resolve_advertise_addr;
use crate::actors::system::backends::Backends;
use crate::actors::system::error::StartError;
use crate::actors::system::{StartOptions, System};
use crate::config::Config;
use crate::env::Env;
use crate::stores::backend::{Backend, SharedBackend};
use crate::stores::memory::Memory;
use crate::task;
use crate::transport::Transport;

/// A builder for a [`Node`], created by [`Node::builder`].
#[must_use]
pub struct NodeBuilder {
    config: Config,
    env: Env,
    codecs: Arc<Codecs>,
    memory: Option<Memory>,
    backends: Vec<(String, SharedBackend)>,
    transport: Option<Arc<dyn Transport>>,
    is_like_production: bool,
    meta: Bytes,
    delegate_versions: [u8; 3],
    dns_server: Option<SocketAddr>,
    http_by_host: bool,
    instance_options: InstanceOptions,
    revision: String,
}

impl NodeBuilder {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            env: Env::default(),
            codecs: Arc::default(),
            memory: None,
            backends: Vec::new(),
            transport: None,
            is_like_production: false,
            meta: Bytes::new(),
            delegate_versions: [0; 3],
            dns_server: None,
            http_by_host: false,
            instance_options: InstanceOptions::default(),
            revision: String::new(),
        }
    }

    /// Returns the configuration that the node will start with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Sets the source of time and randomness, for simulations. See [`Env::simulated`]. Default: the operating system.
    #[doc(hidden)]
    pub fn env(mut self, env: Env) -> Self {
        self.env = env;
        self
    }

    /// Shares an in-memory store (`kv.store: inmemory`) with other nodes in this process. By default each node has its
    /// own.
    pub fn memory_store(mut self, memory: Memory) -> Self {
        self.memory = Some(memory);
        self
    }

    /// Registers a custom store under a [name](crate::config::StoreName).
    ///
    /// The name then works like that of a built-in store in `kv.store`, `kv.multi` and the runtime file. Select it with
    /// [`ConfigBuilder::store`](crate::config::ConfigBuilder::store), or load it from a file with
    /// [`Loader::custom_stores`](crate::config::Loader::custom_stores). Use the same name for the same store on every
    /// node. A backend that the configuration does not select is never called.
    ///
    /// The node fails to start if the name is invalid, built in or registered twice, or if the configuration selects a
    /// custom store that is not registered.
    pub fn backend(mut self, name: impl Into<String>, backend: impl Backend) -> Self {
        self.backends.push((name.into(), Arc::new(backend)));
        self
    }

    /// Replaces the UDP and TCP sockets with another transport, such as an endpoint of a
    /// [`MemoryNetwork`](crate::transport::MemoryNetwork). The node is then in development mode.
    #[doc(hidden)]
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Keeps a node on a simulated network out of development mode. This is for Annulus's own tests, and may change.
    #[doc(hidden)]
    pub fn like_production(mut self) -> Self {
        self.is_like_production = true;
        self
    }

    /// Sets the application's commit or build id, reported as a label of the `annulus_build_info` metric. Default:
    /// empty.
    pub fn revision(mut self, revision: impl Into<String>) -> Self {
        self.revision = revision.into();
        self
    }

    /// Sets the application metadata that the node gossips to other members, at most 439 bytes. Default: empty.
    ///
    /// [`Node::set_meta`] changes it at run time. Annulus appends its own metadata if there is space, and prepends the
    /// zone if `memberlist.zone_aware_routing` is enabled. Members that run other software see these additions.
    pub fn meta(mut self, meta: impl Into<Bytes>) -> Self {
        self.meta = meta.into();
        self
    }

    /// Sets memberlist's delegate (application protocol) versions as `[minimum, maximum, current]`.
    ///
    /// Members with incompatible versions reject each other. The default is `[0, 0, 0]`, as in memberlist.
    ///
    /// # Running with Serf
    ///
    /// Serf is the membership layer of Consul and Nomad. To join a Serf cluster, your program must do the following:
    ///
    /// 1. Pass `[2, 5, 5]`, the lowest, highest and current version of Serf's protocol, to this method, or set
    ///    `SwimConfig::delegate_versions`. Otherwise the two sides reject each other. Configuration files have no such
    ///    setting, so `annulus agent` cannot join.
    /// 2. Give the node the same encryption keys as the Serf agents, and no cluster label.
    /// 3. To show tags in `serf members`, set the node's gossip metadata to the byte 0xff, followed by a msgpack map of
    ///    strings.
    /// 4. Before the node leaves, send every agent Serf's *leave intent*, with a Lamport time higher than any that the
    ///    agents have used. Otherwise they show the node as `failed`, and try to reconnect to it for a day.
    /// 5. Ignore the data that the Serf agents send for their own purposes: application-level (user) messages whose
    ///    first byte is 0 to 9, push/pull state whose first byte is 2, and the network coordinates in their responses
    ///    to pings.
    ///
    /// For example code, see the functions `tags`, `leave_intent` and `highest_clock` in `testkit/src/peers/serf.rs`.
    ///
    /// Annulus nodes do not respond to `serf keys`, Serf's command for rotating encryption keys. The command still
    /// changes the keys of the Serf agents, but reports that a node did not respond. Rotate the key on the Annulus
    /// nodes separately, as `docs/security.md` in the repository describes: install the new key before
    /// `serf keys -install`, switch to it after `serf keys -use`, and remove the old key after `serf keys -remove`.
    pub fn delegate_versions(mut self, versions: [u8; 3]) -> Self {
        self.delegate_versions = versions;
        self
    }

    /// Sets the DNS server that resolves `dnssrv+` and `dnssrvnoa+` names in `memberlist.join_members`, such as a
    /// Consul agent on port 8600. Default: the system's servers.
    ///
    /// Requires the feature `dns-srv`.
    #[doc(hidden)]
    #[cfg(feature = "dns-srv")]
    pub fn dns_server(mut self, server: SocketAddr) -> Self {
        self.dns_server = Some(server);
        self
    }

    /// Declares that the application serves `http.listen` itself, with `http::Server` or its own server.
    ///
    /// Without this call, [`start`](Self::start) fails if `http.listen` is set, because nothing would listen there. To
    /// start the node together with the built-in server, use `serve` (feature `http`) instead.
    pub fn http_by_host(mut self) -> Self {
        self.http_by_host = true;
        self
    }

    /// Registers a callback that runs before this node's instance in `ring` serves, and after it has stopped serving.
    /// Use it to warm a cache or to flush a buffer. It moves no data between instances; for that, see
    /// `docs/replication.md` in the repository.
    ///
    /// At every start, also after a crash, the instance is JOINING and the node is not ready until the callback has
    /// succeeded. At a shutdown, the instance is LEAVING while the callback runs. [`HandOver`] has the
    /// [reason](crate::HandOverReason).
    ///
    /// ```
    /// # use annulus::{Config, HandOver, HandOverReason, Node};
    /// # async fn warm_cache() -> std::io::Result<()> { Ok(()) }
    /// # async fn flush() -> std::io::Result<()> { Ok(()) }
    /// async fn hand_over(hand_over: HandOver) -> std::io::Result<()> {
    ///     match hand_over.reason() {
    ///         HandOverReason::Joining | HandOverReason::Returning => warm_cache().await,
    ///         _ => flush().await,
    ///     }
    /// }
    /// # fn example(config: Config) {
    /// let node = Node::builder(config).try_hand_over("ingester", hand_over);
    /// # }
    /// ```
    ///
    /// After an error or a panic, the node reports the problem `hand_over_failed`, and repeats the call. A join that
    /// exceeds `hand_over_timeout` stays JOINING with the problem `hand_over_late`, and starts again with twice the
    /// limit. A leave gives up at that timeout, and [`Node::leave`] reports the hand-over as unfinished.
    ///
    /// The future runs outside the node's thread and may block. It is dropped if it is no longer needed or exceeds
    /// `hand_over_timeout`, so it must be safe to repeat. A future that is blocking at that moment can overlap the next
    /// call.
    ///
    /// A ring has one callback, so this replaces an earlier one.
    pub fn try_hand_over<F, E>(
        mut self,
        ring: impl Into<String>,
        hand_over: impl Fn(HandOver) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        // The alternate form includes the causes of an `anyhow::Error`.
        let callback: HandOverCallback = Arc::new(move |call| {
            let work = hand_over(call);
            Box::pin(async move { work.await.map_err(|error| format!("{error:#}")) })
        });
        self.instance_options.hand_overs.insert(ring.into(), callback);
        self
    }

    /// Sets the shuffle shard size of each tenant, for example to give a hot tenant more instances.
    ///
    /// `size` receives the ring name and the tenant. It returns a number of instances or partitions, where 0 means all.
    /// [`RingHandle::tenant_shard`](super::RingHandle::tenant_shard), the HTTP API and the `annulus` command use this
    /// size. The function is called for every such lookup, on the caller's thread, so it should only read memory. Its
    /// result may change over time, and must be the same on all nodes.
    ///
    /// A changed size moves no data. Replicated rows have shard sizes of their own.
    pub fn shard_sizes(mut self, size: impl Fn(&str, &str) -> usize + Send + Sync + 'static) -> Self {
        self.instance_options.shard_sizes = Some(Arc::new(size));
        self
    }

    /// Declares that this node's instance in `ring` runs the [actor](crate::instances) `name`.
    ///
    /// The instance does not register until the actor has [started](crate::instances::InstanceActorBuilder::start), so
    /// start the actor before you wait for [`Node::ready`]. The actor serves until the node has left all its rings.
    ///
    /// Requires the feature `messages`.
    #[cfg(feature = "messages")]
    pub fn instance_actor(mut self, ring: impl Into<String>, name: impl Into<String>) -> Self {
        self.instance_options.actors.entry(ring.into()).or_default().insert(name.into());
        self
    }

    /// Declares that this node's instance in `ring` has a store for the [replicated rows](crate::rows) `name`. A
    /// gateway needs no declaration.
    ///
    /// The instance does not register until the rows have [started](crate::rows::ReplicatedBuilder::start), so start
    /// them before you wait for [`Node::ready`].
    ///
    /// Requires the feature `messages`.
    #[cfg(feature = "messages")]
    pub fn replicated_rows(mut self, ring: impl Into<String>, name: impl Into<String>) -> Self {
        let ring = ring.into();
        let name = name.into();
        self.instance_options.rows.entry(ring.clone()).or_default().insert(name.clone());
        self.instance_actor(ring, name)
    }

    /// Publishes the version of an application feature in this node's instance of every ring.
    ///
    /// The application defines both numbers. Other nodes read them from
    /// [`RingInstance::versions`](annulus_core::ring::RingInstance::versions).
    pub fn feature_version(mut self, feature: u64, version: u64) -> Self {
        self.instance_options.versions.insert(feature, version);
        self
    }

    /// Registers `T` as the value type for keys under `prefix`, encoded as CBOR. See [`Node::kv`].
    pub fn values<T>(self, prefix: &str) -> Self
    where
        T: Mergeable + Serialize + DeserializeOwned,
    {
        let codec = cbor_codec::<T>(prefix);
        self.codec(prefix, codec)
    }

    /// Registers a custom codec for keys under `prefix`.
    pub fn codec(self, prefix: &str, codec: Arc<dyn Codec>) -> Self {
        self.codecs.register(prefix, codec);
        self
    }

    /// Starts the node on a dedicated thread.
    ///
    /// The node registers in its rings shortly after this returns. Use [`Node::ready`] or
    /// [`RingHandle::wait_for_instances`](super::RingHandle::wait_for_instances) to find out when.
    ///
    /// # Errors
    /// Returns [`StartError`] if the node cannot start. Nothing is left running.
    pub async fn start(self) -> Result<Node, StartError> {
        let (started, starting) = oneshot::channel();
        self.spawn(Box::new(move |result| drop(started.send(result))))?;
        starting.await.unwrap_or_else(|_| Err(died_at_start()))
    }

    /// Blocking version of [`NodeBuilder::start`], for threads without an executor.
    ///
    /// This usually takes a few milliseconds. It takes up to 30 s if `memberlist.advertise_addr` is a name that does
    /// not resolve yet.
    ///
    /// # Errors
    /// Returns [`StartError`] if the node cannot start. Nothing is left running.
    pub fn start_blocking(self) -> Result<Node, StartError> {
        let (started, starting) = std_mpsc::channel();
        self.spawn(Box::new(move |result| drop(started.send(result))))?;
        starting.recv().unwrap_or_else(|_| Err(died_at_start()))
    }

    /// Starts the node on the calling thread, so that simulations, benchmarks and tests can run many nodes on one.
    ///
    /// Blocking that thread stalls all of its nodes and makes them look dead. Servers should use
    /// [`NodeBuilder::start`].
    ///
    /// # Errors
    /// Returns [`StartError`] if the node cannot start. Nothing is left running.
    ///
    /// # Panics
    /// Panics if called outside a [`tokio::task::LocalSet`].
    pub fn start_local(self) -> Result<Node, StartError> {
        let (config, extras) = self.prepared()?;
        let (node, running) = launch(config, extras)?;
        task::spawn_local(running);
        Ok(node)
    }

    fn spawn(self, report: ReportStart) -> Result<(), StartError> {
        let (config, extras) = self.prepared()?;
        let name = format!("annulus-{}", config.node.id);
        std::thread::Builder::new()
            .name(name)
            .spawn(move || run(config, extras, report))
            .map_err(StartError::Thread)?;
        Ok(())
    }

    fn prepared(mut self) -> Result<(Config, StartOptions), StartError> {
        if self.meta.len() > annulus_core::swim::MAX_APPLICATION_META {
            let most = annulus_core::swim::MAX_APPLICATION_META;
            let reason = format!("has {} bytes, and at most {most} are allowed", self.meta.len());
            return Err(StartError::config("NodeBuilder::meta", reason));
        }
        // Apply Consul's environment variables here too. The loader normally does that, but a configuration that was
        // built in code or nested in another one has bypassed the loader.
        crate::config::consul_environment::apply(&mut self.config.kv, |name| std::env::var_os(name))?;
        self.config.has_simulated_network = self.transport.is_some() && !self.is_like_production;
        self.config.validate()?;
        let is_joined = |name: &String| self.config.ring(name).is_some_and(|ring| ring.join);
        if let Some(name) = self.instance_options.hand_overs.keys().find(|name| !is_joined(name)) {
            let reason = format!("names ring {name:?}, which this node does not join");
            return Err(StartError::config("NodeBuilder::try_hand_over", reason));
        }
        #[cfg(feature = "messages")]
        if let Some(name) = self.instance_options.actors.keys().find(|name| !is_joined(name)) {
            let reason = format!("names ring {name:?}, which this node does not join");
            let has_rows = self.instance_options.rows.contains_key(name);
            let method = if has_rows { "NodeBuilder::replicated_rows" } else { "NodeBuilder::instance_actor" };
            return Err(StartError::config(method, reason));
        }
        if !self.http_by_host && !self.config.http.listen.is_empty() {
            let reason = "is set, but no server would listen there; start the node with NodeBuilder::serve, or \
                          leave the setting empty and mount http::Api in your own server";
            return Err(StartError::config("http.listen", reason));
        }
        if let Some(problem) = self.config.unprotected_gossip() {
            return Err(StartError::config(&problem.key, problem.reason));
        }
        let extras = StartOptions {
            env: self.env,
            codecs: self.codecs,
            memory: self.memory,
            backends: Backends::new(self.backends, &self.config.kv)?,
            transport: self.transport,
            meta: self.meta,
            delegate_versions: self.delegate_versions,
            advertised_name: None,
            dns_server: self.dns_server,
            instance_options: self.instance_options,
            revision: self.revision,
        };
        Ok((self.config, extras))
    }
}

/// Receives the result of a start. With a generic callback, each calling crate would compile the node's thread again.
type ReportStart = Box<dyn FnOnce(Result<Node, StartError>) + Send>;

fn died_at_start() -> StartError {
    StartError::Thread(std::io::Error::other("the node's thread died while it was starting"))
}

/// Runs the node's thread. It has its own current-thread runtime, so actors never share a thread with the application.
fn run(mut config: Config, mut extras: StartOptions, report: ReportStart) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(Err(StartError::Thread(error))),
    };
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async move {
        match resolve_advertise_addr(&mut config).await {
            Ok(name) => extras.advertised_name = name,
            Err(error) => return report(Err(error)),
        }
        match launch(config, extras) {
            Ok((node, running)) => {
                report(Ok(node));
                running.await;
            }
            Err(error) => report(Err(error)),
        }
    });
}

/// Starts the actors on this thread. The returned future completes when the node ends, and dropping it ends the node.
fn launch(config: Config, extras: StartOptions) -> Result<(Node, impl Future<Output = ()>), StartError> {
    let (commands, received) = mpsc::unbounded_channel();
    let system = System::start(config, extras)?;
    let exit_guard = ExitGuard::new(system.tree.clone());
    let node = Node::of(system.clone(), commands);
    let running = async move {
        let _spoken_when_this_is_gone = exit_guard;
        system.run(received).await;
    };
    Ok((node, running))
}

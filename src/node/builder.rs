//! How a node is put together and started.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc as std_mpsc;

use annulus_core::kv::{Codec, Codecs, Mergeable};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::on_node::OnNode;
use super::{Node, cbor_codec};
use crate::actors::heartbeat::hand_over::Lives;
use crate::actors::heartbeat::range_change::RangeChange;
use crate::actors::supervisor::LastWord;
use crate::actors::system::error::StartError;
use crate::actors::system::own_address::look_up;
use crate::actors::system::{Extras, System};
use crate::config::Config;
use crate::env::Env;
use crate::stores::memory::Memory;
use crate::task;
use crate::transport::Transport;

/// Builds a [`Node`]. Begin with [`Node::builder`].
#[must_use]
pub struct NodeBuilder {
    config: Config,
    env: Env,
    codecs: Arc<Codecs>,
    memory: Option<Memory>,
    transport: Option<Arc<dyn Transport>>,
    meta: Bytes,
    delegate_versions: [u8; 3],
    dns_server: Option<SocketAddr>,
    http_by_host: bool,
    lives: Lives,
    revision: String,
}

impl NodeBuilder {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            env: Env::default(),
            codecs: Arc::default(),
            memory: None,
            transport: None,
            meta: Bytes::new(),
            delegate_versions: [0; 3],
            dns_server: None,
            http_by_host: false,
            lives: Lives::default(),
            revision: String::new(),
        }
    }

    /// The configuration that the node will have.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Where the node gets its time and chance from, for simulations: see [`Env::simulated`]. Default: the system.
    pub fn env(mut self, env: Env) -> Self {
        self.env = env;
        self
    }

    /// Shares an in-memory store with other nodes of this process, for `kv.store: inmemory`. Without it the node has
    /// one of its own.
    pub fn memory_store(mut self, memory: Memory) -> Self {
        self.memory = Some(memory);
        self
    }

    /// Replaces UDP and TCP sockets, for example by an endpoint of a
    /// [`MemoryNetwork`](crate::transport::MemoryNetwork).
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// From which commit, or as which build, the program was made: a label of the metric `annulus_build_info`. Default:
    /// empty.
    pub fn revision(mut self, revision: impl Into<String>) -> Self {
        self.revision = revision.into();
        self
    }

    /// What this node announces to the members about itself, at most 481 bytes. Default: empty. [`Node::set_meta`]
    /// changes it later. What nodes of ours say to each other stands behind it, where there is room, and with
    /// `memberlist.zone_aware_routing` the zone before it; members that are other programs see that, too.
    pub fn meta(mut self, meta: impl Into<Bytes>) -> Self {
        self.meta = meta.into();
        self
    }

    /// What the members' applications speak over gossip: the lowest and the highest version understood, and the one
    /// spoken. Members whose versions exclude ours are refused, as we are by them. Default: 0, 0, 0, as memberlist's; a
    /// node among Serf's agents needs 2, 5, 5 (see `docs/interop.md` for what else it takes there).
    pub fn delegate_versions(mut self, versions: [u8; 3]) -> Self {
        self.delegate_versions = versions;
        self
    }

    /// Asks this DNS server for `dnssrv+` and `dnssrvnoa+` names in `memberlist.join_members`, for example a Consul
    /// agent on its port 8600, instead of those that the system is configured for.
    #[cfg(feature = "dns-srv")]
    pub fn dns_server(mut self, server: SocketAddr) -> Self {
        self.dns_server = Some(server);
        self
    }

    /// The host answers at `http.listen`, by `http::Server` or by a server of its own. Without this, a node whose
    /// configuration names that address does not [start](Self::start): nobody would answer there. With the feature
    /// `http`, `serve` starts the node and answers.
    pub fn http_by_host(mut self) -> Self {
        self.http_by_host = true;
        self
    }

    /// Fetches the data of this node's instance before it serves in a ring, and gives it away before it goes.
    ///
    /// `hand_over` is called when the instance has its tokens and is JOINING, with the keys that it takes over
    /// ([`RangeChange::gained`]) and those who have them; and when it is LEAVING, with those that it leaves to others
    /// ([`RangeChange::lost`]). In between it is called whenever others have taken keys over, with these: what was
    /// written while they fetched them went to this instance, and is to be sent after. And when it gained keys of
    /// somebody who was forgotten. The instance goes on when the future is ready, or `hand_over_timeout` is over, which
    /// is told as a problem; its heartbeats go on meanwhile. The future runs away from the node's own thread and may
    /// block. It is dropped when it is not needed any more, and begun again if the actor behind it died: what it does
    /// must be safe to repeat.
    ///
    /// ```
    /// # use annulus::{Config, Node, RangeChange};
    /// # async fn fetch(_: &annulus::ring::RangeMove) {}
    /// # async fn send(_: &annulus::ring::RangeMove) {}
    /// # fn example(config: Config) {
    /// let node = Node::builder(config).hand_over("ingester", |change: RangeChange| async move {
    ///     for moved in change.gained() {
    ///         fetch(moved).await;
    ///     }
    ///     for moved in change.lost() {
    ///         send(moved).await;
    ///     }
    /// });
    /// # }
    /// ```
    pub fn hand_over<F>(
        mut self,
        ring: impl Into<String>,
        hand_over: impl Fn(RangeChange) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.lives.hand_overs.insert(ring.into(), Arc::new(move |change| Box::pin(hand_over(change))));
        self
    }

    /// Says how many instances of a ring, or partitions, each tenant gets, 0 being all: `size` is given the name of the
    /// ring and the tenant. [`RingHandle::tenant_shard`](super::RingHandle::tenant_shard) goes by it, and so do API and
    /// command line. It is asked each time, in the thread of whoever asks: it should look into memory, and may change
    /// its mind.
    pub fn shard_sizes(mut self, size: impl Fn(&str, &str) -> usize + Send + Sync + 'static) -> Self {
        self.lives.shard_sizes = Some(Arc::new(size));
        self
    }

    /// Tells the other instances of all rings which version of a feature the application has; both are numbers of its
    /// own. They see it in [`RingInstance::versions`](annulus_core::ring::RingInstance::versions).
    pub fn feature_version(mut self, feature: u64, version: u64) -> Self {
        self.lives.versions.insert(feature, version);
        self
    }

    /// Values of a serde type live below this prefix.
    pub fn values<T>(self, prefix: &str) -> Self
    where
        T: Mergeable + Serialize + DeserializeOwned,
    {
        let codec = cbor_codec::<T>(prefix);
        self.codec(prefix, codec)
    }

    /// Values below this prefix have this codec.
    pub fn codec(self, prefix: &str, codec: Arc<dyn Codec>) -> Self {
        self.codecs.register(prefix, codec);
        self
    }

    /// Starts the node on a thread of its own. It is registered in its rings soon afterwards; see
    /// [`Node::ready`] and [`RingHandle::wait_for_instances`](super::RingHandle::wait_for_instances).
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running then.
    pub async fn start(self) -> Result<Node, StartError> {
        let (started, starting) = oneshot::channel();
        self.spawn(move |result| drop(started.send(result)))?;
        starting.await.unwrap_or_else(|_| Err(died_at_start()))
    }

    /// Like [`NodeBuilder::start`], for threads without an executor. Blocks for the few milliseconds that it takes, or
    /// for up to 30 s where `memberlist.advertise_addr` is a name that is not in DNS yet.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running then.
    pub fn start_blocking(self) -> Result<Node, StartError> {
        let (started, starting) = std_mpsc::channel();
        self.spawn(move |result| drop(started.send(result)))?;
        starting.recv().unwrap_or_else(|_| Err(died_at_start()))
    }

    /// Like [`NodeBuilder::start`], but on the calling thread, so that many nodes can share one: for simulations,
    /// benchmarks and tests. Whatever blocks that thread holds up all of its nodes, which makes them look dead to
    /// others; a server wants [`NodeBuilder::start`].
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running then.
    ///
    /// # Panics
    /// Outside of a [`tokio::task::LocalSet`].
    pub fn start_local(self) -> Result<Node, StartError> {
        let (config, extras) = self.prepared()?;
        let (node, running) = launch(config, extras)?;
        task::spawn_local(running);
        Ok(node)
    }

    fn spawn(self, report: impl FnOnce(Result<Node, StartError>) + Send + 'static) -> Result<(), StartError> {
        let (config, extras) = self.prepared()?;
        let name = format!("annulus-{}", config.node.id);
        std::thread::Builder::new()
            .name(name)
            .spawn(move || run(config, extras, report))
            .map_err(StartError::Thread)?;
        Ok(())
    }

    fn prepared(self) -> Result<(Config, Extras), StartError> {
        if self.meta.len() > annulus_core::swim::MAX_APPLICATION_META {
            let most = annulus_core::swim::MAX_APPLICATION_META;
            let reason = format!("has {} bytes, and at most {most} are allowed", self.meta.len());
            return Err(StartError::config("NodeBuilder::meta", reason));
        }
        self.config.validate()?;
        let is_joined = |name: &String| self.config.ring(name).is_some_and(|ring| ring.join);
        if let Some(name) = self.lives.hand_overs.keys().find(|name| !is_joined(name)) {
            let reason = format!("names ring {name:?}, which this node does not join");
            return Err(StartError::config("NodeBuilder::hand_over", reason));
        }
        if !self.http_by_host && !self.config.http.listen.is_empty() {
            let reason = "is set, and nobody would answer there: start the node with NodeBuilder::serve; or \
                          leave it empty, and mount http::Api in a server of yours";
            return Err(StartError::config("http.listen", reason));
        }
        let extras = Extras {
            env: self.env,
            codecs: self.codecs,
            memory: self.memory,
            transport: self.transport,
            meta: self.meta,
            delegate_versions: self.delegate_versions,
            advertised_name: None,
            dns_server: self.dns_server,
            lives: self.lives,
            revision: self.revision,
        };
        Ok((self.config, extras))
    }
}

fn died_at_start() -> StartError {
    StartError::Thread(std::io::Error::other("the node's thread died while it was starting"))
}

/// The node's thread: a current-thread runtime, so that actors never share a thread with the host's work.
fn run(mut config: Config, mut extras: Extras, report: impl FnOnce(Result<Node, StartError>)) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(Err(StartError::Thread(error))),
    };
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async move {
        match look_up(&mut config).await {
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

/// Starts the actors on this thread. The node ends with the future, and the future when the node ends.
fn launch(config: Config, extras: Extras) -> Result<(Node, impl Future<Output = ()>), StartError> {
    let (commands, received) = mpsc::unbounded_channel();
    let system = System::start(config, extras)?;
    let store = OnNode::wrap(system.store.clone(), system.handle.clone(), system.tree.exit());
    let last_word = LastWord::new(system.tree.clone());
    let node = Node { system: system.clone(), commands, store };
    let running = async move {
        let _spoken_when_this_is_gone = last_word;
        system.run(received).await;
    };
    Ok((node, running))
}

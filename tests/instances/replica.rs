//! An actor that records numbers, and helpers that run it in a test cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, ActorContext as _, Context, Handler, Message, ResponseActFuture, fut};
use annulus::Node;
use annulus::instances::{InstanceActorBuilder, InstanceActors, InstanceActorsBuilder};
use annulus::ring::{InstanceState, RingInstance};
use annulus::sharding::{MessageError, MessageErrorKind, ShardMessage};
use annulus::testing::{Cluster, ClusterBuilder, RING};
use annulus_testkit::page;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(super) const ACTOR: &str = "replica";
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The numbers that an actor has handled. Like a file, it outlives the actor.
pub(super) type Log = Rc<RefCell<Vec<u64>>>;

pub(super) struct Replica {
    pub(super) log: Log,
    pub(super) peers: InstanceActors,
}

impl Actor for Replica {
    type Context = Context<Self>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Push(pub(super) Vec<u64>);

impl Message for Push {
    type Result = ();
}

impl ShardMessage for Push {
    const NAME: &'static str = "push";
}

impl Handler<Push> for Replica {
    type Result = ();

    fn handle(&mut self, Push(numbers): Push, _: &mut Context<Self>) {
        self.log.borrow_mut().extend(numbers);
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Do {
    List,
    /// Records the number, and replies after the time.
    PushAndSleep(u64, Duration),
    Repeat(String, usize),
    /// Lists the numbers of another instance.
    Relay(String),
    /// Returns the name of the span after a wait.
    Span,
    Panic,
    Stop,
}

impl Message for Do {
    type Result = String;
}

impl ShardMessage for Do {
    const NAME: &'static str = "do";
}

impl Handler<Do> for Replica {
    type Result = ResponseActFuture<Self, String>;

    fn handle(&mut self, message: Do, context: &mut Context<Self>) -> Self::Result {
        if matches!(message, Do::Stop) {
            context.stop();
        }
        let log = self.log.clone();
        let peers = self.peers.clone();
        Box::pin(fut::wrap_future(async move {
            match message {
                Do::List => {}
                Do::PushAndSleep(number, time) => {
                    log.borrow_mut().push(number);
                    tokio::time::sleep(time).await;
                }
                Do::Repeat(text, times) => return text.repeat(times),
                Do::Relay(id) => return peers.ask_id(&id, Do::List).await.unwrap(),
                Do::Span => {
                    tokio::time::sleep(SECOND / 10).await;
                    return tracing::Span::current().metadata().map_or("", |span| span.name()).to_owned();
                }
                Do::Panic => panic!("on request"),
                Do::Stop => std::future::pending::<()>().await,
            }
            format!("{:?}", log.borrow())
        }))
    }
}

pub(super) trait AskId {
    /// Asks the instance with this id, which the ring need not have.
    fn ask_id<M: ShardMessage>(&self, id: &str, message: M) -> BoxFuture<'static, Result<M::Result, MessageError>>;
}

impl AskId for InstanceActors {
    fn ask_id<M: ShardMessage>(&self, id: &str, message: M) -> BoxFuture<'static, Result<M::Result, MessageError>> {
        Box::pin(self.ask(&instance(id), message))
    }
}

/// Returns an instance with this id, which the ring need not have.
pub(super) fn instance(id: &str) -> RingInstance {
    RingInstance {
        id: id.into(),
        addr: "".into(),
        zone: "".into(),
        state: InstanceState::Active,
        registered_timestamp: 0,
        read_only: false,
        read_only_updated_timestamp: 0,
        versions: BTreeMap::new(),
        tokens: [].into(),
    }
}

pub(super) fn builder(node: &Node) -> InstanceActorsBuilder {
    InstanceActors::builder(&node.ring(RING).unwrap(), ACTOR)
}

pub(super) fn actor(builder: InstanceActorsBuilder, log: &Log) -> InstanceActorBuilder<Replica> {
    let log = log.clone();
    let load = move |peers| std::future::ready(Ok::<_, String>(Replica { log: log.clone(), peers }));
    builder.actor(load).handle::<Push>().handle::<Do>()
}

/// The handles and the logs of a cluster's nodes, by number.
#[derive(Clone, Default)]
pub(super) struct Fleet {
    handles: Rc<RefCell<BTreeMap<usize, InstanceActors>>>,
    logs: Rc<RefCell<BTreeMap<usize, Log>>>,
}

impl Fleet {
    pub(super) fn start(cluster: ClusterBuilder) -> (Cluster, Self) {
        Self::start_with(cluster, |builder| builder)
    }

    /// Runs the actor on every instance, and a gateway on every other node.
    pub(super) fn start_with(
        cluster: ClusterBuilder,
        adjust: impl Fn(InstanceActorsBuilder) -> InstanceActorsBuilder + 'static,
    ) -> (Cluster, Self) {
        let fleet = Self::default();
        let shared = fleet.clone();
        let cluster = cluster.build_with(|_, builder| match builder.config().rings[0].join {
            true => builder.instance_actor(RING, ACTOR),
            false => builder,
        });
        let cluster = cluster.service(move |node, host| {
            let fleet = shared.clone();
            let builder = adjust(builder(&node));
            async move {
                let started = match node.config().rings[0].join {
                    true => actor(builder, &fleet.log(host.number())).start().await,
                    false => builder.start_gateway(),
                };
                fleet.handles.borrow_mut().insert(host.number(), started.unwrap());
            }
        });
        (cluster.start(), fleet)
    }

    pub(super) fn handle(&self, number: usize) -> InstanceActors {
        self.handles.borrow()[&number].clone()
    }

    /// Asks the instance of the node `to`.
    pub(super) fn ask<M: ShardMessage>(
        &self,
        from: usize,
        to: usize,
        message: M,
    ) -> impl Future<Output = Result<M::Result, MessageError>> + use<M> {
        self.handle(from).ask_id(&format!("node-{to}"), message)
    }

    fn log(&self, number: usize) -> Log {
        self.logs.borrow_mut().entry(number).or_default().clone()
    }

    pub(super) fn handled(&self, number: usize) -> Vec<u64> {
        self.log(number).borrow().clone()
    }
}

/// Returns the kind of an ask's error, and the whole seconds that the ask took.
pub(super) fn failure<T: Debug>(
    cluster: &Cluster,
    ask: impl Future<Output = Result<T, MessageError>>,
) -> (MessageErrorKind, u64) {
    let began = cluster.elapsed();
    let error = cluster.run(ask).unwrap_err();
    println!("{error}");
    (error.kind(), (cluster.elapsed() - began).as_secs())
}

/// Returns the texts of a node's problems with its actors.
pub(super) fn reports(cluster: &Cluster, number: usize) -> Vec<String> {
    let problems = cluster.node(number).problems().into_iter();
    problems.filter(|problem| problem.code == "instance_actor_failed").map(|problem| problem.text).collect()
}

/// Returns the sum of a node's series for the actor that have this name and contain `label`, if there are any.
pub(super) fn metric(cluster: &Cluster, number: usize, name: &str, label: &str) -> Option<f64> {
    let (_, metrics) = cluster.run(page(cluster.node(number), "/metrics"));
    let prefix = format!("annulus_instance_{name}{{");
    let actor = format!("actor=\"{ACTOR}\"");
    let series = metrics.lines().filter(|line| line.starts_with(&prefix) && line.contains(&actor));
    let values = series.filter(|line| line.contains(label)).map(|line| line.rsplit(' ').next().unwrap());
    values.map(|value| value.parse::<f64>().unwrap()).reduce(|sum, value| sum + value)
}

//! The actor, its messages, and the record of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorFutureExt as _, AsyncContext as _, AtomicResponse, Context, Handler, Message, ResponseActFuture,
    WrapFuture as _,
};
use annulus::Node;
use annulus::kv::LwwMap;
use annulus::sharding::{OwnedShard, ShardMessage, StateError, StopReason, StopShard};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

/// The prefix of the values that a new node catches up on.
pub(super) const PRICES: &str = "prices/";
pub(super) type Prices = LwwMap<String>;

pub(super) type World = Arc<Mutex<Record>>;

/// Everything that the test knows. Rooms read no state from here, except for `archive`.
#[derive(Default)]
pub(super) struct Record {
    pub(super) episode: String,
    pub(super) history: Vec<String>,
    /// The posts whose calls have succeeded, by shard.
    pub(super) confirmed: BTreeMap<u32, BTreeSet<u64>>,
    /// The posts that the rooms have saved for billing.
    pub(super) billed: BTreeSet<u64>,
    pub(super) billing_interval: Duration,
    /// The cost that each room charges when its timer fires. Unless this is empty, the table is balanced by load.
    pub(super) costs: Vec<u64>,
    /// The node that starts without balancing.
    pub(super) unbalanced_node: Option<usize>,
    /// The posts of the rooms that were shut down, by shard.
    archive: BTreeMap<u32, Vec<u64>>,
    pub(super) failed_calls: Vec<String>,
    /// The number of loads that have failed because of [`Behaviour::unloadable`].
    pub(super) failed_loads: usize,
    pub(super) violations: Vec<String>,
    pub(super) behaviour: Behaviour,
    /// The time until which each node is occupied with [`Do::Work`].
    busy_until: BTreeMap<usize, Instant>,
    epochs: BTreeMap<u32, u64>,
    last_post: u64,
    began: Option<Instant>,
}

/// The variations of the rooms and their clients in the current episode.
#[derive(Default)]
pub(super) struct Behaviour {
    /// The extra bytes that shards hand over once.
    pub(super) padding: BTreeMap<u32, usize>,
    /// The shards that every stopping shard tells.
    pub(super) farewells: Vec<u32>,
    /// Whether clients post only directly, not through another shard.
    pub(super) posts_directly: bool,
    /// The time that a stop takes after the handover.
    pub(super) stop_time: Duration,
    /// Whether loads read a value, which must not make them wait.
    pub(super) reads_prices: bool,
    /// The shard whose load never ends.
    pub(super) hangs: Option<u32>,
    /// The shards whose loads fail before they take their state, except on the node `loads_on`.
    pub(super) unloadable: Vec<u32>,
    pub(super) loads_on: Option<usize>,
    /// Whether rooms first try to decode their state as another type.
    pub(super) has_new_type: bool,
    /// The shard that does not fall back to the old type.
    pub(super) lacks_fallback: Option<u32>,
}

impl Record {
    pub(super) fn log(&mut self, text: impl Display) {
        let time = self.began.get_or_insert_with(Instant::now).elapsed();
        tracing::debug!("{text}");
        self.history.push(format!("{:8.3} {text}", time.as_secs_f64()));
    }

    pub(super) fn balances_on(&self, number: usize) -> bool {
        !self.costs.is_empty() && self.unbalanced_node != Some(number)
    }

    pub(super) const fn new_post(&mut self) -> u64 {
        self.last_post += 1;
        self.last_post
    }

    pub(super) fn finish_post(&mut self, shard: u32, post: u64, result: Result<(), impl Display>) {
        match result {
            Ok(()) => _ = self.confirmed.entry(shard).or_default().insert(post),
            Err(error) => {
                self.log(format_args!("post {post} failed: {error}"));
                self.failed_calls.push(error.to_string());
            }
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Saved {
    posts: Vec<u64>,
    unbilled: Vec<u64>,
    padding: String,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Visitor {
    Guest { address: IpAddr },
}

/// A message that is handled in a `ResponseActFuture`.
#[derive(Serialize, Deserialize)]
pub(super) enum Do {
    Post(u64),
    /// Returns the posts.
    List,
    /// Bills the posts now, and returns them.
    Bill,
    After(Duration, Box<Self>),
    /// Like `After`, but the rooms of a node take turns, as if they blocked its thread.
    Work(Duration, Box<Self>),
    Ask(u32, Box<Self>),
    Tell(u32, Box<Self>),
    /// Tells its own shard this many times in a chain, and then posts 0.
    Countdown(u32),
    Upload(String),
    Greet(Visitor),
    Pay(u128),
    CancelHandle,
    Panic,
}

impl Do {
    pub(super) fn after(self, time: Duration) -> Self {
        Self::After(time, Box::new(self))
    }

    pub(super) fn at(self, shard: u32) -> Self {
        Self::Ask(shard, Box::new(self))
    }
}

/// A message that is handled in an `AtomicResponse`.
#[derive(Serialize, Deserialize)]
pub(super) struct Atomic(pub(super) Do);

pub(super) type Reply = Result<Vec<u64>, String>;

impl Message for Do {
    type Result = Reply;
}

impl ShardMessage for Do {
    const NAME: &'static str = "do";
}

impl Message for Atomic {
    type Result = Reply;
}

impl ShardMessage for Atomic {
    const NAME: &'static str = "atomic";
}

pub(super) struct Room {
    world: World,
    number: usize,
    shard: OwnedShard,
    posts: Vec<u64>,
    unbilled: Vec<u64>,
}

impl Room {
    pub(super) async fn load(world: World, node: Node, number: usize, shard: OwnedShard) -> Result<Self, String> {
        let mut room = Self { world, number, shard, posts: Vec::new(), unbilled: Vec::new() };
        if room.is_unloadable() {
            room.world.lock().failed_loads += 1;
            return Err("on request".to_owned());
        }
        let saved = room.take_state();
        let count = saved.as_ref().map(|saved| saved.posts.len());
        room.log(format_args!("loads {count:?} in epoch {} after {:?}", room.shard.epoch(), room.shard.origin()));
        let saved = saved.unwrap_or_default();
        room.posts = room.world.lock().archive.remove(&room.shard.id()).unwrap_or_default();
        room.posts.extend(saved.posts);
        room.unbilled = saved.unbilled;
        room.check_lease();
        if room.world.lock().behaviour.reads_prices {
            room.read_prices(&node).await;
        }
        if room.world.lock().behaviour.hangs == Some(room.shard.id()) {
            std::future::pending::<()>().await;
        }
        Ok(room)
    }

    fn is_unloadable(&self) -> bool {
        let behaviour = &self.world.lock().behaviour;
        behaviour.unloadable.contains(&self.shard.id()) && behaviour.loads_on != Some(self.number)
    }

    /// Occupies the node for `time` after its earlier work, and returns the time until the end.
    fn occupy_node(&self, time: Duration) -> Duration {
        let now = Instant::now();
        let mut record = self.world.lock();
        let busy_until = record.busy_until.entry(self.number).or_insert(now);
        *busy_until = now.max(*busy_until) + time;
        *busy_until - now
    }

    async fn read_prices(&self, node: &Node) {
        let began = Instant::now();
        node.kv::<Prices>(PRICES).get("0").await.unwrap();
        if !began.elapsed().is_zero() {
            self.world.lock().violations.push(format!("a load waited {:?} for a catch-up", began.elapsed()));
        }
    }

    fn bill(&mut self) {
        let mut record = self.world.lock();
        for post in self.unbilled.drain(..) {
            if !record.billed.insert(post) {
                record.violations.push(format!("shard {} billed post {post} twice", self.shard.id()));
            }
        }
    }

    fn save(&mut self) {
        self.bill();
        self.world.lock().archive.entry(self.shard.id()).or_default().extend(&self.posts);
        self.log(format_args!("saves {}", self.posts.len()));
    }

    fn hand_over(&self, reason: &StopReason) {
        let padding = self.world.lock().behaviour.padding.remove(&self.shard.id()).unwrap_or(0);
        let saved = Saved { posts: self.posts.clone(), unbilled: self.unbilled.clone(), padding: "x".repeat(padding) };
        let result = self.shard.hand_over(&saved);
        self.log(format_args!("hands over {} for {reason:?}: {result:?}", self.posts.len()));
    }

    fn take_state(&self) -> Result<Saved, StateError> {
        let record = self.world.lock();
        if record.behaviour.has_new_type {
            let error = self.shard.take_state::<Vec<String>>().unwrap_err();
            if record.behaviour.lacks_fallback == Some(self.shard.id()) {
                return Err(error);
            }
        }
        self.shard.take_state()
    }

    fn log(&self, text: impl Display) {
        self.world.lock().log(format_args!("node-{} shard {} {text}", self.number, self.shard.id()));
    }

    fn check_lease(&self) {
        let mut record = self.world.lock();
        let latest = record.epochs.entry(self.shard.id()).or_default();
        *latest = self.shard.epoch().max(*latest);
        if *latest > self.shard.epoch() || !self.shard.is_held() {
            record.violations.push(format!("node-{} ran {:?} without holding it", self.number, self.shard));
        }
    }

    fn perform(&mut self, message: Do, context: &mut Context<Self>) -> ResponseActFuture<Self, Reply> {
        self.check_lease();
        let router = self.shard.router().clone();
        let mut reply = Vec::new();
        match message {
            Do::Post(post) => {
                self.posts.push(post);
                self.unbilled.push(post);
            }
            Do::Bill => {
                self.bill();
                reply.clone_from(&self.posts);
            }
            Do::List => reply.clone_from(&self.posts),
            Do::After(time, next) => {
                return Box::pin(sleep(time).into_actor(self).then(|(), room, context| room.perform(*next, context)));
            }
            Do::Work(time, next) => return self.perform(next.after(self.occupy_node(time)), context),
            Do::Ask(shard, next) => return self.relay(async move { router.ask_shard(shard, *next).await }),
            Do::Tell(shard, next) => {
                return self.relay(async move { router.tell_shard(shard, *next).await.map(|()| Ok(reply)) });
            }
            Do::Countdown(0) => self.posts.push(0),
            Do::Countdown(left) => {
                let next = Do::Countdown(left - 1).after(Duration::from_millis(100));
                return self.perform(Do::Tell(self.shard.id(), Box::new(next)), context);
            }
            Do::Upload(_) | Do::Greet(_) | Do::Pay(_) => {}
            Do::CancelHandle => _ = context.cancel_future(context.handle()),
            // Unlike `panic!`, this prints nothing.
            Do::Panic => std::panic::resume_unwind(Box::new("on request")),
        }
        Box::pin(actix::fut::ready(Ok(reply)))
    }

    fn relay<E: Display>(
        &self,
        call: impl Future<Output = Result<Reply, E>> + 'static,
    ) -> ResponseActFuture<Self, Reply> {
        Box::pin(async move { call.await.map_err(|error| error.to_string())? }.into_actor(self))
    }
}

impl Actor for Room {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(self.world.lock().billing_interval, |room, _| {
            room.bill();
            if let Some(cost) = room.world.lock().costs.get(room.shard.id() as usize) {
                room.shard.charge(*cost);
            }
        });
    }
}

impl Handler<Do> for Room {
    type Result = ResponseActFuture<Self, Reply>;

    fn handle(&mut self, message: Do, context: &mut Context<Self>) -> Self::Result {
        self.perform(message, context)
    }
}

impl Handler<Atomic> for Room {
    type Result = AtomicResponse<Self, Reply>;

    fn handle(&mut self, Atomic(message): Atomic, context: &mut Context<Self>) -> Self::Result {
        AtomicResponse::new(self.perform(message, context))
    }
}

impl Handler<StopShard> for Room {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, stop: StopShard, _: &mut Context<Self>) -> Self::Result {
        self.check_lease();
        match stop.reason {
            StopReason::Shutdown => self.save(),
            reason => self.hand_over(&reason),
        }

        let world = self.world.clone();
        let router = self.shard.router().clone();
        let farewells = world.lock().behaviour.farewells.clone();
        let stop_time = world.lock().behaviour.stop_time;
        let tell_all = async move {
            sleep(stop_time).await;
            for shard in farewells {
                let post = world.lock().new_post();
                let result = router.tell_shard(shard, Do::Post(post)).await;
                world.lock().finish_post(shard, post, result);
            }
        };
        AtomicResponse::new(Box::pin(tell_all.into_actor(self)))
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.log(format_args!("ends with {}", self.posts.len()));
    }
}

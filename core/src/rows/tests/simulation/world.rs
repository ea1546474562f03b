//! Processes that can crash, and a network that delays and loses their messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::clock::Now;
use crate::rows::Rule;
use crate::rows::decisions::upkeep::Standing;
use crate::rows::model::message::{Request, Response, Target};
use crate::rows::procedures::{Host, Rows};
use crate::rows_status::RowsStatus;

/// The source of all random choices.
pub(super) struct Chance {
    rng: Mutex<StdRng>,
    /// The share of steps that stall for long, and of messages that are lost.
    pub(super) trouble: Mutex<f64>,
}

impl Chance {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self { rng: Mutex::new(StdRng::seed_from_u64(seed)), trouble: Mutex::new(0.0) })
    }

    pub(super) fn is(&self, probability: f64) -> bool {
        self.rng.lock().random_bool(probability)
    }

    pub(super) fn below(&self, limit: u64) -> u64 {
        self.rng.lock().random_range(0..limit)
    }

    pub(super) fn pick<T: Copy>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    fn is_troubled(&self) -> bool {
        self.is(*self.trouble.lock())
    }

    pub(super) async fn stall(&self) {
        let longest = if self.is_troubled() { 3000 } else { 4 };
        sleep(Duration::from_millis(self.below(longest))).await;
    }
}

pub(super) struct World {
    pub(super) chance: Arc<Chance>,
    pub(super) omitted: Option<Rule>,
    pub(super) began: Instant,
    pub(super) processes: Mutex<BTreeMap<&'static str, Arc<Process>>>,
    /// The pairs of sender and receiver whose messages are lost.
    pub(super) cuts: Mutex<BTreeSet<[&'static str; 2]>>,
}

impl World {
    pub(super) fn process(&self, id: &str) -> Option<Arc<Process>> {
        self.processes.lock().get(id).cloned()
    }

    pub(super) fn crash(&self, id: &str) {
        let process = self.processes.lock().remove(id);
        if let Some(process) = process {
            process.tasks.lock().take();
            process.rows.lock().take();
        }
    }

    async fn carry(&self, from: &'static str, to: &'static str) {
        self.chance.stall().await;
        if from != to && (self.chance.is_troubled() || self.cuts.lock().contains(&[from, to])) {
            pending::<()>().await;
        }
    }
}

pub(super) struct Process {
    pub(super) id: &'static str,
    world: Weak<World>,
    chance: Arc<Chance>,
    began: Instant,
    omitted: Option<Rule>,
    /// `None` once it has crashed.
    tasks: Mutex<Option<JoinSet<()>>>,
    pub(super) rows: Mutex<Option<Arc<Rows>>>,
    /// The task of [`Rows::run`].
    actor: Mutex<Option<AbortHandle>>,
    /// Its own, possibly stale, copy of the ring.
    pub(super) ring: Mutex<BTreeSet<String>>,
    pub(super) is_leaving: AtomicBool,
}

impl Process {
    pub(super) fn start(world: &Arc<World>, id: &'static str, ring: BTreeSet<String>) -> Arc<Self> {
        let process = Arc::new(Self {
            id,
            world: Arc::downgrade(world),
            chance: world.chance.clone(),
            began: world.began,
            omitted: world.omitted,
            tasks: Mutex::new(Some(JoinSet::new())),
            rows: Mutex::default(),
            actor: Mutex::default(),
            ring: Mutex::new(ring),
            is_leaving: AtomicBool::new(false),
        });
        world.processes.lock().insert(id, process.clone());
        process
    }

    pub(super) fn rows(&self) -> Option<Arc<Rows>> {
        self.rows.lock().clone()
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.is_leaving.load(Relaxed) && self.rows().is_some_and(|rows| rows.why_not_ready().is_none())
    }

    /// Starts [`Rows::run`], and drops the previous run wherever it is.
    pub(super) fn restart_actor(&self) {
        let task = self.rows().and_then(|rows| self.run(rows.run()));
        if let Some(previous) = std::mem::replace(&mut *self.actor.lock(), task) {
            previous.abort();
        }
    }

    pub(super) fn run(&self, work: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = self.tasks.lock();
        let tasks = tasks.as_mut()?;
        while let Some(ended) = tasks.try_join_next() {
            assert!(!ended.is_err_and(|error| error.is_panic()), "a task has panicked");
        }
        Some(tasks.spawn(work.boxed()))
    }
}

impl Host for Process {
    fn now(&self) -> Now {
        Now { mono: Instant::now().into_std(), unix: self.began.elapsed() }
    }

    fn random(&self) -> u64 {
        self.chance.below(u64::MAX)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        sleep(duration).boxed()
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.run(work);
    }

    fn send(&self, to: &Target, request: Request, limit: Duration) -> BoxFuture<'static, Result<Response, String>> {
        let world = self.world.upgrade().unwrap();
        let from = self.id;
        let receiver = world.process(to.id());
        let sent = async move {
            let receiver = receiver.ok_or("it refuses connections")?;
            let rows = receiver.rows().ok_or("it is starting")?;
            let to = receiver.id;
            let (sender, response) = oneshot::channel();
            // The request can arrive after its sender has given up, or has crashed.
            receiver.run(async move {
                let served = async {
                    world.carry(from, to).await;
                    let response = rows.serve(request).await;
                    world.carry(to, from).await;
                    response
                };
                if let Ok(response) = timeout(Duration::from_secs(40), served).await {
                    let _ = sender.send(response);
                }
            });
            timeout(limit, response).await.map_err(|_| "no reply arrived")?.map_err(|_| "the connection ended")
        };
        sent.map(|result| result.map_err(str::to_owned)).boxed()
    }

    fn ring(&self) -> Option<BTreeSet<String>> {
        Some(self.ring.lock().clone())
    }

    fn standing(&self) -> Standing {
        let mut rng = StdRng::seed_from_u64(crate::ring::key_hash(self.id).into());
        let mut tokens: Vec<u32> = (0..4).map(|_| rng.random()).collect();
        tokens.sort_unstable();
        Standing::Active { zone: self.id[..1].to_owned(), addr: String::new(), tokens }
    }

    fn publish(&self, _: RowsStatus) {}

    fn warn(&self, text: &str) {
        // An empty disk that takes its predecessor's id has indeed gone back in time.
        assert!(self.omits(Rule::DiskIds), "no disk is restored, but {text}");
    }

    fn omits(&self, rule: Rule) -> bool {
        self.omitted == Some(rule)
    }
}

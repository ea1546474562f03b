//! The source of time, randomness and threads for a node.
//!
//! The protocol state machines receive a [`Now`] and a random number generator from their caller. The caller gets both
//! from the node's [`Env`]. Tests can therefore run several complete nodes on one thread, with a controlled clock and
//! reproducible randomness. See [`Env::simulated`].
//!
//! Deadlines do not need an `Env`, because tokio's timers and [`tokio::time::Instant`] use the same monotonic clock.

#![allow(clippy::disallowed_methods, reason = "the only module that reads clocks, generates seeds and starts threads")]

mod blocking_reader;
#[cfg(feature = "sharding")]
mod clocks;
#[cfg(feature = "durable")]
pub(crate) mod device;
mod memory;
#[cfg(all(feature = "routing", feature = "testing"))]
pub(crate) mod service_network;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::gossip::Memory;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::task;

pub(crate) use self::blocking_reader::BlockingReader;
pub(crate) use self::worker::Worker;

/// A node's source of time, randomness and threads. The default uses the operating system.
///
/// Clones are cheap and share their state.
#[derive(Clone, Default)]
pub struct Env {
    simulated: Option<Arc<Simulated>>,
    /// The running work of [`Env::spawn_blocking`].
    blocking: TaskTracker,
}

/// The simulated wall clock and random source.
struct Simulated {
    /// Maps a monotonic instant to wall-clock time.
    wall: Box<dyn Fn(Instant) -> Duration + Send + Sync>,
    /// Seeds every generator.
    seeds: Mutex<StdRng>,
    /// The runtime whose simulated clock is used when the environment is called from outside any runtime.
    runtime: Option<Handle>,
    #[cfg(feature = "durable")]
    device: std::sync::OnceLock<Arc<dyn device::Device>>,
    #[cfg(all(feature = "routing", feature = "testing"))]
    service_network: std::sync::OnceLock<service_network::Dial>,
}

impl Env {
    /// Creates a simulated environment for [`start_local`](crate::NodeBuilder::start_local), on a runtime whose time is
    /// [paused](https://docs.rs/tokio/latest/tokio/time/fn.pause.html) and advanced by a test.
    ///
    /// `wall` maps each instant of the runtime's clock to the time since the Unix epoch, so a test can simulate clock
    /// skew and jumps. All generators are seeded from `seed`, and all work stays on the calling thread.
    ///
    /// Call this inside the runtime. The environment then reports that runtime's time even when used outside it.
    #[must_use]
    pub fn simulated(seed: u64, wall: impl Fn(Instant) -> Duration + Send + Sync + 'static) -> Self {
        let simulated = Simulated {
            wall: Box::new(wall),
            seeds: Mutex::new(StdRng::seed_from_u64(seed)),
            runtime: Handle::try_current().ok(),
            #[cfg(feature = "durable")]
            device: std::sync::OnceLock::new(),
            #[cfg(all(feature = "routing", feature = "testing"))]
            service_network: std::sync::OnceLock::new(),
        };
        Self { simulated: Some(Arc::new(simulated)), blocking: TaskTracker::new() }
    }

    /// Returns the current monotonic and wall-clock time.
    #[must_use]
    pub fn now(&self) -> Now {
        let mono = self.instant();
        match &self.simulated {
            None => Now { mono, ..Now::read() },
            Some(simulated) => Now { mono, unix: (simulated.wall)(mono) },
        }
    }

    /// Returns the current time on the monotonic clock that the runtime's timers use.
    #[must_use]
    pub fn instant(&self) -> Instant {
        // Outside a runtime, tokio would read the real clock.
        let runtime = self.simulated.as_ref().and_then(|simulated| simulated.runtime.as_ref());
        let _entered = runtime.filter(|_| Handle::try_current().is_err()).map(Handle::enter);
        tokio::time::Instant::now().into_std()
    }

    /// Returns a new, independently seeded, cryptographically secure random number generator.
    #[must_use]
    pub fn rng(&self) -> StdRng {
        match &self.simulated {
            None => rand::make_rng(),
            Some(simulated) => StdRng::from_rng(&mut *simulated.seeds.lock()),
        }
    }

    /// Runs blocking work, such as reading a file, on the blocking thread pool. In a simulation, the work runs on the
    /// current thread.
    pub fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        match &self.simulated {
            None => self.blocking.spawn_blocking(work),
            Some(_) => task::spawn(async move { work() }),
        }
    }
}

impl Env {
    /// Waits for the work of [`Env::spawn_blocking`], which continues when its caller is dropped.
    pub(crate) async fn finish_blocking_work(&self) {
        self.blocking.close();
        self.blocking.wait().await;
    }

    /// Returns the real monotonic time, even in a simulation. A thread that blocks needs this, because virtual time
    /// does not advance while it is blocked.
    pub(crate) fn real_instant(&self) -> Instant {
        Instant::now()
    }

    #[cfg(feature = "durable")]
    pub(crate) const fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// Returns the place for the device that a simulation puts under the node's file of values.
    #[cfg(feature = "durable")]
    pub(crate) fn simulated_device(&self) -> Option<&std::sync::OnceLock<Arc<dyn device::Device>>> {
        self.simulated.as_ref().map(|simulated| &simulated.device)
    }

    /// Returns the process's memory under each of its limits. A simulation has no limits.
    pub(crate) fn memory(&self) -> Vec<Memory> {
        if self.simulated.is_none() { memory::measure() } else { Vec::new() }
    }

    /// Runs an application future on the blocking thread pool, so that it cannot stall the node. In a simulation, the
    /// future runs on the current thread.
    pub(crate) fn spawn_off_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        match &self.simulated {
            None => {
                let runtime = tokio::runtime::Handle::current();
                tokio::task::spawn_blocking(move || runtime.block_on(work))
            }
            Some(_) => task::spawn(work),
        }
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.simulated.is_some() { "Env(simulated)" } else { "Env(system)" })
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulated_env_has_a_controlled_clock_and_deterministic_randomness() {
        let start = Env::default().instant();
        let env = || Env::simulated(7, move |mono| Duration::from_secs(1_000) + (mono - start));
        let first = env();
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!((first.now().unix_secs(), first.instant() - start), (1_060, Duration::from_secs(60)));
        let draw = |env: &Env| [env.rng().random::<u64>(), env.rng().random::<u64>()];
        let drawn = draw(&first);
        assert_eq!(drawn, draw(&env()));
        assert_ne!(drawn[0], drawn[1]);
        assert_eq!(first.spawn_blocking(|| std::thread::current().id()).await.ok(), Some(std::thread::current().id()));
    }
}

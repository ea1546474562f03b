//! Where everything outside the cores gets its time, its chance and its threads from.
//!
//! A core is given a [`Now`] and a generator by its caller. The caller takes them from an [`Env`], which the builder of
//! a node hands down to all of its parts. So whole nodes can run side by side on one thread, under a clock that a test
//! moves, and with chance that repeats: see [`Env::simulated`].
//!
//! Deadlines need no `Env`: tokio's timers and [`tokio::time::Instant`] follow the same monotonic clock.

#![allow(clippy::disallowed_methods, reason = "the one place that reads clocks, draws seeds and starts threads")]

#[cfg(any(feature = "consul", feature = "etcd", feature = "_tls"))]
mod reread;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::JoinHandle;

use crate::task;

#[cfg(any(feature = "consul", feature = "etcd", feature = "_tls"))]
pub(crate) use self::reread::Reread;

/// Time, chance and threads of one node: by default those of the system. Cheap to clone; clones are the same.
#[derive(Clone, Default)]
pub struct Env(Option<Arc<Simulated>>);

/// What takes the place of the system.
struct Simulated {
    /// What the wall clock shows at a moment of the monotonic one.
    wall: Box<dyn Fn(Instant) -> Duration + Send + Sync>,
    /// Where the seeds of all generators come from.
    seeds: Mutex<StdRng>,
}

impl Env {
    /// A world of its own for [`start_local`](crate::NodeBuilder::start_local), on a runtime whose time is
    /// [paused](https://docs.rs/tokio/latest/tokio/time/fn.pause.html) and moved by a test.
    ///
    /// `wall` says what the wall clock shows, as time since the Unix epoch, at each moment of the runtime's clock: so a
    /// test can set it wrong, or forward. All generators are seeded from `seed`, and nothing leaves the thread.
    #[must_use]
    pub fn simulated(seed: u64, wall: impl Fn(Instant) -> Duration + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(Simulated { wall: Box::new(wall), seeds: Mutex::new(StdRng::seed_from_u64(seed)) })))
    }

    /// This moment on both clocks.
    #[must_use]
    pub fn now(&self) -> Now {
        let mono = self.instant();
        match &self.0 {
            None => Now { mono, ..Now::read() },
            Some(simulated) => Now { mono, unix: (simulated.wall)(mono) },
        }
    }

    /// This moment on the monotonic clock, which is that of the runtime's timers.
    #[must_use]
    pub fn instant(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    /// A generator of its own for whoever asks, fit for cryptography: no two give the same numbers.
    #[must_use]
    pub fn rng(&self) -> StdRng {
        match &self.0 {
            None => rand::make_rng(),
            Some(simulated) => StdRng::from_rng(&mut *simulated.seeds.lock()),
        }
    }

    /// Runs work that may block, such as reading a file, where it holds up nobody. In a simulation nobody is held up by
    /// it, and it runs on the same thread.
    pub fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        match &self.0 {
            None => tokio::task::spawn_blocking(work),
            Some(_) => task::spawn(async move { work() }),
        }
    }
}

impl Env {
    /// Runs a future of the application's where it holds up nobody, whatever it does. In a simulation it runs on the
    /// same thread.
    pub(crate) fn spawn_apart(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        match &self.0 {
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
        f.write_str(if self.0.is_some() { "Env(simulated)" } else { "Env(system)" })
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_simulation_has_the_time_that_its_test_says_and_chance_that_repeats() {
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

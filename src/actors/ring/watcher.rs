//! The ring watcher actor: watches the ring's key and publishes the snapshot that lookups read. There is one per ring.

mod clock_skew;
mod instance_changes;
mod late_heartbeats;
mod members;
mod reports;
pub(crate) mod route_counts;
pub(crate) mod shadow;
pub(crate) mod shared;
pub(crate) mod verdict;
pub(crate) mod write_check;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, SpawnHandle, StreamHandler, Supervised,
    WrapFuture,
};
use annulus_core::clock::Now;
use annulus_core::kv::{KeyChange, Store};
use annulus_core::ring::health::clock::READ_INTERVAL;
use annulus_core::ring::health::late_heartbeats::late_instances;
use annulus_core::ring::{Desc, Instance, Snapshot};
use annulus_core::shared_map::Change;
use futures_util::stream;

use self::clock_skew::ClockSkewDetector;
use self::members::RingMembers;
use self::reports::RingReports;
use self::shared::{RingShared, RingSource};
use self::verdict::VerdictReports;
use super::other_name;
use crate::actors::diagnostics::events::NodeEvent;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::protocol::{MembersChanged, RefreshHealth, RingObserved, drillable};

/// While the store is unreachable, the watcher reads the key to find the cause. This is both the timeout of that read
/// and the interval between reads.
const DIAGNOSE_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which an unchanged ring is checked for problems.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum tokens to sort on the node's thread, about a millisecond of work. Larger changes use a blocking thread.
const MAX_INLINE_TOKENS: usize = 50_000;

pub(crate) struct RingWatcher {
    shared: Arc<RingShared>,
    /// The next health evaluation.
    timer: Option<(Instant, SpawnHandle)>,
    /// The time of the last check for problems.
    reported: Option<Instant>,
    dates: ClockSkewDetector,
    reports: RingReports,
    verdict: VerdictReports,
    /// While the store is unreachable: the diagnostic read, or the timer for the next one.
    diagnosis: Option<SpawnHandle>,
    /// Whether the store has delivered the ring since this actor started.
    has_read: bool,
}

impl RingWatcher {
    pub(crate) fn new(shared: Arc<RingShared>) -> Self {
        let dates = ClockSkewDetector::new(&shared);
        Self {
            shared,
            timer: None,
            reported: None,
            dates,
            reports: RingReports::default(),
            verdict: VerdictReports::default(),
            diagnosis: None,
            has_read: false,
        }
    }

    /// Raises or clears `store_lost`. During an outage the ring appears unchanged, so the outage must be reported.
    fn report_outage(&mut self, fresh: bool, ctx: &mut Context<Self>) {
        let RingSource::Store(store) = &self.shared.source else { return };
        if fresh {
            if let Some(diagnosis) = self.diagnosis.take() {
                ctx.cancel_future(diagnosis);
            }
            return self.shared.events.clear(ProblemCode::StoreLost, &self.shared.name);
        }
        if self.diagnosis.is_none() {
            let text = outage(&**store, &self.shared.key, None);
            self.shared.events.raise(ProblemCode::StoreLost, &self.shared.name, Severity::Warning, text);
            self.diagnose_outage(ctx);
        }
    }

    /// Reads the key periodically to find the cause of an outage, which a watch does not report. The cause can change,
    /// for example from a timeout to a permission error.
    fn diagnose_outage(&mut self, ctx: &mut Context<Self>) {
        let RingSource::Store(store) = &self.shared.source else { return };
        let store = store.clone();
        let key = self.shared.key.clone();
        let question = async move {
            let reason = match tokio::time::timeout(DIAGNOSE_INTERVAL, store.get(&key)).await {
                Ok(answer) => answer.err().map(|error| error.to_string()),
                Err(_) => Some(format!("no response within {} s", DIAGNOSE_INTERVAL.as_secs())),
            };
            reason.map(|reason| outage(&*store, &key, Some(&reason)))
        };
        self.diagnosis = Some(ctx.spawn(question.into_actor(self).map(|text, this, ctx| {
            if let Some(text) = text {
                this.shared.events.raise(ProblemCode::StoreLost, &this.shared.name, Severity::Warning, text);
            }
            this.diagnosis = Some(ctx.run_later(DIAGNOSE_INTERVAL, Self::diagnose_outage));
        })));
    }

    /// Returns `true` if lookups must not use the ring because it has another name, and raises or clears that problem.
    fn refuses(&self, desc: &Desc, now: Now) -> bool {
        let shared = &self.shared;
        let Some(guard) = &shared.name_guard else { return false };
        let mut guard = guard.lock();
        guard.observe(desc, shared.snapshot.load().options().heartbeat_timeout, now);
        if matches!(shared.source, RingSource::Store(_)) {
            other_name::report(&shared.events, "rings", &shared.name, &shared.key, guard.refusal());
        }
        guard.refusal().is_some()
    }

    /// Builds and publishes a snapshot of the ring. The cost is proportional to the size of the change.
    fn publish(&mut self, desc: &Desc, ctx: &mut Context<Self>) {
        let before = self.shared.snapshot.load_full();
        let now = self.shared.env.now();
        let time = {
            let mut health_clock = self.shared.health_clock();
            let time = health_clock.read(now);
            if let Some(pause) = health_clock.take_pause() {
                let pause = humantime::format_duration(Duration::from_secs(pause.as_secs()));
                tracing::warn!(ring = %self.shared.name, %pause,
                    "this process was paused or its clock was changed; allowing extra time for heartbeats");
            }
            time
        };
        let mut sightings = self.shared.sightings.lock();
        sightings.update(desc, time, &RingMembers { ring: &self.shared, desc });
        if before.tokens_to_arrange(desc) <= MAX_INLINE_TOKENS {
            let next = before.with_times(desc, time.at, now.unix, &sightings);
            drop(sightings);
            return self.install_snapshot(next, now, ctx);
        }
        let desc = desc.clone();
        let sightings = sightings.clone();
        let arrange = move || before.with_times(&desc, time.at, now.unix, &sightings);
        // `wait` blocks the mailbox until the snapshot is built, so snapshots are published in order.
        ctx.wait(self.shared.env.spawn_blocking(arrange).into_actor(self).map(move |next, this, ctx| match next {
            Ok(next) => this.install_snapshot(next, now, ctx),
            Err(error) => {
                tracing::error!(ring = %this.shared.name, %error,
                    "could not build the ring snapshot; restarting the ring watcher");
                ctx.stop();
            }
        }));
    }

    /// Publishes a snapshot.
    fn install_snapshot(&mut self, next: Snapshot, now: Now, ctx: &mut Context<Self>) {
        let next = Arc::new(next);
        let before = self.shared.snapshot.swap(next.clone());
        self.shared.is_read.fetch_or(self.has_read, Ordering::Release);
        self.shared.published.send_modify(|count| *count += 1);
        if matches!(self.shared.source, RingSource::Store(_)) {
            self.dates.observe(next.desc(), now);
            instance_changes::record(self.shared.events.history(), now, &self.shared.name, &before, &next);
            let changed = next.digest() != before.digest();
            if changed {
                let ring = self.shared.name.clone();
                let instances = next.instances().len();
                self.shared.events.publish(NodeEvent::RingChanged { ring, instances });
            }
            let due = self.reported.is_none_or(|at| now.mono.saturating_duration_since(at) >= REPORT_INTERVAL);
            if changed || due {
                self.reported = Some(now.mono);
                self.report(&next, now);
            }
        }
        self.set_timer(ctx);
    }

    /// Reports the ring's problems. This scans the whole ring, so it does not run on every heartbeat.
    fn report(&mut self, snapshot: &Snapshot, now: Now) {
        self.dates.report(snapshot, now);
        let timeout = snapshot.options().heartbeat_timeout;
        let late = late_instances(self.dates.offsets(), timeout, now);
        late_heartbeats::report(&self.shared, &late, timeout);
        self.shared.monitor.lock().set_late(late.into_iter().map(|one| one.id).collect());
        self.reports.check(&self.shared, snapshot);
        self.verdict.check(&self.shared, snapshot, now);
    }

    /// Arms the timer for the moment when the next instance would become unhealthy.
    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        // Wake 1 ms after the next health change, so that it has taken effect. Also wake at least once a second, for
        // two reasons: the health clock is suspended during a store outage, and a long sleep must not be mistaken for a
        // pause of the process.
        let now = self.shared.env.now();
        let health_at = self.shared.health_clock().read(now).at;
        let at = self.shared.snapshot.load().next_health_change().unwrap_or(Duration::MAX);
        let wait = at.saturating_sub(health_at).saturating_add(Duration::from_millis(1));
        let wait = wait.clamp(Duration::from_millis(50), READ_INTERVAL);
        let at = now.mono + wait;
        match self.timer {
            // Keep the current timer if it fires early enough. This is the case after most heartbeats.
            Some((known, _)) if known <= at => return,
            Some((_, timer)) => drop(ctx.cancel_future(timer)),
            None => {}
        }
        let timer = ctx.run_later(wait, |this, ctx| {
            this.timer = None;
            this.publish_again(ctx);
        });
        self.timer = Some((at, timer));
    }

    /// Re-evaluates the health of the last known ring.
    fn publish_again(&mut self, ctx: &mut Context<Self>) {
        let known = self.shared.snapshot.load_full();
        self.publish(known.desc(), ctx);
    }
}

impl Actor for RingWatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.add_stream(self.shared.source.watch(&self.shared.key));
        if let Some(departures) = self.shared.departures.clone() {
            ctx.add_message_stream(stream::unfold(departures, |mut departures| async move {
                departures.changed().await.ok()?;
                Some((MembersChanged, departures))
            }));
        }
        self.set_timer(ctx);
    }
}

impl Supervised for RingWatcher {
    // The snapshot stays published; `started` reopens the watch, which delivers the current value.
    fn restarting(&mut self, _: &mut Self::Context) {
        self.timer = None;
        self.diagnosis = None;
        self.has_read = false;
        self.dates = ClockSkewDetector::new(&self.shared);
    }
}

drillable!(RingWatcher);

/// Handles changes of the ring's key.
impl StreamHandler<KeyChange> for RingWatcher {
    fn handle(&mut self, change: KeyChange, ctx: &mut Self::Context) {
        let now = self.shared.env.now();
        if change.fresh {
            self.shared.health_clock().store_seen(now);
        } else {
            self.shared.health_clock().store_lost(now);
        }
        self.report_outage(change.fresh, ctx);
        let desc = match change.entry {
            Some(entry) => match entry.value.downcast_ref::<Desc>() {
                Some(desc) => {
                    // Compute the digest before cloning, so that it is cached in the store's value and not only in the
                    // clone. Later changes to the store's value then keep the cached digest up to date.
                    let _ = desc.digest();
                    desc.clone()
                }
                None => {
                    tracing::error!(ring = %self.shared.name, "the value under the ring's key is not a ring");
                    return;
                }
            },
            // If the store is unreachable before the first read, keep the current ring. A deleted key is an empty ring.
            None if !change.fresh => self.shared.snapshot.load().desc().clone(),
            None => Desc::default(),
        };
        if change.fresh && has_newer_heartbeat(self.shared.snapshot.load().desc(), &desc) {
            self.shared.health_clock().heartbeat_seen(now);
        }
        if let (true, Some(heartbeat)) = (change.fresh, self.shared.heartbeat.as_ref()) {
            heartbeat.do_send(RingObserved(desc.clone()));
        }
        let desc = if self.refuses(&desc, now) { Desc::default() } else { desc };
        self.has_read |= change.fresh;
        self.publish(&desc, ctx);
    }

    /// The watch ends if the task that feeds it has crashed. Restart, or the ring would go stale unnoticed.
    fn finished(&mut self, ctx: &mut Self::Context) {
        tracing::error!(ring = %self.shared.name, "the watch on the ring ended; restarting the ring watcher");
        ctx.stop();
    }
}

/// Returns the text of the `store_lost` problem, including the cause if it is known.
fn outage(store: &dyn Store, key: &str, reason: Option<&str>) -> String {
    let reason = reason.map_or_else(String::new, |reason| format!(" ({reason})"));
    format!(
        "{} is unreachable, or its value for {key:?} cannot be read{reason}. Lookups use the last known ring. No \
         instance is marked unhealthy, even if it dies, and new instances cannot join. Check that the store is \
         running and reachable from this node, and check the value",
        store.name()
    )
}

/// Returns whether any instance has a newer heartbeat in `now` than in `before`.
fn has_newer_heartbeat(before: &Desc, now: &Desc) -> bool {
    now.changes_since(before).any(|Change { before, after, .. }| {
        let timestamp = |one: &Arc<Instance>| one.timestamp;
        after.map(timestamp) > before.map(timestamp)
    })
}

impl Handler<RefreshHealth> for RingWatcher {
    type Result = ();

    fn handle(&mut self, _: RefreshHealth, ctx: &mut Self::Context) {
        self.publish_again(ctx);
    }
}

impl Handler<MembersChanged> for RingWatcher {
    type Result = ();

    fn handle(&mut self, _: MembersChanged, ctx: &mut Self::Context) {
        self.shared.sightings.lock().members_changed();
        self.publish_again(ctx);
    }
}

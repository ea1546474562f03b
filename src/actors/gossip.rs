//! The gossip store actor, which drives the `kv` gossip core.

mod backlog;
pub(crate) mod candidates;
pub(crate) mod catch_up;
pub(crate) mod client;
pub(crate) mod confirmations;
pub(crate) mod disk;
pub(crate) mod propagation;
pub(crate) mod removals;
mod report;
mod sending;
pub(crate) mod shared;
pub(crate) mod transfers;
mod undecodable_keys;
pub(crate) mod watch_hub;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix::fut::wrap_future;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Supervised, WrapFuture};
use annulus_core::kv::gossip::transfer::{Reviewed, Transfers};
use annulus_core::swim::Member;
use bytes::Bytes;

use self::backlog::{Backlog, Job};
use self::shared::GossipShared;
use super::membership::seed_tracker::Isolation;
use super::membership::shared::MembershipShared;
use super::protocol::{
    Barrier, EncodeState, MembersChanged, RearmTimer, RebroadcastOwn, RemoteState, UserMessages, drillable,
};
use super::supervision::ask::{Deferred, PendingReplies, deferred};
use super::supervision::timer::CoreTimer;

/// Batches of updates that may wait in the mailbox before new ones are dropped (and repaired by push/pull).
const MAILBOX_CAPACITY: usize = 1024;

/// Merges data from other members and expires old entries. Local writes bypass the actor; see [`GossipShared`].
pub(crate) struct Gossip {
    shared: Arc<GossipShared>,
    timer: CoreTimer,
    backlog: Backlog,
    /// Whether the backlog waits for its next time slice.
    has_yielded: bool,
    /// Survives restarts, so that a node that has caught up stays ready.
    transfers: Transfers,
    reviews: PendingReplies<Reviewed>,
    disk_outcome: Option<disk::PendingOutcome>,
    membership: Arc<MembershipShared>,
    /// The member list that the store was last given.
    members: Arc<[Arc<Member>]>,
}

impl Gossip {
    pub(crate) fn new(shared: Arc<GossipShared>, membership: Arc<MembershipShared>) -> Self {
        let now = shared.now();
        let has_seeds = !membership.join_members.is_empty();
        let mut transfers = Transfers::new(now, membership.local.name.clone(), &shared.store(), has_seeds);
        if let Some(link) = shared.disk.get() {
            transfers.attach_disk(now, &shared.store(), link.new_disk(&shared));
        }
        shared.catch_up.publish(&shared.events, transfers.registered(), transfers.status(now, &shared.store()));
        Self {
            shared,
            timer: CoreTimer::default(),
            backlog: Backlog::default(),
            has_yielded: false,
            transfers,
            reviews: PendingReplies::default(),
            disk_outcome: None,
            membership,
            members: Arc::default(),
        }
    }

    /// Publishes and sends the core's pending outputs, and arms the timer.
    fn pump(&mut self, ctx: &mut Context<Self>) {
        self.update_members();
        self.update_disk();
        let now = self.shared.now();
        let was_isolated = *self.membership.seed_tracker.isolation.borrow() == Isolation::Ending;
        if was_isolated {
            self.transfers.end_isolation(now);
        }
        let mut store = self.shared.store();
        let status = self.transfers.step(now, &mut store).then(|| self.transfers.status(now, &store));
        let sending = self.shared.publish(&mut store);
        let disk_task = self.transfers.poll_disk(now, &store);
        let deadline = [store.next_deadline(), self.transfers.next_deadline()].into_iter().flatten().min();
        drop(store);

        self.membership.has_values.store(self.shared.contents.has_values(), Ordering::Relaxed);
        if let Some(task) = disk_task {
            self.run_disk_task(task, ctx);
        }
        if let Some(status) = status {
            let disks = self.transfers.disk_status(now, &self.shared.contents);
            self.shared.report_disks(&disks);
            if disks.is_last_disk && self.membership.seed_tracker.loaded_last_disk() {
                self.membership.report_seeds();
            }
            if let Some(accepted) = self.shared.contents.loss_accepted(now) {
                self.membership.census.lock().forget_failures_before(accepted);
            }
            self.shared.catch_up.publish(&self.shared.events, self.transfers.registered(), status);
            self.send_requests(ctx);
            while let Some(result) = self.transfers.poll_reviewed() {
                self.reviews.complete(result.id, result);
            }
        }
        if was_isolated {
            self.membership.seed_tracker.isolation.send_replace(Isolation::None);
        }
        if let Some(sending) = sending {
            let shared = self.shared.clone();
            // `finish` reports its own failures.
            ctx.spawn(async move { drop(sending::finish(&shared, sending).await) }.into_actor(self));
        }
        self.timer.arm(deadline.filter(|_| !self.backlog.has_tick()), ctx, |this, ctx| {
            this.timer.fired();
            this.backlog.push(Job::Tick);
            this.work(ctx);
        });
    }

    /// Passes the member list to the store, if it has changed.
    fn update_members(&mut self) {
        let members = self.membership.members.load();
        if members.list.is_empty() || Arc::ptr_eq(&self.members, &members.list) {
            return;
        }
        self.members = members.list.clone();

        let local = &self.membership.local.name;
        let peers = transfers::peers(&self.members, local);
        let now = self.shared.now();
        let mut store = self.shared.store();
        store.set_fleet(now, removals::fleet(&self.members, local));
        store.set_peers(now.mono, peers);
    }

    /// Processes the backlog for one time slice, then yields to other tasks before continuing.
    fn work(&mut self, ctx: &mut Context<Self>) {
        if self.has_yielded {
            return;
        }
        self.has_yielded = self.backlog.work(&self.shared, &self.membership, &mut self.transfers);
        self.pump(ctx);
        if self.has_yielded {
            // Only `wait` is sure to give up the thread, because actix may poll a spawned future twice in a row. The
            // next slice is spawned, so that the mailbox and the actor's other futures have their turn before it.
            let turn = tokio::task::yield_now().into_actor(self);
            ctx.wait(turn.map(|(), _, ctx: &mut Context<Self>| {
                ctx.spawn(wrap_future(async {}).map(|(), this: &mut Self, ctx| {
                    this.has_yielded = false;
                    this.work(ctx);
                }));
            }));
        }
    }
}

impl Actor for Gossip {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        if let Some(interval) = self.shared.hub.interval() {
            ctx.run_interval(interval, |this, _| this.shared.hub.flush());
        }
        self.await_join(ctx);
        self.await_disk(ctx);
        self.work(ctx);
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.shared.catch_up.close();
    }
}

impl Supervised for Gossip {
    fn restarting(&mut self, _: &mut Self::Context) {
        self.shared.resume();
        self.timer = CoreTimer::default();
        self.backlog.restart();
        self.has_yielded = false;
        self.members = Arc::default();
        self.reviews = PendingReplies::default();
        self.transfers.restart();
    }
}

drillable!(Gossip);

impl Handler<UserMessages> for Gossip {
    type Result = ();

    fn handle(&mut self, UserMessages { messages, permit }: UserMessages, ctx: &mut Self::Context) {
        self.backlog.receive(&self.shared, &self.membership, messages);
        drop(permit);
        self.work(ctx);
    }
}

impl Handler<RemoteState> for Gossip {
    type Result = ();

    fn handle(&mut self, RemoteState { bytes, join, permit }: RemoteState, ctx: &mut Self::Context) {
        let state = self.shared.store().begin_state(bytes, join);
        self.backlog.push(Job::State { state, _permit: Some(permit) });
        self.work(ctx);
    }
}

impl Handler<EncodeState> for Gossip {
    type Result = Deferred<Bytes>;

    fn handle(&mut self, EncodeState { room, ours, pages }: EncodeState, ctx: &mut Self::Context) -> Self::Result {
        let (answer, deferred) = deferred();
        self.backlog.push(Job::LocalState { room, ours, pages, encoded: None, answer });
        self.work(ctx);
        deferred
    }
}

impl Handler<RebroadcastOwn> for Gossip {
    type Result = ();

    fn handle(&mut self, _: RebroadcastOwn, ctx: &mut Self::Context) {
        self.shared.store().rebroadcast_own(self.shared.now());
        self.pump(ctx);
    }
}

impl Handler<MembersChanged> for Gossip {
    type Result = ();

    fn handle(&mut self, _: MembersChanged, ctx: &mut Self::Context) {
        self.pump(ctx);
    }
}

impl Handler<Barrier> for Gossip {
    type Result = Deferred<()>;

    fn handle(&mut self, _: Barrier, ctx: &mut Self::Context) -> Self::Result {
        if self.backlog.is_empty() {
            return Deferred::ready(());
        }
        let (answer, deferred) = deferred();
        self.backlog.push(Job::Barrier { answer });
        self.work(ctx);
        deferred
    }
}

impl Handler<RearmTimer> for Gossip {
    type Result = ();

    fn handle(&mut self, _: RearmTimer, ctx: &mut Self::Context) {
        self.pump(ctx);
    }
}

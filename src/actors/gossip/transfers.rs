//! The part of the gossip actor that drives the core's value transfers.

use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use annulus_core::kv::gossip::transfer::{Envelope, Response, Reviewed};
use annulus_core::kv::gossip::{GossipStore, Peer};
use annulus_core::swim::{Member, Trailer};
use annulus_core::wire::{MemberState, NodeName};
use tokio::sync::oneshot;

use super::Gossip;
use super::backlog::Job;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{ReviewRosters, SaveKey, SkipCatchUp, TransferOrder, TransferRequest};
use crate::actors::supervision::ask::{Deferred, deferred};
use crate::actors::supervision::batch::Batch;
use crate::actors::transport::transfer;

type Answer = oneshot::Sender<Option<Envelope<Response>>>;

/// How long a response to a leaving member waits for this node's disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

impl Gossip {
    /// Starts catching up after the first join attempt. The order goes through the backlog, behind the join's state.
    pub(super) fn await_join(&self, ctx: &mut Context<Self>) {
        let mut joined = self.membership.joined.subscribe();
        let address = ctx.address();
        let wait = async move {
            if joined.wait_for(|joined| *joined == JoinState::Done).await.is_ok() {
                address.do_send(TransferOrder::Begin);
            }
        };
        ctx.spawn(wait.into_actor(self));
    }

    /// Returns a sender that passes a response on to `answer` once this node has written its disk.
    fn after_saving(&self, answer: Answer, ctx: &mut Context<Self>) -> Answer {
        let (sender, receiver): (Answer, _) = oneshot::channel();
        let shared = self.shared.clone();
        let save = async move {
            let Ok(Some(mut response)) = receiver.await else { return };
            response.header.is_saved = shared.sync_disk(SAVE_TIMEOUT).await.is_ok();
            let _ = answer.send(Some(response));
        };
        ctx.spawn(save.into_actor(self));
        sender
    }

    pub(super) fn send_requests(&mut self, ctx: &mut Context<Self>) {
        while let Some(request) = self.transfers.poll_request() {
            let id = request.id;
            let membership = self.membership.clone();
            let response = async move { transfer::send(&membership, request).await };
            ctx.spawn(response.into_actor(self).map(move |result, this, ctx| {
                let pairs = result.as_ref().map(|response| response.pairs.clone()).unwrap_or_default();
                let state = GossipStore::begin_page(pairs);
                this.backlog.push(Job::State { state, _permit: None });
                this.backlog.push(Job::Response { id, result: Box::new(result) });
                this.work(ctx);
            }));
        }
    }
}

/// Returns the members that hold values. Unsuspected members of the local zone come first. Otherwise the order starts
/// after the local name, so that nodes prefer different sources.
pub(crate) fn peers(members: &[Arc<Member>], local: &NodeName) -> Arc<[Peer]> {
    let zone = members.iter().find(|member| member.name == *local).and_then(|member| Some(member.place()?.zone));
    let mut live: Vec<_> = members.iter().filter(|member| member.is_live() && member.name != *local).collect();
    live.sort_by_cached_key(|member| {
        let is_remote = member.place().map(|place| place.zone) != zone;
        (member.state != MemberState::Alive, is_remote, member.name < *local)
    });

    let peer = |member: &Arc<Member>| {
        let holds_values = |trailer: &Trailer| trailer.own_types && !trailer.observer;
        let trailer = Trailer::of(&member.announced).filter(holds_values)?;
        let durable = trailer.durable.map(|durable| durable.node);
        Some(Peer { name: member.name.clone(), compact: trailer.compact, durable })
    };
    live.into_iter().filter_map(peer).collect()
}

impl Handler<TransferRequest> for Gossip {
    type Result = Deferred<Option<Envelope<Response>>>;

    fn handle(&mut self, TransferRequest(request): TransferRequest, ctx: &mut Self::Context) -> Self::Result {
        if request.header.to != self.membership.local.name.as_str() {
            return Deferred::ready(None);
        }
        let (answer, deferred) = deferred();
        let answer = if request.header.must_save { self.after_saving(answer, ctx) } else { answer };
        let state = GossipStore::begin_page(request.pairs);
        self.backlog.push(Job::State { state, _permit: None });
        self.backlog.push(Job::Request { request: Box::new(request.header), answer });
        self.work(ctx);
        deferred
    }
}

impl Handler<TransferOrder> for Gossip {
    type Result = Deferred<()>;

    fn handle(&mut self, order: TransferOrder, ctx: &mut Self::Context) -> Self::Result {
        if matches!(order, TransferOrder::Leave) {
            self.shared.refuse_changes();
        }
        let (answer, deferred) = deferred();
        self.backlog.push(Job::Order { order, answer });
        self.work(ctx);
        deferred
    }
}

impl Handler<Batch<SaveKey>> for Gossip {
    type Result = ();

    fn handle(&mut self, batch: Batch<SaveKey>, ctx: &mut Self::Context) {
        let now = self.shared.now();
        for SaveKey { key, id } in batch.into_items() {
            self.transfers.save(now, &self.shared.store(), key, id);
        }
        self.pump(ctx);
    }
}

impl Handler<SkipCatchUp> for Gossip {
    type Result = Option<Vec<String>>;

    fn handle(&mut self, _: SkipCatchUp, ctx: &mut Self::Context) -> Self::Result {
        let ended = self.transfers.skip(self.shared.now(), &self.shared.store());
        self.pump(ctx);
        ended
    }
}

impl Handler<ReviewRosters> for Gossip {
    type Result = Deferred<Reviewed>;

    fn handle(&mut self, ReviewRosters(purpose): ReviewRosters, ctx: &mut Self::Context) -> Self::Result {
        let (id, result) = self.reviews.register();
        self.transfers.order_review(id, purpose);
        self.pump(ctx);
        result
    }
}

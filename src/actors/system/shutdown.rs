//! Graceful shutdown: leaves the rings, drains the mirror and leaves the gossip cluster, each with a timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::Addr;
use annulus_core::ring::InstanceState;
use annulus_core::swim::LeaveTerms;
use annulus_core::wire::NodeName;
use futures_util::future::OptionFuture;

use super::{LeaveReport, System};
use crate::actors::membership::Membership;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{CheckLeave, Drain, GossipNow, LeaveCluster, Shutdown};
use crate::actors::supervision::ask::ask;
use crate::config::StoreKind;

/// Interval between gossip rounds while leaving. It is not zero, because packets sent at the same instant tend to be
/// lost together.
const LEAVE_GOSSIP_INTERVAL: Duration = Duration::from_millis(25);

impl System {
    /// Runs all shutdown steps and reports those that did not finish.
    pub(super) async fn leave_gracefully(&self) -> LeaveReport {
        let mut unfinished = Vec::new();
        // Hand off the shards first. While the instance is still in its rings, peers wait for it to release its
        // shards.
        #[cfg(feature = "sharding")]
        unfinished.extend(self.sharding.leave().await);
        #[cfg(feature = "messages")]
        unfinished.extend(self.leave_rows().await);
        unfinished.extend(self.leave_rings().await);
        unfinished.extend(self.leave_partitions().await);
        #[cfg(feature = "messages")]
        unfinished.extend(self.stop_instance_actors().await);
        unfinished.extend(self.drain_mirror().await);
        if let Some((guide, _)) = &self.guide {
            guide.leave(self.config.memberlist.leave_timeout).await;
        }
        if let Some(gossip) = &self.gossip {
            unfinished.extend(self.leave_members(&gossip.membership).await);
        }
        unfinished.extend(self.sync_disk().await);
        LeaveReport { unfinished }
    }

    /// Writes the last changes to the disk. Returns a description of the failure, if any.
    async fn sync_disk(&self) -> Option<String> {
        let reason = self.gossip_store()?.sync_disk(self.config.memberlist.leave_timeout).await.err()?;
        Some(format!("disk: the last changes were not saved: {reason}"))
    }

    /// Leaves all rings concurrently. Returns a description of each failure.
    async fn leave_rings(&self) -> Vec<String> {
        for actor in self.rings.iter().filter_map(|ring| ring.heartbeat_actor.as_ref()) {
            actor.do_send(Shutdown);
        }
        let begun = tokio::time::Instant::now();
        let mut unfinished = Vec::new();
        for (ring, heartbeat) in self.rings.iter().filter_map(|ring| Some((ring, ring.heartbeat.as_ref()?))) {
            let name = &ring.config.name;
            let hand_over = heartbeat.config.hand_over.unwrap_or_default();
            let until = begun + self.config.memberlist.leave_timeout + ring.config.final_sleep.max(hand_over);
            let mut finished = heartbeat.finished.subscribe();
            match tokio::time::timeout_at(until, finished.wait_for(Option::is_some)).await {
                Ok(Ok(ended)) => {
                    if let Some(Err(reason)) = &*ended {
                        unfinished.push(format!("ring {name}: {reason}"));
                    }
                }
                Ok(Err(_)) | Err(_) => {
                    let error = heartbeat.own.load().last_error.clone();
                    let error = error.unwrap_or_else(|| "the store is not responding".to_owned());
                    unfinished
                        .push(format!("ring {name}: this node's instance did not finish leaving in time: {error}"));
                }
            }
        }
        // A gossip node writes nothing before its first join has finished. It then has no ring entries to remove, so
        // report no failures.
        let unwritten = self.config.kv.store == StoreKind::Memberlist
            && self.joined().is_some_and(|joined| *joined.borrow() == JoinState::Trying);
        if unwritten { Vec::new() } else { unfinished }
    }

    /// Gives up partition ownership where configured. Returns a description of each failure.
    async fn leave_partitions(&self) -> Vec<String> {
        self.partition_rings.iter().for_each(|ring| ring.actor.do_send(Shutdown));
        let until = tokio::time::Instant::now() + self.config.memberlist.leave_timeout;
        let mut unfinished = Vec::new();
        for ring in &self.partition_rings {
            let mut finished = ring.shared.finished.subscribe();
            let ended = tokio::time::timeout_at(until, finished.wait_for(Option::is_some)).await;
            let error = match ended {
                Ok(Ok(ended)) => ended.clone().and_then(Result::err),
                Ok(Err(_)) | Err(_) => Some("the store is not responding".to_owned()),
            };
            unfinished.extend(error.map(|error| {
                format!("partition ring {}: this node is still an owner of its partitions: {error}", ring.shared.name)
            }));
        }
        unfinished
    }

    /// Writes the pending keys to the other store. Returns a description of the failure, if any.
    async fn drain_mirror(&self) -> Option<String> {
        let mirror = self.mirror.as_ref()?;
        let actor = self.mirror_actor.as_ref()?;
        let limit = self.config.memberlist.leave_timeout;
        actor.do_send(Drain(limit));
        let mut drained = mirror.drained.subscribe();
        let ended = tokio::time::timeout(limit + Duration::from_secs(1), drained.wait_for(|done| *done)).await;
        match (mirror.status.load().outbox_len, ended) {
            (0, Ok(_)) => None,
            (0, Err(_)) => {
                Some("mirror: timed out before confirming that all writes reached the other store".to_owned())
            }
            (left, _) => Some(format!(
                "mirror: {} not copied to the other store",
                annulus_core::plural::counted(left, "key was", "keys were")
            )),
        }
    }

    /// Sends the queued updates and offloads the values, then sends the leave message. Returns a description of
    /// each failure.
    async fn leave_members(&self, membership: &Addr<Membership>) -> Vec<String> {
        let limit = self.config.memberlist.leave_timeout;
        let updates = tokio::time::timeout(limit, self.updates_sent(membership));
        let held = tokio::time::timeout(limit, OptionFuture::from(self.held_values.as_ref().map(|held| held.check())));
        let (updates, _, mut unfinished) = tokio::join!(updates, held, self.offload_values(limit));
        if updates.is_err() {
            unfinished.push("gossip: updates were still waiting to be sent".to_owned());
        }
        let left = async {
            tokio::select! {
                biased;
                heard = leave(membership) => heard,
                () = accelerate_gossip(membership) => false,
            }
        };
        // The membership core also times out after `limit`, and gives a more precise result. Wait one second longer, so
        // that the core times out first.
        let deadline = tokio::time::Instant::now() + limit;
        let checked = async { if left.await { Some(self.check_leave(deadline).await) } else { None } };
        match tokio::time::timeout_at(deadline + Duration::from_secs(1), checked).await {
            Ok(Some(failure)) => unfinished.extend(failure),
            Ok(None) | Err(_) => unfinished.push("gossip: the leave message was not delivered".to_owned()),
        }
        // The transport has the packets, but over TCP they may not have been sent yet.
        if let Some(gossip) = &self.gossip
            && tokio::time::timeout(limit, gossip.transport.transport.flush()).await.is_err()
        {
            unfinished.push("gossip: packets were still waiting to be sent".to_owned());
        }
        unfinished
    }

    /// Checks that the members that stay have the leave, unless they read it from a central store. Returns a
    /// description of the failure, if any.
    async fn check_leave(&self, deadline: tokio::time::Instant) -> Option<String> {
        let gossip = self.gossip.as_ref().filter(|_| self.primary_catch_up().is_some())?;
        let mut terms = LeaveTerms {
            deadline: deadline.into_std(),
            heartbeat_timeout: gossip.shared.heartbeat_timeout,
            registered: BTreeSet::new(),
            removed: BTreeSet::new(),
        };
        // During a migration, instances that are not members get the leave from the other store.
        let is_mirroring = self.mirror.as_ref().is_some_and(|mirror| mirror.view.load().mirror_enabled);
        for ring in &self.rings {
            let snapshot = ring.shared.snapshot.load();
            for (id, instance) in snapshot.desc().instances.iter().filter(|(id, _)| ***id != *self.config.node.id) {
                if instance.state.is_left() {
                    terms.removed.insert(NodeName::from(&**id));
                } else if instance.state != InstanceState::Leaving && !is_mirroring {
                    terms.registered.insert(NodeName::from(&**id));
                }
            }
        }
        let reason = match ask(gossip.membership.clone(), u32::MAX, || CheckLeave(terms.clone())).await {
            Ok(checked) => checked.err()?.to_string(),
            Err(_) => "the membership actor has stopped".to_owned(),
        };
        Some(format!(
            "gossip: the leave is not confirmed: {reason}. If other nodes are running and still list {}, remove it \
             there with `annulus ring forget`",
            self.config.node.id
        ))
    }

    /// Waits until no local updates are queued or no other member is live.
    async fn updates_sent(&self, membership: &Addr<Membership>) {
        loop {
            let alone = self.members.load().list.iter().filter(|member| member.is_live()).count() <= 1;
            if alone || !matches!(membership.send(GossipNow).await, Ok(queued) if queued > 0) {
                return;
            }
            tokio::time::sleep(LEAVE_GOSSIP_INTERVAL).await;
        }
    }
}

/// Sends the leave message, retrying if the actor crashes. Returns whether it was delivered.
pub(crate) async fn leave(membership: &Addr<Membership>) -> bool {
    ask(membership.clone(), u32::MAX, || LeaveCluster).await.unwrap_or(false)
}

/// Triggers gossip rounds faster than the normal interval, until the future is dropped.
async fn accelerate_gossip(membership: &Addr<Membership>) {
    loop {
        tokio::time::sleep(LEAVE_GOSSIP_INTERVAL).await;
        // Ignore the error: the actor may be restarting.
        let _ = membership.send(GossipNow).await;
    }
}

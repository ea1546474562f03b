//! How a node leaves: its rings, the other store, the members, each within its limit.

use std::time::Duration;

use actix::Addr;

use super::{LeaveReport, System};
use crate::actors::ask::ask;
use crate::actors::membership::Membership;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{Drain, GossipNow, LeaveCluster, Shutdown};
use crate::config::StoreKind;

/// Time between two rounds of gossip of a node that leaves. Not none: what is lost at once is lost for the same reason.
const HURRY: Duration = Duration::from_millis(25);

impl System {
    /// Leaves rings, empties outboxes, says goodbye to the members; each within its limit.
    pub(super) async fn say_goodbye(&self) -> LeaveReport {
        let mut unfinished = self.leave_rings().await;
        unfinished.extend(self.leave_partitions().await);
        unfinished.extend(self.drain_mirror().await);
        if let Some((guide, _)) = &self.guide {
            guide.leave(self.config.memberlist.leave_timeout).await;
        }
        if let Some(membership) = &self.membership {
            unfinished.extend(self.leave_members(membership).await);
        }
        LeaveReport { unfinished }
    }

    /// Signs off from all rings at the same time. Returns what could not be signed off.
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
        // Before the first attempts to join are over nothing is written, so there is nothing to sign off either.
        let unwritten = self.config.kv.store == StoreKind::Memberlist
            && self.joined.as_ref().is_some_and(|joined| *joined.borrow() == JoinState::Trying);
        if unwritten { Vec::new() } else { unfinished }
    }

    /// Gives up partitions, where that is wanted. Returns what could not be given up.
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

    /// Brings what waits to the other store. Returns what could not be brought.
    async fn drain_mirror(&self) -> Option<String> {
        let (mirror, actor) = (self.mirror.as_ref()?, self.mirror_actor.as_ref()?);
        let limit = self.config.memberlist.leave_timeout;
        actor.do_send(Drain(limit));
        let mut drained = mirror.drained.subscribe();
        let ended = tokio::time::timeout(limit + Duration::from_secs(1), drained.wait_for(|done| *done)).await;
        match (mirror.status.load().outbox_len, ended) {
            (0, Ok(_)) => None,
            (0, Err(_)) => {
                Some("mirror: timed out before confirming that all writes reached the other store".to_owned())
            }
            (left, _) => Some(format!("mirror: {left} keys were not copied to the other store")),
        }
    }

    /// Sends what waits to be gossiped, then says goodbye. Returns what did not go out.
    async fn leave_members(&self, membership: &Addr<Membership>) -> Vec<String> {
        let (limit, mut unfinished) = (self.config.memberlist.leave_timeout, Vec::new());
        let sent = self.packets_sent();
        if tokio::time::timeout(limit, self.updates_sent(membership)).await.is_err() {
            unfinished.push("gossip: updates were still waiting to be sent".to_owned());
        }
        let left = async {
            tokio::select! {
                heard = leave(membership) => heard,
                () = hurry(membership) => false,
            }
        };
        // The core has the same limit, and then says more.
        if !matches!(tokio::time::timeout(limit + Duration::from_secs(1), left).await, Ok(true)) {
            unfinished.push("gossip: the leave message was not delivered".to_owned());
        }
        // Passed on to the sockets; over TCP that is not yet to the others.
        if let Some(transport) = &self.transport
            && tokio::time::timeout(limit, transport.transport.flush()).await.is_err()
        {
            unfinished.push("gossip: packets were still waiting to be sent".to_owned());
        }
        unfinished.extend(self.unheard(sent));
        unfinished
    }

    /// What to say when no packet has left since the goodbye began, at the count `sent`, although there is somebody to
    /// hear it. The core counts what it hands out, and does not know what becomes of it.
    fn unheard(&self, sent: u64) -> Option<String> {
        let members = self.members.load();
        let others = members.list.iter().filter(|one| one.is_live() && one.name.as_str() != self.gossip_name()).count();
        let counters = self.transport.as_ref()?.transport.counters().snapshot();
        // One without either may be a transport of the application's that does not count.
        let counts = counters.packets_out > 0 || counters.packet_errors > 0;
        (others > 0 && counts && counters.packets_out == sent).then(|| {
            format!(
                "gossip: the leave message could not be sent to any of the {others} other live members. They will \
                 list this node until they detect it as failed. Check whether this host blocks outgoing packets"
            )
        })
    }

    /// How many packets have left this host.
    fn packets_sent(&self) -> u64 {
        self.transport.as_ref().map_or(0, |shared| shared.transport.counters().snapshot().packets_out)
    }

    /// Waits until no update is left to be gossiped, or nobody is left to hear it.
    async fn updates_sent(&self, membership: &Addr<Membership>) {
        loop {
            let alone = self.members.load().list.iter().filter(|member| member.is_live()).count() <= 1;
            if alone || !matches!(membership.send(GossipNow).await, Ok(queued) if queued > 0) {
                return;
            }
            tokio::time::sleep(HURRY).await;
        }
    }
}

/// Says goodbye, again if the actor dies over it. Returns whether it was passed on.
pub(crate) async fn leave(membership: &Addr<Membership>) -> bool {
    ask(membership.clone(), u32::MAX, || LeaveCluster).await.unwrap_or(false)
}

/// Gossips without waiting for the ticks, for as long as somebody waits for a broadcast to be sent.
async fn hurry(membership: &Addr<Membership>) {
    loop {
        tokio::time::sleep(HURRY).await;
        // It may be starting again.
        let _ = membership.send(GossipNow).await;
    }
}

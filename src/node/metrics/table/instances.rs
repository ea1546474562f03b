//! Metrics for asks to the actors of instances, which include the requests of replicated rows.

use std::sync::Arc;

use super::super::view::{NodeView, labelled};
use super::super::{Metric, Sample, Value};
use super::{counter, gauge, histogram};
use crate::actors::instances::traffic::ActorTraffic;

const ACTOR: &[&str] = &["ring", "actor"];

pub(super) static METRICS: &[Metric] = &[
    counter("annulus_instance_messages", "Asks that reached the actor of this node's instance", ACTOR, |node| {
        by_actor(node, |traffic| Some(traffic.received()?.handled))
    }),
    counter(
        "annulus_instance_message_errors",
        "Asks from this node to instances that failed, by the kind of error",
        &["ring", "actor", "kind"],
        |node| {
            labelled(actors(node)?.iter().flat_map(|actor| {
                let labels = |kind: &str| [actor.ring.clone(), actor.name.clone(), kind.to_owned()];
                actor.traffic.calls.errors().map(move |(kind, count)| (labels(kind), count))
            }))
        },
    ),
    histogram(
        "annulus_instance_ask_duration_seconds",
        "Duration of this node's asks to instances, failed ones too",
        ACTOR,
        |node| by_actor(node, |traffic| Some(traffic.calls.ask_durations.snapshot())),
    ),
    gauge("annulus_instance_mailbox_messages", "Queued and unfinished asks of each local actor", ACTOR, |node| {
        by_actor(node, |traffic| Some(traffic.received()?.messages))
    }),
    gauge("annulus_instance_mailbox_bytes", "Size of each local actor's queued and unfinished asks", ACTOR, |node| {
        by_actor(node, |traffic| Some(traffic.received()?.bytes))
    }),
];

struct Actor {
    ring: String,
    name: String,
    traffic: Arc<ActorTraffic>,
}

/// Returns `None` if the node has started no actor and no gateway.
fn actors(node: &NodeView<'_>) -> Option<Vec<Actor>> {
    let mut actors = Vec::new();
    for ring in node.system.rings.iter().map(|ring| &ring.shared) {
        for (name, traffic) in ring.asks.by_actor() {
            actors.push(Actor { ring: ring.name.clone(), name, traffic });
        }
    }
    (!actors.is_empty()).then_some(actors)
}

fn by_actor<V: Into<Value>>(node: &NodeView<'_>, value: fn(&ActorTraffic) -> Option<V>) -> Option<Vec<Sample>> {
    labelled(actors(node)?.into_iter().filter_map(|actor| Some(([actor.ring, actor.name], value(&actor.traffic)?))))
}

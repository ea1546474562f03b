//! The message port that the actors of one instance share.

use std::sync::Arc;

use annulus_core::ring::Instance;
use annulus_core::sharding::frame::{MessageErrorKind as Kind, Request, Verb};

use super::Exchange;
use super::identity::RingKey;
use super::registration::Registration;
use crate::actors::messages::outbox::Outbox;
use crate::actors::messages::server::Service;
use crate::actors::messages::{Fault, Limits};
use crate::actors::ring::watcher::shared::RingShared;

pub(super) struct Port {
    pub(super) instance: Registration,
    pub(super) ring: Arc<RingShared>,
    pub(super) key: RingKey,
    /// The limits of the actor that has opened the port.
    pub(super) limits: Limits,
}

impl Port {
    fn started(&self) -> impl Iterator<Item = &Exchange> {
        self.instance.actors.slots.iter().filter_map(|slot| Some(&*slot.handle.get()?.0))
    }
}

impl Service for Port {
    /// A peer can see a write before this node's watch does, and before the store has responded to it. Both the entry
    /// that the lifecycle keeps and the one in the local ring therefore count.
    fn identify(&self, wanted: u64) -> Result<(), Fault> {
        let disk_digest = |actor: &Exchange| Some(self.key.disk_digest(&actor.name, actor.disk()?));
        if self.started().any(|actor| disk_digest(actor) == Some(wanted)) {
            return Ok(());
        }
        let Registration { id, addr, lifecycle, .. } = &self.instance;
        let is_wanted = |entry: &Instance| *entry.addr == **addr && self.key.digest(id, entry) == wanted;
        let kept = lifecycle.lock().as_ref().map(|durable| durable.entry().clone());
        let ring = self.ring.snapshot.load_full();
        if kept.iter().chain(ring.desc().instances.get(id.as_str())).any(is_wanted) {
            return Ok(());
        }
        let reason = match self.started().any(|actor| actor.disk().is_some()) {
            true => "it has another disk now, or its port belongs to another instance",
            false => "the port belongs to another instance, ring or registration",
        };
        Err(Fault::fixed(Kind::Unavailable, reason))
    }

    /// Returns the largest limits among the actors. Each mailbox then applies its own.
    fn limits(&self) -> Limits {
        let limits = self.started().map(|actor| actor.mailbox.limits);
        limits.max_by_key(|limits| limits.max_message).unwrap_or(self.limits)
    }

    fn dispatch(&self, request: &Request<'_>, trace_context: &[u8], outbox: &Arc<Outbox>) -> Result<(), Fault> {
        if request.verb != Verb::ASK {
            return Err(Fault::fixed(Kind::Unsupported, "the actor of an instance accepts only asks"));
        }
        let Some(slot) = self.instance.actors.slots.iter().find(|slot| slot.number == request.shard) else {
            return Err(Fault::fixed(Kind::Unsupported, "it has no actor of this name; upgrade it, or check the name"));
        };
        let exchange = &slot.handle.get().ok_or(Fault::NOT_RUNNING)?.0;
        let settings = &exchange.settings;
        let span = |name| settings.tracing.remote_span(exchange.receiver(), request.verb, name, trace_context);
        settings.handlers.by_name(request.name)?.receive(request, &exchange.mailbox, outbox, &span)
    }
}

//! Connects a shard's actor to the shard's inbox, meter and lease.

use std::any::Any;
use std::sync::Arc;
use std::task::Context;

#[cfg(feature = "messages")]
use crate::actors::messages::{handler::Target, scope::Scope};
use crate::actors::pump::Host;
#[cfg(feature = "messages")]
use crate::actors::sharding::messages::inbox::Inbox;
use crate::actors::sharding::run::{Run, Ticket};
use crate::actors::sharding::table::LeaseClock;

pub(super) struct ShardHost {
    run: Arc<Run>,
    #[cfg(feature = "messages")]
    inbox: Option<Inbox>,
}

impl ShardHost {
    pub(super) fn new(ticket: &Ticket) -> Self {
        Self {
            run: ticket.run.clone(),
            #[cfg(feature = "messages")]
            inbox: Inbox::open(ticket),
        }
    }
}

#[cfg_attr(not(feature = "messages"), allow(unused_variables, reason = "there is no inbox"))]
impl Host for ShardHost {
    type Clock = Arc<LeaseClock>;

    fn clock(&self) -> Self::Clock {
        self.run.clock.clone()
    }

    #[cfg(feature = "messages")]
    fn scope(&self) -> Option<Scope> {
        self.inbox.as_ref().map(Inbox::scope)
    }

    #[inline]
    fn deliver(&mut self, actor: &mut dyn Any, context: &mut dyn Any, cx: &Context<'_>) -> bool {
        #[cfg(feature = "messages")]
        if let Some(inbox) = &mut self.inbox {
            return inbox.deliver(cx, Target::Actor(actor, context));
        }
        false
    }

    #[inline]
    fn begin_envelope(&self) {
        self.run.meter.advance();
    }

    #[inline]
    fn end_poll(&mut self, cx: &mut Context<'_>, is_receptive: bool) {
        let is_working = !is_receptive;
        #[cfg(feature = "messages")]
        let is_working = self.inbox.as_mut().is_some_and(|inbox| inbox.poll(cx)) || is_working;
        self.run.meter.set_working(is_working);
    }
}

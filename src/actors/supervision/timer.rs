//! The timer that wakes an actor at its core's next deadline.

use std::time::Instant;

use actix::{Actor, AsyncContext, Context, SpawnHandle};

/// Remembers the armed deadline, so that re-arming with the same deadline costs nothing.
#[derive(Default)]
pub(crate) struct CoreTimer {
    armed: Option<(Instant, SpawnHandle)>,
}

impl CoreTimer {
    /// Arms the timer for `deadline`, or disarms it for `None`. The callback `fire` must call [`CoreTimer::fired`]
    /// first.
    pub(crate) fn arm<A>(&mut self, deadline: Option<Instant>, ctx: &mut Context<A>, fire: fn(&mut A, &mut Context<A>))
    where
        A: Actor<Context = Context<A>>,
    {
        if self.armed.as_ref().map(|(at, _)| *at) == deadline {
            return;
        }
        if let Some((_, handle)) = self.armed.take() {
            ctx.cancel_future(handle);
        }
        if let Some(at) = deadline {
            let wait = at.saturating_duration_since(tokio::time::Instant::now().into_std());
            self.armed = Some((at, ctx.run_later(wait, fire)));
        }
    }

    /// Marks the timer as fired and no longer armed.
    pub(crate) fn fired(&mut self) {
        self.armed = None;
    }
}

//! Holds the first runtime configuration back until the node knows [which store the fleet reads](Startup).

use super::MultiCore;
use crate::clock::Now;
use crate::migration::machines::startup::{Outcome, Startup};
use crate::migration::model::config::RuntimeMulti;
use crate::migration::shared::requests::job::Requester;

impl MultiCore {
    /// Applies a runtime configuration, unless it must wait for the stores.
    pub(super) fn receive_runtime(&mut self, now: Now, runtime: RuntimeMulti) {
        let shared = &mut self.shared;
        let is_binding = shared.guided || (runtime.primary.is_some() && !shared.config.require_parity);
        let waits = shared.durable.waiting && !is_binding;
        let Some(key) = shared.config.record_key.clone().filter(|_| waits) else {
            shared.durable.first_runtime = None;
            let remembered = shared.config.last_primary.filter(|_| runtime.primary.is_none());
            return self.runtime(now, runtime, remembered);
        };
        shared.durable.first_runtime = Some(runtime);
        if shared.requests.is_idle(Requester::Startup) {
            self.startup = Startup::begin(shared, &key);
        }
    }

    /// Reads the stores again if neither has responded.
    pub(super) fn retry_startup(&mut self, now: Now) {
        if self.startup.retry_at.take_if(|at| *at <= now.mono).is_some()
            && let Some(runtime) = self.shared.durable.first_runtime
        {
            self.receive_runtime(now, runtime);
        }
    }

    /// Applies the waiting configuration once the stores' responses suffice.
    pub(super) fn finish_startup(&mut self, now: Now) {
        let shared = &mut self.shared;
        let Some(runtime) = shared.durable.first_runtime else { return };
        if !shared.requests.is_idle(Requester::Startup) {
            return;
        }

        match self.startup.evaluate(shared, runtime, now) {
            Outcome::Continues => {}
            Outcome::Unknown => self.startup.retry_at = Some(now.mono + shared.config.request_timeout()),
            Outcome::Reads(side) => {
                shared.durable.first_runtime = None;
                self.runtime(now, runtime, Some(side));
            }
        }
    }
}

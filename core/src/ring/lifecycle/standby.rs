//! The phases in which an instance stays out of its ring: another process has its id, or the ring has another name.

use std::sync::Arc;

use rand::RngExt;

use super::{Foreign, Lifecycle, Phase};
use crate::clock::Now;
use crate::ring::desc::{Desc, InstanceState};
use crate::ring::name::{NAME_FEATURE, NameGuard};

impl Lifecycle {
    /// Returns the address of the process to which this one has left the instance's entry, if any.
    #[must_use]
    pub fn displaced_by(&self) -> Option<&str> {
        match &self.life.phase {
            Phase::Displaced { addr, .. } => Some(addr),
            _ => None,
        }
    }

    /// Returns the reason why the instance stays out of the ring, if it does.
    pub(super) fn standby_reason(&self) -> Option<String> {
        let id = &self.id;
        if let Some(addr) = self.displaced_by() {
            return Some(format!("instance {id} belongs to another process, at {addr}"));
        }
        let holder = self.life.name.as_ref()?.refusal()?;
        Some(format!("instance {id} does not join, because {holder} uses the ring's key for a ring with another name"))
    }

    /// Leaves the entry to the process that wrote `foreign`.
    pub(super) fn displace(&mut self, now: Now, foreign: &Foreign) {
        self.stand_by();
        self.wait_for_rival(now, foreign.addr.clone(), foreign.timestamp);
    }

    /// Waits for the rival's next heartbeat. The jitter separates two processes that have yielded to each other.
    fn wait_for_rival(&mut self, now: Now, addr: Arc<str>, timestamp: i64) {
        let silence = self.config.takeover_silence().mul_f64(self.rng.random_range(1.0..=1.5));
        self.life.phase = Phase::Displaced { addr, timestamp, until: now.mono + silence };
    }

    /// While displaced: registers again if the rival has left, and keeps waiting if it has written a heartbeat.
    pub(super) fn watch_rival(&mut self, now: Now, desc: &Desc) {
        let Phase::Displaced { addr, timestamp, .. } = self.life.phase.clone() else { return };
        let entry = desc.instances.get(&self.id);
        let Some(entry) = entry.filter(|entry| !matches!(entry.state, InstanceState::Leaving | InstanceState::Left))
        else {
            self.life.phase = Phase::Registering;
            return;
        };
        let is_own = entry.addr == self.life.own.addr && entry.timestamp <= self.life.own.timestamp;
        if !is_own && entry.timestamp != timestamp {
            self.wait_for_rival(now, addr, entry.timestamp);
        }
    }

    /// Withdraws from a ring that has another name, or returns to one that has the local name again.
    pub(super) fn follow_name(&mut self) {
        if self.life.name.as_ref().is_some_and(NameGuard::shares) {
            // Otherwise the ring would get this name once its older instances have restarted, and refuse them.
            self.dirty |= self.life.own.versions.remove(&NAME_FEATURE).is_some();
        }
        let is_refused = self.life.name.as_ref().is_some_and(|name| name.refusal().is_some());
        match self.life.phase {
            Phase::Refused { .. } if !is_refused => self.life.phase = Phase::Registering,
            Phase::Refused { .. } => {}
            _ if is_refused && !self.is_leaving() => {
                self.stand_by();
                self.life.phase = Phase::Refused { is_withdrawn: false };
            }
            _ => {}
        }
    }

    /// Resets the progress of the current registration.
    fn stand_by(&mut self) {
        self.set_state(InstanceState::Pending);
        self.life.hand_over = None;
        self.life.ready = false;
        self.life.predecessor = None;
        self.rivals.reset();
        self.repairs.whole();
        self.regenerations.whole();
        self.regenerate = false;
    }
}

//! Applies alive, suspect and dead messages to the member table.
//!
//! Only a member increases its own incarnation. An alive message needs a higher incarnation than the known one, while
//! an accusation (suspect or dead) needs one at least as high. A live member can therefore always override an
//! accusation by announcing a higher incarnation.
//!
//! Sources: SWIM §4.2 (which message overrides which); memberlist v0.6.0, state.go, `aliveNode`, `suspectNode` and
//! `deadNode`.

pub(super) mod admission;
pub(super) mod claims;
pub(super) mod networks;
pub(super) mod rate_limits;
pub(super) mod reminders;
pub(super) mod suspicions;
mod witnesses;

use std::sync::Arc;
use std::time::Instant;

use self::admission::{Announcements, Origin};
use self::claims::Claims;
use self::reminders::Reminders;
use self::suspicions::Suspicions;
use self::witnesses::{Witnesses, is_unreachable};
use super::api::MemberEvent;
use super::members::member::Member;
use super::members::trailer::application;
use super::shared::Shared;
use crate::wire::message::{Alive, Dead, MemberState, Message, NodeName, Suspect, Vsn};

/// Incarnation increases larger than this are counted as suspicious. Real members increase theirs in small steps, so a
/// large jump suggests a forgery that tries to exhaust the range.
pub const INCARNATION_JUMP: u32 = 1 << 16;

/// A membership message.
#[derive(Clone, Debug)]
pub(super) enum MemberMessage {
    /// The member is alive. Admission depends on how the message arrived.
    Alive(Alive, Origin),
    /// A peer could not reach the member.
    Suspect(Suspect),
    /// The member is dead or is leaving.
    Dead(Dead),
}

/// A membership change that other state machines need to know about.
#[derive(Clone, Debug)]
pub(super) enum MemberChange {
    /// A member that was unknown is alive.
    New(NodeName),
    /// A known member, possibly a dead one, announced itself again.
    Renewed(NodeName),
    /// A member is dead.
    Failed(Arc<Member>),
    /// A member left. It may be this node.
    Left(Arc<Member>),
}

/// Applies membership messages, and holds the state needed to do so.
#[derive(Debug, Default)]
pub(super) struct Rules {
    announcements: Announcements,
    suspicions: Suspicions,
    reminders: Reminders,
    witnesses: Witnesses,
}

impl Rules {
    /// Applies a message, and rebroadcasts it if it is accepted.
    pub(super) fn apply(&mut self, now: Instant, message: MemberMessage, shared: &mut Shared) -> Option<MemberChange> {
        match message {
            MemberMessage::Alive(alive, origin) => {
                let returning = is_unreachable(&alive.node, shared).then(|| alive.node.clone());
                let change = self.alive(now, alive, origin, shared)?;
                if let Some(name) = returning {
                    self.witnesses.record_return(now, &name, shared);
                }
                Some(change)
            }
            MemberMessage::Suspect(suspect) => {
                self.suspect(now, suspect, shared);
                None
            }
            MemberMessage::Dead(dead) if self.witnesses.doubts(now, &dead, shared) => {
                self.suspect(now, Suspect { incarnation: dead.incarnation, node: dead.node, from: dead.from }, shared);
                None
            }
            MemberMessage::Dead(dead) => self.dead(now, dead, shared),
        }
    }

    /// Returns the claims that other processes have made to the names of members.
    pub(super) const fn claims(&self) -> &Claims {
        &self.announcements.claims
    }

    /// Handles [`Timer::Suspicion`](super::timers::Timer::Suspicion) by declaring the suspect dead.
    pub(super) fn suspicion_due(&mut self, now: Instant, name: NodeName, shared: &mut Shared) -> Option<MemberChange> {
        let verdict = self.suspicions.due(name, shared)?;
        self.dead(now, verdict, shared)
    }

    /// Extends a suspicion whose timer has just fired.
    pub(super) fn extend_suspicion(&mut self, until: Instant, name: NodeName, shared: &mut Shared) {
        self.suspicions.extend(until, name, shared);
    }

    /// Restarts the full suspicion timeout of a suspect after the core is resumed.
    pub(super) fn resume_suspicion(&mut self, now: Instant, name: NodeName, shared: &mut Shared) {
        self.suspicions.start(now, name, shared.local.name.clone(), shared);
    }

    fn alive(&mut self, now: Instant, alive: Alive, origin: Origin, shared: &mut Shared) -> Option<MemberChange> {
        let is_self = shared.is_self(&alive.node);
        if is_self && shared.is_leaving {
            return None;
        }
        let known = shared.members.get(&alive.node).cloned();
        let vsn = self.announcements.admit(now, &alive, origin, known.as_ref(), shared)?;
        let known = known.or_else(|| shared.members.restore(&alive, now, &mut shared.effects.rng));
        let Some(known) = known else { return Some(add(now, alive, vsn, origin, shared)) };
        if is_self {
            let is_echo = alive.incarnation == known.incarnation && alive.meta == known.announced && vsn == known.vsn;
            if alive.incarnation >= known.incarnation && !is_echo {
                shared.refute(alive.incarnation);
            }
            return None;
        }
        if known.overrides(&alive) {
            if known.state != MemberState::Alive {
                // The announcement may come from a new process, whose tag differs from the known one.
                let announcer = Member { announced: alive.meta, ..Member::clone(&known) };
                self.reminders.remind(now, &announcer, shared);
            }
            return None;
        }
        self.suspicions.end(&alive.node, shared);
        self.reminders.forget(&alive.node);
        Some(renew(now, alive, vsn, &known, shared))
    }

    fn suspect(&mut self, now: Instant, suspect: Suspect, shared: &mut Shared) {
        count_jump(&suspect.node, suspect.incarnation, shared);
        let Some(member) = shared.members.get(&suspect.node) else { return };
        if suspect.incarnation < member.incarnation {
            return shared.repeat_refutation(&suspect.node);
        }
        match member.state {
            MemberState::Alive if shared.is_self(&suspect.node) => shared.refute(suspect.incarnation),
            MemberState::Alive => self.start_suspicion(now, suspect, shared),
            // As in memberlist, a suspicion with a higher incarnation counts only as another confirmation. If it
            // restarted the timeout, a peer could keep a dead member in the cluster.
            MemberState::Suspect => {
                if self.suspicions.confirm(&suspect.node, &suspect.from, shared) {
                    shared.broadcast_member(suspect.node.clone(), &Message::Suspect(suspect));
                }
            }
            MemberState::Dead | MemberState::Left => {}
        }
    }

    fn start_suspicion(&mut self, now: Instant, suspect: Suspect, shared: &mut Shared) {
        shared.effects.stats.suspect_accepted += 1;
        shared.broadcast_member(suspect.node.clone(), &Message::Suspect(suspect.clone()));
        let changed = shared.members.change(&suspect.node, |member| {
            member.incarnation = suspect.incarnation;
            member.state = MemberState::Suspect;
            member.since = now;
        });
        if let Some(member) = changed {
            shared.effects.event(MemberEvent::Suspected(member));
        }
        self.suspicions.start(now, suspect.node, suspect.from, shared);
    }

    fn dead(&mut self, now: Instant, dead: Dead, shared: &mut Shared) -> Option<MemberChange> {
        count_jump(&dead.node, dead.incarnation, shared);
        let member = shared.members.get(&dead.node)?;
        if dead.incarnation < member.incarnation {
            shared.repeat_refutation(&dead.node);
            return None;
        }
        if !member.is_live() {
            // The member is already gone, but keep the higher incarnation. Otherwise an announcement with an
            // incarnation between the two would revive it.
            if dead.incarnation > member.incarnation {
                shared.members.change(&dead.node, |member| member.incarnation = dead.incarnation);
                shared.broadcast_member(dead.node.clone(), &Message::Dead(dead));
            }
            return None;
        }
        if shared.is_self(&dead.node) && !shared.is_leaving {
            shared.refute(dead.incarnation);
            return None;
        }
        // A dead message from the member itself is a leave message.
        let is_leave = dead.node == dead.from;
        let member = shared.members.change(&dead.node, |member| {
            member.incarnation = dead.incarnation;
            member.state = if is_leave { MemberState::Left } else { MemberState::Dead };
            member.since = now;
        })?;
        self.suspicions.end(&dead.node, shared);
        if is_leave {
            self.suspicions.member_left(shared);
        }
        shared.effects.stats.dead_accepted += 1;
        shared.broadcast_member(dead.node.clone(), &Message::Dead(dead));
        let event = if is_leave { MemberEvent::Left } else { MemberEvent::Failed };
        shared.effects.event(event(Arc::clone(&member)));
        Some(if is_leave { MemberChange::Left(member) } else { MemberChange::Failed(member) })
    }
}

/// Adds a member that was unknown.
fn add(now: Instant, alive: Alive, vsn: Vsn, origin: Origin, shared: &mut Shared) -> MemberChange {
    shared.effects.stats.alive_accepted += 1;
    if !matches!(origin, Origin::Answer { rebroadcast: false }) {
        shared.broadcast_member(alive.node.clone(), &Message::Alive(alive.clone()));
    }
    let name = alive.node.clone();
    let member = Arc::new(Member {
        name: alive.node,
        addr: alive.addr,
        port: alive.port,
        meta: application(&alive.meta),
        announced: alive.meta,
        incarnation: alive.incarnation,
        state: MemberState::Alive,
        vsn,
        since: now,
    });
    shared.members.insert(Arc::clone(&member), &mut shared.effects.rng);
    shared.effects.event(MemberEvent::Joined(member));
    MemberChange::New(name)
}

/// Applies the announcement of a known member.
fn renew(now: Instant, alive: Alive, vsn: Vsn, known: &Member, shared: &mut Shared) -> MemberChange {
    count_jump(&alive.node, alive.incarnation, shared);
    shared.effects.stats.alive_accepted += 1;
    shared.broadcast_member(alive.node.clone(), &Message::Alive(alive.clone()));
    let name = alive.node.clone();
    let changed = shared.members.change(&name, |member| {
        member.incarnation = alive.incarnation;
        member.addr = alive.addr;
        member.port = alive.port;
        member.set_announced(alive.meta);
        member.vsn = vsn;
        if member.state != MemberState::Alive {
            member.state = MemberState::Alive;
            member.since = now;
        }
    });
    if let Some(member) = changed {
        let is_updated = known.is_live() && known.announced != member.announced;
        match known.state {
            MemberState::Dead | MemberState::Left => shared.effects.event(MemberEvent::Joined(Arc::clone(&member))),
            MemberState::Suspect => shared.effects.event(MemberEvent::Recovered(Arc::clone(&member))),
            MemberState::Alive => {}
        }
        if is_updated {
            shared.effects.event(MemberEvent::Updated(member));
        }
    }
    MemberChange::Renewed(name)
}

/// Counts an implausibly large increase of an incarnation.
fn count_jump(name: &NodeName, incarnation: u32, shared: &mut Shared) {
    let Some(member) = shared.members.get(name) else { return };
    if incarnation.saturating_sub(member.incarnation) > INCARNATION_JUMP {
        shared.effects.stats.incarnation_jumps += 1;
    }
}

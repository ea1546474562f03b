//! Tracks the other participants: which are live, whether they agree with this node, and whether they are a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::table::Peer;
use crate::claims::{Board, Claim, ObsoleteClaim, Session};

/// A participant republishes its claim each time it has sent this many ring heartbeats.
pub(super) const REFRESH_BEATS: u32 = 2;

/// A claim is stale once its instance has sent this many heartbeats without refreshing it. The instance is then alive
/// but no longer takes part in the table, for example after a crash and a rollback. Counting heartbeats instead of time
/// keeps a store outage from making claims stale.
const STALE_BEATS: u32 = 6;

/// How long the claim of a participant that left the table or the ring stays on the board.
const RETENTION: Duration = Duration::from_secs(600);

/// A member that disagrees with this node repeats its claim more often than this, so a longer silence means that it is
/// out of reach. An isolated node's ring can take minutes to declare all peers dead.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// The number of sessions that each participant watches for expiry.
pub(super) const WATCHED_SESSIONS: usize = 2;

/// The facts about a ring that sharding depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingView {
    /// The ring's instances, by id.
    pub instances: BTreeMap<Arc<str>, Pulse>,
    /// Whether this node has joined the cluster and its instance is ACTIVE.
    pub joined: bool,
    /// Whether the ring is in gossip and this node knows no other member. Peers may exist that have yet to find it.
    pub alone: bool,
    /// Whether peers still gossip to a previous address of this node, which therefore misses their claims.
    pub awaits_name: bool,
    /// Whether this node's instance is read-only.
    pub read_only: bool,
    /// Whether this node is catching up on the values in its primary store, so that reading them would wait.
    pub catching_up: bool,
}

/// An instance's last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pulse {
    /// The heartbeat's timestamp. Only its changes matter.
    pub heartbeat: i64,
    /// Whether the ring considers the instance alive.
    pub healthy: bool,
}

/// A participant's claim on the board, and this node's assessment of whether the participant is live.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) peer: Peer,
    pub(super) claim: Claim,
    /// Whether the member takes part. Always `false` for claims under this node's own id.
    pub(super) live: bool,
    /// Whether the claim belongs to a running process, even if its configuration is incompatible.
    pub(super) present: bool,
    /// The number of heartbeats since the claim last changed.
    pub(super) beats: u32,
    /// Whether this node has seen the member's process recover from a crash.
    pub(super) restarted: bool,
    pub(super) changed_at: Duration,
    /// When this node first saw the member with its current shards.
    pub(super) holds_since: Duration,
    /// Set when a live member is declared dead. Only a new claim revives it, because its instance may return without
    /// running the table.
    declared_dead: bool,
    stale: bool,
    gone_since: Option<Duration>,
    disagrees_since: Option<Duration>,
}

/// How far the live participants agree with a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Agreement {
    /// A participant has not published the view yet.
    Pending,
    /// The only participants that have not published the view have missed their deadline.
    Overdue,
    /// All participants have published the view.
    Full,
}

/// The participants of a table, as one node knows them.
#[derive(Debug, Default)]
pub(super) struct Participants {
    pub(super) members: BTreeMap<Arc<str>, Member>,
    pub(super) ring: RingView,
    /// The ids of the sessions on the board that are known to be revoked.
    pub(super) revoked: BTreeSet<u64>,
    /// Whether a stable membership has ever included a peer.
    pub(super) has_met_peers: bool,
    board: Board,
    /// The other live participants at the last full agreement.
    stable: BTreeSet<Arc<str>>,
}

impl Participants {
    pub(super) fn set_board(&mut self, now: Duration, board: Board) {
        for (id, _, claim) in board.changes_since(&self.board) {
            let Some(claim) = claim else {
                self.members.remove(id);
                continue;
            };
            let previous = self.members.get(id);
            let known = previous.filter(|known| known.claim.incarnation == claim.incarnation);
            if known.is_some_and(|known| known.claim.sequence >= claim.sequence) {
                continue;
            }
            let member = Member {
                peer: Peer::new(id, claim.addr.as_str()),
                claim: claim.clone(),
                live: false,
                present: false,
                beats: 0,
                restarted: claim.notes.recovering || known.is_some_and(|known| known.restarted),
                changed_at: now,
                holds_since: known
                    .filter(|known| known.claim.held == claim.held)
                    .map_or(now, |known| known.holds_since),
                declared_dead: false,
                stale: false,
                gone_since: None,
                // A restart does not extend the deadline, or a crash loop would block all moves.
                disagrees_since: previous.filter(|m| m.claim.view == claim.view).and_then(|m| m.disagrees_since),
            };
            self.members.insert(member.peer.id.clone(), member);
        }
        self.board = board;
    }

    pub(super) fn set_ring(&mut self, ring: RingView) {
        for (id, member) in &mut self.members {
            if let (Some(old), Some(new)) = (self.ring.instances.get(id), ring.instances.get(id)) {
                member.beats = member.beats.saturating_add(u32::from(old.heartbeat != new.heartbeat));
            }
        }
        self.ring = ring;
    }

    /// Decides which members are live. `own` is this node's id, or `None` on a router.
    pub(super) fn evaluate(
        &mut self,
        now: Duration,
        own: Option<&str>,
        timeout: Duration,
        is_compatible: impl Fn(&Claim) -> bool,
    ) {
        let claims = || self.members.values().map(|member| &member.claim);
        self.revoked.extend(claims().flat_map(|claim| &claim.revoked));
        if !self.revoked.is_empty() {
            let in_use: BTreeSet<u64> = claims().filter_map(|claim| Some(claim.session?.id)).collect();
            self.revoked.retain(|id| in_use.contains(id));
        }
        for (id, member) in &mut self.members {
            let pulse = self.ring.instances.get(id);
            let healthy = pulse.is_some_and(|pulse| pulse.healthy);
            // A router never marks a member as declared dead. It publishes no claim, so a member that it marked by
            // mistake would never find out.
            member.declared_dead |= member.live && !healthy && own.is_some();
            member.stale = member.beats >= STALE_BEATS && now >= member.changed_at + timeout;
            member.gone_since = (member.claim.left || pulse.is_none()).then(|| member.gone_since.unwrap_or(now));
            let revoked = member.claim.session.is_some_and(|session| self.revoked.contains(&session.id));
            member.present = healthy
                && own != Some(&**id)
                && !(member.claim.left || member.declared_dead || member.stale || revoked);
            member.live = member.present && is_compatible(&member.claim);
        }
        let has_stayed = |member: &Member| member.gone_since.is_none() && !member.stale;
        self.stable.retain(|id| self.members.get(id).is_some_and(has_stayed));
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.live)
    }

    /// Returns the live members that accept shards.
    pub(super) fn accepting(&self) -> impl Iterator<Item = &Member> {
        self.live().filter(|member| member.claim.weight > 0)
    }

    /// Checks the live members' claims with `agrees`. A member that has not agreed for `timeout` is overdue.
    pub(super) fn agreement(&mut self, now: Duration, agrees: impl Fn(&Claim) -> bool, timeout: Duration) -> Agreement {
        let mut agreement = Agreement::Full;
        for member in self.members.values_mut() {
            let differs = member.live && !agrees(&member.claim);
            member.disagrees_since = differs.then(|| member.disagrees_since.unwrap_or(now));
            if let Some(since) = member.disagrees_since {
                agreement = agreement.min(if now >= since + timeout { Agreement::Overdue } else { Agreement::Pending });
            }
        }
        agreement
    }

    /// Restarts the members' deadlines, after a period in which this node could not receive their claims.
    pub(super) fn restart_deadlines(&mut self) {
        self.members.values_mut().for_each(|member| member.disagrees_since = None);
    }

    /// Records the live members as the stable membership.
    pub(super) fn mark_stable(&mut self) {
        if !self.stable.iter().eq(self.live().map(|member| &member.peer.id)) {
            self.stable = self.live().map(|member| member.peer.id.clone()).collect();
        }
        self.has_met_peers |= !self.stable.is_empty();
    }

    /// Returns `(live, stable)` if fewer than half as many participants are live and in reach as in the last stable
    /// membership. Both counts include this node.
    pub(super) fn minority(&self, now: Duration) -> Option<(usize, usize)> {
        let is_silent = |member: &Member| {
            member.disagrees_since.is_some_and(|since| now >= since.max(member.changed_at) + SILENCE_LIMIT)
        };
        let live = self.live().filter(|member| !is_silent(member)).count() + 1;
        let stable = self.stable.len() + 1;
        (2 * live < stable).then_some((live, stable))
    }

    /// Like [`Participants::minority`], for a new node that has joined a minority. It has no stable membership of its
    /// own, so it relies on its peers, and counts the claims on the board.
    pub(super) fn joined_minority(&self) -> Option<(usize, usize)> {
        if self.has_met_peers || !self.live().any(|member| member.claim.notes.minority) {
            return None;
        }
        let live = self.live().count() + 1;
        let known = self.members.values().filter(|member| member.gone_since.is_none()).count();
        Some((live, known.max(live)))
    }

    /// Returns `true` if at least half as many participants agree on the view as the last stable membership had.
    pub(super) fn has_quorum(&self) -> bool {
        self.has_half(|member| member.disagrees_since.is_none())
    }

    /// Like [`Participants::has_quorum`], but also counts the members that have sent a claim since they began to
    /// disagree. Those are in reach, and may merely be slower to notice a failure.
    pub(super) fn hears_quorum(&self) -> bool {
        self.has_half(|member| member.disagrees_since.is_none_or(|since| member.changed_at > since))
    }

    fn has_half(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let counted = self.live().filter(|member| counts(member)).count() + 1;
        let stable = self.stable.len() + 1;
        2 * counted >= stable
    }

    /// Returns the sessions that this node should watch: those of the members just before `own` in id order, wrapping
    /// around. Each session is therefore watched by a fixed number of peers, and its expiry is noticed without waiting
    /// for the ring's failure detection.
    pub(super) fn sessions_to_watch(&self, own: &str) -> BTreeSet<Session> {
        let before = self.members.iter().rev().filter(|(id, _)| ***id < *own);
        let after = self.members.iter().rev().filter(|(id, _)| ***id > *own);
        let mut sessions = BTreeSet::new();
        let mut live = 0;
        for (_, member) in before.chain(after) {
            let Some(session) = member.claim.session.filter(|session| !self.revoked.contains(&session.id)) else {
                continue;
            };
            sessions.insert(session);
            live += usize::from(member.live);
            if live == WATCHED_SESSIONS {
                break;
            }
        }
        sessions
    }

    /// Returns whether no live participant has a smaller id than `own`.
    pub(super) fn is_first(&self, own: &str) -> bool {
        self.live().next().is_none_or(|first| *own <= *first.peer.id)
    }

    /// Returns the claims that `own` should remove from the board. Only the first live participant removes any.
    pub(super) fn obsolete(&self, now: Duration, own: &str) -> Vec<ObsoleteClaim> {
        if !self.is_first(own) {
            return Vec::new();
        }
        let is_obsolete = |member: &&Member| {
            let expired = member.gone_since.is_some_and(|since| now >= since + RETENTION);
            *member.peer.id != *own && (expired || member.stale)
        };
        let name = |member: &Member| ObsoleteClaim {
            id: member.peer.id.to_string(),
            incarnation: member.claim.incarnation,
            sequence: member.claim.sequence,
        };
        self.members.values().filter(is_obsolete).map(name).collect()
    }
}

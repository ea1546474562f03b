//! Publishes snapshots of the membership core's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use annulus_core::kv::gossip::MergingPeers;
use annulus_core::swim::{Member, Swim, Trailer};

use super::shared::MembershipShared;
use crate::actors::membership::members::Members;
use crate::actors::protocol::{MembersChanged, RebroadcastOwn};

/// The refusals that are counted but not logged, because joins and removals cause them in a healthy fleet.
const HARMLESS_REFUSALS: [&str; 2] = ["announcement_from_stranger", "requested_update_unknown"];

/// Maximum staleness of the published counters while no member changes.
const PERIOD: Duration = Duration::from_secs(1);

/// Maximum staleness of the published map from peer address to last received cluster label. This exceeds `PERIOD`
/// because the map keeps growing even on an idle node: hearing from every address takes about one second per member of
/// the cluster.
const LABELS_PERIOD: Duration = Duration::from_secs(5);

/// Interval at which rejections are logged as one summary line, so that unknown peers cannot flood the log.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Publishes snapshots of the member list and counters of one `Swim` core.
pub(super) struct Publisher {
    shared: Arc<MembershipShared>,
    /// The core's change counter at the last publication, and the time of the last staleness check.
    published: (u64, Instant),
    /// The last published member list.
    list: Arc<[Arc<Member>]>,
    /// The core's label change counter at the last publication, and the time of that publication.
    labels: (u64, Instant),
    /// The rejection counts at the last log summary, and its time.
    pub(super) logged: (BTreeMap<&'static str, u64>, Instant),
    /// Whether any live peer can decode the value types that Annulus has and dskit lacks.
    pub(super) peers_read_own_types: bool,
    /// Peer states dropped because the store was overloaded.
    pub(super) states_dropped: u64,
}

impl Publisher {
    pub(super) fn new(shared: Arc<MembershipShared>) -> Self {
        let now = shared.env.instant();
        Self {
            shared,
            // The core's change counter never reaches `u64::MAX`, so the first check always publishes.
            published: (u64::MAX, now),
            list: Arc::default(),
            labels: (0, now),
            logged: (BTreeMap::new(), now),
            peers_read_own_types: false,
            states_dropped: 0,
        }
    }

    /// Returns the number of other live members.
    pub(super) fn others(&self) -> usize {
        let own = &self.shared.local.name;
        self.list.iter().filter(|member| member.is_live() && member.name != *own).count()
    }

    /// Publishes member changes immediately and other changes at most once per period. All state changes pass through
    /// the actor, so an idle node needs no timer for this. Returns whether a member changed.
    pub(super) fn publish_changes(&mut self, swim: &mut Swim) -> bool {
        let now = self.shared.env.instant();
        if let Some(responder) = swim.take_responder() {
            self.shared.census.lock().answered(now, &responder);
        }
        // Log the rejections first, so that a steady stream of member changes cannot postpone the log line.
        if now.saturating_duration_since(self.logged.1) >= REFUSAL_LOG_INTERVAL {
            self.logged.1 = now;
            self.log_refusals(swim);
        }
        let (changes, looked) = self.published;
        if swim.changes() != changes {
            self.publish(swim);
            return true;
        }
        if now.saturating_duration_since(looked) >= PERIOD {
            self.published.1 = now;
            if self.is_outdated(swim, now) {
                self.publish(swim);
            }
        }
        false
    }

    /// Returns whether any published value other than the member list is stale.
    fn is_outdated(&self, swim: &Swim, now: Instant) -> bool {
        let shown = self.shared.members.load();
        shown.health_score != swim.health_score()
            || shown.crashed != swim.crashed()
            || shown.queued_broadcasts != swim.queued_broadcasts()
            || shown.queued_updates != swim.queued_updates()
            || shown.broadcasts_dropped != swim.stats().broadcasts_dropped
            || shown.refused != self.refused(swim)
            || shown.probes_tcp_only != swim.stats().probes_saved_by_stream
            || shown.probes_indirect_only != swim.stats().probes_saved_by_helpers
            || shown.zone_choices != swim.stats().zone_choices
            || !Arc::ptr_eq(&shown.detours, swim.detours())
            || (self.labels.0 != swim.label_changes() && now.saturating_duration_since(self.labels.1) >= LABELS_PERIOD)
    }

    /// Publishes the complete current state.
    pub(super) fn publish(&mut self, swim: &Swim) {
        let previous = Arc::clone(&self.list);
        let has_changed = swim.changes() != self.published.0;
        if has_changed {
            let mut list = swim.members();
            list.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            self.list = list.into();
            let own = &self.shared.local.name;
            self.shared.census.lock().members_changed(self.shared.env.instant(), own, &self.list);
            self.shared.store.members.do_send(MembersChanged);
            let mut others = self.list.iter().filter(|member| member.is_live() && member.name != *own);
            let peers_read_own_types = others.clone().any(|member| member.reads_own_types());
            let merging = others.clone().map(|member| match Trailer::of(&member.announced) {
                Some(trailer) if trailer.mirroring.is_some() => MergingPeers::None,
                Some(_) => MergingPeers::Annulus,
                None => MergingPeers::Foreign,
            });
            *self.shared.merging_peers.lock() = merging.max().unwrap_or_default();
            self.shared.needs_full_encoding.store(others.any(|member| !member.reads_compact()), Ordering::Relaxed);
            let previously_read = std::mem::replace(&mut self.peers_read_own_types, peers_read_own_types);
            let is_news = peers_read_own_types && !previously_read;
            if is_news {
                // Until now no peer could decode Annulus's own value types, so such values were not sent. Send them
                // now.
                self.shared.store.rebroadcast.do_send(RebroadcastOwn);
            }
            let live = self.list.iter().filter(|member| member.is_live());
            self.shared.network.set_members(&Arc::new(live.filter_map(|member| member.addr.to_ip()).collect()));
        }
        self.published = (swim.changes(), self.shared.env.instant());
        self.labels = (swim.label_changes(), self.published.1);
        self.shared.members.store(Arc::new(Members {
            list: Arc::clone(&self.list),
            replaced: swim.replaced(),
            crashed: swim.crashed(),
            health_score: swim.health_score(),
            queued_broadcasts: swim.queued_broadcasts(),
            queued_updates: swim.queued_updates(),
            broadcasts_dropped: swim.stats().broadcasts_dropped,
            refused: self.refused(swim),
            incarnation_jumps: swim.stats().incarnation_jumps,
            evicted: swim.stats().members_evicted,
            detours: Arc::clone(swim.detours()),
            probes_tcp_only: swim.stats().probes_saved_by_stream,
            probes_indirect_only: swim.stats().probes_saved_by_helpers,
            zone_choices: swim.stats().zone_choices,
            zone_choices_without_bridge: swim.stats().zone_choices_without_bridge,
            heard_labels: Arc::clone(swim.heard_labels()),
            foreign_labels: swim.foreign_labels().clone(),
        }));
        if has_changed && !departed(&previous).eq(departed(&self.list)) {
            self.shared.departures.send_replace(());
        }
        *self.shared.had_left.lock() = Some(swim.has_left());
    }

    /// Returns the counts of rejected and dropped input, by reason.
    fn refused(&self, swim: &Swim) -> BTreeMap<&'static str, u64> {
        let stats = swim.stats();
        let mut refused = stats.packets_refused.clone();
        for (reason, count) in &stats.messages_refused {
            *refused.entry(*reason).or_default() += count;
        }
        for (reason, count) in [
            ("push_pull_turned_away", stats.push_pulls_rejected),
            ("push_pull_incompatible", stats.merges_refused),
            ("push_pull_store_overloaded", self.states_dropped),
            ("updates_store_overloaded", self.shared.updates_dropped.load(Ordering::Relaxed)),
        ] {
            if count > 0 {
                refused.insert(reason, count);
            }
        }
        refused
    }

    fn log_refusals(&mut self, swim: &Swim) {
        let refused = self.refused(swim);
        let since: Vec<String> = refused
            .iter()
            .filter(|(reason, _)| !HARMLESS_REFUSALS.contains(reason))
            .map(|(reason, count)| (reason, count - self.logged.0.get(reason).unwrap_or(&0).min(count)))
            .filter(|(_, count)| *count > 0)
            .map(|(reason, count)| format!("{reason}: {count}"))
            .collect();
        if !since.is_empty() {
            tracing::warn!(refused = %since.join(", "), "packets and messages were refused in the last minute");
        }
        self.logged.0 = refused;
    }
}

/// Returns the members that are dead or have left.
fn departed(list: &[Arc<Member>]) -> impl Iterator<Item = &Arc<Member>> {
    list.iter().filter(|member| !member.is_live())
}

//! Reads summaries and pages from the store.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};

use super::message::{Envelope, MAX_OUTLINES, MAX_PAGE_KEYS, OutlineRequest, Page, PageRequest};
use crate::cold::ColdSort as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::report::Summary;
use crate::kv::gossip::repair::outline::Differences;
use crate::kv::gossip::spread::Sender;
use crate::kv::gossip::state::State;
use crate::kv::gossip::state::key_table::Total;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::pair::{ExtendedPair, STATE_FRAME, append_state};
use crate::kv::types::digest_map::digest_of;

/// Returns the hash by which pages name a map.
pub(super) fn name_hash(key: &str) -> u64 {
    digest_of([key.as_bytes()]) as u64
}

/// Removes items from the front of `items` and returns their pairs: as many as fit in `max_bytes`, but at least one.
pub(super) fn take_pairs<T>(
    items: &mut VecDeque<T>,
    max_bytes: usize,
    pair_of: impl Fn(&T) -> Option<ExtendedPair>,
) -> Bytes {
    let mut pairs = BytesMut::new();
    while let Some(item) = items.front() {
        if let Some(pair) = pair_of(item) {
            if !pairs.is_empty() && pairs.len() + STATE_FRAME + pair.size() > max_bytes {
                break;
            }
            append_state(&mut pairs, &pair.to_bytes());
        }
        items.pop_front();
    }
    pairs.freeze()
}

impl GossipStore {
    /// Summarizes the local copy of a scope. The caller fills in the node's standing.
    pub(super) fn summary(&self, scope: &Scope) -> Summary {
        let state = self.contents.lock();
        let sender = self.sender();
        let keyless = sender.only_keyless(&state, scope, "").map(|key| Total::of_key(state.entries.digest(key)));
        let total = keyless.fold(state.entries.total(scope), Total::plus);
        let is_in_scope =
            |key: &Arc<str>| state.entries.get(key).is_none_or(|slot| scope.contains(key, &slot.route().id));
        let is_current = !self.is_loading && !self.digests.changed_under(&scope.name).any(is_in_scope);
        Summary {
            keys: total.keys,
            sum: is_current.then_some(total.sum),
            max_keys: self.config.max_keys as u64,
            max_bytes: self.config.max_bytes as u64,
            ..Summary::default()
        }
    }

    /// Builds the request for the page that follows the key `after`. `keys` are the local [next keys](Self::next_keys).
    /// The caller adds its maps.
    pub(super) fn page_request(&self, scope: &Scope, after: &str, keys: &[Arc<str>], max_bytes: usize) -> PageRequest {
        PageRequest {
            scope: scope.clone(),
            after: after.to_owned(),
            until: keys.get(MAX_PAGE_KEYS - 1).map(ToString::to_string),
            digests: keys.iter().filter_map(|key| self.current_digest(key)).collect(),
            max_bytes: max_bytes as u64,
            maps: Vec::new(),
        }
    }

    /// Builds the page for a peer's request. The caller fills in the node's standing.
    pub(super) fn page(&self, request: &PageRequest) -> Envelope<Page> {
        let known: BTreeSet<u64> = request.digests.iter().copied().take(MAX_PAGE_KEYS).collect();
        let wanted = known.iter().copied().filter(|digest| self.digests.source(*digest).is_none()).collect();

        let mut keys = self.sender().next_keys(&request.scope, &request.after);
        keys.retain(|key| request.until.as_deref().is_none_or(|until| **key <= *until));
        let differs = |key: &&Arc<str>| self.current_digest(key).is_none_or(|digest| !known.contains(&digest));
        let maps: BTreeSet<u64> = request.maps.iter().copied().take(MAX_PAGE_KEYS).collect();
        let is_shared_map = |key: &Arc<str>| {
            !maps.is_empty() && maps.contains(&name_hash(key)) && self.outliner().map_size(key).is_some()
        };
        let (mut deferred, mut unsent): (VecDeque<Arc<str>>, VecDeque<Arc<str>>) =
            keys.iter().filter(differs).cloned().partition(is_shared_map);

        let pairs = take_pairs(&mut unsent, self.page_limit(request.max_bytes), |key| self.sender().shared_pair(key));

        let is_partial = !unsent.is_empty() || keys.len() == MAX_PAGE_KEYS;
        let is_covered = |key: &Arc<str>| unsent.front().is_none_or(|first| key < first);
        keys.retain(is_covered);
        deferred.retain(is_covered);
        let deferred = deferred.iter().map(|key| name_hash(key)).collect();
        let last = if is_partial { keys.last().map(ToString::to_string) } else { request.until.clone() };
        Envelope { header: Page { last, keys: keys.len() as u64, wanted, deferred, ..Page::default() }, pairs }
    }

    /// Compares a peer's outlines until their pairs fill a page. The caller fills in the node's standing.
    pub(super) fn page_of_entries(&self, now: Instant, request: &OutlineRequest) -> Envelope<Page> {
        let mut pairs = BytesMut::new();
        let mut compared = Vec::new();
        for outline in request.outlines.iter().take(MAX_OUTLINES) {
            let Differences { for_peer, wanted } = self.outliner().compare(now, outline);
            if let Some(pair) = for_peer.and_then(|for_peer| self.outliner().pair(now, &for_peer)) {
                if !pairs.is_empty() && pairs.len() + STATE_FRAME + pair.size() > self.page_limit(request.max_bytes) {
                    break;
                }
                append_state(&mut pairs, &pair.to_bytes());
            }
            compared.push(wanted);
        }
        Envelope { header: Page { compared, ..Page::default() }, pairs: pairs.freeze() }
    }

    fn page_limit(&self, requested: u64) -> usize {
        usize::try_from(requested).unwrap_or(usize::MAX).min(self.config.page_bytes)
    }
}

impl Sender<'_> {
    /// Counts the keys of a scope, including deleted ones, but not those created after `unix_millis`.
    pub(super) fn keys_as_of(&self, scope: &Scope, unix_millis: i64) -> u64 {
        let existed = |slot: &Slot| slot.liveness().deleted || slot.liveness().millis <= unix_millis;
        let state = self.contents.lock();
        let known = state.entries.in_scope(scope, "").filter(|(_, slot)| existed(slot)).map(|(key, _)| key);
        known.chain(self.only_keyless(&state, scope, "")).count() as u64
    }

    /// Returns as many of the keys that follow `after` as one page compares.
    pub(super) fn next_keys(&self, scope: &Scope, after: &str) -> Vec<Arc<str>> {
        let state = self.contents.lock();
        let known = state.entries.in_scope(scope, after).map(|(key, _)| key).take(MAX_PAGE_KEYS);
        let keyless = self.only_keyless(&state, scope, after).take(MAX_PAGE_KEYS);
        let mut keys: Vec<_> = known.chain(keyless).cloned().collect();
        keys.cold_sort_by(Ord::cmp);
        keys.truncate(MAX_PAGE_KEYS);
        keys
    }

    /// Iterates over the keys of which peers get only keyless tombstones. A transfer treats them like deleted keys.
    fn only_keyless<'a>(
        &'a self,
        state: &'a State,
        scope: &'a Scope,
        after: &'a str,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        let rows = state.keyless.in_scope(scope, after);
        let shared = rows.filter(|(_, keyless)| self.shares_keyless(state, &keyless.codec.route));
        shared.map(|(key, _)| key).filter(|key| state.entries.get(key).is_none())
    }
}

//! The table of all known members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

use super::former::FormerMembers;
use super::member::Member;
use crate::hash::{HashKeys, Map};
use crate::wire::message::{Alive, MemberState, NodeName};

/// Maximum size of the member table, the same as the limit of a push/pull. Beyond it, new members replace dead ones or
/// are rejected and counted, so that forged announcements cannot exhaust memory.
pub const MAX_MEMBERS: usize = crate::wire::stream::MAX_PUSH_NODES;

/// All members in a random order, which is also the order in which they are probed.
///
/// Members are shared with snapshots of the table through `Arc`, which saves half the memory of a process that runs
/// many nodes.
#[derive(Clone, Debug)]
pub(crate) struct MemberTable {
    members: Vec<Arc<Member>>,
    index: Map<NodeName, usize>,
    former: FormerMembers,
    changes: u64,
}

impl MemberTable {
    pub(crate) fn new(rng: &mut impl Rng) -> Self {
        Self {
            members: Vec::new(),
            index: Map::with_hasher(HashKeys::random(rng)),
            former: FormerMembers::default(),
            changes: 0,
        }
    }

    /// Returns a counter that increases when a member is added, changed or removed. Reordering does not count.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Replaces the table with `members` and rebuilds the index. `gone` holds the members that were removed, and is
    /// returned unchanged.
    fn keep(&mut self, members: Vec<Arc<Member>>, gone: Vec<Arc<Member>>) -> Vec<Arc<Member>> {
        self.changes += u64::from(!gone.is_empty());
        gone.iter().for_each(|member| self.former.record(member));
        self.index.clear();
        self.index.extend(members.iter().enumerate().map(|(position, member)| (member.name.clone(), position)));
        self.members = members;
        gone
    }

    /// Returns the number of members, including dead and left ones. The protocol's formulas use this size.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.iter()
    }

    /// Returns the members, and then the dead and left ones that were recently removed from the table.
    pub(crate) fn with_former(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.iter().chain(self.former.iter())
    }

    pub(crate) fn at(&self, position: usize) -> Option<&Arc<Member>> {
        self.members.get(position)
    }

    pub(crate) fn get(&self, name: &NodeName) -> Option<&Arc<Member>> {
        self.members.get(*self.index.get(name)?)
    }

    /// Modifies a member and returns its new value. Earlier snapshots are not affected.
    pub(crate) fn change(&mut self, name: &NodeName, change: impl FnOnce(&mut Member)) -> Option<Arc<Member>> {
        let member = self.members.get_mut(*self.index.get(name)?)?;
        change(Arc::make_mut(member));
        self.changes += 1;
        Some(Arc::clone(member))
    }

    /// Inserts a member at a random position, so that nodes probe in different orders. The name must be new.
    ///
    /// Sources: SWIM §4.3; memberlist v0.6.0, state.go, `aliveNode`.
    pub(crate) fn insert(&mut self, member: Arc<Member>, rng: &mut SmallRng) {
        let last = self.members.len();
        let place = rng.random_range(0..=last);
        self.members.push(member);
        self.changes += 1;
        self.members.swap(place, last);
        for position in [place, last] {
            self.index.insert(self.members[position].name.clone(), position);
        }
    }

    /// Returns the state of a member, even if it has been removed from the table.
    pub(crate) fn last_state(&self, name: &NodeName) -> Option<MemberState> {
        self.get(name).or_else(|| self.former.get(name)).map(|member| member.state)
    }

    /// Returns a removed member to the table if its death or leave overrides `alive`, whose name must be unknown. The
    /// member then counts as recently gone, so it can refute if it has restarted.
    pub(crate) fn restore(&mut self, alive: &Alive, now: Instant, rng: &mut SmallRng) -> Option<Arc<Member>> {
        let former = self.former.take_overriding(alive)?;
        let member = Arc::new(Member { since: now, ..Arc::unwrap_or_clone(former) });
        self.insert(Arc::clone(&member), rng);
        Some(member)
    }

    /// Removes and returns the members, except `keep`, that died or left more than `after` ago. Shuffles the rest.
    pub(crate) fn reap(
        &mut self,
        keep: &NodeName,
        after: Duration,
        now: Instant,
        rng: &mut SmallRng,
    ) -> Vec<Arc<Member>> {
        let old = |m: &Arc<Member>| m.name != *keep && !m.is_live() && now.saturating_duration_since(m.since) > after;
        let (gone, mut kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.members).into_iter().partition(old);
        kept.shuffle(rng);
        self.keep(kept, gone)
    }

    /// Removes and returns the older half, rounded up, of the dead and left members other than `keep`.
    pub(crate) fn evict_oldest_dead(&mut self, keep: &NodeName) -> Vec<Arc<Member>> {
        let mut ages: Vec<_> =
            self.members.iter().filter(|m| m.name != *keep && !m.is_live()).map(|m| m.since).collect();
        if ages.is_empty() {
            return Vec::new();
        }
        let middle = (ages.len() - 1) / 2;
        let (_, newest_to_go, _) = ages.select_nth_unstable(middle);
        let newest_to_go = *newest_to_go;
        let old = |m: &Arc<Member>| m.name != *keep && !m.is_live() && m.since <= newest_to_go;
        let (gone, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.members).into_iter().partition(old);
        self.keep(kept, gone)
    }

    /// Returns up to `count` distinct random members that satisfy `wanted` (memberlist v0.6.0, util.go,
    /// `kRandomNodes`).
    pub(crate) fn random(
        &self,
        count: usize,
        rng: &mut SmallRng,
        wanted: impl Fn(&Member) -> bool,
    ) -> Vec<Arc<Member>> {
        let places = sample_indexes(count, self.members.len(), rng, |i| wanted(&self.members[i]));
        places.into_iter().filter_map(|i| self.at(i)).cloned().collect()
    }
}

/// Returns up to `count` distinct random indexes below `len` that satisfy `wanted`.
pub(crate) fn sample_indexes(
    count: usize,
    len: usize,
    rng: &mut SmallRng,
    wanted: impl Fn(usize) -> bool,
) -> Vec<usize> {
    if count == 0 || len == 0 {
        return Vec::new();
    }
    // A linear scan from a random start would favor the neighbors of unwanted indexes. Shuffle small ranges instead. In
    // large ranges, a bounded number of random draws finds enough without visiting every index.
    if len < 3 * count.max(16) {
        let mut order: Vec<usize> = (0..len).collect();
        order.shuffle(rng);
        return order.into_iter().filter(|i| wanted(*i)).take(count).collect();
    }
    let mut chosen: Vec<usize> = Vec::with_capacity(count);
    for _ in 0..3 * len {
        if chosen.len() == count {
            break;
        }
        let i = rng.random_range(0..len);
        if !chosen.contains(&i) && wanted(i) {
            chosen.push(i);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::clock::Now;
    use crate::test_support::members::alive;
    use crate::wire::message::MemberState;

    fn member(i: usize, state: MemberState, since: Instant) -> Arc<Member> {
        Arc::new(Member { state, ..alive(&format!("n{i}"), since) })
    }

    #[test]
    fn reaping_forgets_only_those_dead_or_left_for_long_and_never_oneself() {
        let mut rng = SmallRng::seed_from_u64(1);
        let old = Now::read();
        let now = old + Duration::from_secs(31);
        let recent = (old + Duration::from_secs(10)).mono;
        let mut table = MemberTable::new(&mut rng);
        use MemberState::{Alive, Dead, Left, Suspect};
        let rows = [
            (Left, old.mono),
            (Dead, old.mono),
            (Left, old.mono),
            (Dead, recent),
            (Alive, old.mono),
            (Suspect, old.mono),
        ];
        for (i, (state, since)) in rows.into_iter().enumerate() {
            table.insert(member(i, state, since), &mut rng);
        }
        let mut gone: Vec<String> = table
            .reap(&NodeName::from("n0"), Duration::from_secs(30), now.mono, &mut rng)
            .into_iter()
            .map(|m| m.name.to_string())
            .collect();
        gone.sort();
        assert_eq!(gone, ["n1", "n2"]);
        for i in [0, 3, 4, 5] {
            let name = NodeName::from(format!("n{i}"));
            assert_eq!(table.get(&name).map(|m| m.name.clone()), Some(name));
        }
    }

    #[test]
    fn random_members_are_distinct_in_small_and_large_tables() {
        let mut rng = SmallRng::seed_from_u64(2);
        let now = Now::read().mono;
        for size in [3, 200] {
            let mut table = MemberTable::new(&mut rng);
            for i in 0..size {
                let state = if i % 2 == 0 { MemberState::Alive } else { MemberState::Dead };
                table.insert(member(i, state, now), &mut rng);
            }
            for _ in 0..100 {
                let mut names: Vec<_> = table
                    .random(3, &mut rng, |m| m.state == MemberState::Alive)
                    .into_iter()
                    .map(|m| m.name.clone())
                    .collect();
                assert_eq!(names.len(), 3.min(size.div_ceil(2)));
                names.sort();
                names.dedup();
                assert_eq!(names.len(), 3.min(size.div_ceil(2)));
            }
        }
    }
}

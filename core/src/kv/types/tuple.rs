//! Mergeable pairs of values that are written together.

use crate::clock::Now;
use crate::kv::value::{ForgottenRemovals, Mergeable};

/// A pair of mergeable values. Each part is merged by its own rules, and a change to both is a single write. The
/// default of each part must be an empty value, so that joining it changes nothing.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{LwwMap, LwwSet};
///
/// let now = Now::read();
/// let (mut limits, mut blocked) = <(LwwMap<u32>, LwwSet)>::default();
/// limits.insert(now, "tenant-7", 100);
/// blocked.insert(now, "tenant-8");
/// ```
impl<A: Mergeable + Default, B: Mergeable + Default> Mergeable for (A, B) {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        both(self.0.join(&other.0, now), self.1.join(&other.1, now))
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        both(self.0.delta(base.map(|base| &base.0), now), self.1.delta(base.map(|base| &base.1), now))
    }

    fn content(&self) -> Vec<String> {
        // Give a non-empty part that has no entry names the name `""`, so that it can be told apart from an empty part.
        let whole = |names: Vec<String>, is_empty: bool| {
            if names.is_empty() && !is_empty { vec![String::new()] } else { names }
        };
        let first = whole(self.0.content(), self.0.is_empty());
        let second = whole(self.1.content(), self.1.is_empty());
        numbered(first, second)
    }

    /// Returns the names of the changed entries in both parts. A part whose type has no entry names contributes none.
    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        numbered(self.0.changed_since(&earlier.0), self.1.changed_since(&earlier.1))
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        self.0.part(&within("0/", names)).zip(self.1.part(&within("1/", names)))
    }

    fn paths(&self) -> Vec<String> {
        numbered(self.0.paths(), self.1.paths())
    }

    fn part_at(&self, paths: &[&str]) -> Option<Self> {
        self.0.part_at(&within("0/", paths)).zip(self.1.part_at(&within("1/", paths)))
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        Some(numbered(self.0.changed_paths(&earlier.0)?, self.1.changed_paths(&earlier.1)?))
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        self.0.remove_tombstones(before_unix_secs) + self.1.remove_tombstones(before_unix_secs)
    }

    fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let first = self.0.forgotten(earlier.map(|earlier| &earlier.0), before_unix_secs);
        both(first, self.1.forgotten(earlier.map(|earlier| &earlier.1), before_unix_secs))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty() && self.1.is_empty()
    }

    fn retain_stamps(&mut self, keep: &mut dyn FnMut(i64) -> bool) -> bool {
        self.0.retain_stamps(keep) && self.1.retain_stamps(keep)
    }

    fn removal_of(&self, change: &Self) -> Option<i64> {
        self.0.removal_of(&change.0).into_iter().chain(self.1.removal_of(&change.1)).min()
    }

    fn stamped_after(&self, other: &Self) -> Option<Self> {
        both(self.0.stamped_after(&other.0), self.1.stamped_after(&other.1))
    }

    fn recreated_after(&self, other: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        both(self.0.recreated_after(&other.0, forgotten), self.1.recreated_after(&other.1, forgotten))
    }
}

/// Returns the names of both parts, each prefixed with its part's index.
fn numbered(first: Vec<String>, second: Vec<String>) -> Vec<String> {
    let first = first.into_iter().map(|name| format!("0/{name}"));
    first.chain(second.into_iter().map(|name| format!("1/{name}"))).collect()
}

/// Returns those of the [`numbered`] names that start with `prefix`, without it.
fn within<'a>(prefix: &str, names: &[&'a str]) -> Vec<&'a str> {
    names.iter().filter_map(|name| name.strip_prefix(prefix)).collect()
}

fn both<A: Default, B: Default>(one: Option<A>, other: Option<B>) -> Option<(A, B)> {
    (one.is_some() || other.is_some()).then(|| (one.unwrap_or_default(), other.unwrap_or_default()))
}

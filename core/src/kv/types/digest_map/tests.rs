#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// Lets the tests use `u8` as an entry. The value zero is a tombstone.
impl MapEntry for u8 {
    fn digest(&self, key: &str) -> u128 {
        digest_of([key.as_bytes(), &[*self]])
    }

    fn same_digest(&self, other: &Self) -> bool {
        self == other
    }

    fn is_tombstone(&self) -> bool {
        *self == 0
    }
}

fn entries() -> impl Strategy<Value = Vec<(Arc<str>, Arc<u8>)>> {
    prop::collection::vec((0_u8..200, 0_u8..4), 0..150)
        .prop_map(|list| list.into_iter().map(|(key, value)| (key.to_string().into(), value.into())).collect())
}

/// Returns a map with only the first few entries.
fn few(map: &DigestMap<u8>) -> DigestMap<u8> {
    map.iter_shared().take(5).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Checks the cached digest and tombstone list against values recomputed from the entries.
fn assert_totals(map: &DigestMap<u8>) {
    let anew: DigestMap<u8> = map.iter_shared().map(|(key, value)| (key.clone(), value.clone())).collect();
    assert_eq!(map.digest(), anew.digest());
    assert!(map.tombstones().eq(anew.tombstones()));
    assert!(map.tombstones().map(|(key, ())| key).eq(map.iter().filter(|(_, value)| **value == 0).map(|(key, _)| key)));
}

proptest! {
    #[test]
    fn cached_totals_stay_correct_after_any_operation(list in entries(), changes in entries(), kept in 0_u8..3) {
        let mut map: DigestMap<u8> = list.into_iter().collect();
        assert_totals(&map);
        for (number, (key, value)) in changes.into_iter().enumerate() {
            match number % 4 {
                0 => _ = map.insert(key, value),
                1 => _ = map.remove(&key),
                2 => {
                    let before = map.get(&*key).copied();
                    let greater = |old: &u8| *old < *value;
                    let replaced = map.replace_if(&key, &value, greater);
                    prop_assert_eq!(replaced.map(|old| *old), before.filter(greater));
                }
                _ => map.get_mut(&key).into_iter().for_each(|mut entry| *entry = *value),
            }
        }
        assert_totals(&map);
        let all = map.len();
        let tombstones = map.tombstones().len();
        let gone = map.retain_tombstones(|_| kept == 0);
        prop_assert_eq!((gone, map.len()), if kept == 0 { (0, all) } else { (tombstones, all - tombstones) });
        assert_totals(&map);
    }

    #[test]
    fn changes_of_many_entries_match_a_plain_map(list in entries(), added in entries(), live in 0_usize..75) {
        let tombstones = added.iter().skip(live).map(|(key, _)| (key.clone(), Arc::new(0)));
        let added: Vec<_> = added.iter().cloned().chain(tombstones).collect();
        let mut plain: BTreeMap<_, _> = list.iter().chain(&added).cloned().collect();
        let mut map: DigestMap<u8> = list.into_iter().collect();
        assert_totals(&map);

        map.insert_all(&added.into_iter().collect());
        prop_assert!(map.iter_shared().eq(&plain));
        assert_totals(&map.clone());

        let all = plain.len();
        plain.retain(|_, value| **value != 0);
        prop_assert_eq!(map.retain_tombstones(|_| true), 0);
        prop_assert_eq!(map.retain_tombstones(|_| false), all - plain.len());
        prop_assert!(map.iter_shared().eq(&plain));
        assert_totals(&map);
    }

    #[test]
    fn replaced_by_holds_the_new_entries_and_shares_unchanged_ones(
        list in entries(),
        changes in prop::collection::vec((0_u8..200, 0_u8..4), 0..6),
    ) {
        let map: DigestMap<u8> = list.into_iter().collect();
        let mut wanted = map.clone();
        for (key, value) in changes {
            match value {
                0 => _ = wanted.remove(&key.to_string()),
                _ => _ = wanted.insert(key.to_string().into(), value),
            }
        }
        let new = map.replaced_by(wanted.iter_shared().map(|(key, value)| (key.clone(), value.clone())).collect());
        prop_assert_eq!(&new, &wanted);
        prop_assert_eq!(new.changes_since(&map).count(), wanted.changes_since(&map).count());
        assert_totals(&new);

        // Both ways of finding the entries that a join must examine give the same result.
        for (here, there) in [(&map, &wanted), (&map, &few(&wanted))] {
            let news: Vec<_> = here.news_of(there).map(|(key, ours, theirs)| (key.clone(), ours.cloned(), theirs.clone())).collect();
            let all = there.iter_shared().map(|(key, theirs)| (key.clone(), here.get_shared(key).cloned(), theirs.clone()));
            let differing = all.filter(|(_, ours, theirs)| !ours.as_ref().is_some_and(|ours| Arc::ptr_eq(ours, theirs)));
            prop_assert_eq!(news, differing.collect::<Vec<_>>());
        }
    }
}

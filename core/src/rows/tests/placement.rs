//! The replicas of keys in random layouts, and the keys that a pass over a disk visits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::fixtures::layout;
use crate::ring::{Desc, Instance, InstanceState, Operation, Placement, RingOptions, Snapshot};
use crate::rows::model::layout::{DiskId, Layout, Member};
use crate::rows::model::record::Record;
use crate::rows::model::row::RowKey;
use crate::rows::model::selection::Selection;
use crate::rows::model::view::View;
use crate::test_support::seeds::seeds;

const TENANTS: [&str; 2] = ["listed", "other"];

/// Returns a layout with five zones of unequal sizes, whether or not it uses them.
fn random_layout(rng: &mut StdRng) -> Layout {
    let mut layout = layout("a1 a2 a3 b1 b2 c1 c2 d1 d2 e1");
    layout.members.retain(|id, _| id.ends_with('1') || rng.random());
    for member in layout.members.values_mut() {
        // The lowest byte makes a token unique. Some tokens end in zeros instead, as short keys do.
        member.tokens = (0..3).map(|_| rng.random::<u32>() << 8 | member.disk.0 as u32).collect();
        member.tokens.push((member.disk.0 as u32) << 24);
        member.tokens.sort_unstable();
    }
    layout.replication.factor = rng.random_range(3..=5);
    layout.replication.has_zones = rng.random();
    layout.replication.placement = if rng.random() { Placement::Dskit } else { Placement::Cortex };
    layout.shard_sizes.tenants.insert(TENANTS[0].to_owned(), rng.random_range(1..12));
    layout
}

/// Returns the ring keys at which replicas can change.
fn edges(layout: &Layout) -> impl Iterator<Item = u32> {
    let tokens = layout.members.values().flat_map(|member| &member.tokens);
    tokens.flat_map(|token| [token - 1, *token]).chain([0, u32::MAX])
}

fn ring_of(layout: &Layout) -> Arc<Snapshot> {
    let instance = |member: &Member| Instance {
        timestamp: 1000,
        state: InstanceState::Active,
        tokens: member.tokens.as_slice().into(),
        zone: member.zone.as_str().into(),
        ..Instance::default()
    };
    let instances = layout.members.iter().map(|(id, member)| (id.as_str().into(), instance(member))).collect();
    let options = RingOptions {
        replication_factor: layout.replication.factor,
        zone_awareness: layout.replication.has_zones,
        placement: layout.replication.placement,
        ..RingOptions::default()
    };
    Arc::new(Snapshot::build(&Desc { instances, ..Desc::default() }, &options, Duration::from_secs(1010)))
}

#[test]
fn a_key_has_the_replicas_that_the_ring_gives_it_each_in_another_domain() {
    for seed in seeds(0..40) {
        let layout = random_layout(&mut StdRng::seed_from_u64(seed));
        let factor = layout.replication.factor;
        let ring = ring_of(&layout);
        let view = View::new(Record::found(7, layout.clone())).unwrap();
        for tenant in TENANTS {
            let size = layout.shard_sizes.tenants.get(tenant).map_or(0, |size| factor.max(*size));
            let shard = ring.shuffle_shard(tenant, size);
            for key in edges(&layout) {
                let replicas = view.shards(tenant).installed.replicas(key);
                let expected = shard.get(key, Operation::Write).unwrap();
                let expected: BTreeSet<DiskId> = expected.ids().map(|id| layout.members[id].disk).collect();
                assert!(replicas.iter().eq(&expected), "{tenant} {key}: {replicas:?}, not {expected:?}, in {layout:?}");
                assert_eq!(layout.domains(|member| replicas.contains(&member.disk)).len(), factor);
            }
        }
    }
}

#[test]
fn a_quorum_suffices_for_a_scan_and_a_scan_has_a_majority_of_each_key() {
    for seed in seeds(0..20) {
        let mut rng = StdRng::seed_from_u64(seed);
        let layout = random_layout(&mut rng);
        let view = View::new(Record::found(7, layout.clone())).unwrap();
        for tenant in TENANTS.repeat(5) {
            let shard = view.shards(tenant).installed;
            let disks = layout.members.values().map(|member| member.disk);
            let silent: Vec<DiskId> = disks.filter(|_| rng.random_bool(0.2)).collect();
            let responds = |disk| !silent.contains(&disk);
            let can_scan = shard.need_for_all_keys().is_met(responds);
            assert!(can_scan || !layout.has_quorum(responds));
            assert!(!can_scan || edges(&layout).all(|key| shard.need_for_key(key).is_met(responds)));
        }
    }
}

#[test]
fn a_pass_skips_exactly_the_keys_that_are_not_selected() {
    for seed in seeds(0..10) {
        let mut rng = StdRng::seed_from_u64(seed);
        let record = Record::found(7, random_layout(&mut rng)).begin(random_layout(&mut rng));
        let ring_keys = record.layouts().flat_map(edges).map(u32::to_be_bytes);
        let keys = ring_keys.flat_map(|bytes| [bytes[..1].to_vec(), [&bytes[..], b"name"].concat()]);
        let keys: BTreeSet<RowKey> = keys.map(RowKey::from_bytes).collect();
        let view = View::new(record).unwrap();
        let disks: Vec<DiskId> = view.targets().keys().copied().collect();
        for tenant in TENANTS {
            let shards = view.shards(tenant);
            let receiver = disks[rng.random_range(0..disks.len())];
            let source = disks[rng.random_range(0..disks.len())];
            let gained = Selection::Gained { receiver, source, sources: disks.iter().copied().collect() };
            for selection in [
                Selection::Changing { receiver, source },
                Selection::Essential { receiver, source },
                Selection::Shared { receiver, source },
                Selection::Foreign { holder: receiver, tenants: None },
                gained,
            ] {
                let is_selected = |key: &RowKey| selection.has_key(&shards, key.ring_key());
                let mut visited = Vec::new();
                let mut from = Some(RowKey::default());
                while let Some(first) = from.and_then(|from| selection.first_key(&view, &shards, from)) {
                    assert!(is_selected(&first));
                    let found = keys.range(first..).next();
                    visited.extend(found.filter(|key| is_selected(key)));
                    from = found.map(RowKey::successor);
                }
                assert!(visited.iter().copied().eq(keys.iter().filter(|key| is_selected(key))), "{selection:?}");
                assert!(visited.is_empty() || selection.may_have_keys(&view, tenant, &shards));
            }
        }
    }
}

#[test]
fn each_gained_key_is_counted_at_one_source_and_is_pulled_from_all_its_replicas() {
    for seed in seeds(0..5) {
        let mut rng = StdRng::seed_from_u64(seed);
        let record = Record::found(7, random_layout(&mut rng)).begin(random_layout(&mut rng));
        let view = View::new(record).unwrap();
        let sources: BTreeSet<DiskId> = view.targets().keys().copied().collect();
        let shards = view.shards(TENANTS[0]);
        for key in edges(view.record.latest()).step_by(5) {
            let before = shards.installed.replicas(key);
            let after = shards.latest().replicas(key);
            for receiver in after.iter().copied() {
                let count = |selection: &dyn Fn(DiskId) -> Selection| {
                    sources.iter().filter(|source| selection(**source).has_key(&shards, key)).count()
                };
                let gained = count(&|source| Selection::Gained { receiver, source, sources: sources.clone() });
                assert_eq!(gained, usize::from(!before.contains(&receiver)));
                let pulled = count(&|source| Selection::Changing { receiver, source });
                assert_eq!(pulled, if before == after { 0 } else { before.len() });
            }
        }
    }
}

//! Blocks and clients that use the old store outside the inspected rings.

use super::model::{World, consul_block};
use super::reasons;
use crate::inspect::Safety::{Safe, Unknown, Unsafe};
use crate::inspect::{Process, Report, Stage, StoreBlock, StoreClient};
use annulus_core::kv::StoreKind::{Consul, Etcd};

const LAST_STAGES: [Stage; 3] = [Stage::Flipped, Stage::Sealed, Stage::Finished];

fn messages(report: &Report) -> String {
    let gate = report.gates.iter().find(|gate| gate.name == "leftovers").unwrap();
    format!("{} {:?}", gate.reason, gate.warning)
}

fn add_blocks(process: &mut Process) {
    process.blocks.extend([
        consul_block("common.ring.kvstore"),
        StoreBlock { is_ring: false, ..consul_block("new.kvstore") },
        StoreBlock { has_default_address: true, ..consul_block("unconfigured.kvstore") },
        StoreBlock { store: Etcd, ..consul_block("elsewhere.kvstore") },
    ]);
}

#[test]
fn blocks_on_the_old_store_are_named_before_the_seal_and_prevent_completion() {
    for (stage, verdict) in LAST_STAGES.into_iter().zip([Safe, Safe, Unsafe]) {
        let mut world = World::at(stage);
        world.configure = add_blocks;
        let mut inspection = world.inspect_during(|_, _| {});
        let yaml = |report: &Report| report.changes.iter().map(|change| &*change.yaml).collect::<String>();
        let report = inspection.report(&[]);
        assert_eq!(report.verdict, verdict, "{stage}: {}", reasons(&report));
        assert!(
            messages(&report).contains("i2; block common.ring.kvstore; block new.kvstore; "),
            "{}",
            messages(&report)
        );
        assert!(!messages(&report).contains("unconfigured") && !messages(&report).contains("elsewhere"));
        assert_eq!(
            (yaml(&report).contains("common:"), yaml(&report).contains("new:")),
            (stage == Stage::Sealed, false)
        );

        // The rings that were not selected may inherit their store from the common block.
        inspection.set_partial(true);
        let report = inspection.report(&[]);
        assert!(report.verdict == Safe && !report.summary.contains("complete") && !yaml(&report).contains("common:"));
        assert!(messages(&report).contains("common.ring.kvstore"));
    }
}

#[test]
fn block_with_the_default_address_counts_if_the_rings_used_that_address() {
    let mut world = World::at(Stage::Finished);
    world.configure = |process| {
        add_blocks(process);
        process.blocks[0].has_default_address = true;
    };
    assert!(reasons(&world.inspect()).contains("unconfigured.kvstore"));
}

#[test]
fn client_of_the_old_store_blocks_the_seal_unless_it_is_the_ha_tracker() {
    for (store, is_ha_tracker, expected) in
        [(Consul, false, [Unknown, Unknown, Unsafe]), (Consul, true, [Safe, Safe, Unsafe]), (Etcd, true, [Safe; 3])]
    {
        let verdicts = LAST_STAGES.map(|stage| {
            let mut world = World::at(stage);
            world.members[1].other_clients.push(StoreClient {
                name: "new".to_owned(),
                ring: None,
                store,
                is_ha_tracker,
            });
            let report = world.inspect();
            assert_eq!(messages(&report).contains("of i1 uses"), store == Consul);
            assert_eq!(messages(&report).contains("from Mimir 2.17 on"), store == Consul && is_ha_tracker);
            report.verdict
        });
        assert_eq!(verdicts, expected);
    }
}

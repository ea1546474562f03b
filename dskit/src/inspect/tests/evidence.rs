//! Removes each source of evidence from each unsafe fleet.

use std::ops::RangeInclusive;

use super::model::{RINGS, World, consul_block, secs};
use super::{STAGES, reasons};
use crate::inspect::Stage::{Dual, Finished, Flipped, Sealed, Solo, Wired};
use crate::inspect::{Inspection, Metrics, Report, RingSpec, RuntimeFile, Safety, Stage};
use annulus_core::kv::StoreKind::{Consul, Memberlist};

/// A name, the stages at which the fault makes a fleet unsafe, and the fault. A faulty process is always `i1`.
type Fault = (&'static str, RangeInclusive<Stage>, fn(&mut World));

const FAULTS: &[Fault] = &[
    ("unwired process", Wired..=Finished, |world| world.members[1].stages = [Solo; 2]),
    ("no mirroring", Dual..=Flipped, |world| world.members[1].stages = [Wired; 2]),
    ("second ring behind", Flipped..=Sealed, |world| world.members[1].stages[1] = Dual),
    ("failing mirror", Dual..=Flipped, |world| world.members[1].failure_rate = 1.0),
    ("stopped instance", Solo..=Finished, |world| world.members[1].is_frozen = true),
    ("isolated member", Wired..=Finished, |world| world.members[1].is_isolated = true),
    ("other label", Wired..=Finished, |world| world.members[1].label = "staging"),
    ("other runtime file", Solo..=Finished, |world| world.members[1].hash = "b"),
    ("failed reload", Solo..=Finished, |world| world.members[1].reloads = false),
    ("emptied runtime file", Dual..=Sealed, |world| world.members[1].runtime = Some(RuntimeFile::default())),
    ("early primary", Solo..=Dual, |world| {
        world.members[1].runtime = Some(RuntimeFile { primary: Some(Memberlist), mirror_enabled: None });
    }),
    ("instance of another cluster", Wired..=Dual, |world| world.join(Finished).is_given = false),
    ("instance left in Consul", Sealed..=Finished, |world| world.join(Solo).is_given = false),
    ("reader that no table knows", Flipped..=Finished, |world| {
        world.write(1, false);
        let reader = &mut world.members[1];
        reader.stages = [Solo; 2];
        reader.registers = false;
        reader.has_known_rings = false;
    }),
    ("block left on Consul", Finished..=Finished, |world| {
        world.configure = |process| process.blocks.push(consul_block("common.ring.kvstore"));
    }),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Url,
    Config,
    Metrics,
    MultiMetrics,
    RequestMetrics,
    RuntimeHash,
    ReloadStatus,
    RuntimeFile,
    Consul,
    Gossip,
    Members,
    Window,
}

const SOURCES: [Source; 12] = [
    Source::Url,
    Source::Config,
    Source::Metrics,
    Source::MultiMetrics,
    Source::RequestMetrics,
    Source::RuntimeHash,
    Source::ReloadStatus,
    Source::RuntimeFile,
    Source::Consul,
    Source::Gossip,
    Source::Members,
    Source::Window,
];

fn inspect(mut world: World, missing: Option<Source>) -> Report {
    let lacks = |source| missing == Some(source);
    world.consul_fails = lacks(Source::Consul);
    world.gossip_fails = lacks(Source::Gossip);
    world.members[1].is_given = !lacks(Source::Url);
    world.members[1].on_scrape = match missing {
        Some(Source::Metrics) => |_| Err("timed out".to_owned()),
        Some(Source::MultiMetrics) => |all| Ok(Metrics { clients: Vec::new(), ..all }),
        Some(Source::RequestMetrics) => |all| Ok(Metrics { store_clients: Vec::new(), ..all }),
        Some(Source::RuntimeHash) => |all| Ok(Metrics { runtime_hash: None, runtime: None, ..all }),
        Some(Source::ReloadStatus) => |all| Ok(Metrics { runtime_reload_ok: None, ..all }),
        Some(Source::RuntimeFile) => |all| Ok(Metrics { runtime: Some(Err("not served".to_owned())), ..all }),
        _ => Ok,
    };
    let mut inspection = if lacks(Source::Window) { sample_once(&world) } else { world.inspect_during(|_, _| {}) };
    // At the stage `finished`, only --consul names the old store.
    for (_, key, _) in RINGS {
        inspection.add_ring(RingSpec { key: key.to_owned(), ..RingSpec::default() }, Some(Consul));
    }
    match missing {
        Some(Source::Config) => inspection.add_process(&world.members[1].url(), Err("timed out".to_owned())),
        Some(Source::Members) => inspection.record_members("prod", Err("timed out".to_owned())),
        _ => {}
    }
    inspection.report(&[])
}

fn sample_once(world: &World) -> Inspection {
    let mut inspection = world.begin();
    world.sample(&mut inspection);
    world.scrape(&mut inspection);
    inspection
}

#[test]
fn unsafe_fleet_never_becomes_safe_when_a_source_of_evidence_is_removed() {
    let mut wrongly_safe = Vec::new();
    for (name, stages, fault) in FAULTS {
        for stage in STAGES.into_iter().filter(|stage| stages.contains(stage)) {
            let faulty = || {
                let mut world = World::at(stage);
                fault(&mut world);
                world.run(secs(10));
                world
            };
            let report = inspect(faulty(), None);
            assert_eq!(report.verdict, Safety::Unsafe, "{name} at {stage}: {}", reasons(&report));
            // The first two steps need only one URL, and an unwired reader cannot be discovered.
            let needs_url = stage >= Dual && faulty().members[1].registers;
            for source in SOURCES.into_iter().filter(|source| *source != Source::Url || needs_url) {
                if inspect(faulty(), Some(source)).verdict == Safety::Safe {
                    wrongly_safe.push(format!("{name} at {stage} without {source:?}"));
                }
            }
        }
    }
    assert!(wrongly_safe.is_empty(), "{wrongly_safe:#?}");
}

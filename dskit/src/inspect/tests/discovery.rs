//! The addresses that `--http-port` follows.

use std::collections::BTreeSet;

use super::STAGES;
use super::model::{World, secs};
use crate::inspect::{Lead, LeadSource, Stage};

/// Returns the leads after one sample, given only the last process.
fn leads(world: &mut World) -> Vec<Lead> {
    world.members.iter_mut().rev().skip(1).for_each(|member| member.is_given = false);
    let mut inspection = world.begin();
    world.sample(&mut inspection);
    inspection.leads()
}

fn hosts<'a>(leads: &'a [Lead], source: &LeadSource) -> BTreeSet<&'a str> {
    leads.iter().filter(|lead| lead.source == *source).filter_map(|lead| lead.addr.split(':').next()).collect()
}

#[test]
fn one_process_leads_to_the_others_at_every_stage() {
    for stage in STAGES {
        assert_eq!(hosts(&leads(&mut World::at(stage)), &LeadSource::Live), ["10.0.0.0", "10.0.0.1"].into());
    }
}

#[test]
fn entry_that_has_timed_out_leads_only_to_its_own_process() {
    let mut world = World::at(Stage::Sealed);
    world.run(secs(90));
    world.join(Stage::Solo).registers = false;
    world.gossip_fails = true;
    let entry = LeadSource::Entry { id: "i1".to_owned() };
    assert_eq!(hosts(&leads(&mut world), &entry), ["10.0.0.1"].into());
    assert!(entry.vouches_for(&world.process(&world.members[1])));
    assert!(!entry.vouches_for(&world.process(&world.members[2])));
}

#[test]
fn seed_leads_to_an_unwired_reader() {
    let mut world = World::at(Stage::Flipped);
    let reader = world.join(Stage::Solo);
    reader.registers = false;
    reader.is_seed = true;
    world.members.reverse();
    assert_eq!(hosts(&leads(&mut world), &LeadSource::Seed), ["10.0.0.3"].into());
}

#![allow(clippy::unwrap_used)]

mod decisions;
mod fleets;
mod gates;
mod majority;
mod model;
mod scenarios;

use std::collections::BTreeMap;

use super::*;
use crate::kv::StoreKind;
use crate::migration::Objection;

/// An objection in these words.
fn because(words: &str) -> Objection {
    Objection::NotReady { problem: words.to_owned() }
}

/// A fleet that rests here, and is to go there.
fn rest(stage: Stage, goal: Stage) -> Epoch {
    Epoch {
        number: 0,
        previous: String::new(),
        from: StoreKind::Consul,
        to: StoreKind::Memberlist,
        stage,
        step: Step::Rest,
        goal,
        canary: None,
        soak_ms: 0,
        overrides: BTreeMap::new(),
        issuer: String::new(),
        reason: String::new(),
        unix_ms: 0,
        releases: false,
    }
}

/// What a node answers that follows this and is there.
fn ack(follower: &Follower, stage: Stage) -> Ack {
    let memory = follower.memory().unwrap();
    Ack {
        epoch: memory.id.clone(),
        stage,
        fresh: memory.fresh,
        closed: BTreeMap::new(),
        no_way_back: false,
        leads: false,
        primary: StoreKind::Consul,
        mirror: true,
        version: String::new(),
        unix_ms: 0,
    }
}

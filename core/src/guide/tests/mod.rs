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

/// Returns a blocker with this text.
fn because(words: &str) -> Objection {
    Objection::NotReady { problem: words.to_owned() }
}

/// Returns a decision for a fleet that is idle at `stage` with this goal.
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

/// Returns the acknowledgement of a node with this follower that has reached `stage`.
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

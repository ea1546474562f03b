#![allow(clippy::unwrap_used)]

mod coordinator;
mod decisions;
mod gates;
mod majority;
mod model;
mod scenarios;
mod simulation;

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::clock::Now;
use crate::kv::StoreName;
use crate::migration::{MigrationStatus, MultiCore, Objection, Rollback};

const STORES: (StoreName, StoreName) = (StoreName::CONSUL, StoreName::MEMBERLIST);

/// Returns the settings of a coordinator without a runtime file.
fn config(own: &str) -> CoordinatorConfig {
    CoordinatorConfig {
        own: own.to_owned(),
        stores: STORES,
        version: "",
        has_file: false,
        patience: Patience::default(),
    }
}

/// Returns an order to advance to `goal`.
fn order(goal: Stage) -> Order {
    let reason = String::new();
    let canary = BTreeSet::new();
    let overrides = BTreeMap::new();
    Order { goal, back: false, reason, canary, soak_ms: 0, overrides, releases: false, if_stage: None, if_goal: None }
}

/// Returns the status of a multi store that is at `stage` with all gates open.
fn status_at(stage: Stage) -> MigrationStatus {
    let now = Now::read();
    let runtime = stage.runtime(STORES.0, STORES.1);
    MigrationStatus {
        primary: runtime.primary.unwrap(),
        mirror_enabled: runtime.mirror_enabled.unwrap(),
        waiting_for_runtime: false,
        gates: Vec::new(),
        rollback: Rollback::Safe,
        unequal_values: None,
        ..MultiCore::new(crate::migration::tests::scenarios::config(), now).status(now)
    }
}

/// Returns a blocker with this text.
fn blocker(words: &str) -> Objection {
    Objection::NotReady { problem: words.to_owned() }
}

/// Returns a decision for a fleet that is idle at `stage` with this goal.
fn rest(stage: Stage, goal: Stage) -> Epoch {
    Epoch {
        number: 0,
        previous: String::new(),
        from: StoreName::CONSUL,
        to: StoreName::MEMBERLIST,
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
    let persisted = follower.persisted().unwrap();
    Ack {
        epoch: persisted.id.clone(),
        stage,
        fresh: persisted.fresh,
        closed: BTreeMap::new(),
        no_way_back: false,
        leads: false,
        primary: StoreName::CONSUL,
        mirror: true,
        version: String::new(),
        unix_ms: 0,
    }
}

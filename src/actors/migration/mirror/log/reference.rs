//! Generates the entries for a migration's steps in `docs/reference/log.md`, and checks that they match the log.
//!
//! The levels and fields come from logging an example of each event.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use annulus_core::kv::{StoreKind, StoreName};
use annulus_core::migration::{MigrationEvent, Phase};
use strum::EnumCount as _;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::manual::{Entry, code_list, page};

/// An example of one kind of event, and its meaning for an operator.
struct Step {
    example: MigrationEvent,
    meaning: &'static str,
}

fn steps() -> Vec<Step> {
    let store = StoreName::from(StoreKind::Consul);
    let text = || "example".to_owned();
    vec![
        Step {
            example: MigrationEvent::Phase { from: Phase::Wired, to: Phase::Dual },
            meaning: "The node's [stage](../migration.md#stages) changed: `wired`, `dual`, `flipped`, or `flipping` \
                in between.",
        },
        Step { example: MigrationEvent::MirrorEnabled, meaning: "Writes now go to both stores." },
        Step {
            example: MigrationEvent::MirrorDisabled,
            meaning: "Writes now go only to the primary. Those that are already queued for the secondary are still \
                sent.",
        },
        Step {
            example: MigrationEvent::RuntimeRefused { reason: text() },
            meaning: "A change in the runtime file was rejected.",
        },
        Step {
            example: MigrationEvent::BackfillStarted,
            meaning: "The copying of existing keys to the secondary started.",
        },
        Step {
            example: MigrationEvent::BackfillVerified { keys: 1, joined: 1 },
            meaning: "The copying finished. `joined` counts the keys that had data missing in the secondary.",
        },
        Step {
            example: MigrationEvent::BackfillIncomplete { store, keys: 1, done: 0, too_large: text() },
            meaning: "The copying skipped values that are too large for the secondary. `done` counts the keys that \
                are complete there.",
        },
        Step {
            example: MigrationEvent::KeyNotCopied { key: text(), reason: text() },
            meaning: "One key cannot be read or stored. The backfill retries it, and continues with the rest.",
        },
        Step {
            example: MigrationEvent::GateClosed { gate: text(), reason: text() },
            meaning: "A [gate](gates.md) closed or became unknown, and stayed so for at least a second. This is \
                logged only while mirroring or during a pending flip.",
        },
        Step {
            example: MigrationEvent::GateOpened { gate: text(), reason: text() },
            meaning: "A gate opened, and stayed open for at least a second. This is logged only while mirroring or \
                during a pending flip.",
        },
        Step {
            example: MigrationEvent::RestoreStarted { from: store },
            meaning: "The node began to copy the data back from the other store, on request or because the gossip \
                store was empty or lacked the node's rings at startup.",
        },
        Step {
            example: MigrationEvent::RestoreDelayed { from: store, reason: text() },
            meaning: "The other store did not respond in time, so the restore is delayed.",
        },
        Step {
            example: MigrationEvent::Restored { from: store, keys: 1, left_out: String::new() },
            meaning: "The restore finished. If it left keys out, the line is a warning, and its field `reason` names \
                the first few.",
        },
        Step {
            example: MigrationEvent::ParityLost { store, ownership_delta: 0.0 },
            meaning: "The stores diverged. `ownership_delta` is the fraction of the key space whose owner a flip \
                would change.",
        },
        Step { example: MigrationEvent::ParityRegained { store }, meaning: "The stores agree again." },
        Step {
            example: MigrationEvent::FlipBegun { from: store, to: store },
            meaning: "A flip or a rollback started.",
        },
        Step {
            example: MigrationEvent::FlipHeld { to: store, reason: text() },
            meaning: "A flip or a rollback is blocked. It continues when the blocker clears.",
        },
        Step {
            example: MigrationEvent::GateOverridden { gate: text(), reason: text() },
            meaning: "`annulus migrate override` let a pending flip or rollback pass a gate. `reason` is the operator's.",
        },
        Step {
            example: MigrationEvent::FlipCancelled { stays: store },
            meaning: "A pending flip or rollback was cancelled. `stays` names the store that remains the primary.",
        },
        Step {
            example: MigrationEvent::Flipped { from: store, to: store, took: Duration::ZERO, generation: 1 },
            meaning: "A flip or a rollback completed. `generation` counts the flips.",
        },
        Step {
            example: MigrationEvent::OutboxHighWater { keys: 16, oldest: Duration::ZERO },
            meaning: "The queue of writes for the secondary reached 16 keys. This is logged again each time the \
                queue doubles.",
        },
        Step {
            example: MigrationEvent::OutboxDrained { store },
            meaning: "The queue of writes for the store has emptied.",
        },
        Step {
            example: MigrationEvent::ValueLarge { store, key: text(), size: 1, limit: 1 },
            meaning: "A value reached 80 % of the store's limit.",
        },
        Step {
            example: MigrationEvent::ValueTooLarge { store, key: text(), size: 2, limit: 1 },
            meaning: "A value exceeded the store's limit.",
        },
        Step {
            example: MigrationEvent::ValueFits { store, key: text() },
            meaning: "A value that was too large has shrunk, and fits again.",
        },
        Step {
            example: MigrationEvent::DeletedKeyLeft { store, key: text() },
            meaning: "A queued write was dropped because its key was deleted.",
        },
        Step {
            example: MigrationEvent::KeyRepaired { store, key: text() },
            meaning: "A value in the secondary was made equal to the primary's.",
        },
        Step {
            example: MigrationEvent::OldWriteSent { store, key: text() },
            meaning: "A flip needs a write that is older than tombstones. If its source store is down, the write may \
                undo a removal.",
        },
        Step {
            example: MigrationEvent::StoreWentBack { store },
            meaning: "The store was [restored](../migration-recovery.md#after-restoring-a-snapshot) or wiped.",
        },
        Step {
            example: MigrationEvent::ShutdownDrained { left: 0 },
            meaning: "At shutdown, the node sent its queued writes to the secondary. If some remain, the line is a \
                warning, and `left` is their number.",
        },
    ]
}

/// Sends the level and the field names of each logged line.
struct Recorder(Sender<&'static Metadata<'static>>);

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.0.send(event.metadata()).unwrap();
    }
}

fn entry(step: &Step, line: &Metadata<'_>) -> Entry {
    let names = line.fields().iter().map(|field| field.name());
    let fields: Vec<_> = names.filter(|name| !["message", "step"].contains(name)).collect();
    Entry::new(step.example.name(), step.meaning)
        .fact("Level", &line.level().as_str().to_lowercase())
        .fact("Fields", &code_list(&fields))
}

#[test]
fn the_reference_of_the_log_lists_every_step_with_its_level_and_fields() {
    let steps = steps();
    let names: BTreeSet<_> = steps.iter().map(|step| step.example.name()).collect();
    assert_eq!(names.len(), MigrationEvent::COUNT, "each kind of event needs a step");

    // With only one subscriber, `tracing` disables a line for good if a test on another thread reaches it first.
    let _second = Dispatch::new(NoSubscriber::new());
    let (sender, lines) = mpsc::channel();
    let _recording = tracing::subscriber::set_default(tracing_subscriber::registry().with(Recorder(sender)));
    let entries = steps.iter().map(|step| {
        super::log(&step.example);
        entry(step, lines.try_recv().unwrap())
    });
    page::assert_entries_current("log.md", "steps", entries);
}

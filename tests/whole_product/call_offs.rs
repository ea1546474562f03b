//! Notices the moves for load that are called off, which nodes report only in their logs.

use std::cell::Cell;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

thread_local! {
    /// A simulated fleet runs on one thread.
    static HAS_HAPPENED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) struct CallOffs;

impl CallOffs {
    /// Begins to observe this thread's fleet. A replay has already installed this layer in its own subscriber.
    pub(crate) fn observe() {
        let filter = Targets::new().with_target("annulus::actors::sharding", Level::INFO);
        let _ = tracing_subscriber::registry().with(filter).with(Self).try_init();
        HAS_HAPPENED.set(false);
    }

    /// Returns `true` if a move was called off since the last call.
    pub(crate) fn take() -> bool {
        HAS_HAPPENED.take()
    }
}

impl<S: Subscriber> Layer<S> for CallOffs {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" && format!("{value:?}") == "called off a move for load" {
                HAS_HAPPENED.set(true);
            }
        });
    }
}

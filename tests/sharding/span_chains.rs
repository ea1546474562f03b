//! The spans of handlers that each send the next message.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use annulus::sharding::{ShardMessage, ShardRouter, StopShard};
use annulus::testing::Cluster;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing::{Instrument as _, Span, Subscriber};
use tracing_subscriber::layer::{self, Layer, SubscriberExt as _};
use tracing_subscriber::registry::{LookupSpan, Registry};

use super::counters::SECOND;
use super::journal::{builder, keys};

#[derive(Serialize, Deserialize)]
struct Hop {
    /// The number of messages in the rest of the chain, including this one.
    remaining: usize,
    /// The keys that the chain visits in turn.
    keys: Vec<u32>,
    route: Route,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Route {
    OwnShard,
    BetweenShards,
    /// Through a task with a span of its own, which outlives the handler.
    ThroughTask,
    Asks,
}

impl Message for Hop {
    type Result = ();
}

impl ShardMessage for Hop {
    const NAME: &'static str = "hop";
}

impl Hop {
    async fn send(self, table: ShardRouter) {
        let key = self.keys[self.remaining % self.keys.len()];
        match self.route {
            _ if self.remaining == 0 => {}
            Route::Asks => table.ask(key, self).await.unwrap(),
            _ => table.tell(key, self).await.unwrap(),
        }
    }
}

struct Relay(ShardRouter);

impl Actor for Relay {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Relay {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

impl Handler<Hop> for Relay {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, hop: Hop, _: &mut Context<Self>) -> Self::Result {
        let route = hop.route;
        let send = Hop { remaining: hop.remaining - 1, ..hop }.send(self.0.clone());
        if let Route::ThroughTask = route {
            tokio::task::spawn_local(send.instrument(tracing::info_span!("task")));
            return Box::pin(async {});
        }
        Box::pin(send)
    }
}

#[derive(Default)]
struct Recorded {
    /// For each message, the number of spans from the root to its own.
    depths: Vec<usize>,
    /// For each `follows_from`, the depth of the earlier span.
    links: Vec<usize>,
    /// The fields of the last message.
    fields: BTreeMap<&'static str, String>,
}

struct Recorder(Arc<Mutex<Recorded>>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Recorder {
    fn on_new_span(&self, span: &Attributes<'_>, id: &Id, context: layer::Context<'_, S>) {
        if span.metadata().name() == "shard_message" {
            let mut recorded = self.0.lock();
            recorded.depths.push(context.span_scope(id).unwrap().count());
            span.record(&mut |field: &Field, value: &dyn Debug| {
                recorded.fields.insert(field.name(), format!("{value:?}").replace('"', ""));
            });
        }
    }

    fn on_follows_from(&self, _: &Id, earlier: &Id, context: layer::Context<'_, S>) {
        self.0.lock().links.push(context.span_scope(earlier).unwrap().count());
    }
}

/// Runs a chain under the default formatter. Its first message is sent from inside `caller_depth` spans.
fn run_chain(route: Route, messages: usize, caller_depth: usize) -> Recorded {
    let recorded = Arc::<Mutex<Recorded>>::default();
    // With a single subscriber, a test on another thread could disable a span for the whole process.
    let _second = tracing::Dispatch::new(Registry::default());
    let formatter = tracing_subscriber::fmt().with_test_writer().finish();
    let _subscriber = tracing::subscriber::set_default(formatter.with(Recorder(recorded.clone())));

    let cluster = Cluster::new(1);
    let relays = builder(cluster.node(0)).actors(|shard| async move { Ok::<_, String>(Relay(shard.router().clone())) });
    let _running = cluster.run(relays.handle::<Hop>().start()).unwrap();
    cluster.advance(10 * SECOND);
    let table = cluster.node(0).shard_tables().remove(0);
    let mut keys = keys(&table);
    if let Route::OwnShard = route {
        keys.truncate(1);
    }

    let caller = (0..caller_depth).fold(Span::none(), |parent, _| tracing::info_span!(parent: &parent, "caller"));
    cluster.run(Hop { remaining: messages, keys, route }.send(table).instrument(caller));
    cluster.until("the chain has ended", || recorded.lock().depths.len() == messages);
    cluster.advance(SECOND);
    std::mem::take(&mut recorded.lock())
}

#[test]
fn a_chain_is_cut_after_64_spans_and_each_cut_is_linked() {
    for route in [Route::OwnShard, Route::BetweenShards, Route::ThroughTask, Route::Asks] {
        let recorded = run_chain(route, 200, 0);
        let spans_per_message = if let Route::ThroughTask = route { 2 } else { 1 };
        let depths = Vec::from_iter((1..=64).step_by(spans_per_message).cycle().take(200));
        assert_eq!(recorded.depths, depths, "{route:?}");
        assert_eq!(recorded.links, vec![64; 200 * spans_per_message / 64], "{route:?}");
    }
}

#[test]
fn the_first_message_keeps_a_parent_of_any_depth() {
    assert_eq!(run_chain(Route::OwnShard, 3, 100).depths, [101, 1, 2]);
}

#[test]
fn a_span_names_its_message_for_json_and_opentelemetry() {
    let tell = run_chain(Route::OwnShard, 1, 0).fields;
    assert_eq!(tell["message_name"], "hop");
    assert_eq!(tell["otel.name"], "journal/hop");
    assert_eq!(tell["otel.kind"], "consumer");
    assert_eq!(run_chain(Route::Asks, 1, 0).fields["otel.kind"], "server");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_shard_can_tell_itself_100_000_times() {
        assert_eq!(run_chain(Route::OwnShard, 100_000, 0).depths.iter().max(), Some(&64));
    }
}

//! The spans of messages, and the duration of asks.

use actix::{Actor, AtomicResponse, Context, Handler, Message, ResponseActFuture, ResponseFuture, fut};
use annulus::sharding::{ShardMessage, ShardRouter, ShardingBuilder, StopShard};
use annulus::testing::Cluster;
use annulus_testkit::page;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tracing::{Instrument as _, Span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::{LookupSpan as _, SpanRef};

use super::counters::SECOND;
use super::journal::{builder, keys_on};

/// Asks for the names of the handler's spans. Each kind has another type of response.
#[derive(Serialize, Deserialize)]
struct Spans<const KIND: usize>;

impl<const KIND: usize> Message for Spans<KIND> {
    type Result = String;
}

impl<const KIND: usize> ShardMessage for Spans<KIND> {
    const NAME: &'static str = ["plain", "future", "actor future", "atomic"][KIND];
}

struct RemoteParent(String);

fn with_data<T>(span: &Span, work: impl FnOnce(SpanRef<'_, Registry>) -> T) -> Option<T> {
    span.with_subscriber(|(id, subscriber)| work(subscriber.downcast_ref::<Registry>().unwrap().span(id).unwrap()))
}

fn path(span: &Span) -> String {
    let names = with_data(span, |data| {
        let remote = data.extensions().get::<RemoteParent>().map(|parent| parent.0.clone());
        remote.into_iter().chain(data.scope().from_root().map(|span| span.name().to_owned())).collect::<Vec<_>>()
    });
    names.unwrap_or_default().join("/")
}

async fn path_after_a_wait() -> String {
    tokio::time::sleep(SECOND / 10).await;
    path(&Span::current())
}

fn with_hooks(table: ShardingBuilder) -> ShardingBuilder {
    let write = |span: &Span| path(span).replace("large", &"x".repeat(1025)).into_bytes();
    table.trace_context(write, |span, context| {
        assert_ne!(context, b"malformed");
        with_data(span, |data| data.extensions_mut().insert(RemoteParent(String::from_utf8_lossy(context).into())));
    })
}

struct Traced;

impl Actor for Traced {
    type Context = Context<Self>;
}

impl Handler<StopShard> for Traced {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {}
}

impl Handler<Spans<0>> for Traced {
    type Result = String;

    fn handle(&mut self, _: Spans<0>, _: &mut Context<Self>) -> String {
        path(&Span::current())
    }
}

impl Handler<Spans<1>> for Traced {
    type Result = ResponseFuture<String>;

    fn handle(&mut self, _: Spans<1>, _: &mut Context<Self>) -> Self::Result {
        Box::pin(path_after_a_wait())
    }
}

impl Handler<Spans<2>> for Traced {
    type Result = ResponseActFuture<Self, String>;

    fn handle(&mut self, _: Spans<2>, _: &mut Context<Self>) -> Self::Result {
        Box::pin(fut::wrap_future(path_after_a_wait()))
    }
}

impl Handler<Spans<3>> for Traced {
    type Result = AtomicResponse<Self, String>;

    fn handle(&mut self, _: Spans<3>, _: &mut Context<Self>) -> Self::Result {
        AtomicResponse::new(Box::pin(fut::wrap_future(path_after_a_wait())))
    }
}

/// Sends concurrent asks, and returns the path of each handler's span.
fn paths<const KIND: usize>(cluster: &Cluster, table: &ShardRouter, owner: usize, callers: [Span; 3]) -> Vec<String> {
    let key = keys_on(table, owner)[0];
    let asks = callers.map(|span| table.ask(key, Spans::<KIND>).instrument(span));
    cluster.run(join_all(asks)).into_iter().map(Result::unwrap).collect()
}

#[test]
fn a_handler_runs_in_a_child_of_its_callers_span_and_the_ask_is_timed() {
    // With a single subscriber, a test on another thread could disable a span for the whole process.
    let _second = tracing::Dispatch::new(Registry::default());
    let _subscriber = tracing::subscriber::set_default(Registry::default());
    // Node 2 runs tasks, and node 3 has no hooks.
    let cluster = Cluster::builder(4).service(|node, host| async move {
        let table = if host.number() == 3 { builder(&node) } else { with_hooks(builder(&node)) };
        if host.number() == 2 {
            let tasks = table.tasks(|_| async { Ok::<_, String>(((), std::future::pending())) });
            tasks.handle(|(), _: Spans<0>| path_after_a_wait()).start().await.unwrap();
        } else {
            let actors = table.actors(|_| async { Ok::<_, String>(Traced) }).handle::<Spans<0>>().handle::<Spans<1>>();
            actors.handle::<Spans<2>>().handle::<Spans<3>>().start().await.unwrap();
        }
    });
    let cluster = cluster.start();
    cluster.advance(60 * SECOND);
    let table = cluster.node(0).shard_tables().remove(0);
    let callers = || [tracing::info_span!("first"), Span::none(), tracing::info_span!("third")];
    let linked = ["first/shard_message", "shard_message", "third/shard_message"];

    for owner in [0, 1] {
        for ask in [paths::<0>, paths::<1>, paths::<2>, paths::<3>] {
            assert_eq!(ask(&cluster, &table, owner, callers()), linked, "owner {owner}");
        }
    }
    assert_eq!(paths::<0>(&cluster, &table, 2, callers()), linked);
    assert_eq!(paths::<0>(&cluster, &table, 3, callers()), ["shard_message"; 3]);
    let unusable = [tracing::info_span!("large"), tracing::info_span!("malformed"), Span::none()];
    assert_eq!(paths::<0>(&cluster, &table, 1, unusable), ["shard_message"; 3]);

    let (_, metrics) = cluster.run(page(cluster.node(0), "/metrics"));
    let asks_within = |bound: &str| {
        let mut buckets = metrics.lines().filter(|line| line.starts_with("annulus_shard_ask_duration_seconds_bucket"));
        buckets.find(|line| line.contains(&format!("le=\"{bound}\""))).unwrap().rsplit(' ').next().unwrap()
    };
    assert_eq!([asks_within("0.05"), asks_within("+Inf")], ["12", "33"]);
}

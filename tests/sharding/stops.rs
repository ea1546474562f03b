//! Nothing runs in an actor once its response to `StopShard` has completed, whatever the type of that response.

use std::marker::PhantomData;
use std::sync::Arc;

use actix::dev::MessageResponse;
use actix::{
    Actor, ActorFutureExt as _, ActorResponse, AsyncContext as _, AtomicResponse, Context, Handler, Message,
    ResponseActFuture, Running, fut,
};
use annulus::sharding::{Sharding, StopShard};
use annulus::testing::{Cluster, RING};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::counters::SECOND;

type Log = Arc<Mutex<Vec<&'static str>>>;

/// A way to respond to `StopShard`.
trait Style: Sized + Unpin + 'static {
    type Response: MessageResponse<Ticker<Self>, StopShard>;

    fn respond(ticker: &Ticker<Self>, context: &mut Context<Ticker<Self>>) -> Self::Response;
}

struct Ticker<S> {
    log: Log,
    style: PhantomData<S>,
}

impl<S: Style> Ticker<S> {
    /// Ends the stop with a message and a future that are ready to run.
    fn save(&self, context: &mut Context<Self>) {
        self.log.lock().push("saved");
        context.address().do_send(Tick);
        context.notify(Tick);
    }

    fn save_later() -> ResponseActFuture<Self, ()> {
        Box::pin(fut::wrap_future::<_, Self>(sleep(SECOND)).map(|(), ticker, context| ticker.save(context)))
    }
}

impl<S: Style> Actor for Ticker<S> {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(SECOND / 10, |ticker, _| ticker.log.lock().push("tick"));
    }

    fn stopping(&mut self, _: &mut Context<Self>) -> Running {
        self.log.lock().push("stopping");
        Running::Continue
    }
}

struct Tick;

impl Message for Tick {
    type Result = ();
}

impl<S: Style> Handler<Tick> for Ticker<S> {
    type Result = ();

    fn handle(&mut self, _: Tick, _: &mut Context<Self>) {
        self.log.lock().push("tick");
    }
}

impl<S: Style> Handler<StopShard> for Ticker<S> {
    type Result = S::Response;

    fn handle(&mut self, _: StopShard, context: &mut Context<Self>) -> S::Response {
        self.log.lock().clear();
        S::respond(self, context)
    }
}

/// Returns the events from the start of the stop on, without repetitions.
fn stop<S: Style>() -> Vec<&'static str> {
    let mut cluster = Cluster::new(1);
    let log = Log::default();
    let shared = log.clone();
    let load = move |_| std::future::ready(Ok::<_, String>(Ticker::<S> { log: shared.clone(), style: PhantomData }));
    let table = Sharding::builder(&cluster.node(0).ring(RING).unwrap(), "tickers", 1);
    cluster.run(table.start_actors(load)).unwrap();
    cluster.until("the timer runs", || !log.lock().is_empty());
    assert_eq!(cluster.leave(0), [""; 0]);

    let mut events = log.lock().clone();
    events.dedup();
    events
}

#[test]
fn nothing_runs_after_an_immediate_response() {
    struct Immediate;
    impl Style for Immediate {
        type Response = ();

        fn respond(ticker: &Ticker<Self>, context: &mut Context<Ticker<Self>>) -> Self::Response {
            ticker.save(context);
        }
    }
    assert_eq!(stop::<Immediate>(), ["saved", "stopping"]);
}

#[test]
fn nothing_runs_during_or_after_an_atomic_response() {
    struct Atomic;
    impl Style for Atomic {
        type Response = AtomicResponse<Ticker<Self>, ()>;

        fn respond(_: &Ticker<Self>, _: &mut Context<Ticker<Self>>) -> Self::Response {
            AtomicResponse::new(Ticker::save_later())
        }
    }
    assert_eq!(stop::<Atomic>(), ["saved", "stopping"]);
}

#[test]
fn timers_run_only_until_a_response_future_completes() {
    struct Concurrent;
    impl Style for Concurrent {
        type Response = ResponseActFuture<Ticker<Self>, ()>;

        fn respond(_: &Ticker<Self>, _: &mut Context<Ticker<Self>>) -> Self::Response {
            Ticker::save_later()
        }
    }
    assert_eq!(stop::<Concurrent>(), ["tick", "saved", "stopping"]);
}

#[test]
fn timers_run_only_until_an_actor_response_completes() {
    struct Wrapped;
    impl Style for Wrapped {
        type Response = ActorResponse<Ticker<Self>, ()>;

        fn respond(_: &Ticker<Self>, _: &mut Context<Ticker<Self>>) -> Self::Response {
            ActorResponse::r#async(Ticker::<Self>::save_later())
        }
    }
    assert_eq!(stop::<Wrapped>(), ["tick", "saved", "stopping"]);
}

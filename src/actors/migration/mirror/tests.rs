//! Tests of how the mirror actor handles cancelled callers and its own restarts.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::AtomicBool;

use actix::Addr;
use annulus_core::backoff::Backoff;
use annulus_core::clock::Now;
use annulus_core::guide::MirrorSettings;
use annulus_core::kv::{
    BoxFuture, CasAction, CasFn, Codecs, Decide, Entry, LwwMap, SharedStore, Store, StoreName, Watch,
};
use futures_util::StreamExt as _;
use tokio::sync::mpsc;

use super::*;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::migration::multi_store::MultiStore;
use crate::actors::protocol::{Drill, Fault};
use crate::actors::run_local;
use crate::actors::supervision::guard::{self, ChildStatus, RestartPolicy};
use crate::env::Env;
use crate::stores::forward::forward;
use crate::stores::memory::Memory;

type Flags = LwwMap<u32>;

/// A store that passes each compare-and-swap to the test instead of completing it.
struct Stuck {
    inner: SharedStore,
    asked: mpsc::UnboundedSender<Asked>,
}

/// A pending compare-and-swap.
struct Asked {
    f: CasFn,
    answer: oneshot::Sender<Result<CasOutcome, StoreError>>,
}

impl Store for Stuck {
    forward! {
        to inner;
        fn get(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
        fn list(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
        fn get_latest(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
        fn list_latest(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
        fn cas_with(key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;
        fn join(key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;
        fn delete(key: &str) -> BoxFuture<'_, Result<(), StoreError>>;
        fn watch_key(key: &str) -> Watch;
        fn watch_prefix(prefix: &str) -> Watch;
        fn refuses_key(key: &str) -> Option<String>;
        fn remembers_deletion(key: &str) -> bool;
    }

    fn name(&self) -> StoreName {
        StoreName::CONSUL
    }

    fn cas(&self, _: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let (answer, answered) = oneshot::channel();
        self.asked.send(Asked { f, answer }).unwrap();
        Box::pin(async { answered.await.unwrap() })
    }
}

/// A multi store over a stuck Consul, with an in-memory store in place of gossip.
struct Bench {
    shared: Arc<MirrorShared>,
    mirror: Addr<Mirror>,
    multi: Arc<MultiStore>,
    /// The requests sent to Consul.
    asked: mpsc::UnboundedReceiver<Asked>,
    /// Consul's contents.
    consul: SharedStore,
    /// The other store.
    gossip: SharedStore,
    deaths: mpsc::UnboundedReceiver<guard::ChildEvent>,
    guarded: guard::Guarded,
}

impl Bench {
    fn start(mirror_enabled: bool) -> Self {
        let codecs = Arc::new(Codecs::default());
        codecs.register("flags/", Arc::new(Flags::codec()));
        let (asking, asked) = mpsc::unbounded_channel();
        let gossip = Memory::new().store(codecs.clone());
        let consul = Memory::new().store(codecs.clone());
        let stuck = Arc::new(Stuck { inner: consul.clone(), asked: asking });
        let config = MultiConfig {
            mirror_enabled,
            mirror_timeout: Duration::from_millis(200),
            prefixes: codecs.prefixes(),
            ..MultiConfig::default()
        };
        let shared = MirrorShared::new(
            config,
            codecs,
            [stuck, gossip.clone()],
            super::shared::MirrorLinks::default(),
            EventHub::default(),
        );
        let (events, deaths) = mpsc::unbounded_channel();
        let policy = RestartPolicy {
            backoff: Backoff::new(Duration::from_millis(1), Duration::from_secs(2)),
            ..RestartPolicy::default()
        };
        let status = ChildStatus::new("mirror");
        let actor = Mirror::new(shared.clone());
        let (mirror, guarded) = guard::spawn(&Env::default(), status, policy, events, actix::Context::new(), actor);
        let multi = MultiStore::new(shared.clone(), &mirror);
        Self { shared, mirror, multi, asked, consul, gossip, deaths, guarded }
    }

    /// Flips as the commit of a guided migration does, whatever the gates show by then.
    async fn flip(&self, to: StoreName) {
        let runtime = RuntimeMulti { primary: Some(to), mirror_enabled: None };
        self.mirror.send(GuidedSettings(MirrorSettings { runtime, guided: true, retired: false })).await.unwrap();
        self.shared.view.wait_for(|view| self.shared.config.name(view.primary) == to).await;
    }

    /// Starts a compare-and-swap and cancels its caller once the request has reached Consul.
    async fn abandoned(&mut self, key: &str, f: CasFn) -> Asked {
        tokio::select! {
            result = self.multi.cas(key, f) => panic!("{result:?}"),
            asked = self.asked.recv() => asked.unwrap(),
        }
    }

    async fn kill(&mut self) {
        assert!(self.mirror.send(Drill(Fault::Panic)).await.is_err());
        self.deaths.recv().await.unwrap();
    }

    async fn in_gossip(&self, key: &str) -> Flags {
        let entry = self.gossip.get(key).await.unwrap();
        entry.map(|entry| entry.value.downcast_ref::<Flags>().unwrap().clone()).unwrap_or_default()
    }
}

/// Returns a callback that sets a flag with the current timestamp.
fn sets(name: &'static str, value: u32) -> CasFn {
    Box::new(move |current| {
        let mut flags = current.and_then(|value| value.downcast_ref::<Flags>()).cloned().unwrap_or_default();
        flags.insert(Now::read(), name, value);
        CasAction::Write(Value::new(flags))
    })
}

#[test]
fn cancelled_write_is_not_retried_after_a_flip_and_cannot_overwrite_later_writes() {
    run_local(async {
        let mut bench = Bench::start(false);
        let ran = Arc::new(AtomicBool::new(false));
        let mut active = sets("state", 1);
        // Signals when the callback is dropped, after which it cannot run again.
        let (held, dropped) = oneshot::channel::<()>();
        let callback = {
            let ran = ran.clone();
            Box::new(move |current: Option<&Value>| {
                let _ = &held;
                ran.store(true, Ordering::Relaxed);
                active(current)
            })
        };
        let first_run = bench.abandoned("flags/x", callback).await;
        bench.flip(StoreName::MEMBERLIST).await;
        bench.multi.cas("flags/x", sets("state", 2)).await.unwrap();
        drop(first_run.f);
        assert!(dropped.await.is_err());
        assert!(!ran.load(Ordering::Relaxed));
        assert_eq!(bench.in_gossip("flags/x").await.get("state"), Some(&2));
    });
}

#[test]
fn a_write_whose_caller_waits_runs_again_after_a_flip() {
    run_local(async {
        let mut bench = Bench::start(false);
        let multi = bench.multi.clone();
        let mut write = multi.cas("flags/x", sets("state", 1));
        let first_run = tokio::select! {
            result = &mut write => panic!("{result:?}"),
            asked = bench.asked.recv() => asked.unwrap(),
        };
        bench.flip(StoreName::MEMBERLIST).await;
        write.await.unwrap();
        assert_eq!(bench.in_gossip("flags/x").await.get("state"), Some(&1));
        assert!(first_run.answer.is_closed(), "the first run was dropped");
    });
}

#[test]
fn mirrored_write_joins_an_existing_value_and_does_not_recreate_a_missing_key() {
    run_local(async {
        let mut bench = Bench::start(true);
        bench.flip(StoreName::MEMBERLIST).await;
        bench.multi.cas("flags/x", sets("state", 1)).await.unwrap();
        let Asked { mut f, .. } = bench.asked.recv().await.unwrap();
        assert!(matches!(f(None), CasAction::Keep), "a missing key is not recreated without a deletion check");
        let joined = f(Some(&Value::new(Flags::default())));
        assert!(matches!(joined, CasAction::Join(_)), "{joined:?}");
    });
}

#[test]
fn stale_callback_of_a_dead_actor_does_not_affect_later_operations() {
    run_local(async {
        let mut bench = Bench::start(true);
        let mut before = bench.abandoned("flags/before", sets("before", 1)).await;
        bench.kill().await;
        let mut after = bench.abandoned("flags/after", sets("after", 1)).await;
        let mut mirrored = bench.gossip.watch_key("flags/after");
        // The store applies the later write, but its reply is lost.
        let CasAction::Write(written) = (after.f)(None) else { panic!("the callback writes") };
        bench.consul.join("flags/after", written).await.unwrap();
        // Run the old callback now, as a store would if the request had been waiting in its mailbox.
        (before.f)(None);
        let down = StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".to_owned() };
        after.answer.send(Err(down)).unwrap();
        while mirrored.next().await.unwrap().entry.is_none() {}
        let flags = bench.in_gossip("flags/after").await;
        assert_eq!((flags.get("after"), flags.get("before")), (Some(&1), None));
    });
}

#[test]
fn a_watch_of_a_prefix_forgets_keys_that_are_deleted() {
    run_local(async {
        let bench = Bench::start(false);
        let mut watch = bench.multi.primary_watch(|store| store.watch_prefix("flags/"));
        let mut flags = Flags::default();
        flags.insert(Now::read(), "state", 1);
        for n in 0..10 {
            let key = format!("flags/{n}");
            bench.consul.join(&key, Value::new(flags.clone())).await.unwrap();
            while watch.next().await.unwrap().entry.is_none() {}
            assert_eq!(watch.remembered(), 1);
            bench.consul.delete(&key).await.unwrap();
            while watch.next().await.unwrap().entry.is_some() {}
            assert_eq!(watch.remembered(), 0, "{key}");
        }
    });
}

#[test]
fn read_fails_as_closed_when_the_mirror_actor_has_stopped() {
    run_local(async {
        let bench = Bench::start(false);
        let mut flags = Flags::default();
        flags.insert(Now::read(), "state", 1);
        bench.consul.join("flags/x", Value::new(flags)).await.unwrap();
        assert!(bench.multi.get("flags/x").await.unwrap().is_some());
        bench.guarded.control.send(guard::Control::Stop).unwrap();
        bench.guarded.done.await.unwrap();
        let read = bench.multi.get("flags/x").await;
        assert!(matches!(read, Err(StoreError::Closed(StoreName::MULTI))), "{read:?}");
    });
}

//! Busy, stuck and hot shards, in virtual time.

use actix::{Actor as _, Addr};
use annulus::http::{Api, Method, in_process};
use annulus::sharding::MessageErrorKind;
use annulus::testing::{Cluster, MemoryBackend};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::time::sleep;

use super::counters::SECOND;
use super::journal::{Append, Do, Journal, builder, keys, keys_on, problem, start};

#[test]
fn a_flooded_actor_yields_its_thread_sooner_than_a_plain_actix_actor() {
    /// Returns how many of 10,000 queued messages the actor handles before another task runs.
    async fn handled_at_once(actor: Addr<Journal>) -> usize {
        let mut replies: Vec<_> = (0..10_000).map(|number| Box::pin(actor.clone().send(Append(number)))).collect();
        replies.remove(0).await.unwrap();
        1 + replies.into_iter().map_while(|reply| tokio::task::unconstrained(reply).now_or_never()).count()
    }

    let cluster = Cluster::new(1);
    let (sender, mut shards) = tokio::sync::mpsc::unbounded_channel();
    let table = builder(cluster.node(0)).start_actors(move |shard| {
        let _ = sender.send(shard.clone());
        Journal::load(shard)
    });
    let counts = cluster.spawn(0, async move {
        let table = table.await.unwrap();
        table.settled().await.unwrap();
        let plain = Journal::load(shards.recv().await.unwrap()).await.unwrap().start();
        (handled_at_once(Addr::clone(&table.local(0).unwrap())).await, handled_at_once(plain).await)
    });
    let (sharded, plain) = cluster.run(counts).unwrap();
    assert!(sharded <= 128 && plain > 128, "{sharded} and {plain}");
}

#[test]
fn a_deadlocked_actor_is_named_but_busy_and_idle_ones_are_not() {
    let cluster = Cluster::new(1);
    let table = cluster.run(cluster.spawn(0, builder(cluster.node(0)).start_actors(Journal::load))).unwrap().unwrap();
    cluster.run(table.settled()).unwrap();
    let keys = keys(&table);
    let stuck = || cluster.run(async { problem(cluster.node(0), "shard_stuck") });
    (0..50).for_each(|_| table.local(keys[1]).unwrap().do_send(Do::Sleep(20 * SECOND)));
    table.local(keys[3]).unwrap().do_send(Do::Sleep(600 * SECOND));
    cluster.advance(28 * SECOND);
    assert_eq!(stuck(), None);
    for time in [6, 500] {
        cluster.advance(time * SECOND);
        assert!(stuck().is_some_and(|text| text.contains(": shard 3 made no progress")), "{:?}", stuck());
    }
    cluster.advance(70 * SECOND);
    assert_eq!((stuck(), table.status().counters.cancelled), (None, 0));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_stuck_actor_is_restarted_on_request_and_its_queued_asks_reach_the_new_one() {
        for has_leases in [false, true] {
            let cluster = Cluster::new(2);
            let store = MemoryBackend::default();
            let [sender, owner] = start(&cluster, |table| {
                let table = table.stuck_after(3 * SECOND).restart_stuck();
                if has_leases { table.leases(store.clone(), 10 * SECOND) } else { table }
            });
            let key = keys_on(&sender, 1)[0];
            let (hung, queued) =
                cluster.run(futures_util::future::join(sender.ask(key, Do::Hang), sender.ask(key, Append(0))));
            assert_eq!((hung.unwrap_err().kind(), queued), (MessageErrorKind::Interrupted, Ok(1)));
            cluster.advance(60 * SECOND);
            assert_eq!((owner.status().counters.cancelled, owner.status().problem), (1, None));
        }
    }

    #[test]
    fn every_node_shows_the_rates_and_the_hottest_shards() {
        let cluster = Cluster::new(2);
        let tables: [_; 2] = start(&cluster, |table| table);
        let table = tables[0].clone();
        let [warm, hot] = [0, 1].map(|owner| keys_on(&tables[0], owner)[0]);
        let load = cluster.spawn(0, async move {
            loop {
                let _routed = table.locate(warm).await.unwrap();
                table.local(warm).unwrap().send(Do::List).await.unwrap();
                table.ask(hot, Do::List).await.unwrap();
                table.tell(hot, Do::List).await.unwrap();
                sleep(SECOND / 10).await;
            }
        });
        cluster.advance(60 * SECOND);
        let [warm, hot] = [warm, hot].map(|key| tables[0].shard_of(key));
        for status in tables.iter().map(|table| table.status()) {
            let per_second: Vec<_> =
                status.hottest(5).iter().map(|one| (one.shard, (one.requests_per_minute.unwrap() + 30) / 60)).collect();
            assert_eq!(per_second, [(hot, 20), (warm, 10)]);
        }
        let mut request = in_process(Method::GET, "/shards", String::new()).unwrap();
        request.headers_mut().insert(reqwest::header::ACCEPT, "text/html".parse().unwrap());
        let page =
            cluster.run(async { Api::new(cluster.node(0).clone()).handle(request).await.into_body().collect().await });
        assert!(
            String::from_utf8_lossy(&page.unwrap().to_bytes()).contains(&format!("Hottest shards</dt><dd>{hot} ("))
        );
        load.abort();
        cluster.advance(60 * SECOND);
        assert!(tables[0].status().shards.iter().all(|shard| shard.requests_per_minute == Some(0)));
    }
}

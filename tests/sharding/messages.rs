//! `ask`, `tell` and handed-over state, in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use actix::Message;
use actix_http::HttpService;
use actix_service::{Service as _, ServiceFactory as _, map_config};
use actix_web::dev::AppConfig;
use actix_web::{App, web};
use annulus::sharding::MessageErrorKind::{self, *};
use annulus::sharding::{MessageError, OwnedShard, ShardMessage, ShardingBuilder};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_core::test_support::seeds::seeds;
use annulus_testkit::certificates::{Authority, MemberFiles};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

use super::counters::SECOND;
use super::journal::{Append, Do, Journal, Table, actors, builder, keys, keys_on, problem, start};

/// Returns the kind of a call's error, whether the message may have been handled, and the call's whole seconds.
fn failure<T: std::fmt::Debug>(
    cluster: &Cluster,
    call: impl Future<Output = Result<T, MessageError>>,
) -> (MessageErrorKind, bool, u64) {
    let began = cluster.elapsed();
    let error = cluster.run(call).unwrap_err();
    println!("{error}");
    (error.kind(), error.may_have_been_handled(), (cluster.elapsed() - began).as_secs())
}

/// A message of another version of the application.
#[derive(Serialize, Deserialize)]
struct Foreign<const KNOWN: bool>(serde_json::Value);

impl<const KNOWN: bool> Message for Foreign<KNOWN> {
    type Result = String;
}

impl<const KNOWN: bool> ShardMessage for Foreign<KNOWN> {
    const NAME: &'static str = if KNOWN { "append" } else { "unknown" };
}

#[test]
fn a_full_mailbox_rejects_only_its_own_senders_and_expired_asks_are_not_handled() {
    let cluster = Cluster::new(2);
    let [table, _] = start(&cluster, |table| table.max_queued(4, 1000));
    for (owner, expired) in [(0, (Unavailable, false, 1)), (1, (Timeout, true, 1))] {
        let keys = keys_on(&table, owner);
        cluster.run(table.tell(keys[0], Do::Sleep(5 * SECOND))).unwrap();
        let results = cluster.run(join_all((0..5).map(|number| table.tell(keys[0], Append(number)))));
        let kinds: Vec<_> = results.into_iter().map(|result| Some(result.err()?.kind())).collect();
        assert_eq!(kinds, [None, None, None, Some(Full), Some(Full)]);

        cluster.run(table.tell(keys[1], Do::Sleep(5 * SECOND))).unwrap();
        assert_eq!(failure(&cluster, table.ask_within(keys[1], Append(0), SECOND)), expired);
        cluster.run(table.tell(keys[1], Do::Repeat("x".repeat(1000), 0))).unwrap();
        assert_eq!(failure(&cluster, table.ask(keys[1], Append(0))), (Full, false, 0));

        assert_eq!(cluster.run(table.ask(keys[2], Append(0))), Ok(1));
        cluster.advance(5 * SECOND);
        assert_eq!([0, 1].map(|at| cluster.run(table.ask(keys[at], Do::List)).unwrap()), ["[0, 1, 2]", "[]"]);
    }
}

#[test]
fn an_owner_without_a_port_or_with_another_label_is_reported_at_once() {
    let cluster = Cluster::builder(3).backend("central", MemoryBackend::default());
    let cluster =
        cluster.configure(|number, config| config.memberlist.cluster_label = format!("cluster-{number}")).start();
    cluster.spawn(2, builder(cluster.node(2)).start_actors(Journal::load));
    let router = cluster.run(builder(cluster.node(1)).start_router()).unwrap();
    let [table] = start(&cluster, |table| table);
    assert_eq!(failure(&cluster, router.ask(keys_on(&table, 0)[0], Append(0))), (Refused, false, 0));
    assert_eq!(failure(&cluster, table.ask(keys_on(&table, 2)[0], Append(0))), (Unsupported, false, 0));
    assert_eq!(cluster.run(table.ask(keys_on(&table, 0)[0], Append(0))), Ok(1));
}

#[test]
fn calls_end_by_their_deadline_after_a_pause_or_a_crash_and_are_not_repeated() {
    let mut cluster = Cluster::new(3);
    let [table, _, _] = start(&cluster, |table| table);
    let key = keys_on(&table, 1)[0];
    assert_eq!(cluster.run(table.ask(key, Do::Missing)).unwrap(), "Some(Absent)");
    cluster.pause(1);
    assert_eq!(failure(&cluster, table.ask_within(key, Append(1), SECOND)), (Timeout, true, 1));
    let sender = table.clone();
    let sent = cluster.spawn(0, async move { sender.ask(key, Append(2)).await });
    cluster.advance(SECOND / 10);
    cluster.kill(1);
    assert_eq!(failure(&cluster, async { sent.await.unwrap() }), (Interrupted, true, 0));
    assert_eq!(failure(&cluster, table.ask_within(key, Append(3), SECOND / 20)), (Unavailable, false, 0));
    assert_eq!(cluster.run(table.ask_within(key, Append(4), std::time::Duration::MAX)), Ok(1));
    assert!(cluster.run(table.ask(key, Do::Missing)).unwrap().contains("Lost"));
}

#[test]
fn state_survives_a_failed_load_and_includes_queued_tells_but_has_a_size_limit() {
    let mut cluster = Cluster::new(2);
    let [old] = start(&cluster, |table| table);
    let tried = Mutex::new(BTreeSet::new());
    let load = move |shard: OwnedShard| {
        let fails = tried.lock().insert(shard.id());
        async move { Journal::load(shard).await.ok().filter(|_| !fails).ok_or("not yet") }
    };
    let new =
        cluster.run(cluster.spawn(1, builder(cluster.node(1)).actors(load).handle::<Do>().start())).unwrap().unwrap();
    cluster.advance(10 * SECOND);
    let keys = keys_on(&new, 0);
    for (key, first) in keys.iter().zip([Do::Sleep(2 * SECOND), Do::Pad(17 << 20), Do::Pad(256 << 20)]) {
        cluster.run(old.tell(*key, first)).unwrap();
        cluster.run(old.tell(*key, Append(7))).unwrap();
    }
    assert_eq!(cluster.run(async { problem(cluster.node(1), "shard_state_lost") }), None);
    assert!(matches!(&cluster.leave(0)[..], [loss] if loss.contains("more than the limit")));
    assert_eq!([0, 1, 2].map(|at| cluster.run(new.ask(keys[at], Do::List)).unwrap()), ["[7]", "[7]", "[]"]);
    assert!(cluster.run(new.ask(keys[2], Do::Missing)).unwrap().contains("Lost"));
    let text = cluster.run(async { problem(cluster.node(1), "shard_state_lost") }).unwrap();
    assert!(text.contains(&format!("shard {}:", new.shard_of(keys[2]))), "{text}");
}

#[test]
fn an_owner_whose_lease_has_lapsed_handles_nothing_and_delays_no_later_call() {
    let cluster = Cluster::new(3);
    let store = MemoryBackend::default();
    let [table, _, _] = start(&cluster, |table| table.leases(store.clone(), 10 * SECOND));
    let key = keys_on(&table, 1)[0];
    let sender = table.clone();
    cluster.run(table.tell(key, Do::Sleep(SECOND))).unwrap();
    let queued = cluster.spawn(0, async move { sender.ask_within(key, Append(2), 60 * SECOND).await });
    cluster.advance(SECOND / 2);
    cluster.pause(1);
    cluster.advance(15 * SECOND);
    assert_eq!(cluster.run(table.ask_within(key, Append(1), SECOND / 10)), Ok(1));
    cluster.resume(1);
    assert_eq!(cluster.run(queued).unwrap(), Ok(2));
}

#[test]
fn tells_that_do_not_fit_into_a_move_are_reported() {
    for (seconds, is_lost) in [(10, false), (20, true)] {
        let cluster = Cluster::new(2);
        let [table, _] = start(&cluster, |table| table);
        let key = keys_on(&table, 0)[0];
        (0..seconds).for_each(|_| cluster.run(table.tell(key, Do::Sleep(SECOND))).unwrap());
        cluster.run(table.drain()).unwrap();
        let text = cluster.run(async { problem(cluster.node(0), "shard_state_lost") });
        assert_eq!(text.is_some_and(|text| text.contains("unhandled tells")), is_lost);
    }
}

#[test]
fn invalid_settings_are_refused() {
    let cluster = Cluster::new(1);
    let open = || -> ShardingBuilder { builder(cluster.node(0)) };
    for (setting, table) in [
        ("max_queued", actors(open().max_queued(0, 1))),
        ("stuck_after", actors(open().stuck_after(SECOND))),
        ("threads", actors(open()).threads(0)),
        ("handle", actors(open()).handle::<Do>()),
    ] {
        let error = cluster.run(table.start()).unwrap_err().to_string();
        assert!(error.contains(setting), "{error}");
    }
    cluster.run(actors(open()).start()).unwrap();
}

/// The guide shows this test's service.
#[test]
fn actix_web_serves_asks_in_a_test_cluster() {
    async fn append(table: web::Data<Table>) -> String {
        format!("entries: {}", table.ask(7, Append(0)).await.unwrap())
    }

    let listening = Rc::new(RefCell::new(Vec::new()));
    let addresses = listening.clone();
    let cluster = Cluster::builder(3).service(move |node, host| {
        let mut listener = host.listen();
        listening.borrow_mut().push(host.address().to_owned());
        async move {
            let table = web::Data::new(actors(builder(&node)).start().await.unwrap());
            let app =
                map_config(App::new().app_data(table).route("/", web::get().to(append)), |()| AppConfig::default());
            let server = HttpService::build().h1(app).new_service(()).await.unwrap();
            loop {
                let (connection, peer) = listener.accept().await;
                actix::spawn(server.call((connection, Some(peer))));
            }
        }
    });
    let mut cluster = cluster.start();
    for (number, address) in addresses.take().iter().enumerate() {
        let mut response = String::new();
        cluster.run(async {
            let mut connection = cluster.host(2).connect(address).await.unwrap();
            connection.write_all(b"GET / HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n").await.unwrap();
            connection.read_to_string(&mut response).await.unwrap();
        });
        assert!(response.ends_with(&format!("entries: {}", number + 1)), "{response}");
        cluster.leave(number);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_reply_arrives_although_its_tls_connection_has_expired() {
        let files = MemberFiles::of(&Authority::new("ours"));
        let cluster = Cluster::builder(2).backend("central", MemoryBackend::default()).configure(move |_, config| {
            files.apply(config);
            config.memberlist.tls_server_name = "members".to_owned();
        });
        let cluster = cluster.start();
        let [table, _] = start(&cluster, |table| table);
        let key = keys_on(&table, 1)[0];
        cluster.run(table.ask_within(key, Do::Sleep(35 * 60 * SECOND), 3600 * SECOND)).unwrap();
    }

    #[test]
    fn scaling_and_restarts_keep_every_message_once_and_in_order() {
        for seed in seeds(0..4) {
            let store = MemoryBackend::default();
            let stopped = Rc::new(Cell::new(false));
            let cluster = Cluster::builder(4).seed(seed).service(move |node, host| {
                let table =
                    if seed % 2 == 0 { builder(&node) } else { builder(&node).leases(store.clone(), 10 * SECOND) };
                async move {
                    match host.number() {
                        0 => drop(table.start_router().await.unwrap()),
                        _ => drop(actors(table).threads(2).start().await.unwrap()),
                    }
                }
            });
            let mut cluster =
                if seed % 4 < 2 { cluster } else { cluster.backend("central", MemoryBackend::default()) }.start();
            cluster.advance(10 * SECOND);
            cluster.delay(&[0, 1, 4], &[2, 3, 5], SECOND / 1000 * (5 + seed as u32 % 40));
            let router = cluster.node(0).shard_tables().remove(0);
            let client = |key| {
                let router = router.clone();
                let stopped = stopped.clone();
                cluster.spawn(0, async move {
                    let mut sent = 0;
                    while !stopped.get() {
                        router.tell(key, Append(sent)).await.unwrap();
                        let count = router.ask(key, Append(sent + 1)).await.unwrap();
                        sent += 2;
                        assert_eq!(count as u64, sent, "seed {seed}: {:?}", router.ask(key, Do::Missing).await);
                        sleep(SECOND / 20).await;
                    }
                    assert!(sent > 100);
                    assert_eq!(router.ask(key, Do::List).await.unwrap(), format!("{:?}", Vec::from_iter(0..sent)));
                })
            };
            let clients: Vec<_> = keys(&router).into_iter().map(client).collect();
            let added = [cluster.add(), cluster.add()];
            cluster.advance(10 * SECOND);
            assert!(added.iter().any(|number| !keys_on(&router, *number).is_empty()));
            cluster.run(join_all(added.map(|number| cluster.node(number).leave())));
            added.into_iter().for_each(|number| cluster.kill(number));
            for number in 1..4 {
                assert_eq!(cluster.leave(number), [""; 0], "seed {seed}");
                cluster.restart(number);
                cluster.advance(SECOND / 2 * (seed as u32 % 7));
            }
            cluster.advance(10 * SECOND);
            stopped.set(true);
            assert!(cluster.run(join_all(clients)).iter().all(Result::is_ok), "seed {seed}");
        }
    }

    #[test]
    fn bad_messages_fail_at_once_and_other_calls_continue() {
        let cluster = Cluster::new(2);
        let [table, _] = start(&cluster, |table| table);
        for owner in [0, 1] {
            let keys = keys_on(&table, owner);
            let sender = table.clone();
            let key = keys[0];
            let neighbour = keys[1];
            let slow = cluster
                .spawn(0, async move { sender.ask_within(neighbour, Do::Sleep(90 * SECOND), 99 * SECOND).await });
            assert_eq!(failure(&cluster, table.ask(key, Foreign::<false>(1.into()))), (UnknownMessage, false, 0));
            assert_eq!(failure(&cluster, table.tell(key, Foreign::<true>("text".into()))), (Encoding, false, 0));
            assert_eq!(failure(&cluster, table.tell(key, Do::Repeat("x".repeat(1 << 20), 0))), (TooLarge, false, 0));
            assert_eq!(failure(&cluster, table.ask(key, Foreign::<true>(7.into()))), (BadReply, true, 0));
            assert_eq!(cluster.run(table.ask(keys_on(&table, 1 - owner)[2], Do::Relay(key))).unwrap(), "[7]");
            assert_eq!(cluster.run(table.ask(key, Do::Repeat("x".repeat(1_048_000), 1))).unwrap().len(), 1_048_000);
            assert_eq!(failure(&cluster, table.ask(key, Do::Panic)), (Interrupted, true, 0));
            assert!(cluster.run(table.ask(key, Do::Missing)).unwrap().contains("Lost"));
            assert_eq!(cluster.run(slow).unwrap().unwrap(), "[]");
        }
        assert_eq!(
            failure(&cluster, table.ask(keys_on(&table, 1)[0], Do::Repeat("x".into(), 1 << 20))),
            (BadReply, true, 0)
        );
    }
}

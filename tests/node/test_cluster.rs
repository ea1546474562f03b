//! Checks the faults, clocks and service network of `annulus::testing::Cluster`.

use std::cell::Cell;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use annulus::kv::{Counter, LwwMap};
use annulus::testing::{BEGIN, Cluster, Connection, Host, RING};
use annulus::{Config, Node, Operation, Severity};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn healthy(node: &Node) -> usize {
    node.ring(RING).unwrap().snapshot().healthy_count(Operation::Write)
}

/// Serves each connection in a `tokio::spawn` task, as axum does.
async fn echo(_: Node, host: Host) {
    let mut listener = host.listen();
    loop {
        let (mut reader, mut writer) = tokio::io::split(listener.accept().await.0);
        tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
    }
}

fn connect(cluster: &Cluster, from: usize, to: usize) -> Connection {
    cluster.run(cluster.host(from).connect(cluster.host(to).address())).unwrap()
}

/// Returns the virtual time that an echo takes, or `None` if there is none within five seconds.
fn round_trip(cluster: &Cluster, connection: &mut Connection) -> Option<Duration> {
    cluster.run(async {
        let start = Instant::now();
        let exchange = async {
            connection.write_u8(7).await.unwrap();
            assert_eq!(connection.read_u8().await.unwrap(), 7);
        };
        timeout(5 * SECOND, exchange).await.ok().map(|()| start.elapsed())
    })
}

#[test]
fn added_node_joins_with_the_settings_of_every_builder_call() {
    let mut cluster = Cluster::builder(2)
        .configure(|_, config| config.rings[0].num_tokens = 8)
        .configure(|_, config| config.rings[0].num_tokens += 1)
        .build_with(|_, builder| builder.feature_version(1, 10))
        .build_with(|_, builder| builder.feature_version(2, 20))
        .start();
    assert_eq!(cluster.add(), 2);
    cluster.complete();
    let ring = cluster.node(0).ring(RING).unwrap().snapshot();
    let added = ring.instance("node-2").unwrap();
    assert_eq!((added.tokens.len(), &added.versions), (9, &[(1, 10), (2, 20)].into()));
}

#[test]
fn paused_node_runs_no_tasks_and_recovers_when_resumed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let keep_tokens = move |number: usize, config: &mut annulus::Config| {
        config.rings[0].tokens_file_path = path.join(number.to_string()).display().to_string();
    };
    let mut cluster = Cluster::builder(3).configure(keep_tokens).start();
    let ticks = Rc::new(Cell::new(0));
    let counted = ticks.clone();
    cluster.spawn(2, async move {
        tokio::task::spawn_local(async move {
            loop {
                sleep(SECOND).await;
                counted.set(counted.get() + 1);
            }
        });
    });
    cluster.until("the task runs", || ticks.get() == 3);

    cluster.pause(2);
    cluster.advance(120 * SECOND);
    assert_eq!(ticks.get(), 3);
    assert_eq!(cluster.nodes().map(healthy).collect::<Vec<_>>(), [2, 2, 3], "the paused node has noticed nothing");

    cluster.resume(2);
    cluster.complete();
    cluster.until("the task runs again", || ticks.get() > 4);

    let _outlives_its_process = cluster.node(2).clone();
    cluster.pause(2);
    cluster.kill(2);
    assert_eq!(Rc::strong_count(&ticks), 1, "the task is dropped with its node");
    cluster.restart(2);
    cluster.complete();
}

#[test]
fn service_connections_follow_delays_partitions_pauses_and_kills() {
    let mut cluster = Cluster::builder(3).service(echo).start();
    let mut to_one = connect(&cluster, 0, 1);
    let mut to_two = connect(&cluster, 0, 2);
    cluster.delay(&[0], &[1], Duration::from_millis(40));
    assert_eq!(round_trip(&cluster, &mut to_one), Some(Duration::from_millis(80)));
    assert_eq!(round_trip(&cluster, &mut to_two), Some(Duration::ZERO));

    // More than the stream buffers, so that delayed chunks queue up behind each other.
    let sent: Vec<u8> = (0..200_000_u32).map(|index| (index % 251) as u8).collect();
    let (mut reader, mut writer) = tokio::io::split(connect(&cluster, 0, 1));
    let mut received = Vec::new();
    let send = async {
        writer.write_all(&sent).await?;
        writer.shutdown().await
    };
    cluster.run(async { tokio::try_join!(send, reader.read_to_end(&mut received)) }).unwrap();
    assert!(received == sent);
    cluster.delay(&[0], &[1], Duration::ZERO);

    cluster.cut(&[0], &[1]);
    assert_eq!(round_trip(&cluster, &mut to_one), None);
    cluster.heal();
    assert_eq!(round_trip(&cluster, &mut to_one), Some(Duration::ZERO));

    cluster.pause(2);
    assert_eq!(round_trip(&cluster, &mut to_two), None);
    cluster.resume(2);
    assert_eq!(cluster.run(to_two.read_u8()).unwrap(), 7, "data sent during the pause is processed afterwards");

    let address = cluster.host(2).address().to_owned();
    cluster.kill(2);
    assert_eq!(cluster.run(to_two.read_u8()).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(cluster.run(cluster.host(0).connect(&address)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    cluster.restart(2);
    cluster.complete();
    assert_eq!(round_trip(&cluster, &mut connect(&cluster, 0, 2)), Some(Duration::ZERO));
}

#[test]
fn delay_slows_gossip_down() {
    let cluster = Cluster::builder(2).build_with(|_, builder| builder.values::<Counter>("hits/")).start();
    cluster.delay(&[0], &[1], Duration::from_millis(900));
    increment(&cluster, 0, 1);
    let start = cluster.elapsed();
    cluster.until("the change arrives", || hits(&cluster, 1) == 1);
    assert!(cluster.elapsed() - start >= Duration::from_millis(900));
}

#[test]
#[should_panic(expected = "the service failed")]
fn panic_in_a_service_fails_the_test() {
    drop(Cluster::builder(2).service(|_, _| async { panic!("the service failed") }).start());
}

#[test]
fn nodes_report_virtual_time_outside_run() {
    let cluster = Cluster::new(1);
    let node = cluster.node(0);
    cluster.advance(600 * SECOND);
    node.raise_problem("disk_full", "", Severity::NotReady, "The disk is full.");
    cluster.advance(60 * SECOND);
    cluster.skew(0, 5_000);
    assert_eq!(node.now().unix, Duration::from_secs(BEGIN + 5) + cluster.elapsed());
    assert_eq!(node.uptime(), cluster.elapsed());
    let observe = || format!("{:?} {:?}", node.problems(), node.ready());
    assert!(observe().contains("disk_full"));
    assert_eq!(observe(), cluster.run(async { observe() }));
    let waited = node.ring(RING).unwrap().wait_for_instances_blocking(2, Duration::from_millis(1));
    assert!(waited.is_err(), "a blocking wait times out although virtual time stands still");
}

#[test]
fn entry_removed_during_a_partition_stays_removed() {
    let cluster = Cluster::builder(3).build_with(|_, builder| builder.values::<LwwMap<u32>>("limits/")).start();
    let change = |edit: &(dyn Fn(&mut LwwMap<u32>) + Sync)| {
        let limits = cluster.node(0).kv::<LwwMap<u32>>("limits/");
        let edit = |map: &mut LwwMap<u32>| {
            edit(map);
            Ok::<_, Infallible>(())
        };
        cluster.run(limits.update("all", edit)).unwrap();
    };
    let has_entry = |node: &Node| {
        let map = cluster.run(node.kv::<LwwMap<u32>>("limits/").get("all")).unwrap();
        map.is_some_and(|map| map.get("burst").is_some())
    };
    let writer = cluster.node(0);
    change(&|map| {
        map.insert(writer.now(), "burst", 1);
    });
    cluster.until("all nodes have the entry", || cluster.nodes().all(has_entry));

    cluster.cut(&[0, 1], &[2]);
    change(&|map| {
        map.remove(writer.now(), "burst");
    });
    cluster.advance(60 * SECOND);
    cluster.heal();
    cluster.complete();
    cluster.advance(120 * SECOND);
    assert!(!cluster.nodes().any(has_entry));
}

fn increment(cluster: &Cluster, number: usize, amount: u64) {
    let node = cluster.node(number);
    let change = |counter: &mut Counter| {
        counter.increment(node.writer(), amount);
        Ok::<_, Infallible>(())
    };
    cluster.run(node.kv::<Counter>("hits/").update("all", change)).unwrap();
}

fn hits(cluster: &Cluster, number: usize) -> i128 {
    cluster.run(cluster.node(number).kv::<Counter>("hits/").get("all")).unwrap().unwrap_or_default().value()
}

#[test]
fn counter_keeps_increments_of_a_node_that_restarts_without_its_seeds() {
    let builder = Cluster::builder(3)
        .configure(|_, config| config.memberlist.ready_without_seeds = annulus::config::ReadyWithoutSeeds::Always);
    let mut cluster = builder.build_with(|_, builder| builder.values::<Counter>("hits/")).start();
    increment(&cluster, 2, 10);
    cluster.until("the increment has spread", || hits(&cluster, 0) == 10);

    cluster.kill(2);
    cluster.cut(&[0, 1], &[2]);
    cluster.restart(2);
    increment(&cluster, 2, 3);
    assert_eq!(hits(&cluster, 2), 3);

    cluster.heal();
    cluster.until("every node has both increments", || (0..3).all(|number| hits(&cluster, number) == 13));
}

#[test]
fn a_one_way_cut_passes_packets_the_other_way_and_stalls_connections() {
    let cluster = Cluster::builder(2).service(echo).build_with(|_, node| node.values::<Counter>("hits/")).start();
    let mut connection = connect(&cluster, 1, 0);
    cluster.advance(5 * SECOND);
    cluster.cut_one_way(&[0], &[1]);
    for node in cluster.nodes() {
        let count = |counter: &mut Counter| {
            counter.increment(node.writer(), 1);
            Ok::<_, Infallible>(())
        };
        cluster.run(node.kv::<Counter>("hits/").update(node.id(), count)).unwrap();
    }
    cluster.advance(SECOND);
    let has = |number, key| cluster.run(cluster.node(number).kv::<Counter>("hits/").get(key)).unwrap().is_some();
    assert!(has(0, "node-1") && !has(1, "node-0"));
    assert_eq!(round_trip(&cluster, &mut connection), None);

    cluster.heal();
    assert!(round_trip(&cluster, &mut connection).is_some());
}

#[test]
fn a_node_joins_after_the_first_three_have_left_together() {
    let mut cluster = Cluster::new(4);
    (0..3).for_each(|number| cluster.begin_leave(number));
    cluster.until("all three are leaving", || (0..3).all(|number| cluster.node(number).is_leaving()));
    for number in 0..3 {
        assert_eq!(cluster.leave(number), [""; 0]);
    }
    let added = cluster.add();
    cluster.complete();
    assert_eq!(healthy(cluster.node(added)), 2);
}

#[test]
fn a_kill_interrupts_a_leave() {
    let slow_leave = |_, config: &mut Config| config.rings[0].final_sleep = 30 * SECOND;
    let mut cluster = Cluster::builder(3).configure(slow_leave).start();
    cluster.begin_leave(2);
    cluster.until("the node is leaving", || cluster.node(2).is_leaving());
    cluster.advance(SECOND);

    cluster.kill(2);
    cluster.advance(40 * SECOND);
    assert_eq!(
        cluster.node(0).ring(RING).unwrap().snapshot().instances().len(),
        3,
        "a crash leaves the instance behind"
    );
}

#[test]
fn any_node_can_be_the_only_seed() {
    let seeds = vec![Cluster::gossip_address(3).to_string()];
    let cluster =
        Cluster::builder(4).configure(move |_, config| config.memberlist.join_members.clone_from(&seeds)).start();
    assert_eq!(healthy(cluster.node(0)), 4);
}

//! The deadlines of asks, and their metrics.

use std::time::Duration;

use annulus::sharding::MessageErrorKind::*;
use annulus::testing::{Cluster, MemoryBackend};

use super::replica::{AskId as _, Do, Fleet, Push, SECOND, builder, failure, instance, metric};

#[test]
fn an_ask_can_have_a_shorter_or_a_longer_deadline_than_the_default() {
    let (cluster, fleet) = Fleet::start(Cluster::builder(2));
    let actors = fleet.handle(0);
    for to in ["node-0", "node-1"].map(instance) {
        let slow = || Do::PushAndSleep(1, 15 * SECOND);
        assert_eq!(failure(&cluster, actors.ask(&to, slow())), (Timeout, 10));
        assert_eq!(failure(&cluster, actors.ask_within(&to, slow(), 2 * SECOND)), (Timeout, 2));
        for timeout in [16 * SECOND, Duration::MAX] {
            cluster.run(actors.ask_within(&to, slow(), timeout)).unwrap();
        }
    }
}

#[test]
fn an_ask_that_was_not_sent_by_its_deadline_is_never_handled() {
    let (cluster, fleet) = Fleet::start(Cluster::builder(2).backend("central", MemoryBackend::default()));
    let ask = |number, timeout| fleet.handle(0).ask_within(&instance("node-1"), Push(vec![number]), timeout);
    cluster.pause(1);
    let patient = cluster.spawn(0, ask(1, 4 * SECOND));
    assert_eq!(failure(&cluster, ask(2, SECOND)), (Unavailable, 1));
    cluster.resume(1);
    cluster.run(patient).unwrap().unwrap();
    cluster.advance(SECOND);
    assert_eq!(fleet.handled(1), [1]);
}

#[test]
fn metrics_count_the_asks_of_all_handles_with_their_failures_and_durations() {
    let cluster = Cluster::builder(3).configure(|number, config| config.rings[0].join = number != 2);
    let (cluster, fleet) = Fleet::start(cluster);
    let read = |number, name, label| metric(&cluster, number, name, label);
    assert_eq!(read(2, "ask_duration_seconds_count", ""), Some(0.0));

    cluster.run(fleet.ask(2, 1, Do::List)).unwrap();
    cluster.run(fleet.ask(1, 1, Do::List)).unwrap();
    let gateway = cluster.run(async { builder(cluster.node(2)).start_gateway() }).unwrap();
    cluster.run(gateway.ask_id("node-9", Do::List)).unwrap_err();
    cluster.run(gateway.ask_within(&instance("node-1"), Do::PushAndSleep(1, 5 * SECOND), 2 * SECOND)).unwrap_err();
    drop(gateway);

    assert_eq!(read(2, "ask_duration_seconds_count", ""), Some(3.0));
    assert_eq!(read(2, "ask_duration_seconds_bucket", "le=\"0.25\""), Some(2.0));
    assert_eq!(read(2, "message_errors_total", ""), Some(2.0));
    for kind in ["kind=\"timeout\"", "kind=\"unavailable\""] {
        assert_eq!(read(2, "message_errors_total", kind), Some(1.0));
    }
    assert_eq!(read(1, "ask_duration_seconds_count", ""), Some(1.0), "a local ask counts too");
    assert_eq!([0, 1, 2].map(|number| read(number, "messages_total", "")), [Some(0.0), Some(3.0), None]);

    assert_eq!(read(1, "mailbox_messages", ""), Some(1.0));
    assert!(read(1, "mailbox_bytes", "").unwrap() > 0.0);
    cluster.advance(5 * SECOND);
    assert_eq!(["mailbox_messages", "mailbox_bytes"].map(|name| read(1, name, "")), [Some(0.0); 2]);
}

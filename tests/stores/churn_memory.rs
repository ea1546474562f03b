//! A fleet does not grow with the number of members that have come and gone.

#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::JSON_PREFIX;
use annulus::kv::Value;
use annulus::testing::{Cluster, RING};
use annulus_core::test_support::seeds::repetitions;
use annulus_testkit::checks::json_map::Map;
use annulus_testkit::faults::device::SimulatedDevice;
use annulus_testkit::metric_value;

const STEADY_NODES: usize = 3;

/// The visitors that run at once. One of them is killed, and the others leave.
const VISITORS: usize = 5;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Costs {
    /// The memory of the steady nodes.
    bytes_kept: f64,
    /// What they send in ten idle minutes.
    bytes_sent: f64,
}

fn bytes_sent(cluster: &Cluster) -> f64 {
    let in_packets = |node: &annulus::Node| metric_value(&node.metrics(), "memberlist_udp_sent_bytes_total");
    cluster.run(async { cluster.nodes().map(in_packets).sum::<f64>() }) + cluster.stream_bytes() as f64
}

fn costs_after(visitors: usize) -> Costs {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_owned();
    let starts = Rc::new(Cell::new(0));
    let builder = Cluster::builder(STEADY_NODES + VISITORS).configure(move |_, config| {
        config.node.id = format!("pod-{:05}", starts.replace(starts.get() + 1));
        config.node.data_dir = root.join(&config.node.id).display().to_string();
        config.rings[0].num_tokens = 4;
        config.memberlist.durable = true;
        config.memberlist.removal_window = 10 * MINUTE;
    });

    let mut cluster = None;
    let counted = allocation_counter::measure(|| {
        let cluster = cluster.insert(builder.devices(|_| SimulatedDevice::new(0)).start());
        for batch in 1..=visitors / VISITORS {
            visit(cluster, batch < visitors / VISITORS);
        }
        cluster.advance(30 * MINUTE);
    });
    let cluster = cluster.unwrap();
    let before = bytes_sent(&cluster);
    cluster.advance(10 * MINUTE);
    Costs { bytes_kept: counted.bytes_current as f64, bytes_sent: bytes_sent(&cluster) - before }
}

/// Lets the running visitors change a key, and ends them.
fn visit(cluster: &mut Cluster, starts_next: bool) {
    let slots = STEADY_NODES..STEADY_NODES + VISITORS;
    let data_dirs = Vec::from_iter(slots.clone().map(|slot| cluster.node(slot).config().node.data_dir.clone()));
    for slot in slots.clone() {
        let node = cluster.node(slot);
        let mut map = Map::new();
        map.insert(node.now(), "v", node.id().into());
        cluster.run(node.store().join(&format!("{JSON_PREFIX}kept"), Value::new(map))).unwrap();
        cluster.run(node.store().delete(&format!("{JSON_PREFIX}deleted"))).unwrap();
    }
    cluster.advance(Duration::from_secs(2));

    let killed = cluster.node(slots.start).id().to_owned();
    slots.clone().skip(1).for_each(|slot| assert_eq!(cluster.leave(slot), [""; 0]));
    cluster.kill(slots.start);
    let is_gone = || cluster.node(0).members().list.iter().filter(|member| member.is_live()).count() == STEADY_NODES;
    cluster.until("the visitor is declared dead", is_gone);
    cluster.run(cluster.node(0).ring(RING).unwrap().forget(&killed)).unwrap();
    data_dirs.into_iter().for_each(|path| std::fs::remove_dir_all(path).unwrap());
    if starts_next {
        slots.for_each(|slot| cluster.restart(slot));
    }
}

#[test]
#[ignore = "part of the soak `scaling`"]
fn ten_times_the_visitors_leave_no_more_memory_or_traffic() {
    let few = costs_after(300);
    let many = costs_after(repetitions(600, 3000) as usize);
    println!("SOAK scaling: after 300 visitors {few:?}, and after many {many:?}");
    assert!(many.bytes_kept < 1.1 * few.bytes_kept && many.bytes_sent < 1.1 * few.bytes_sent);
}

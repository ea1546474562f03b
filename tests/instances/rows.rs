//! The links that carry the requests of replicated rows: their limits, and how they find a member's disk.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use annulus::rows::{Replicated, Row as _, RowsError};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::rows::{DiskState, MemoryDisk, TestRow};

use super::replica::{ACTOR, SECOND, metric, reports};

const GATEWAY: usize = 3;
const TENANT: &str = "shop";

/// Three members and a gateway, whose ring does not depend on the links between them.
struct Members {
    cluster: Cluster,
    gateway: Replicated<TestRow>,
    disks: [MemoryDisk; 3],
    /// Whether a member that starts now declares an actor that never starts, and so does not register.
    withholds_entry: Rc<Cell<bool>>,
}

impl Members {
    fn start() -> Self {
        let disks: [MemoryDisk; 3] = Default::default();
        let withholds_entry = Rc::new(Cell::new(false));
        let gateway = Rc::new(OnceCell::new());

        let cluster = Cluster::builder(4).backend("central", MemoryBackend::default());
        let cluster = cluster.configure(|number, config| config.rings[0].join = number != GATEWAY);
        let withholds = withholds_entry.clone();
        let cluster = cluster.build_with(move |number, node| match number {
            GATEWAY => node,
            _ if withholds.get() => node.replicated_rows(RING, ACTOR).instance_actor(RING, "absent"),
            _ => node.replicated_rows(RING, ACTOR),
        });
        let stores = disks.clone();
        let started = gateway.clone();
        let cluster = cluster.service(move |node, host| {
            let builder = Replicated::<TestRow>::builder(&node.ring(RING).unwrap(), ACTOR);
            let disk = stores.get(host.number()).cloned();
            let started = started.clone();
            async move {
                match disk {
                    Some(disk) => drop(builder.start(disk).await.unwrap()),
                    None => started.set(builder.start_gateway().unwrap()).unwrap(),
                }
            }
        });
        let cluster = cluster.start();

        let members = Self { cluster, gateway: gateway.get().unwrap().clone(), disks, withholds_entry };
        members.cluster.run(members.gateway.with_timeout(60 * SECOND).tenant(TENANT).put(&TestRow::many(1))).unwrap();
        members.cluster.until("all copies", || members.disks.iter().all(|disk| disk.row_count() == 1));
        members
    }

    /// Writes a row within a second, which is too short to detect a silent connection.
    fn put(&self, row: TestRow) -> Result<(), RowsError> {
        self.cluster.run(self.gateway.with_timeout(SECOND).tenant(TENANT).put(&[row]))
    }

    /// Returns the address of node 1 in the gateway's ring.
    fn listed_address(&self) -> Option<String> {
        let desc = self.cluster.node(GATEWAY).ring(RING).unwrap().desc();
        desc.instances.get("node-1").filter(|entry| !entry.state.is_left()).map(|entry| entry.addr.to_string())
    }
}

#[test]
fn requests_and_responses_of_rows_may_exceed_the_limit_of_other_messages() {
    let Members { cluster, gateway, disks, .. } = Members::start();
    // Only merges can make a row this large.
    let large = TestRow::new("large", 1).padded(2 << 20);
    disks[0].insert(TENANT, [large.clone()]);
    cluster.cut(&[GATEWAY], &[2]);

    let read = cluster.run(gateway.tenant(TENANT).get(large.key())).unwrap();
    assert!(read.is_some_and(|row| row == large));
    // This row fits into 1 MiB, but its request does not.
    cluster.run(gateway.tenant(TENANT).put(&[TestRow::new("edge", 1).padded((1 << 20) - 40)])).unwrap();
    assert!(metric(&cluster, GATEWAY, "ask_duration_seconds_count", "").unwrap() > 0.0);
}

#[test]
fn a_member_is_reached_although_the_ring_lacks_it() {
    let mut members = Members::start();
    members.cluster.kill(1);
    members.cluster.run(members.cluster.node(0).ring(RING).unwrap().forget("node-1")).unwrap();
    members.cluster.until("the entry's removal", || members.listed_address().is_none());
    members.cluster.cut(&[GATEWAY], &[2]);
    members.put(TestRow::new("a", 1)).unwrap_err();

    members.withholds_entry.set(true);
    members.cluster.restart(1);
    members.put(TestRow::new("a", 2)).unwrap();
    assert_eq!(members.listed_address(), None);
}

#[test]
fn a_new_address_takes_effect_at_once_although_the_old_one_is_silent() {
    let mut members = Members::start();
    let old = members.listed_address();
    members.cluster.cut(&[GATEWAY], &[1, 2]);
    members.put(TestRow::new("a", 1)).unwrap_err();

    members.cluster.kill(1);
    members.cluster.relocate(1);
    members.cluster.restart(1);
    members.cluster.until("the new address", || members.listed_address() != old);
    members.put(TestRow::new("a", 2)).unwrap();
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_hanging_store_holds_a_bounded_number_of_bytes_and_its_instance_still_takes_probes() {
        const MIB: f64 = (1 << 20) as f64;
        let members = Members::start();
        let read = |number, name, label| metric(&members.cluster, number, name, label).unwrap();
        assert_eq!(read(GATEWAY, "message_errors_total", "kind=\"full\""), 0.0);
        members.disks[2].set_state(DiskState::Hanging);
        for version in 0..75 {
            members.put(TestRow::new("large", version).padded(1_000_000)).unwrap();
            // In virtual time, all would otherwise leave at once, and exceed the limit of the connection first.
            members.cluster.advance(SECOND / 50);
        }
        members.cluster.advance(SECOND);
        assert!(read(GATEWAY, "message_errors_total", "kind=\"full\"") > 0.0);
        assert!((64.0 * MIB..66.0 * MIB).contains(&read(2, "mailbox_bytes", "")));

        let handled = read(2, "messages_total", "");
        members.cluster.run(members.gateway.status());
        assert!(read(2, "messages_total", "") > handled);
    }

    #[test]
    fn an_unreachable_member_is_no_problem_of_its_actor() {
        let members = Members::start();
        members.cluster.cut(&[GATEWAY], &[2]);
        members.cluster.advance(200 * SECOND);
        assert!(metric(&members.cluster, GATEWAY, "message_errors_total", "kind=\"unavailable\"").unwrap() > 0.0);
        assert_eq!(reports(&members.cluster, GATEWAY), [""; 0]);
    }
}

//! A ring in the old store has no tombstones while a member runs another program, in virtual time.

use std::time::Duration;

use annulus::config::{Config, StoreName};
use annulus::kv::{Codec as _, StoreKind};
use annulus::ring::Desc;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_core::ring::RingCodec;
use annulus_testkit::cluster::fleet::RING_KEY;

/// The member whose metadata does not identify it as Annulus.
const FOREIGN: usize = 3;

fn choose_tombstones(config: &mut Config) {
    let mut chosen = Config::builder("any").store(StoreKind::InMemory).keep_tombstones(true).build().unwrap();
    chosen.node = config.node.clone();
    chosen.memberlist = config.memberlist.clone();
    chosen.rings = config.rings.clone();
    *config = chosen;
}

#[test]
fn tombstones_are_off_beside_another_program_unless_they_were_chosen() {
    for is_chosen in [false, true] {
        let old = MemoryBackend::default();
        let builder = Cluster::builder(3).backend("old", old.clone()).configure(move |number, config| {
            if is_chosen {
                choose_tombstones(config);
            }
            config.kv.set_multi("old".parse::<StoreName>().unwrap(), "memberlist".parse::<StoreName>().unwrap());
            if number == FOREIGN {
                config.rings[0].join = false;
                config.memberlist.compact_gossip = false;
                config.memberlist.own_types_to_all = true;
            }
        });
        let mut cluster = builder.start();
        let has_tombstone = |cluster: &Cluster, id: &str| {
            let stored = cluster.run(old.get(RING_KEY, Consistency::Linearizable)).unwrap().unwrap();
            let ring = RingCodec.decode(&stored.value).unwrap();
            ring.downcast_ref::<Desc>().unwrap().instances.get(id).is_some_and(|entry| entry.state.is_left())
        };
        let forget = |cluster: &mut Cluster, number: usize| {
            cluster.kill(number);
            let ring = cluster.node(0).ring(RING).unwrap();
            assert!(cluster.run(ring.forget(&format!("node-{number}"))).unwrap());
        };
        forget(&mut cluster, 2);
        assert!(has_tombstone(&cluster, "node-2"));

        // The next heartbeat also removes the tombstone that is already stored.
        assert_eq!(cluster.add(), FOREIGN);
        cluster.advance(Duration::from_secs(40));
        assert_eq!(has_tombstone(&cluster, "node-2"), is_chosen);

        cluster.leave(FOREIGN);
        cluster.advance(Duration::from_secs(10));
        forget(&mut cluster, 1);
        assert!(has_tombstone(&cluster, "node-1"));
    }
}

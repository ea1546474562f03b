//! Moves of leases between stores, changes of the store without a move, and lost stores, in virtual time.

use std::cell::Cell;
use std::rc::Rc;

use annulus::config::StoreName;
use annulus::sharding::{LeaseStore, OwnedShard, ShardState, Sharding, ShardingBuilder};
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{Config, Node};

use super::counters::{SECOND, SHARDS, Service};

const ALL: [usize; 3] = [0, 1, 2];

/// Three nodes that know the stores `old`, `new` and `ring`.
struct Fleet {
    cluster: Cluster,
    service: Service,
    old: MemoryBackend,
    new: MemoryBackend,
    /// `kv.lease_stores` and `kv.lease_epoch_base` of the next node that starts.
    settings: Rc<Cell<(&'static str, u32)>>,
}

fn leased(builder: ShardingBuilder) -> ShardingBuilder {
    builder.leases(LeaseStore::node(), SECOND * 10)
}

fn name(store: &str) -> StoreName {
    store.parse().unwrap()
}

impl Fleet {
    fn start(lease_stores: &'static str, customise: impl Fn(&mut Config) + 'static) -> Self {
        let stores = <[MemoryBackend; 3]>::default();
        let settings = Rc::new(Cell::new((lease_stores, 0)));
        let [old, new, _] = stores.clone();
        let shared = settings.clone();
        let builder = Cluster::builder(3).configure(move |_, config| {
            config.kv.lease_stores = shared.get().0.split_whitespace().map(str::to_owned).collect();
            config.kv.lease_epoch_base = shared.get().1;
            customise(config);
        });
        let builder = builder.build_with(move |_, node| {
            let [old, new, ring] = stores.clone();
            node.backend("old", old).backend("new", new).backend("ring", ring)
        });
        let cluster = builder.start();
        let service = Service::default();
        (0..3).for_each(|number| service.join(&cluster, number, leased));
        service.settle(&cluster, &ALL);
        Self { cluster, service, old, new, settings }
    }

    fn redeploy(&mut self, number: usize, lease_stores: &'static str) {
        let Self { cluster, service, settings, .. } = self;
        settings.set((lease_stores, 0));
        cluster.run(service.table(number).drain()).unwrap();
        cluster.advance(SECOND * 2);
        service.tables.lock().remove(&number);
        cluster.advance(SECOND);
        assert_eq!(cluster.leave(number), Vec::<String>::new());
        cluster.restart(number);
        service.join(cluster, number, leased);
        service.settle(cluster, &ALL);
    }

    /// Starts a node whose table must never run a shard. Its application ignores an error from `start`.
    fn start_refused(&mut self, number: usize) {
        self.cluster.restart(number);
        let builder = leased(Sharding::builder(&self.cluster.node(number).ring(RING).unwrap(), "counters", SHARDS));
        self.cluster.spawn(number, builder.start(|shard: OwnedShard| async move { drop(shard.stopping().await) }));
        self.assert_refused(number);
    }

    fn assert_refused(&self, number: usize) {
        self.cluster.advance(SECOND * 40);
        let node = self.cluster.node(number);
        let readiness = self.cluster.run(async { format!("{:?}", node.ready()) });
        assert!(readiness.contains("lease_store_refused"), "{readiness}");
        assert_eq!(node.shard_tables()[0].status().counters.started, 0);
    }

    fn is_ready(&self, node: &Node) -> bool {
        self.cluster.run(async { node.ready().is_ok() })
    }

    fn keys(&self, store: &MemoryBackend) -> Vec<String> {
        let keys = self.cluster.run(store.list("collectors/ring-leases/", Consistency::Linearizable)).unwrap();
        keys.into_iter().map(|(key, _)| key).collect()
    }

    fn epochs(&self) -> Vec<u64> {
        self.service.table(0).status().shards.iter().map(|shard| shard.epoch).collect()
    }
}

#[test]
fn under_multi_a_move_can_be_cancelled_and_outlives_the_node_that_began_it() {
    let mut fleet = Fleet::start("", |config| config.kv.set_multi(name("old"), name("new")));
    let begin = |fleet: &Fleet| {
        let table = fleet.service.table(1);
        fleet.cluster.pause(2);
        let moving = fleet.cluster.spawn(1, async move { table.move_leases("new").await });
        fleet.cluster.advance(SECOND * 2);
        moving
    };
    let moving = begin(&fleet);
    let table = fleet.service.table(0);
    assert!(table.status().lease_stores.unwrap().progress("new").contains("node-2 has no session in new"));
    fleet.cluster.run(table.cancel_lease_move()).unwrap();
    fleet.cluster.resume(2);
    assert_eq!(fleet.cluster.run(moving).unwrap().unwrap_err().to_string(), "the move was cancelled");

    drop(begin(&fleet));
    fleet.cluster.kill(1);
    fleet.cluster.resume(2);
    fleet.cluster.advance(SECOND * 25);
    assert!(table.status().lease_stores.unwrap().has_moved_to("new") && fleet.service.has_settled(&[0, 2]));
    fleet.cluster.run(async { fleet.service.check_history() }).unwrap();
}

#[test]
fn the_data_directory_reveals_a_changed_store_after_a_full_stop_in_gossip() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display().to_string();
    let mut fleet = Fleet::start("old", move |config| config.node.data_dir = format!("{root}/{}", config.node.id));
    fleet.cluster.advance(SECOND * 2);
    (0..3).for_each(|number| fleet.cluster.kill(number));
    fleet.settings.set(("new", 0));
    fleet.start_refused(0);
}

#[test]
fn unusable_lists_of_lease_stores_are_refused() {
    for (stores, reason) in [
        ("a b c", "two different"),
        ("a a", "two different"),
        ("Consul", "invalid store name"),
        ("memberlist", "cannot hold leases"),
        ("multi", "cannot hold leases"),
        ("etcd", "kv.etcd.endpoints"),
    ] {
        let names = stores.split(' ').map(str::to_owned).collect();
        let error = Config::builder("a").with(|config| config.kv.lease_stores = names).build().unwrap_err();
        assert!(error.to_string().contains(reason), "{stores}: {error}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn leases_move_under_load_and_the_old_store_is_switched_off() {
        let mut fleet = Fleet::start("old", |_| {});
        fleet.cluster.run(async { drop(tokio::spawn(fleet.service.clone().send_requests())) });
        (0..2).for_each(|number| fleet.redeploy(number, "old new"));
        let table = fleet.service.table(0);
        let error = fleet.cluster.run(table.move_leases("new")).unwrap_err().to_string();
        assert!(error.starts_with("node-2 has no lease store new, only old."), "{error}");
        fleet.redeploy(2, "old new");

        fleet.new.set_available(false);
        assert!(fleet.cluster.run(table.check_lease_move("new")).unwrap_err().to_string().contains("table in new"));
        fleet.new.set_available(true);
        fleet.cluster.run(table.check_lease_move("new")).unwrap();
        assert_eq!(fleet.keys(&fleet.new), Vec::<String>::new());

        let epochs = fleet.epochs();
        for (number, to) in [(0, "new"), (1, "old"), (2, "new"), (0, "new")] {
            fleet.cluster.run(fleet.service.table(number).move_leases(to)).unwrap();
        }
        assert_eq!(fleet.keys(&fleet.old).iter().filter(|key| key.contains("sessions")).count(), 0);
        fleet.old.set_available(false);
        fleet.cluster.advance(SECOND * 15);
        assert_eq!((fleet.epochs(), table.status().problem), (epochs, None));
        fleet.redeploy(0, "old new");
        (0..3).for_each(|number| fleet.redeploy(number, "new"));
        fleet.cluster.run(fleet.service.finish());
    }

    #[test]
    fn a_node_with_an_empty_or_copied_store_stays_unready_even_without_its_peers() {
        for copied in [false, true] {
            let mut fleet = Fleet::start("old", |_| {});
            fleet.cluster.leave(2);
            for key in fleet.keys(&fleet.old).iter().filter(|_| copied) {
                let found = fleet.cluster.run(fleet.old.get(key, Consistency::Linearizable)).unwrap().unwrap();
                fleet.cluster.run(fleet.new.write(key, found.value, None)).unwrap();
            }
            assert_eq!(fleet.keys(&fleet.new).len(), if copied { 3 } else { 0 });
            fleet.settings.set(("new", 0));
            fleet.start_refused(2);
            assert!(fleet.service.has_settled(&[0, 1]) && fleet.is_ready(fleet.cluster.node(0)));
            (0..2).for_each(|number| fleet.cluster.kill(number));
            fleet.assert_refused(2);
        }
    }

    #[test]
    fn an_outage_leaves_nodes_ready_and_a_lost_store_needs_a_new_epoch_base() {
        let mut fleet = Fleet::start("old", |config| config.kv.set_store(name("ring")));
        fleet.old.set_available(false);
        fleet.cluster.kill(2);
        fleet.cluster.restart(2);
        fleet.service.join(&fleet.cluster, 2, leased);
        fleet.cluster.advance(SECOND * 60);
        assert!(fleet.cluster.nodes().all(|node| fleet.is_ready(node)));

        fleet.settings.set(("new", 0));
        (0..3).for_each(|number| fleet.cluster.kill(number));
        for number in [0, 1, 2, 0] {
            fleet.start_refused(number);
            fleet.cluster.kill(number);
        }
        fleet.settings.set(("new", 1000));
        for number in ALL {
            fleet.cluster.restart(number);
            fleet.service.join(&fleet.cluster, number, leased);
        }
        fleet.service.settle(&fleet.cluster, &ALL);
        assert!(fleet.epochs().iter().all(|epoch| *epoch > 1000));
    }

    #[test]
    fn during_an_outage_no_node_shows_an_owner_even_if_the_claims_share_the_store() {
        let rings: [fn(&mut Config); 2] = [|_| {}, |config| config.kv.set_store(name("old"))];
        for ring in rings {
            let fleet = Fleet::start("old", ring);
            fleet.old.set_available(false);
            fleet.cluster.advance(SECOND * 15);
            assert_eq!(ALL.map(|number| fleet.service.table(number).status().count(ShardState::Running)), [0; 3]);
            fleet.old.set_available(true);
            fleet.service.settle(&fleet.cluster, &ALL);
        }
    }
}

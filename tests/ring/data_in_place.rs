//! Tests a service with tenants and zones whose data stays on the instances that it was written to.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use annulus::ring::{InstanceState, Operation, RingInstance, Shard};
use annulus::testing::{Cluster, RING};
use annulus::{RingHandle, key_hash};

const LOOKBACK: Duration = Duration::from_secs(120);

struct Service {
    cluster: Cluster,
    /// The tenants that have written to each instance.
    disks: BTreeMap<String, BTreeSet<String>>,
}

impl Service {
    /// Starts one instance in each of three zones.
    fn start() -> Self {
        let builder = Cluster::builder(3).configure(|number, config| {
            config.node.zone = format!("zone-{}", number % 3);
            config.rings[0].replication_factor = 3;
            config.rings[0].zone_awareness_enabled = true;
            config.rings[0].num_tokens = 8;
            config.rings[0].unregister_on_shutdown = false;
        });
        let cluster = builder.build_with(|_, node| node.shard_sizes(|_, _| 3)).start();
        Self { cluster, disks: BTreeMap::new() }
    }

    fn ring(&self) -> RingHandle {
        self.cluster.node(0).ring(RING).unwrap()
    }

    fn write(&mut self, tenant: &str) {
        let shard = self.ring().tenant_shard(tenant);
        let store = |instance: &RingInstance, _: &[usize]| {
            assert_eq!(instance.state, InstanceState::Active);
            self.disks.entry(instance.id.to_string()).or_default().insert(tenant.to_owned());
            ready(std::io::Result::Ok(()))
        };
        let batch = shard.batch(Operation::WriteNoExtend, &[key_hash(tenant)], store);
        let (written, _rest) = self.cluster.run(batch);
        written.unwrap();
    }

    /// Returns whether a quorum of the shard has the tenant's write.
    fn finds(&self, shard: &Shard, tenant: &str) -> bool {
        let read = |instance: &RingInstance| {
            let has_tenant = self.disks.get(&*instance.id).is_some_and(|disk| disk.contains(tenant));
            ready(if instance.state == InstanceState::Active { Ok(has_tenant) } else { Err("it has stopped") })
        };
        let replicas = shard.get_all(Operation::Read).unwrap();
        self.cluster.run(replicas.quorum(read)).unwrap().contains(&true)
    }
}

fn tenants() -> impl Iterator<Item = String> {
    (0..60).map(|number| format!("tenant-{number}"))
}

#[test]
fn two_zones_serve_writes_and_reads_while_the_third_restarts() {
    let mut service = Service::start();
    let ring = service.ring();
    assert_eq!(service.cluster.leave(2), [""; 0]);
    service.cluster.until("it is LEAVING", || ring.snapshot().healthy_count(Operation::WriteNoExtend) == 2);
    service.write("shop");
    assert!(service.finds(&ring.tenant_shard("shop"), "shop"));

    service.cluster.restart(2);
    service.cluster.complete();
    assert!(!service.disks.contains_key("node-2"));
    assert!(service.finds(&ring.tenant_shard("shop"), "shop"));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_lookback_finds_the_writes_on_instances_that_joins_have_displaced() {
        let mut service = Service::start();
        service.cluster.advance(LOOKBACK);
        tenants().for_each(|tenant| service.write(&tenant));
        for _ in 0..3 {
            service.cluster.add();
            service.cluster.complete();
        }
        let ring = service.ring();
        assert!(tenants().all(|tenant| service.finds(&ring.tenant_shard_with_lookback(&tenant, LOOKBACK), &tenant)));
        assert!(!tenants().all(|tenant| service.finds(&ring.tenant_shard(&tenant), &tenant)), "the lookback is needed");

        service.cluster.advance(LOOKBACK + Duration::from_secs(5));
        assert!(tenants().all(|tenant| ring.tenant_shard_with_lookback(&tenant, LOOKBACK).len() == 3));
    }
}

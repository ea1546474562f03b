//! Flips out of a real Consul or etcd that dies while all gates are open.

#[cfg(feature = "slow")]
mod slow {
    use std::time::Duration;

    use annulus::config::{Config, StoreKind};
    use annulus::migration::{Stage, Step};
    use annulus::node::GuideOrder;
    use annulus_testkit::checks::json_map::{set_entry, values};
    use annulus_testkit::checks::workload::Workload;
    use annulus_testkit::cluster::fleet::{FLIPPED, Fleet, MIRROR, RuntimeFile, two_stores, until, until_with_state};
    use annulus_testkit::servers::consul::Consul;
    use annulus_testkit::servers::etcd::Etcd;

    #[derive(Clone, Copy, PartialEq)]
    enum Method {
        File,
        Commands,
    }

    async fn guide(fleet: &Fleet, goal: Stage) {
        let leader = &fleet.nodes[0];
        leader.guide_strict(GuideOrder::to(goal)).await.unwrap();
        let has_arrived = async || {
            let epoch = leader.guide_status().await.unwrap().epoch;
            epoch.is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == goal)
        };
        until_with_state(&format!("the fleet is at {goal}"), || leader.preflight(), has_arrived).await;
    }

    async fn flip_after_death(
        method: Method,
        select_store: impl Fn(&mut Config) + Send + Sync + 'static,
        kill_server: impl FnOnce(),
    ) {
        let files = [(); 3].map(|()| RuntimeFile::new(MIRROR));
        let paths = files.each_ref().map(RuntimeFile::path);
        let disks = files.each_ref().map(|file| file.directory().join("data").display().to_string());
        let fleet = Fleet::start(files.len(), move |number, config| {
            select_store(config);
            config.node.data_dir.clone_from(&disks[number - 1]);
            config.rings[0].heartbeat_timeout = Duration::from_secs(20);
            if method == Method::File {
                config.runtime_config.file = vec![paths[number - 1].clone()];
            } else {
                config.migration.enabled = true;
                config.migration.steady_for = Duration::from_secs(1);
            }
        })
        .await;
        set_entry(&fleet.nodes[0], "limits", "rate", 100).await;
        if method == Method::Commands {
            guide(&fleet, Stage::Shadow).await;
        }
        for node in &fleet.nodes {
            until("the stores are equal", async || node.parity().await.unwrap().is_ok_and(|report| report.equal)).await;
        }
        let preflights = || Vec::from_iter(fleet.nodes.iter().filter_map(|node| node.preflight()));
        until_with_state("all gates are open", preflights, async || preflights().iter().all(|one| one.safe)).await;

        let lookups = Workload::lookups(&fleet.nodes);
        kill_server();
        for node in &fleet.nodes {
            let has_noticed = async || node.problems().iter().any(|problem| problem.code == "store_lost");
            until_with_state("the node reports the outage", || node.problems(), has_noticed).await;
        }

        if method == Method::File {
            files[0].write(FLIPPED);
            let first = &fleet.nodes[0];
            let has_flipped = async || first.primary_store() == StoreKind::Memberlist;
            until_with_state("the first node has flipped", || first.migration(), has_flipped).await;
            // The others learn of that flip before they get their files.
            fleet.assert_stable_for(Duration::from_secs(5)).await;
            files[1..].iter().for_each(|file| file.write(FLIPPED));
        } else {
            guide(&fleet, Stage::Flipped).await;
        }
        fleet.primary(StoreKind::Memberlist).await;

        for node in &fleet.nodes {
            let limits = values(node).get("limits").await.unwrap().unwrap();
            assert_eq!(limits.get("rate"), Some(&100.into()));
            set_entry(node, "limits", node.id(), 1).await;
        }
        lookups.stop().await.assert_lookups();
        fleet.stop().await;
    }

    async fn leave_consul(method: Method) {
        let Some(mut consul) = Consul::start() else { return };
        let host = consul.host();
        let select_store = move |config: &mut Config| {
            two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
            config.kv.consul.host.clone_from(&host);
        };
        flip_after_death(method, select_store, || consul.stop()).await;
    }

    async fn leave_etcd(method: Method) {
        let Some(mut etcd) = Etcd::start() else { return };
        let host = etcd.host();
        let select_store = move |config: &mut Config| {
            two_stores(config, StoreKind::Etcd, StoreKind::Memberlist);
            config.kv.etcd.endpoints = vec![host.clone()];
        };
        flip_after_death(method, select_store, || etcd.stop()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_nodes_flip_by_file_after_consul_has_died() {
        leave_consul(Method::File).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_nodes_flip_by_command_after_consul_has_died() {
        leave_consul(Method::Commands).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_nodes_flip_by_file_after_etcd_has_died() {
        leave_etcd(Method::File).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_nodes_flip_by_command_after_etcd_has_died() {
        leave_etcd(Method::Commands).await;
    }
}

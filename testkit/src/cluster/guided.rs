//! A fleet in virtual time for testing guided migrations.

use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, StoreKind};
use annulus::migration::{Stage, Step};
use annulus::stores::memory::Memory;
use annulus::testing::Cluster;

use crate::cluster::fleet::two_stores;

/// Starts nodes that keep their ring in a shared store and also gossip.
#[must_use]
pub fn fleet(nodes: usize, seed: u64) -> Cluster {
    fleet_with(nodes, seed, |_| {})
}

/// Like [`fleet`], with custom settings.
#[must_use]
pub fn fleet_with(nodes: usize, seed: u64, customise: impl Fn(&mut Config) + 'static) -> Cluster {
    let memory = Memory::default();
    let builder = Cluster::builder(nodes).seed(seed).configure(move |_, config| {
        configure(config);
        customise(config);
    });
    builder.build_with(move |_, builder| builder.memory_store(memory.clone())).start()
}

/// Configures a node as `fleet` does: it keeps its ring in a shared store and also gossips.
pub fn configure(config: &mut Config) {
    two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
    config.migration.enabled = true;
    config.migration.steady_for = Duration::from_secs(10);
}

/// Returns the stage of the node's latest migration decision, if the migration has stopped at its goal, this node is
/// not leading it, and every node has acknowledged that stage.
fn settled_stage(cluster: &Cluster, node: &Node) -> Option<Stage> {
    let status = cluster.run(node.guide_status()).unwrap();
    let epoch = status.epoch.filter(|epoch| epoch.step == Step::Rest && epoch.stage == epoch.goal && !status.leads)?;
    status
        .fleet
        .nodes
        .values()
        .all(|ack| ack.as_ref().is_some_and(|ack| ack.stage == epoch.stage))
        .then_some(epoch.stage)
}

/// Advances time until node `asked` reports that the fleet has settled at `stage`.
///
/// # Panics
/// After ten minutes.
pub fn wait_for(cluster: &Cluster, asked: usize, stage: Stage) {
    let mut seen = None;
    for _ in 0..6000 {
        seen = settled_stage(cluster, cluster.node(asked));
        if seen == Some(stage) {
            return;
        }
        cluster.advance(Duration::from_millis(100));
    }
    let status = cluster.run(cluster.node(asked).guide_status());
    panic!("{stage} was not reached, saw {seen:?}: {status:#?}");
}

//! The gossip members of the placeholder instances. The gate `members` needs one for each live instance.

use annulus::Node;
use annulus::kv::StoreKind;
use annulus_testkit::measure::fleet::node_config;
use anyhow::Result;
use tokio::runtime::Runtime;

/// Nodes that only gossip. They have a thread of their own, and stop when this is dropped.
pub(crate) struct Members {
    _nodes: Vec<Node>,
    _runtime: Runtime,
}

impl Members {
    pub(crate) fn start(names: impl Iterator<Item = String>, seed: Option<String>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let start = |name: String| {
            let mut config = node_config(&name, seed.clone());
            config.kv.store = StoreKind::Memberlist;
            config.rings.clear();
            runtime.block_on(Node::builder(config).start())
        };
        let nodes = names.map(start).collect::<Result<_, _>>()?;
        Ok(Self { _nodes: nodes, _runtime: runtime })
    }
}

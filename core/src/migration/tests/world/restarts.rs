//! Crashes, shutdowns and restarts of simulated nodes.

use std::time::Duration;

use super::{RING, Side, SimEvent, View, World, millis};
use crate::migration::{MultiConfig, MultiCore};

/// The way in which a node crashes.
#[derive(Clone, Debug)]
pub(crate) enum Death {
    /// The actor panics while handling an input. It restarts from the durable state before that input.
    Actor,
    /// The process is killed while handling an input. It restarts with this static configuration after this delay.
    Process(Static, Duration),
}

/// The stores in a process's static configuration.
#[derive(Clone, Debug)]
pub(crate) enum Static {
    /// Both stores.
    Multi(Box<MultiConfig>),
    /// Gossip only. The runtime file has no effect on such a node.
    GossipAlone,
}

impl From<MultiConfig> for Static {
    fn from(config: MultiConfig) -> Self {
        Self::Multi(Box::new(config))
    }
}

impl World {
    /// Crashes the actor and restarts it from its durable state.
    pub(crate) fn crash(&mut self, n: usize) {
        self.tally.fault("actor restarted");
        let now = self.now_of(n);
        let config = self.nodes[n].core.shared.config.clone();
        let core = self.prepared(MultiCore::resume(config, self.nodes[n].core.durable(), now), now);
        self.restart_with(n, core);
        // The restarted actor receives the runtime file again at the next periodic reload.
        let after = self.upto(10_000);
        self.push(after, SimEvent::Reload(n, self.nodes[n].life));
        self.drive(n);
    }

    fn restart_with(&mut self, n: usize, core: MultiCore) {
        let node = &mut self.nodes[n];
        node.life += 1;
        node.failed += node.ops.len() as u64;
        node.ops.clear();
        node.core = core;
        node.tick_at = None;
    }

    /// Simulates `kill -9`: all of the process's in-memory state is lost.
    pub(crate) fn kill(&mut self, n: usize) {
        self.tally.fault("process killed");
        self.end(n);
    }

    /// Shuts the process down gracefully. It exits once peers have received its pending updates.
    pub(crate) fn leave(&mut self, n: usize) {
        self.join_gossip(n);
        self.end(n);
    }

    /// Stops the process and discards its in-memory state.
    fn end(&mut self, n: usize) {
        let core = MultiCore::new(self.nodes[n].core.shared.config.clone(), self.now_of(n));
        self.restart_with(n, core);
        let node = &mut self.nodes[n];
        node.alive = false;
        node.joined = false;
        node.blind = false;
        node.doomed = None;
        node.replica.forget();
        node.seen.clear();
        node.got.clear();
        node.buried.clear();
        node.carry.clear();
        self.gone_with_process(n);
    }

    /// Restarts a stopped process, which reads its runtime file after `file_after`.
    pub(crate) fn boot(&mut self, n: usize, config: impl Into<Static>, file_after: Duration) {
        let (config, alone) = match config.into() {
            Static::Multi(config) => (*config, false),
            // Its core idles.
            Static::GossipAlone => (self.nodes[n].core.shared.config.clone(), true),
        };
        let core = self.prepared(MultiCore::new(config, self.now_of(n)), self.now_of(n));
        self.restart_with(n, core);
        let node = &mut self.nodes[n];
        node.alive = true;
        node.drained = false;
        node.alone = alone;
        node.view = node.core.view();
        if alone {
            self.tally.fault("process started on gossip alone");
            node.view = View { primary: Side::B, mirror_enabled: false, waiting_for_runtime: false, ..node.view };
        }
        let life = node.life;
        self.push(millis(50), SimEvent::Join(n));
        self.push(file_after, SimEvent::Reload(n, life));
        for key in self.nodes[n].watch.keys().cloned().collect::<Vec<_>>() {
            self.watch(n, &key);
        }
        self.drive(n);
        self.put(n, RING, &format!("node-{n}"));
    }

    /// Makes node `n` handle `inputs` more inputs and then crash while handling the next.
    pub(crate) fn schedule_crash(&mut self, n: usize, inputs: u64, death: Death) {
        self.nodes[n].doomed = Some((inputs, death));
    }
}

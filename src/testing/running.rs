//! One process lifetime of a node and its service.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::host::Host;
use super::process::Process;
use crate::node::Node;
use crate::task::gate::RunState;
use crate::transport::{MemoryTransport, Transport as _};

/// The time that a service has to return after its node has left.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

pub(super) struct Running {
    pub(super) node: Node,
    pub(super) transport: Arc<MemoryTransport>,
    pub(super) host: Host,
    /// The node's tasks.
    pub(super) process: Process,
    /// The application's tasks. They are kept apart from the node's, so that they can be killed first and cannot react
    /// to the node's death.
    pub(super) service: Process,
    /// The tasks started by `ClusterBuilder::service`.
    pub(super) mains: Vec<JoinHandle<()>>,
}

impl Running {
    pub(super) fn is_paused(&self) -> bool {
        self.process.gate.state() == RunState::Paused
    }

    pub(super) fn set_state(&self, state: RunState) {
        self.process.gate.set(state);
        self.host.set_state(state);
    }

    pub(super) async fn leave(mut self) -> Vec<String> {
        let unfinished = self.node.leave().await.unfinished;
        let end = Instant::now() + GRACE_PERIOD;
        while let Some(main) = self.mains.last_mut() {
            let Ok(result) = timeout_at(end, main).await else { break };
            self.mains.pop();
            raise_panic(result);
        }
        self.end(true).await;
        unfinished
    }

    pub(super) async fn kill(self) {
        // Before it stops, a paused node would process all its queued input, and a leaving node would finish its leave.
        let can_stop = !self.is_paused() && !self.node.is_leaving();
        self.end(can_stop).await;
    }

    /// Kills all tasks. With `stops_node`, the node first stops its actors and closes its files.
    async fn end(self, stops_node: bool) {
        self.host.set_state(RunState::Killed);
        self.service.kill().await;
        if stops_node {
            self.node.stop().await;
            self.node.closed().await;
        }
        self.process.kill().await;
        self.transport.close();
        self.node.release_file_locks();
        for main in self.mains {
            raise_panic(main.await);
        }
    }
}

fn raise_panic(result: Result<(), tokio::task::JoinError>) {
    if let Some(panic) = result.err().and_then(|error| error.try_into_panic().ok()) {
        std::panic::resume_unwind(panic);
    }
}

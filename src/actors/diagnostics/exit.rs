//! How a node ended.

use crate::task::watch;

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// The node left the cluster or was stopped on request.
    #[error("the node has left or was stopped")]
    Stopped,
    /// An actor could not keep running, or its supervision failed.
    #[error("the node failed because {actor} could not keep running: {cause}")]
    Failed {
        /// The actor's name, or `node` if the node's own thread ended.
        actor: String,
        /// The cause of the last failure.
        cause: String,
    },
}

/// Waits until the node has ended and returns how it ended.
pub(crate) async fn ended(exit: &mut watch::Receiver<Option<Exit>>) -> Exit {
    let ended = exit.wait_for(Option::is_some).await;
    ended.ok().and_then(|exit| exit.clone()).unwrap_or(Exit::Stopped)
}

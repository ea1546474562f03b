//! How a node ended.

use tokio::sync::watch;

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// The node left the cluster or was stopped on request.
    Stopped,
    /// An actor could not keep running, or its supervision failed.
    Failed {
        /// The actor's name, or `node` if the node's own thread ended.
        actor: String,
        /// The cause of the last failure.
        cause: String,
    },
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stopped => f.write_str("the node has left or was stopped"),
            Self::Failed { actor, cause } => {
                write!(f, "the node failed because {actor} could not keep running: {cause}")
            }
        }
    }
}

impl std::error::Error for Exit {}

/// Waits until the node has ended and returns how it ended.
pub(crate) async fn ended(exit: &mut watch::Receiver<Option<Exit>>) -> Exit {
    let ended = exit.wait_for(Option::is_some).await;
    ended.ok().and_then(|exit| exit.clone()).unwrap_or(Exit::Stopped)
}

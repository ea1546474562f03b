//! How a node ended.

use tokio::sync::watch;

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// It left the cluster or was stopped, as asked.
    Stopped,
    /// One of its actors could not be kept alive, or what keeps them alive ended itself.
    Failed {
        /// Which one; `node` when the node's own thread ended.
        actor: String,
        /// How it died last.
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

/// Waits until the node has ended, and says how.
pub(crate) async fn ended(exit: &mut watch::Receiver<Option<Exit>>) -> Exit {
    let ended = exit.wait_for(Option::is_some).await;
    ended.ok().and_then(|exit| exit.clone()).unwrap_or(Exit::Stopped)
}

//! `--wait-for-port`: waits for the server that a sidecar agent represents. The ring advertises that server's address,
//! so the agent's instances stay JOINING until the server accepts connections.

use std::convert::Infallible;
use std::time::Duration;

use annulus::{HandOver, HandOverReason, Node, NodeBuilder, Severity};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Interval between connection attempts, and the timeout of each attempt.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Problem code raised while the node waits for the server.
const PROBLEM_CODE: &str = annulus::ProblemCode::ServerAwaited.as_str();

/// A server that may not have started yet.
pub(crate) struct PortWaiter {
    /// `HOST:PORT`.
    address: String,
    /// Whether the server has accepted a connection.
    accepts: watch::Sender<bool>,
}

impl PortWaiter {
    pub(crate) fn new(address: String) -> Self {
        Self { address, accepts: watch::Sender::new(false) }
    }

    /// Keeps this node's new instances JOINING until the `--wait-for-port` server accepts a connection.
    pub(crate) fn delay_activation(&self, mut builder: NodeBuilder) -> NodeBuilder {
        let joined = builder.config().rings.iter().filter(|ring| ring.join).map(|ring| ring.name.clone());
        for ring in joined.collect::<Vec<_>>() {
            let accepts = self.accepts.subscribe();
            builder = builder.try_hand_over(ring, move |hand_over: HandOver| {
                let mut accepts = accepts.clone();
                async move {
                    if matches!(hand_over.reason(), HandOverReason::Joining | HandOverReason::Returning) {
                        drop(accepts.wait_for(|accepts| *accepts).await);
                    }
                    Ok::<_, Infallible>(())
                }
            });
        }
        builder
    }

    /// Retries until the server accepts a connection, and reports a problem in the meantime.
    pub(crate) async fn wait_for_server(self, node: Node) {
        while let Err(reason) = self.dial().await {
            let text = format!(
                "the server at {} (--wait-for-port) accepts no connections ({reason}). A joining instance stays \
                 JOINING until it does. Start the server or correct the address",
                self.address
            );
            node.raise_problem(PROBLEM_CODE, &self.address, Severity::Warning, text);
            sleep(POLL_INTERVAL).await;
        }
        node.clear_problem(PROBLEM_CODE, &self.address);
        self.accepts.send_replace(true);
    }

    async fn dial(&self) -> Result<(), String> {
        match timeout(POLL_INTERVAL, TcpStream::connect(&self.address)).await {
            Ok(connected) => connected.map(drop).map_err(|error| error.to_string()),
            Err(_) => Err("connection timed out".to_owned()),
        }
    }
}

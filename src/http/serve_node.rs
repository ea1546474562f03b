//! A node that answers at its `http.listen`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::server::{ServeError, Server};
use crate::node::{Node, NodeBuilder};
use crate::task;

/// How long a port that is in use is waited for: a node that has just ended in this process gives its own back a moment
/// later.
const PORT_COMES_BACK: Duration = Duration::from_secs(1);

/// How often it is tried.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

impl NodeBuilder {
    /// Like [`NodeBuilder::start`], and answers at `http.listen`, if the configuration names an address: pages, API and
    /// metrics, from tasks of the calling runtime, so that who asks much does not hold up the node. It ends when the
    /// node is [stopped](Node::stop) or [leaves](Node::leave); that all handles are dropped does not end a node that
    /// answers. Port 0 lets the system choose one, which the log tells.
    ///
    /// # Errors
    /// [`ServeError`]: the node cannot start, or nobody could ask it. Nothing is left running then.
    ///
    /// ```
    /// use annulus::{Config, Node, config::StoreKind};
    ///
    /// # tokio::runtime::Runtime::new()?.block_on(async {
    /// let mut config = Config::default();
    /// config.node.id = "node-1".to_owned();
    /// config.kv.store = StoreKind::InMemory;
    /// config.http.listen = "127.0.0.1:0".to_owned();
    /// let node = Node::builder(config).serve().await?;
    /// // A browser shows the ring now.
    /// node.stop().await;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn serve(self) -> Result<Node, ServeError> {
        let patient_until = Instant::now() + PORT_COMES_BACK;
        let server = loop {
            match Server::from_config(&self.config().http).await {
                Err(ServeError::PortInUse { .. }) if Instant::now() < patient_until => sleep(LOOK_AGAIN).await,
                server => break server?,
            }
        };
        let node = self.http_by_host().start().await?;
        if let Some(server) = server {
            let (serving, served) = (node.clone(), node.clone());
            let ended = async move { drop(served.closed().await) };
            task::spawn(server.run(serving, ended));
        }
        Ok(node)
    }
}

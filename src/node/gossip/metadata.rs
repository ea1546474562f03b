//! Changes to the metadata that a running node gossips.

use bytes::Bytes;

use crate::actors::protocol::SetMeta;
use crate::actors::protocol::metadata::MetaError;
use crate::actors::supervision::ask::{AskError, ask};
use crate::node::Node;

/// Maximum attempts if the membership actor restarts during the request.
const MAX_ATTEMPTS: u32 = 3;

impl Node {
    /// Replaces the application metadata that the node gossips, at most 439 bytes.
    ///
    /// [`NodeBuilder::meta`](crate::node::NodeBuilder::meta) sets the initial value. Other nodes read it from
    /// [`Member::meta`](annulus_core::swim::Member::meta). When this returns, the local [`Node::members`] shows the new
    /// value. It survives a restart of the membership actor, but not of the node.
    ///
    /// # Errors
    /// Returns [`MetaError`] on failure. The metadata is then unchanged, except possibly after
    /// [`MetaError::Interrupted`].
    pub async fn set_meta(&self, meta: impl Into<Bytes>) -> Result<(), MetaError> {
        let meta = meta.into();
        self.send_meta_change(|| SetMeta::Application(meta.clone())).await
    }

    /// Announces the URL of this node's HTTP API, for applications that mount the API in their own server.
    ///
    /// `url` must be reachable from other nodes and include the mount path. Cluster-wide pages and commands use it to
    /// find this node. An empty string withdraws the announcement. [`http::Server`](crate::http::Server) announces its
    /// URL automatically, unless `http.advertise` overrides that.
    ///
    /// The URL is appended to the [application metadata](Self::set_meta), and is omitted if both do not fit.
    ///
    /// Requires the feature `http`.
    ///
    /// # Errors
    /// Returns [`MetaError`] if the node's metadata cannot be changed.
    #[cfg(feature = "http")]
    pub async fn announce_api(&self, url: impl Into<String>) -> Result<(), MetaError> {
        let url = Some(url.into()).filter(|url| !url.is_empty());
        self.send_meta_change(|| SetMeta::Api(url.clone())).await
    }

    async fn send_meta_change(&self, change: impl Fn() -> SetMeta) -> Result<(), MetaError> {
        let Some(gossip) = &self.system.gossip else { return Err(MetaError::NoGossip) };
        let answer = ask(gossip.membership.clone(), MAX_ATTEMPTS, change).await;
        answer.unwrap_or_else(|unanswered| match unanswered {
            AskError::Died => Err(MetaError::Interrupted),
            AskError::Closed => Err(MetaError::Closed),
        })
    }
}

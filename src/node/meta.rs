//! What a running node says about itself to the members.

use bytes::Bytes;

use super::Node;
use crate::actors::ask::{Unanswered, ask};
use crate::actors::meta::MetaError;
use crate::actors::protocol::SetMeta;

/// How often the membership actor is asked when it dies over the question.
const ATTEMPTS: u32 = 3;

impl Node {
    /// Announces something else about this node to the members: at most 481 bytes, in place of what
    /// [`NodeBuilder::meta`](super::NodeBuilder::meta) or an earlier call said. They hear of it by gossip; what each
    /// says is in [`Member::meta`](annulus_core::swim::Member::meta). When this returns, [`Node::members`] shows it,
    /// and it outlives the membership actor; not the node.
    ///
    /// # Errors
    /// [`MetaError`]; nothing changes then, but for [`MetaError::Interrupted`].
    pub async fn set_meta(&self, meta: impl Into<Bytes>) -> Result<(), MetaError> {
        let meta = meta.into();
        self.say(|| SetMeta::Application(meta.clone())).await
    }

    /// Tells the members where this node's HTTP API is, for a host that has it in a server of its own: a URL that
    /// others reach, up to the path below which it is mounted. Pages and commands that are about all nodes find it by
    /// that. [`http::Server`](crate::http::Server) does it by itself, unless `http.advertise` says otherwise. An empty
    /// text takes it back. It travels behind the [meta](Self::set_meta) of the application; where there is no room for
    /// both, it is left out.
    ///
    /// # Errors
    /// [`MetaError`].
    #[cfg(feature = "http")]
    pub async fn announce_api(&self, url: impl Into<String>) -> Result<(), MetaError> {
        let url = Some(url.into()).filter(|url| !url.is_empty());
        self.say(|| SetMeta::Api(url.clone())).await
    }

    async fn say(&self, change: impl Fn() -> SetMeta) -> Result<(), MetaError> {
        let Some(membership) = &self.system.membership else { return Err(MetaError::NoGossip) };
        let answer = ask(membership.clone(), ATTEMPTS, change).await;
        answer.unwrap_or_else(|unanswered| match unanswered {
            Unanswered::Died => Err(MetaError::Interrupted),
            Unanswered::Closed => Err(MetaError::Closed),
        })
    }
}

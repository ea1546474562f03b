//! Keeps the nodes inside their key prefix on a Consul or etcd server that others may use too.
//!
//! `kv.prefix` covers rings and migration decisions, but not the JSON values under `annulus/kv/`. A rehearsal would
//! copy another cluster's values from there, write them back after the flip, and leave its own behind. These nodes
//! therefore keep their JSON values under `<prefix>kv/`, and neither read nor write values under `annulus/kv/`.
//! An explicit `annulus kv delete` needs no codec, so it still reaches such a key.

use std::sync::Arc;

use annulus::kv::{Codec, CodecError, LwwMap, Value};
use annulus::{JSON_PREFIX, Node, NodeBuilder, StartError};

/// Starts a node whose values all live under `prefix`.
pub(super) async fn start(builder: NodeBuilder, prefix: &str) -> Result<Node, StartError> {
    let own_prefix = format!("{prefix}kv/");
    let builder = builder.codec(&own_prefix, Arc::new(LwwMap::<serde_json::Value>::codec()));
    let reject = Arc::new(Reject { own_prefix });
    let node = builder.codec(JSON_PREFIX, reject.clone()).start().await?;
    // Also keep the migration from copying or comparing the keys under `JSON_PREFIX`. The builder has no method for
    // that.
    node.codecs().register_prefix_apart(JSON_PREFIX, reject);
    Ok(node)
}

/// A codec that rejects every value.
struct Reject {
    own_prefix: String,
}

impl Reject {
    fn error(&self) -> CodecError {
        let reason = format!("{JSON_PREFIX} is outside this cluster's prefix; use a key under {}", self.own_prefix);
        CodecError::new(self.id(), reason)
    }
}

impl Codec for Reject {
    fn id(&self) -> &str {
        "annulus.dev"
    }

    fn encode(&self, _: &Value) -> Result<Vec<u8>, CodecError> {
        Err(self.error())
    }

    fn decode(&self, _: &[u8]) -> Result<Value, CodecError> {
        Err(self.error())
    }

    fn to_json(&self, _: &Value) -> Result<serde_json::Value, CodecError> {
        Err(self.error())
    }

    fn parse_json(&self, _: serde_json::Value) -> Result<Value, CodecError> {
        Err(self.error())
    }
}

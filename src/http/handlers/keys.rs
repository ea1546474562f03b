//! Handlers for gossip encryption keys. Responses contain key IDs, never the keys.

use annulus_core::wire::Key;

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{InstallKey, Keys};
use crate::node::Node;

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(all(call.node()))
}

pub(crate) async fn install(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    // Drop the parser's message, which could quote the key.
    let body: InstallKey = serde_json::from_slice(&call.body)
        .map_err(|_| ApiError::bad_request(r#"the body must be {"key": "…"} with a key in base64"#))?;
    let key = Key::from_base64(&body.key).map_err(|error| ApiError::bad_request(format!("invalid key: {error}")))?;
    call.node().install_key(key).await?;
    Ok(all(call.node()))
}

pub(crate) async fn make_primary(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    call.node().use_key(call.name("id")).await?;
    Ok(all(call.node()))
}

pub(crate) async fn remove(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    call.node().remove_key(call.name("id")).await?;
    Ok(all(call.node()))
}

fn all(node: &Node) -> Response {
    let memberlist = &node.config().memberlist;
    let members = node.members();
    json(&Keys {
        // Use the member name, because clients compare it with `members`.
        node: node.gossip_name().to_owned(),
        verify_incoming: memberlist.gossip_verify_incoming,
        verify_outgoing: memberlist.gossip_verify_outgoing,
        keys: node.keys(),
        members: members.list.iter().filter(|member| member.is_live()).map(|m| m.name.to_string()).collect(),
    })
}

//! Handlers for the supervision tree and fault injection (drills).

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{Actors, Drill};
use crate::node::{ActorStatus, Fault, Node};

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    let uptime_ms = u64::try_from(call.node().uptime().as_millis()).unwrap_or(u64::MAX);
    Ok(json(&Actors { actors: statuses(&call), uptime_ms }))
}

/// Returns the actors as the client may see them.
pub(in crate::http) fn statuses(call: &Call) -> Vec<ActorStatus> {
    let disclosure = call.disclosure();
    call.node().actors().into_iter().map(|actor| disclosure.actor(actor)).collect()
}

pub(crate) async fn drill(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["fault"])?;
    Ok(json(&fail(call.node(), call.name("actor"), call.parameter("fault").unwrap_or_default())?))
}

/// Injects a fault into an actor, if drills are enabled.
pub(crate) fn fail(node: &Node, actor: &str, fault: &str) -> Result<Drill, ApiError> {
    if !node.config().http.drills_enabled {
        return Err(ApiError::forbidden("drills are disabled; set http.drills_enabled to allow fault injection"));
    }
    let fault = match fault {
        "panic" => Fault::Panic,
        "stop" => Fault::Stop,
        "hang" => Fault::Hang,
        _ => return Err(ApiError::bad_request("specify fault=panic, fault=stop or fault=hang")),
    };
    node.drill(actor, fault).map_err(|error| ApiError::not_found(error.to_string()))?;
    Ok(Drill { actor: actor.to_owned(), fault })
}

//! Handlers for store migration.

use std::collections::BTreeMap;

use ::http::StatusCode;
use annulus_core::claims::BOARD_CODEC;
use annulus_core::migration::gate_table::check_override;
use annulus_core::ring::codec::RING_CODEC_ID;
use annulus_core::ring::partition::PARTITION_RING_CODEC_ID;

use crate::config::StoreName;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::store_fields::json_with_stores;
use crate::http::types::{GuideOrder, Migration, ParityReport, Progress, RestoreBegun, Solo};
use crate::node::resolve::{Keep, ResolveError};
use crate::node::{CompareError, GuideError, Node};

/// Maximum number of keys listed as not compared.
const MAX_LISTED: usize = 20;

pub(crate) async fn status(call: Call) -> Result<Response, ApiError> {
    let node = call.node();
    let (store, progress) = match node.migration() {
        Some(status) => (StoreName::MULTI, Progress::Multi(Box::new((*status).clone()))),
        None => {
            // A node with a single store reports that store as its primary.
            let primary = node.store().name();
            (primary, Progress::Solo { phase: Solo::Solo, primary, mirror_enabled: false })
        }
    };
    let runtime_config = node.runtime_config().map(|view| (*view).clone());
    let stage = node.stage();
    let guided = node.guided_move();
    let migration = Migration { store, stage, guided, progress, shadow_lookups: node.shadow_lookups(), runtime_config };
    Ok(json_with_stores(&call, &migration))
}

pub(crate) async fn history(call: Call) -> Result<Response, ApiError> {
    Ok(json(&call.node().migration_history().ok_or_else(single_store_error)?))
}

pub(crate) async fn retirement(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json(&call.node().retirement().await.ok_or_else(single_store_error)?))
}

pub(crate) async fn progress(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json(&call.node().migration_progress().ok_or_else(single_store_error)?))
}

pub(crate) async fn inventory(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    call.refuse_other_origins()?;
    Ok(json(&call.node().inventory().await.ok_or_else(single_store_error)??))
}

pub(crate) async fn parity(call: Call) -> Result<Response, ApiError> {
    call.refuse_other_origins()?;
    let all_keys = call.flag("all_keys")?;
    let compared = if all_keys { call.node().parity_with_all_keys().await } else { call.node().parity().await };
    let compared = compared.ok_or_else(single_store_error)?.map_err(|error| match error {
        CompareError::Stalled => ApiError::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()),
        _ => ApiError::unavailable(format!("the stores cannot be compared: {error}")),
    })?;

    let mut report = serde_json::json!(*compared);
    if all_keys {
        report["all_keys"] = true.into();
    }
    let membership = membership_keys(call.node(), &compared);
    if !membership.is_empty() {
        report["membership_keys"] = membership.into();
    }
    match call.node().unmirrored_keys().await.ok_or_else(single_store_error)? {
        Ok(keys) if keys.is_empty() => {}
        Ok(keys) => {
            let ids = if all_keys { &keys[..] } else { &keys[..keys.len().min(MAX_LISTED)] };
            report["not_compared"] = serde_json::json!({ "count": keys.len(), "ids": ids });
        }
        Err(error) => report["not_compared_error"] = error.to_string().into(),
    }
    Ok(json_with_stores(&call, &report))
}

/// Returns the differing keys that hold a ring, a partition ring or a shard table, which [`resolve`] refuses.
fn membership_keys(node: &Node, report: &ParityReport) -> Vec<String> {
    let codecs = node.codecs();
    let ids = [RING_CODEC_ID, PARTITION_RING_CODEC_ID, BOARD_CODEC];
    let keys = report.only_primary.ids.iter().chain(&report.only_secondary.ids).chain(report.values.keys());
    keys.filter(|key| codecs.for_key(key).is_some_and(|codec| ids.contains(&codec.id()))).cloned().collect()
}

pub(crate) async fn restore(call: Call) -> Result<Response, ApiError> {
    if call.node().is_observer() {
        return Err(ApiError::forbidden(
            "this node is an observer (node.observer) and cannot restore; use another node",
        ));
    }
    match call.node().restore().await {
        true => Ok(json(&RestoreBegun { begun: true })),
        false => Err(single_store_error()),
    }
}

/// The body of `POST /api/v1/migration/resolve`. Unknown fields are rejected, so that a misspelt `dry_run` cannot
/// remove data.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ResolveRequest {
    key: String,
    keep: Option<StoreName>,
    #[serde(default)]
    discard: bool,
    #[serde(default)]
    dry_run: bool,
    /// The digest of the plan that the operator has confirmed.
    if_digest: Option<String>,
}

pub(crate) async fn resolve(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    let node = call.node();
    node.migration().ok_or_else(single_store_error)?;
    let ResolveRequest { key, keep, discard, dry_run, if_digest } =
        serde_json::from_slice(&call.body).map_err(|error| {
            ApiError::bad_request(format!(
                r#"the body must be JSON such as {{"key": "a/b", "keep": "consul"}}: {error}"#
            ))
        })?;
    let keep = match (keep, discard) {
        _ if key.is_empty() => return Err(ApiError::bad_request("the key is empty")),
        (Some(store), false) => Keep::Store(store),
        (None, true) => Keep::Nothing,
        _ => return Err(ApiError::bad_request(r#"the body must have either "keep": STORE or "discard": true"#)),
    };
    let resolved = if dry_run {
        node.plan_resolution(&key, keep).await
    } else {
        node.resolve_as_planned(&key, keep, if_digest).await
    };
    match resolved {
        Ok(resolution) => Ok(json(&resolution)),
        Err(ResolveError::Store(error)) => Err(error.into()),
        Err(refused) if node.is_observer() && !dry_run => Err(ApiError::forbidden(refused.to_string())),
        Err(refused) => Err(ApiError::conflict(refused.to_string())),
    }
}

/// The body of `POST /api/v1/migration/forget`.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetRequest {
    node: String,
}

pub(crate) async fn forget(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    call.node().migration().ok_or_else(single_store_error)?;
    let ForgetRequest { node } = serde_json::from_slice(&call.body)
        .map_err(|error| ApiError::bad_request(format!(r#"the body must be JSON such as {{"node": "a"}}: {error}"#)))?;

    match call.node().forget_migrating_node(&node).await {
        Ok(()) => Ok(json(&serde_json::json!({ "forgotten": node }))),
        Err(ResolveError::Store(error)) => Err(error.into()),
        Err(refused) if call.node().is_observer() => Err(ApiError::forbidden(refused.to_string())),
        Err(refused) => Err(ApiError::conflict(refused.to_string())),
    }
}

/// The body of `POST /api/v1/migration/override`.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct OverrideRequest {
    gates: BTreeMap<String, String>,
}

pub(crate) async fn override_gates(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    call.node().migration().ok_or_else(single_store_error)?;
    let OverrideRequest { gates } = serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!(r#"the body must be JSON such as {{"gates": {{"parity": "REASON"}}}}: {error}"#))
    })?;
    if gates.is_empty() || gates.values().any(|reason| reason.trim().is_empty()) {
        return Err(ApiError::bad_request("name at least one gate, and give a reason for each"));
    }
    gates.keys().try_for_each(|gate| check_override(gate)).map_err(ApiError::bad_request)?;

    match call.node().override_gates(gates).await {
        Ok(blocked_by) => Ok(json(&serde_json::json!({ "blocked_by": blocked_by }))),
        Err(ResolveError::Store(error)) => Err(error.into()),
        Err(refused) => Err(ApiError::conflict(refused.to_string())),
    }
}

pub(crate) async fn preflight(call: Call) -> Result<Response, ApiError> {
    let preflight = call.node().preflight().ok_or_else(single_store_error)?;
    Ok(json_with_stores(&call, &call.disclosure().preflight(preflight)))
}

pub(crate) async fn guide(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    guide_response(&call).await
}

async fn guide_response(call: &Call) -> Result<Response, ApiError> {
    let node = call.node();
    let status = node.guide_status().await.ok_or_else(|| guide_disabled_error(node))?;
    Ok(json_with_stores(call, &status))
}

pub(crate) async fn lead(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["strict"])?;
    // The command of 0.2.0 sends `strict=true`.
    if call.parameter("strict").is_some() && !call.flag("strict")? {
        return Err(ApiError::bad_request(
            "strict=false is not supported, because the seal cannot be undone. Omit the parameter, and order flipped, \
             sealed and clean one after another",
        ));
    }
    let order: GuideOrder = serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!("the body must be JSON such as {{\"goal\": \"dual\"}}: {error}"))
    })?;
    guided(call.node(), order).await?;
    guide_response(&call).await
}

/// Makes this node coordinate the fleet's migration towards the requested stage.
pub(crate) async fn guided(node: &Node, order: GuideOrder) -> Result<(), ApiError> {
    node.guide_strict(order).await.map_err(|error| match error {
        GuideError::Off => guide_disabled_error(node),
        GuideError::Refused(_) if node.is_observer() => ApiError::forbidden(error.to_string()),
        GuideError::Refused(_) => ApiError::new(StatusCode::CONFLICT, error.to_string()),
        GuideError::Unanswered => ApiError::unavailable(error.to_string()),
    })
}

pub(crate) async fn log(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json_with_stores(&call, &call.node().guide_log().ok_or_else(|| guide_disabled_error(call.node()))?))
}

/// Returns the error for a node without guided migration. It may have only one store, for example after migrating.
fn guide_disabled_error(node: &Node) -> ApiError {
    match node.migration() {
        None => single_store_error(),
        Some(_) if node.is_observer() => ApiError::not_found(
            "this node is an observer (node.observer) without migration.enabled, so it neither leads nor follows a \
             guided migration; use another node",
        ),
        Some(_) => ApiError::not_found(GuideError::Off.to_string()),
    }
}

fn single_store_error() -> ApiError {
    ApiError::not_found("this node has one store; a migration needs two (kv.store: multi)")
}

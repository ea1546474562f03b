//! Handlers that export and import the application's values.

use std::fmt::Display;

use annulus_core::kv::backup::{Decoder, Encoder, Record};
use annulus_core::text;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::Imported;
use crate::node::backup::BackupFailure;
use crate::node::backup::export::Records;
use crate::node::backup::import::{ImportOptions, OnDifference};

pub(crate) async fn export(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["prefix", "partial", "saved"])?;
    let prefix = call.parameter("prefix").unwrap_or_default().to_owned();
    // Only the client knows whether the backup reached its file, and a backup job may have no right to write.
    if call.flag("saved")? {
        call.refuse_other_and_unknown_origins()?;
        call.node().export_saved(&prefix);
        return Ok(json(&serde_json::Map::new()));
    }
    let slot = call.shared.streams.reserve()?;
    let records = call.node().export(prefix, call.flag("partial")?).await?;
    Ok(slot.begin(call.node(), "application/x-ndjson", lines(records)))
}

/// Encodes the backup. The status has been sent by then, so an error takes the place of the trailer.
fn lines(records: Records) -> impl Stream<Item = Bytes> {
    stream::unfold(Some((records, Encoder::default())), |state| async {
        let (mut records, mut encoder) = state?;
        Some(match records.next().await {
            Some(Ok(record)) => (encoder.record(record).into(), Some((records, encoder))),
            Some(Err(error)) => (encoder.fail(error.to_string()).into(), None),
            None => (encoder.finish().into(), None),
        })
    })
}

pub(crate) async fn import(call: Call) -> Result<Response, ApiError> {
    let options = import_options(&call)?;
    let node = call.node();
    if node.is_observer() {
        return Err(ApiError::forbidden("this node is an observer (node.observer); use another node"));
    }

    let results = node.import(&records(&call.body)?, options).await?;
    if !options.dry_run {
        node.sync_imports().await?;
    }
    let capacity = options.dry_run.then(|| node.import_capacity(&results)).transpose()?;
    let keys = results.into_iter().map(|result| result.imported).collect();
    Ok(json(&Imported { keys, capacity }))
}

fn import_options(call: &Call) -> Result<ImportOptions, ApiError> {
    call.allow_only(&["overwrite", "dry_run", "merge", "raw"])?;
    let raw = call.flag("raw")?;
    let on_difference = match (call.flag("overwrite")?, call.flag("merge")?) {
        (false, false) => OnDifference::Skip,
        (true, false) => OnDifference::Overwrite,
        (false, true) if !raw => OnDifference::Merge,
        (_, true) => return Err(ApiError::bad_request("merge cannot be combined with overwrite or raw")),
    };
    Ok(ImportOptions { on_difference, raw, dry_run: call.flag("dry_run")? })
}

fn records(body: &[u8]) -> Result<Vec<Record>, ApiError> {
    if let Some(packing) = text::packing(body) {
        return Err(unusable(format!("it is packed with {packing}; unpack it first")));
    }
    let mut decoder = Decoder::default();
    let records = decoder.push(text::decode(body).map_err(unusable)?.as_bytes()).map_err(unusable)?;
    decoder.finish().map_err(unusable)?;
    Ok(records)
}

fn unusable(cause: impl Display) -> ApiError {
    ApiError::bad_request(format!("the body is unusable: {cause}"))
}

impl From<BackupFailure> for ApiError {
    fn from(failure: BackupFailure) -> Self {
        match failure {
            BackupFailure::Refused(reason) => Self::conflict(reason),
            BackupFailure::Unavailable(reason) => Self::unavailable(reason),
            BackupFailure::Store(error) => error.into(),
        }
    }
}

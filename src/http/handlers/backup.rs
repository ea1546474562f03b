//! Handlers that export and import the application's values.

use annulus_core::kv::backup::{BackupError, Decoder, Encoder};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::Imported;
use crate::node::backup::BackupFailure;
use crate::node::backup::export::Records;
use crate::node::backup::import::ImportOptions;

/// Maximum number of keys that one request imports at once.
const CONCURRENT_IMPORTS: usize = 16;

pub(crate) async fn export(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["prefix", "partial"])?;
    let prefix = call.parameter("prefix").unwrap_or_default().to_owned();
    let records = call.node().export(prefix, call.flag("partial")?).await?;
    call.streams.begin_bytes(call.node(), "application/x-ndjson", lines(records))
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
    call.allow_only(&["overwrite", "dry_run"])?;
    let options = ImportOptions { overwrite: call.flag("overwrite")?, dry_run: call.flag("dry_run")? };
    let node = call.node();
    if node.is_observer() {
        return Err(ApiError::forbidden("this node is an observer (node.observer); use another node"));
    }

    let unusable = |error: BackupError| ApiError::bad_request(format!("the body is unusable: {error}"));
    let mut decoder = Decoder::default();
    let records = decoder.push(&call.body).map_err(unusable)?;
    decoder.finish().map_err(unusable)?;

    let imports = stream::iter(records).map(|record| node.import(record, options));
    let keys = imports.buffered(CONCURRENT_IMPORTS).try_collect().await?;
    if !options.dry_run {
        node.sync_imports().await?;
    }
    Ok(json(&Imported { keys }))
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

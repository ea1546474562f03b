//! Decides when to read a value with `?raw`, without JSON and base64 around it.
//!
//! A raw response is a quarter smaller, and costs Consul a fraction of the CPU time. But its version is only in the
//! header `X-Consul-Index`, and its body has no structure that would reveal truncation or a proxy's changes. A raw
//! response is therefore used only if it looks exactly like one from Consul. Otherwise the key is read again as JSON.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long reads use JSON after a raw response was unusable.
const PAUSE: Duration = Duration::from_secs(60);

/// Whether one store's raw reads work.
#[derive(Debug, Default)]
pub(super) struct RawReads {
    /// When a raw response was last unusable.
    failed: Mutex<Option<Instant>>,
}

impl RawReads {
    /// Returns whether the next read of a single key should be raw.
    pub(super) fn are_enabled(&self) -> bool {
        self.failed.lock().is_none_or(|failed| failed.elapsed() >= PAUSE)
    }

    /// Returns the key's `ModifyIndex` if a successful response with these headers and this `X-Consul-Index` holds the
    /// unaltered value. Otherwise pauses raw reads, and logs the first pause.
    pub(super) fn version(&self, headers: &HeaderMap, index: Option<u64>) -> Option<u64> {
        // Older versions of Consul guess the type from the value. A proxy that drops `?raw` causes `application/json`.
        let is_raw = headers.get(CONTENT_TYPE).is_some_and(|found| {
            ["text/plain", "application/octet-stream"].iter().any(|raw| found.as_bytes().starts_with(raw.as_bytes()))
        });
        let is_intact = headers.contains_key(CONTENT_LENGTH) && !headers.contains_key(CONTENT_ENCODING);
        let version = index.filter(|index| *index > 0 && is_raw && is_intact);
        if version.is_none() && self.failed.lock().replace(Instant::now()).is_none() {
            tracing::info!(
                content_type = ?headers.get(CONTENT_TYPE),
                content_length = ?headers.get(CONTENT_LENGTH),
                content_encoding = ?headers.get(CONTENT_ENCODING),
                ?index,
                "cannot verify a raw response from Consul; reading JSON for {} s after each such response",
                PAUSE.as_secs()
            );
        }
        version
    }
}

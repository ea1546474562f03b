//! The spans and metrics of the application's puts, gets and scans.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, ready};
use std::time::Instant;

use annulus_core::rows::model::error::{RowsError, RowsErrorKind};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use strum::VariantArray as _;
use tracing::{Instrument as _, Span};

use super::RowSet;
use crate::histogram::{self, Histogram};

#[derive(Clone, Copy, Debug, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum RowsOperation {
    Put,
    Get,
    Scan,
}

#[derive(Clone, Copy, Debug, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum RowsOutcome {
    Success,
    Unfounded,
    Unavailable,
    BadRow,
    /// The caller dropped a put or a get.
    Cancelled,
}

impl RowsOutcome {
    fn of(error: &RowsError) -> Self {
        match error.kind() {
            RowsErrorKind::Unfounded => Self::Unfounded,
            RowsErrorKind::BadRow => Self::BadRow,
            _ => Self::Unavailable,
        }
    }
}

/// The metrics of one set of rows, indexed by [`RowsOperation`].
#[derive(Default)]
pub(crate) struct RequestMetrics(pub(crate) [OperationMetrics; RowsOperation::VARIANTS.len()]);

pub(crate) struct OperationMetrics {
    /// Indexed by [`RowsOutcome`].
    pub(crate) outcomes: [AtomicU64; RowsOutcome::VARIANTS.len()],
    /// A scan lasts until its stream ends or is dropped.
    pub(crate) durations: Histogram,
}

impl Default for OperationMetrics {
    fn default() -> Self {
        Self { outcomes: Default::default(), durations: Histogram::new(histogram::REQUESTS) }
    }
}

/// A running request, which is counted when it is dropped.
pub(crate) struct Measured {
    set: Arc<RowSet>,
    operation: RowsOperation,
    outcome: RowsOutcome,
    began: Instant,
    span: Span,
}

impl Measured {
    pub(crate) fn begin(set: &Arc<RowSet>, operation: RowsOperation, tenant: &str) -> Self {
        let span = tracing::info_span!(
            target: "annulus::rows",
            "rows_request",
            ring = set.ring(),
            rows = set.name.as_str(),
            %operation,
            tenant,
            otel.name = %format_args!("{}/{operation}", set.name),
        );
        let began = set.host.node.env.instant();
        Self { set: set.clone(), operation, outcome: RowsOutcome::Cancelled, began, span }
    }

    pub(crate) async fn call<T>(mut self, call: impl Future<Output = Result<T, RowsError>>) -> Result<T, RowsError> {
        let result = call.instrument(self.span.clone()).await;
        self.record(result.as_ref().err());
        result
    }

    /// The stream's last error is its outcome.
    pub(crate) fn stream<T>(
        mut self,
        mut items: BoxStream<'static, Result<T, RowsError>>,
    ) -> impl futures_util::Stream<Item = Result<T, RowsError>> + Send + Unpin + use<T> {
        self.record(None);
        let mut running = Some(self);
        stream::poll_fn(move |cx| {
            let Some(request) = &mut running else { return Poll::Ready(None) };
            let item = ready!(request.span.in_scope(|| items.poll_next_unpin(cx)));
            match &item {
                Some(Ok(_)) => {}
                Some(Err(error)) => request.record(Some(error)),
                None => running = None,
            }
            Poll::Ready(item)
        })
    }

    fn record(&mut self, error: Option<&RowsError>) {
        self.outcome = error.map_or(RowsOutcome::Success, RowsOutcome::of);
    }
}

impl Drop for Measured {
    fn drop(&mut self) {
        let metrics = &self.set.requests.0[self.operation as usize];
        metrics.outcomes[self.outcome as usize].fetch_add(1, Ordering::Relaxed);
        metrics.durations.observe(self.set.host.node.env.instant().saturating_duration_since(self.began));
    }
}

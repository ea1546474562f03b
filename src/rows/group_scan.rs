//! A scan of a group, whose range can be narrowed before it begins.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use annulus_core::rows::procedures::GroupRange;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};

use super::{Row, RowsError};

type Items<R> = BoxStream<'static, Result<R, RowsError>>;

/// The rows of a group in the order of their names, returned by [`Tenant::scan_group`](super::Tenant::scan_group).
///
/// Its methods select a page, and the replicas then read only that. All bounds apply together. Set them before the
/// first row is requested.
///
/// ```no_run
/// # use annulus::rows::{Row, RowsError, Tenant};
/// # use futures_util::TryStreamExt as _;
/// # async fn example<Mail: Row>(mail: Tenant<Mail>, last_name: &[u8]) -> Result<(), RowsError> {
/// let page: Vec<Mail> = mail.scan_group("ann").after(last_name).limit(20).try_collect().await?;
/// # Ok(()) }
/// ```
#[must_use = "streams do nothing unless polled"]
pub struct GroupScan<R> {
    range: GroupRange,
    /// `None` once the scan has begun.
    begin: Option<Box<dyn FnOnce(GroupRange) -> Items<R> + Send>>,
    items: Items<R>,
}

impl<R: Row> GroupScan<R> {
    pub(super) fn new(group: &str, begin: impl FnOnce(GroupRange) -> Items<R> + Send + 'static) -> Self {
        let items = futures_util::stream::empty().boxed();
        Self { range: GroupRange::new(group), begin: Some(Box::new(begin)), items }
    }

    /// Begins with the first name that is not below `name`.
    pub fn starting_at(mut self, name: impl AsRef<[u8]>) -> Self {
        self.range.start_at(name.as_ref());
        self
    }

    /// Begins with the first name above `name`. For the next page, pass the last name of the previous one.
    pub fn after(mut self, name: impl AsRef<[u8]>) -> Self {
        self.range.start_after(name.as_ref());
        self
    }

    /// Ends with the last name below `name`.
    pub fn before(mut self, name: impl AsRef<[u8]>) -> Self {
        self.range.end_before(name.as_ref());
        self
    }

    /// Ends after this many rows. Expired rows do not count, so a shorter page is the last one.
    pub fn limit(mut self, rows: usize) -> Self {
        self.range.limit = rows;
        self
    }
}

impl<R> Stream for GroupScan<R> {
    type Item = Result<R, RowsError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(begin) = self.begin.take() {
            self.items = begin(self.range.clone());
        }
        self.items.poll_next_unpin(cx)
    }
}

impl<R> fmt::Debug for GroupScan<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupScan").field(&self.range).finish()
    }
}

//! Reads rows from a majority of their replicas, and merges their versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};

use super::Rows;
use super::exchange::id_of;
use super::gather::{Gathered, Plan};
use crate::payload::from_payload;
use crate::rows::model::encoding::{Entry, expiry};
use crate::rows::model::error::{RowsError, RowsErrorKind as Kind};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Reply, describe_row};
use crate::rows::model::row::{Row, RowKey, ScannedRow, UnreadableRow};
use crate::rows::model::selection::Position;
use crate::rows::model::view::View;

/// The number of rows for which a scan asks each member at a time.
const SCAN_LIMIT: usize = 256;

/// The rows of a group that a scan returns. Its bounds only ever narrow.
#[derive(Clone, Debug)]
pub struct GroupRange {
    group: String,
    from: RowKey,
    until: RowKey,
    /// The maximum number of rows.
    pub limit: usize,
}

impl GroupRange {
    /// Returns the range of a whole group.
    #[must_use]
    pub fn new(group: &str) -> Self {
        let from = RowKey::in_group(group, []);
        Self { group: group.to_owned(), from, until: RowKey::after_group(group), limit: usize::MAX }
    }

    /// Makes the range begin with this name.
    pub fn start_at(&mut self, name: &[u8]) {
        self.from = RowKey::in_group(&self.group, name).max(self.from.clone());
    }

    /// Makes the range begin after this name.
    pub fn start_after(&mut self, name: &[u8]) {
        self.from = RowKey::in_group(&self.group, name).successor().max(self.from.clone());
    }

    /// Makes the range end before this name.
    pub fn end_before(&mut self, name: &[u8]) {
        self.until = RowKey::in_group(&self.group, name).min(self.until.clone());
    }
}

/// The rest of a scan.
struct Cursor {
    span: Span,
    /// The number of rows that the caller still wants.
    wanted: usize,
    /// The number of expired rows so far. Pages grow by it, so that many of them take few requests.
    expired: usize,
}

/// The keys of one read.
#[derive(Clone)]
struct Span {
    tenant: String,
    from: RowKey,
    /// The first key beyond the span. If it is given, all keys of the span have the same ring key.
    until: Option<RowKey>,
    limit: usize,
}

impl Span {
    fn of_key(tenant: &str, key: RowKey) -> Self {
        Self { tenant: tenant.to_owned(), until: Some(key.successor()), from: key, limit: 1 }
    }
}

/// The versions of each key in one page of a read.
struct Versions {
    rows: BTreeMap<RowKey, Result<Vec<Entry>, String>>,
    next: Option<RowKey>,
}

impl Rows {
    /// Returns the merged versions of a row, unless it has none or has expired.
    ///
    /// # Errors
    /// Fails if no majority of the replicas responds in time with a version that can be decoded.
    pub async fn get<R: Row>(
        self: &Arc<Self>,
        tenant: &str,
        key: RowKey,
        timeout: Duration,
    ) -> Result<Option<R>, RowsError> {
        let page = self.read_page(&Span::of_key(tenant, key), timeout).boxed().await?;
        self.merge_page(tenant, page).pop().transpose()
    }

    /// Returns the rows of a tenant, or of a range in a group, in the order of their keys. `timeout` limits each page.
    ///
    /// An error of the kind [`Kind::BadRow`] stands for one row. Any other ends the stream.
    pub fn scan<R: Row>(
        self: &Arc<Self>,
        tenant: &str,
        range: Option<GroupRange>,
        timeout: Duration,
    ) -> BoxStream<'static, Result<R, RowsError>> {
        let whole = Span { tenant: tenant.to_owned(), from: RowKey::default(), until: None, limit: SCAN_LIMIT };
        let wanted = range.as_ref().map_or(usize::MAX, |range| range.limit);
        let span = match range {
            Some(GroupRange { from, until, .. }) => Span { from, until: Some(until), ..whole },
            None => whole,
        };
        let this = self.clone();
        let pages = stream::unfold(Some(Cursor { span, wanted, expired: 0 }), move |cursor| {
            let this = this.clone();
            async move {
                let Cursor { mut span, wanted, expired } = cursor?;
                span.limit = wanted.saturating_add(expired).min(SCAN_LIMIT);
                let mut page = match this.read_page(&span, timeout).boxed().await {
                    Ok(page) => page,
                    Err(error) => return Some((vec![Err(error)], None)),
                };
                let next = page.next.take();
                let stored = page.rows.len();
                let rows = this.merge_page(&span.tenant, page);
                let rest = next.map(|from| Cursor {
                    span: Span { from, ..span },
                    wanted: wanted.saturating_sub(rows.len()),
                    expired: expired + stored - rows.len(),
                });
                Some((rows, rest))
            }
        });
        pages.flat_map(stream::iter).take(wanted).boxed()
    }

    /// Returns the versions of a row on a majority, or none if no majority can read it.
    pub(super) async fn versions_of(
        self: &Arc<Self>,
        at: &Position,
        timeout: Duration,
    ) -> Result<Vec<Entry>, RowsError> {
        let page = self.read_page(&Span::of_key(&at.tenant, at.key.clone()), timeout).await?;
        Ok(page.rows.into_values().flatten().flatten().collect())
    }

    fn merge_page<R: Row>(&self, tenant: &str, page: Versions) -> Vec<Result<R, RowsError>> {
        let now = self.host.now().unix;
        let merge = |versions: Vec<Entry>| {
            let mut merged: Option<R> = None;
            for version in versions {
                let version = from_payload(&version.bytes).map_err(|error| format!("it cannot be decoded: {error}"))?;
                match &mut merged {
                    Some(merged) => merged.merge(version),
                    None => merged = Some(version),
                }
            }
            Ok(merged.filter(|row| expiry(row).is_none_or(|expiry| now < expiry)))
        };
        let rows = page.rows.into_iter().filter_map(|(key, versions)| {
            let bad_row = |reason: String| self.error(Kind::BadRow, &describe_row(tenant, &key, &reason));
            versions.and_then(merge).map_err(bad_row).transpose()
        });
        rows.collect()
    }

    async fn read_page(self: &Arc<Self>, span: &Span, timeout: Duration) -> Result<Versions, RowsError> {
        let wants_more = |gathered: &Gathered| !self.doubtful_keys(gathered, &span.tenant).is_empty();
        let gathered = self.gather(self.deadline(timeout), &|view| self.plan_read(view, span), &wants_more).await?;
        if let Some(error) = gathered.error {
            return Err(error);
        }
        let doubtful = self.doubtful_keys(&gathered, &span.tenant);
        let mut rows: BTreeMap<RowKey, Vec<Entry>> = BTreeMap::new();
        let mut next = None;
        for reply in gathered.replies.into_values() {
            let (found, end) = match reply {
                Reply::Rows { rows, next } if next.as_ref().is_none_or(|next| *next > span.from) => (rows, next),
                _ => return Err(self.unexpected_reply()),
            };
            next = next.into_iter().chain(end).min();
            for version in found.into_iter().flatten() {
                let versions = rows.entry(version.key.clone()).or_default();
                if versions.iter().all(|known| known.bytes != version.bytes) {
                    versions.push(version);
                }
            }
        }
        let mut rows: BTreeMap<_, _> = rows.into_iter().map(|(key, versions)| (key, Ok(versions))).collect();
        rows.extend(doubtful.into_iter().map(|(key, reason)| (key, Err(reason))));
        // Beyond the end of the shortest reply, a key may lack versions.
        rows.retain(|key, _| next.as_ref().is_none_or(|next| key < next));
        Ok(Versions { rows, next })
    }

    fn plan_read(&self, view: &View, span: &Span) -> Plan {
        let Span { tenant, from, until, limit } = span;
        let shards = view.shards(tenant);
        let needs = self.shards_to_ask(&shards).map(|shard| match until {
            Some(_) => shard.need_for_key(from.ring_key()),
            None => shard.need_for_all_keys(),
        });
        let read = Body::Read { tenant: tenant.clone(), from: from.clone(), until: until.clone(), limit: *limit };
        Plan::for_all(needs.collect(), &read)
    }

    /// Returns the keys that lack a majority because replicas cannot read them, each with the reason.
    fn doubtful_keys(&self, gathered: &Gathered, tenant: &str) -> BTreeMap<RowKey, String> {
        let mut doubtful = BTreeMap::new();
        for (disk, reply) in &gathered.replies {
            for row in unreadable_rows(reply) {
                let can_read = |disk: DiskId| {
                    let reply = gathered.replies.get(&disk);
                    reply.is_some_and(|reply| unreadable_rows(reply).all(|other| other.key != row.key))
                };
                let shards = gathered.view.shards(tenant);
                if !self.shards_to_ask(&shards).all(|shard| shard.need_for_key(row.key.ring_key()).is_met(can_read)) {
                    let reason = format!("{} cannot read it: {}", id_of(&gathered.view, *disk), row.reason);
                    doubtful.insert(row.key.clone(), reason);
                }
            }
        }
        doubtful
    }
}

fn unreadable_rows(reply: &Reply) -> impl Iterator<Item = &UnreadableRow> {
    let rows: &[ScannedRow<Entry>] = if let Reply::Rows { rows, .. } = reply { rows } else { &[] };
    rows.iter().filter_map(|row| row.as_ref().err())
}

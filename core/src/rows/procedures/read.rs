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
use crate::rows::model::encoding::{Entry, expiry, key_of};
use crate::rows::model::error::{RowsError, RowsErrorKind as Kind};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Reply, describe_row};
use crate::rows::model::row::{Row, RowKey, ScannedRow, UnreadableRow};
use crate::rows::model::selection::Position;
use crate::rows::model::view::View;

/// The number of rows for which a scan asks each member at a time.
const SCAN_LIMIT: usize = 256;

/// The time after which a scan of a tenant asks the remaining replicas too. Its pages are large.
const SPARES_AFTER: Duration = Duration::from_millis(50);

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
    /// See [`Versions::surplus`].
    surplus: Option<Gathered>,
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
    rows: VersionsByKey,
    next: Option<RowKey>,
    /// The rows from `next` on that some members have sent, and the calls that have not returned.
    surplus: Gathered,
}

/// The error says why a key has no majority.
type VersionsByKey = BTreeMap<RowKey, Result<Vec<Entry>, String>>;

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
        let page = self.read_page(&Span::of_key(tenant, key), None, timeout).boxed().await?;
        self.merge_page(tenant, page.rows).pop().transpose()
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
        let pages = stream::unfold(Some(Cursor { span, wanted, expired: 0, surplus: None }), move |cursor| {
            let this = this.clone();
            async move {
                let Cursor { mut span, wanted, expired, surplus } = cursor?;
                span.limit = wanted.saturating_add(expired).min(SCAN_LIMIT);
                let Versions { rows, next, surplus } = match this.read_page(&span, surplus, timeout).boxed().await {
                    Ok(page) => page,
                    Err(error) => return Some((vec![Err(error)], None)),
                };
                let stored = rows.len();
                let rows = this.merge_page(&span.tenant, rows);
                let rest = next.map(|from| Cursor {
                    span: Span { from, ..span },
                    wanted: wanted.saturating_sub(rows.len()),
                    expired: expired + stored - rows.len(),
                    surplus: Some(surplus),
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
        let page = self.read_page(&Span::of_key(&at.tenant, at.key.clone()), None, timeout).await?;
        Ok(page.rows.into_values().flatten().flatten().collect())
    }

    fn merge_page<R: Row>(&self, tenant: &str, page: VersionsByKey) -> Vec<Result<R, RowsError>> {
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
        let rows = page.into_iter().filter_map(|(key, versions)| {
            let bad_row = |reason: String| self.error(Kind::BadRow, &describe_row(tenant, &key, &reason));
            versions.and_then(merge).map_err(bad_row).transpose()
        });
        rows.collect()
    }

    async fn read_page(
        self: &Arc<Self>,
        span: &Span,
        surplus: Option<Gathered>,
        timeout: Duration,
    ) -> Result<Versions, RowsError> {
        let plan = |view: &View| self.plan_read(view, span);
        let wants_more = |gathered: &Gathered| !self.doubtful_keys(gathered, &span.tenant).is_empty();
        let mut gathered = self.gather(self.deadline(timeout), surplus, &plan, &wants_more).await?;
        if let Some(error) = gathered.error {
            return Err(error);
        }
        // Beyond the end of the shortest reply, a key may lack versions.
        let next = gathered.replies.values().filter_map(end_of).min().cloned();
        let is_in_page = |key: &RowKey| next.as_ref().is_none_or(|next| key < next);
        let doubtful = self.doubtful_keys(&gathered, &span.tenant).into_iter().filter(|(key, _)| is_in_page(key));
        let mut rows: VersionsByKey = doubtful.map(|(key, reason)| (key, Err(reason))).collect();
        for reply in gathered.replies.values_mut() {
            let Reply::Rows { rows: found, .. } = reply else { return Err(self.unexpected_reply()) };
            let count = found.partition_point(|row| is_in_page(key_of(row)));
            for version in found.drain(..count).flatten() {
                if let Ok(versions) = rows.entry(version.key.clone()).or_insert(Ok(Vec::new()))
                    && versions.iter().all(|known| known.bytes != version.bytes)
                {
                    versions.push(version);
                }
            }
        }
        gathered.replies.retain(|_, reply| end_of(reply) != next.as_ref());
        Ok(Versions { rows, next, surplus: gathered })
    }

    fn plan_read(&self, view: &View, span: &Span) -> Plan {
        let Span { tenant, from, until, limit } = span;
        let shards = view.shards(tenant);
        let needs = self.shards_to_ask(&shards).map(|shard| match until {
            Some(_) => shard.need_for_key(from.ring_key()),
            None => shard.need_for_all_keys(),
        });
        let read = Body::Read { tenant: tenant.clone(), from: from.clone(), until: until.clone(), limit: *limit };
        let spares_after = if until.is_some() { self.patience.get() } else { SPARES_AFTER };
        Plan { spares_after: Some(spares_after), ..Plan::for_all(needs.collect(), read) }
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

/// Returns the first key that a reply does not cover, or `None` if it covers all.
const fn end_of(reply: &Reply) -> Option<&RowKey> {
    if let Reply::Rows { next, .. } = reply { next.as_ref() } else { None }
}

fn unreadable_rows(reply: &Reply) -> impl Iterator<Item = &UnreadableRow> {
    let rows: &[ScannedRow<Entry>] = if let Reply::Rows { rows, .. } = reply { rows } else { &[] };
    rows.iter().filter_map(|row| row.as_ref().err())
}

//! Lists the tenants of the whole fleet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use super::Rows;
use super::gather::Plan;
use super::replica::Replica;
use super::walk::SCAN_LIMIT;
use crate::rows::model::error::RowsError;
use crate::rows::model::message::{Body, Failure, Reply};
use crate::rows::model::view::View;

impl Rows {
    /// Returns the names of the tenants that have rows, in the order of their bytes. `timeout` limits each page.
    pub fn tenants(self: &Arc<Self>, timeout: Duration) -> BoxStream<'static, Result<String, RowsError>> {
        let this = self.clone();
        let pages = stream::try_unfold(None, move |after| {
            let this = this.clone();
            async move {
                let names = this.tenants_after(after, timeout).await?;
                let last = names.last().cloned();
                Ok(last.map(|last| (stream::iter(names).map(Ok), Some(last))))
            }
        });
        pages.try_flatten().boxed()
    }

    async fn tenants_after(
        self: &Arc<Self>,
        after: Option<String>,
        timeout: Duration,
    ) -> Result<BTreeSet<String>, RowsError> {
        let plan = |view: &View| {
            let shards = view.shards_of(None);
            let needs = self.shards_to_ask(&shards).map(|members| members.need_for_all_keys());
            Plan::for_all(needs.collect(), Body::Tenants { after: after.clone() })
        };
        let gathered = self.gather(self.deadline(timeout), None, &plan, &|_| false).await?;
        if let Some(error) = gathered.error {
            return Err(error);
        }
        let mut names = BTreeSet::new();
        let mut end = None;
        for reply in gathered.replies.into_values() {
            let found = match reply {
                Reply::Tenants(found) if found.iter().all(|name| Some(name) > after.as_ref()) => found,
                _ => return Err(self.unexpected_reply()),
            };
            end = end.into_iter().chain(found.last().cloned()).min();
            names.extend(found);
        }
        // Beyond the end of the shortest reply, names may be missing.
        names.retain(|name| Some(name) <= end.as_ref());
        Ok(names)
    }
}

impl Replica {
    /// Returns the next tenants of this disk. A store never lists the empty name, so this looks for its rows.
    pub(super) async fn tenants(&self, after: Option<&str>) -> Result<Vec<String>, Failure> {
        let mut names = self.disk.tenants(after.unwrap_or_default(), SCAN_LIMIT).await?;
        if after.is_none() && self.disk.has_unnamed_tenant().await? {
            names.insert(0, String::new());
        }
        Ok(names)
    }
}

//! A replica's responses.

use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::Rows;
use super::disk::page_from;
use super::exchange::decode;
use super::replica::Replica;
use super::sharing::MAX_SHARED;
use super::walk::MAX_PAGE_ROWS;
use crate::rows::decisions::saved::{Saved, supersedes};
use crate::rows::model::any_store::{Found, Lookup, Origin, Scan, Scanned};
use crate::rows::model::encoding::Entry;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Kind, Reply, Report, Request, Response, Target, TenantRows};
use crate::rows::model::record::Stamp;
use crate::rows::model::row::{RowKey, ScannedRow};
use crate::rows::model::selection::Position;
use crate::rows::model::view::View;

/// The size at which a response takes the row of no further get.
const MAX_SHARED_BYTES: usize = 2 << 20;

impl Rows {
    /// Responds to a request from [`Host::send`](super::Host::send).
    pub async fn serve(&self, request: Request) -> Response {
        let Some(replica) = &self.replica else {
            return Response { stamp: None, record: None, result: Err(Failure::OtherDisk), more: Vec::new() };
        };
        let theirs = request.stamp;
        let results = match self.admit(replica, &request).await {
            Ok(()) => self.respond_to_all(replica, request).await,
            Err(failure) => vec![Err(failure)],
        };
        let mut results = results.into_iter();
        // The step is read after the work. A pull whose step this response lacks therefore finds the stored rows.
        let view = replica.view();
        let record = view.as_ref().filter(|view| supersedes(view.stamp(), theirs));
        Response {
            stamp: view.as_deref().map(View::stamp),
            record: record.map(|view| ByteBuf::from(view.encoded.clone())),
            result: results.next().unwrap_or_else(|| Err(Failure::unexpected_reply())),
            more: results.collect(),
        }
    }

    /// Checks that the request is for this disk, and saves the caller's record if it is later.
    async fn admit(&self, replica: &Arc<Replica>, request: &Request) -> Result<(), Failure> {
        let check = || {
            let saved = replica.saved();
            if request.disk.is_some_and(|disk| disk != saved.disk) {
                return Err(Failure::OtherDisk);
            }
            match (request.stamp, saved.stamp()) {
                (Some(theirs), Some(own)) if theirs.founding != own.founding => Err(Failure::OtherFounding),
                (theirs, own) if theirs > own => Err(Failure::Behind),
                // A stale caller may already have its majority, and would then leave this replica without the rows.
                (theirs, own) if theirs < own && !matches!(request.body, Body::Put { .. }) => Err(Failure::Outdated),
                _ => Ok(()),
            }
        };
        if let (Err(Failure::Behind), Some(record)) = (check(), &request.record) {
            let known = self.view().filter(|known| Some(known.stamp()) == request.stamp);
            let view = known.map_or_else(|| decode(record), Ok)?;
            self.adopt(&view);
            replica.learn(view).await?;
        }
        check()
    }

    /// Returns the results of the first requests of a message. Puts share a call to the store, and so do gets.
    async fn respond_to_all(&self, replica: &Arc<Replica>, request: Request) -> Vec<Result<Reply, Failure>> {
        let Request { stamp, body, more, .. } = request;
        let Some(kind) = body.kind() else { return vec![self.respond(replica, stamp, body).await] };
        let mut parts = Vec::new();
        let mut keys = Vec::new();
        for body in [body].into_iter().chain(more).take(MAX_SHARED).take_while(|body| body.kind() == Some(kind)) {
            match body {
                Body::Put { tenant, rows, .. } => parts.push(TenantRows { tenant, rows }),
                Body::Read { tenant, from, .. } => keys.push(Position { tenant, key: from }),
                _ => {}
            }
        }
        if kind == Kind::Put {
            let outcomes = replica.merge(stamp, parts, Origin::Client).await;
            return outcomes.into_iter().map(|outcome| outcome.map(|()| Reply::Done)).collect();
        }
        let lookup = Lookup { keys: keys.into(), max_bytes: MAX_SHARED_BYTES, needs_expiry: false };
        let results = replica.disk.look_up(lookup).await.unwrap_or_else(|failure| vec![Err(failure)]);
        let reply = |found: Found| Ok(rows_reply(found?.into_iter().collect(), None));
        results.into_iter().map(reply).collect()
    }

    async fn respond(&self, replica: &Arc<Replica>, stamp: Option<Stamp>, body: Body) -> Result<Reply, Failure> {
        let view = || replica.view().ok_or(Failure::Behind);
        match body {
            Body::Put { tenant, mut rows, holder } => {
                let holder = Target::Instance(holder.unwrap_or_default().into());
                for row in &mut rows {
                    self.complete(&*view()?, &holder, &tenant, row, None).await?;
                }
                replica.merge_copies(stamp, vec![TenantRows { tenant, rows }]).await.map(|()| Reply::Done)
            }
            Body::Read { tenant, from, until, limit } => {
                let scan = Scan { until, ..page_from(&tenant, from, limit.min(MAX_PAGE_ROWS)) };
                let Scanned { rows, next, .. } = replica.disk.scan(scan).await?;
                Ok(rows_reply(rows, next))
            }
            Body::Probe { has_missed_writes, from } => {
                replica.transfers.lock().expire(self.now());
                if has_missed_writes {
                    replica.demand_repair();
                }
                Ok(Reply::Report(Box::new(self.report(replica, from))))
            }
            Body::Dismiss(disks) => {
                replica.save(|saved| saved.dismiss(disks)).await?;
                self.wake();
                Ok(Reply::Done)
            }
            Body::Vote { ballot, next } => {
                let vote = move |saved: &mut Saved| saved.vote(stamp, ballot, next.map(|next| *next));
                let saved = replica.save(vote).await?;
                let accepted = saved.accepted.clone().filter(|accepted| accepted.ballot != ballot);
                Ok(Reply::Vote { promised: saved.promised, accepted: accepted.map(Box::new) })
            }
            Body::Compare(comparison) => replica.differences(&view()?, *comparison).await.map(Reply::Differences),
            Body::Count { selection, from } => replica.count(&view()?, &selection, from).await,
            Body::Confirm { tenant, salt, versions } => {
                replica.disk.lacking(&tenant, salt, &versions).await.map(Reply::Lacking)
            }
            Body::Piece { row, transfer, offset } => replica.piece(&row, transfer, offset).await,
            Body::Tenants { after } => replica.tenants(after.as_deref()).await.map(Reply::Tenants),
            Body::Log { reader, from } => replica.log_page(&*view()?, reader, from).await,
        }
    }

    fn report(&self, replica: &Replica, caller: Option<DiskId>) -> Report {
        let log = replica.log_end();
        let standing = self.host.standing();
        let store_failure = replica.disk.failure();
        let lack_of_room = replica.disk.lack_of_room();
        let unreadable = replica.disk.unreadable();
        let mut state = replica.state.lock();
        let saved = state.saved.clone();
        Report {
            disk: saved.disk,
            wish: state.upkeep.wish(&replica.id, saved.disk, saved.record.as_ref(), standing),
            replication: self.settings.replication,
            has_pulled: saved.stamp().is_some_and(|stamp| state.upkeep.pulled == Some(stamp.step)),
            has_essentials: saved.stamp().is_some_and(|stamp| state.upkeep.pulled_essentials == Some(stamp.step)),
            has_rows: state.upkeep.has_rows,
            lacks_copies: state.upkeep.repair.is_due(),
            has_swept: !state.upkeep.sweep.is_due(),
            brings_rows: state.brings_rows,
            store_failure,
            lack_of_room,
            unreadable,
            obstacle: state.obstacle.clone(),
            progress: state.upkeep.progress,
            dismissed: saved.dismissed.clone(),
            clock: self.host.now().unix,
            log,
            seen: caller.and_then(|disk| state.notes.mark_of(disk)),
        }
    }
}

fn rows_reply(mut rows: Vec<ScannedRow<Entry>>, next: Option<RowKey>) -> Reply {
    rows.iter_mut().flatten().for_each(Entry::fit_into_message);
    Reply::Rows { rows, next }
}

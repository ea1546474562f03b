//! Sends a request to the replicas of both layouts, and repeats it until enough have replied at one step.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, Either, pending, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::Rows;
use super::exchange::id_of;
use crate::backoff::Backoff;
use crate::rows::Rule;
use crate::rows::decisions::status::founding_advice;
use crate::rows::decisions::survey::list_causes;
use crate::rows::model::error::{RowsError, RowsErrorKind as Kind};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Kind as BodyKind, Reply};
use crate::rows::model::view::{Disks, Need, Shards, TenantShard, View};

/// The pauses before a member is asked again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// The time after which a request suspects that its record is old.
const SLOW: Duration = Duration::from_millis(500);

/// What one attempt sends, and which replies it needs.
pub(super) struct Plan {
    pub(super) bodies: BTreeMap<DiskId, Arc<Body>>,
    pub(super) needs: BTreeSet<Need>,
    /// If this is given, just enough members are asked, and the others only after this time or after a failure.
    pub(super) spares_after: Option<Duration>,
}

impl Plan {
    /// Returns the plan that sends the same request to every disk of `needs`.
    pub(super) fn for_all(needs: BTreeSet<Need>, body: Body) -> Self {
        let body = Arc::new(body);
        let bodies = needs.iter().flat_map(Need::disks).map(|disk| (disk, body.clone())).collect();
        Self { bodies, needs, spares_after: None }
    }

    fn is_met(&self, counts: impl Fn(DiskId) -> bool) -> bool {
        self.needs.iter().all(|need| need.is_met(&counts))
    }
}

/// The replies of one attempt, and the calls that are still running.
pub(super) struct Gathered {
    pub(super) view: Arc<View>,
    pub(super) replies: BTreeMap<DiskId, Reply>,
    pub(super) failures: BTreeMap<DiskId, Failure>,
    pub(super) calls: FuturesUnordered<BoxFuture<'static, Call>>,
    /// The members that those calls ask.
    running: BTreeSet<DiskId>,
    /// Why the attempt has not met its needs.
    pub(super) error: Option<RowsError>,
}

impl Gathered {
    fn new(view: Arc<View>) -> Self {
        Self {
            view,
            replies: BTreeMap::new(),
            failures: BTreeMap::new(),
            calls: FuturesUnordered::new(),
            running: BTreeSet::new(),
            error: None,
        }
    }

    fn has_asked(&self, disk: DiskId) -> bool {
        self.running.contains(&disk) || self.replies.contains_key(&disk) || self.failures.contains_key(&disk)
    }

    /// Waiting helps neither a refused row nor a failing store, unless their layout can still be abandoned.
    fn has_failed_for_good(&self, disk: DiskId) -> bool {
        self.failures.get(&disk).is_some_and(|failure| match self.view.record.pending {
            Some(_) => matches!(failure, Failure::TooLarge(_)),
            None => failure.is_refusal() || matches!(failure, Failure::Store(_)),
        })
    }
}

/// A call that has ended.
pub(super) struct Call {
    pub(super) disk: DiskId,
    pub(super) result: Result<Reply, Failure>,
    body: Arc<Body>,
    retry: Backoff,
}

impl Rows {
    /// Returns the last attempt. Once that has met its needs, it waits for further members only while `wants_more`
    /// returns `true`.
    ///
    /// A scan passes the rest of its previous page as `earlier`. Its replies and calls count at the same step.
    pub(super) async fn gather(
        self: &Arc<Self>,
        deadline: Instant,
        mut earlier: Option<Gathered>,
        plan: &(dyn Fn(&View) -> Plan + Sync),
        wants_more: &(dyn Fn(&Gathered) -> bool + Sync),
    ) -> Result<Gathered, RowsError> {
        'attempts: loop {
            let view = self.open_view(deadline).await?;
            let plan = plan(&view);
            let earlier = earlier.take().filter(|earlier| earlier.view.stamp() == view.stamp());
            let mut gathered = earlier.unwrap_or_else(|| Gathered::new(view.clone()));
            gathered.failures.clear();
            let mut chosen = plan.spares_after.map(|_| self.choose(&plan, &gathered));
            let mut slow = plan.spares_after.map_or_else(|| pending().boxed(), |time| self.host.sleep(time)).fuse();
            let mut superseded = pin!(self.await_later_record(&view));
            loop {
                let is_met = plan.is_met(|disk| gathered.replies.contains_key(&disk));
                let has_heard_all = gathered.replies.len() + gathered.failures.len() == plan.bodies.len();
                if is_met && (has_heard_all || !wants_more(&gathered)) {
                    return Ok(gathered);
                }
                chosen.take_if(|_| is_met || !gathered.failures.is_empty());
                for (disk, body) in &plan.bodies {
                    if chosen.as_ref().is_none_or(|chosen| chosen.contains(disk)) && !gathered.has_asked(*disk) {
                        self.call(&mut gathered, *disk, body.clone(), None, deadline);
                    }
                }
                if gathered.running.is_empty() || !plan.is_met(|disk| !gathered.has_failed_for_good(disk)) {
                    return Ok(Gathered { error: Some(self.failure_of(&gathered)), ..gathered });
                }
                let ended = match select(gathered.calls.next(), select(superseded.as_mut(), &mut slow)).await {
                    Either::Left((call, _)) => call,
                    Either::Right((Either::Left(_), _)) => continue 'attempts,
                    Either::Right((Either::Right(_), _)) => None,
                };
                match ended {
                    Some(call) => self.note(&mut gathered, &plan, call, deadline),
                    None => chosen = None,
                }
            }
        }
    }

    /// Returns just enough members for a plan's needs.
    fn choose(&self, plan: &Plan, gathered: &Gathered) -> BTreeSet<DiskId> {
        let survey = self.survey();
        let own = self.disk();
        let turn = self.host.random() as usize;
        let mut chosen = BTreeSet::new();
        for need in &plan.needs {
            let cost = |disk| match disk {
                _ if chosen.contains(&disk) || gathered.replies.contains_key(&disk) => 0,
                _ if !survey.works(disk) => 1000,
                // It has not replied to an earlier page.
                _ if gathered.running.contains(&disk) => 10,
                _ if own == Some(disk) => 1,
                _ => 2,
            };
            let cheapest: Disks = need.cheapest(turn, cost).collect();
            chosen.extend(cheapest);
        }
        chosen
    }

    /// Iterates over the shards of which a request needs a majority.
    pub(super) fn shards_to_ask<'a>(&self, shards: &'a Shards<'a>) -> impl Iterator<Item = &'a TenantShard<'a>> {
        shards.both().take(if self.host.omits(Rule::BothLayouts) { 1 } else { 2 })
    }

    /// Waits until this node knows a later record than `view`.
    pub(super) async fn until_superseded(&self, view: &View) {
        self.until(|caller| caller.view.as_ref().filter(|latest| latest.stamp() != view.stamp()).map(drop)).await;
    }

    /// Like [`Rows::until_superseded`], but asks the fleet if that takes long. The replicas may have vanished.
    async fn await_later_record(&self, view: &View) {
        if self.within(SLOW, self.until_superseded(view)).await.is_none() {
            self.wake();
            self.until_superseded(view).await;
        }
    }

    /// `retry` is given if the call repeats a failed one.
    fn call(
        self: &Arc<Self>,
        gathered: &mut Gathered,
        disk: DiskId,
        body: Arc<Body>,
        retry: Option<Backoff>,
        deadline: Instant,
    ) {
        let rows = self.clone();
        let view = gathered.view.clone();
        let call = async move {
            let mut backoff = retry.unwrap_or(RETRY);
            if retry.is_some() {
                rows.host.sleep(backoff.next_delay()).await;
            }
            let began = (body.kind() == Some(BodyKind::Get)).then(|| rows.now());
            let result = rows.ask_together(&view, disk, &body, deadline).await;
            if let Some(began) = began.filter(|_| result.is_ok()) {
                rows.patience.note(rows.now() - began);
            }
            Call { disk, result, body, retry: backoff }
        };
        gathered.running.insert(disk);
        gathered.calls.push(call.boxed());
    }

    /// Records the result of a call, and repeats a failed one if there is time.
    fn note(self: &Arc<Self>, gathered: &mut Gathered, plan: &Plan, call: Call, deadline: Instant) {
        let Call { disk, mut result, body: sent, retry } = call;
        gathered.running.remove(&disk);
        let Some(body) = plan.bodies.get(&disk) else { return };
        if result.as_mut().is_ok_and(|reply| !reply.advance_to(body)) {
            if !Arc::ptr_eq(&sent, body) {
                // A late reply to an earlier page has nothing for this one.
                return;
            }
            result = Err(Failure::unexpected_reply());
        }
        match result {
            Ok(reply) => {
                gathered.failures.remove(&disk);
                gathered.replies.insert(disk, reply);
            }
            Err(failure) => {
                // A second failure means that the others are not enough, perhaps because this node's record is old.
                if gathered.failures.insert(disk, failure).is_some() || self.survey().works(disk) {
                    self.wake();
                }
                let mut next = retry;
                if next.next_delay() < self.time_until(deadline) {
                    self.call(gathered, disk, body.clone(), Some(retry), deadline);
                }
            }
        }
    }

    fn failure_of(&self, gathered: &Gathered) -> RowsError {
        let failures = || gathered.failures.values();
        if let Some(too_large) = failures().find(|failure| matches!(failure, Failure::TooLarge(_))) {
            return self.error(Kind::BadRow, &too_large.to_string()).of_invalid_request();
        }
        let is_bad_row = failures().any(|failure| matches!(failure, Failure::BadRow(_)));
        let causes = gathered.failures.iter().map(|(disk, failure)| (id_of(&gathered.view, *disk), failure));
        let text = format!("too few replicas succeeded: {}", list_causes(causes));
        self.error(if is_bad_row { Kind::BadRow } else { Kind::Unavailable }, &text)
    }

    pub(super) fn unexpected_reply(&self) -> RowsError {
        self.error(Kind::Unavailable, "a replica's reply does not fit the request")
    }

    pub(super) fn error(&self, kind: Kind, text: &str) -> RowsError {
        RowsError::new(kind, format!("rows {}: {text}", self.settings.name))
    }

    /// Waits for a record that serves requests.
    async fn open_view(&self, deadline: Instant) -> Result<Arc<View>, RowsError> {
        let open = || self.view().filter(|view| view.record.is_open);
        if let Some(view) = open() {
            return Ok(view);
        }
        let is_hopeless = async { while !self.next_survey().await.is_unfounded() || self.settings.founds_by_itself {} };
        let opened = self.until(|caller| caller.view.as_ref().filter(|view| view.record.is_open).map(drop));
        self.within(self.time_until(deadline), select(pin!(opened), pin!(is_hopeless))).await;

        let survey = self.survey();
        open().ok_or_else(|| match &survey.record {
            Some(_) => {
                let cause = survey.obstacle().unwrap_or_else(|| "the rows are being put in place".to_owned());
                self.error(Kind::Unfounded, &format!("the founding has not finished: {cause}"))
            }
            None if survey.is_unfounded() => {
                self.error(Kind::Unfounded, &founding_advice(&self.settings.ring, &self.settings.name, &survey))
            }
            None => self.error(Kind::Unavailable, &survey.why_no_record()),
        })
    }
}

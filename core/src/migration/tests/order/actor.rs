//! Runs operations and tasks as the mirror actor does, one request to a store at a time.

use std::cell::RefCell;
use std::rc::Rc;

use super::fleet::{Change, KEY, Map, State, travel};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::{CasAction, CasOutcome, StoreError, Value};
use crate::migration::order::{Removal, Retraction, creates_key, lacking, recently_removed, time_of};
use crate::migration::values::{Edit, Overwrite, still_valid, union};
use crate::migration::{Input, MultiConfig, OpEffect, OpId, Side, Task, TaskId, TaskResult};

pub(super) struct Actor {
    pub(super) state: Rc<RefCell<State>>,
    pub(super) node: usize,
}

impl Actor {
    pub(super) async fn operate(self, id: OpId, side: Side, change: Change) {
        let effect = match change {
            Change::Delete => self.delete(id, side).await,
            Change::Put(name, number) => self.edit(side, |map, now| map.insert(now, name, number)).await,
            Change::Remove(name) => self.edit(side, |map, now| _ = map.remove(now, name)).await,
        };
        self.report(Input::OpDone { id, side, result: Ok(effect) });
    }

    pub(super) async fn run(self, id: TaskId, side: Side, task: Task) {
        let result = match task {
            Task::Merge { delta, written_at, .. } => self.mirror(side, &delta, written_at).await,
            Task::Resend { delta, written_at, .. } => {
                match still_valid(&delta, self.read(side.other()).await.0.as_ref(), self.now()) {
                    Some(valid) => self.mirror(side, &valid, written_at).await,
                    None => Err(absent()),
                }
            }
            Task::Remove { removal, .. } => Ok(self.remove(side, &removal).await),
            Task::Retract { retraction, .. } => self.retract(side, &retraction).await,
            Task::Get { .. } => Ok(TaskResult::Value(self.read(side).await.0)),
            other => panic!("this simulation expects no {other:?}"),
        };
        self.report(Input::TaskDone { id, result });
    }

    async fn edit(&self, side: Side, edit: impl Fn(&mut Map, Now)) -> OpEffect {
        loop {
            let (found, version) = self.read(side).await;
            let now = self.now();
            let mut map = found.as_ref().map(|found| found.downcast_ref::<Map>().unwrap().clone()).unwrap_or_default();
            edit(&mut map, now);
            let new = Value::new(map);
            let delta = new.delta(found.as_ref(), now).unwrap().unwrap();
            let is_written = if self.is_gossip(side) {
                let outcome = self.gossip(|store, now| store.cas(now, KEY, &mut |_| CasAction::Write(new.clone())));
                matches!(outcome.unwrap(), CasOutcome::Written { .. })
            } else if delta.removes_only_absent(found.as_ref(), now) {
                false
            } else if self.replace(side, version, Some(new)).await {
                true
            } else {
                continue;
            };
            if is_written {
                return OpEffect::Written(delta);
            }
            self.report(Input::Amended { key: KEY.into(), side, delta });
            return OpEffect::Unchanged;
        }
    }

    async fn delete(&self, id: OpId, side: Side) -> OpEffect {
        loop {
            let began = time_of(self.now());
            let (seen, version) = self.read(side).await;
            let Some(held) = seen.clone() else {
                // The actor gives up on a slow read of the other store, so either outcome must be safe.
                let peeks = began % 4 != 2;
                let seen = if peeks { self.read(side.other()).await.0 } else { None };
                if (seen.is_some() || self.is_gossip(side)) && self.read(side).await.0.is_some() {
                    continue;
                }
                if self.is_gossip(side) {
                    self.gossip(|store, now| store.delete(now, KEY)).unwrap();
                }
                return OpEffect::Removed { seen, at: began };
            };
            self.report(Input::Intent { id, delta: held });
            let at = time_of(self.now());
            if self.is_gossip(side) {
                self.gossip(|store, now| store.delete(now, KEY)).unwrap();
            } else if !self.replace(side, version, None).await {
                continue;
            }
            return OpEffect::Removed { seen, at };
        }
    }

    async fn mirror(&self, side: Side, delta: &Value, written_at: Option<i64>) -> Result<TaskResult, StoreError> {
        let before = self.merge(side, delta, written_at, false).await?;
        if before.is_some() || (written_at.is_some() && !creates_key(delta, self.now())) {
            return Ok(TaskResult::Value(before));
        }
        let source = self.read(side.other()).await.0.ok_or_else(absent)?;
        let valid = still_valid(delta, Some(&source), self.now()).ok_or_else(absent)?;
        let may_create = written_at.is_none() || creates_key(&valid, self.now());
        let before = self.merge(side, &valid, written_at, may_create).await?;
        if before.is_some() || !may_create {
            return Ok(TaskResult::Value(before));
        }
        let is_ordered = written_at.is_some() && self.is_gossip(side);
        if is_ordered || self.read(side.other()).await.0.is_some() {
            return Ok(TaskResult::Created);
        }
        self.overwrite(side, &Overwrite { seen: delta.clone(), with: None }).await?;
        Err(absent())
    }

    async fn merge(
        &self,
        side: Side,
        delta: &Value,
        written_at: Option<i64>,
        may_create: bool,
    ) -> Result<Option<Value>, StoreError> {
        if let Some(at) = written_at.filter(|_| self.is_gossip(side)) {
            return self.gossip(|store, now| store.merge_mirrored(now, KEY, delta, at, may_create));
        }
        loop {
            let (found, version) = self.read(side).await;
            if found.is_none() && !may_create {
                return Ok(None);
            }
            if self.is_gossip(side) {
                self.gossip(|store, now| store.join(now, KEY, delta))?;
                return Ok(found);
            }
            if self.replace(side, version, union(found.as_ref(), Some(delta), self.now())).await {
                let in_flight = MultiConfig::default().in_flight;
                if let Some(at) = written_at.filter(|_| self.is_gossip(side.other()))
                    && let Some(before) = &found
                    && let Some(removed) = recently_removed(delta, before, at, in_flight, self.now())
                {
                    self.gossip(|store, now| store.follow_mirrored_removal(now, KEY, &removed))?;
                }
                return Ok(found);
            }
        }
    }

    async fn remove(&self, side: Side, removal: &Removal) -> TaskResult {
        if let Some(period) = removal.period.as_ref().filter(|_| self.is_gossip(side)) {
            self.gossip(|store, now| store.delete_mirrored(now, KEY, removal.seen.as_ref(), period.end)).unwrap();
            return TaskResult::Done;
        }
        let mut missed = removal.missed(self.read(side).await.0.as_ref(), self.now());
        if self.is_gossip(side.other()) {
            let source = self.read(side.other()).await.0;
            missed = missed.and_then(|missed| lacking(&missed, source.as_ref(), self.now()));
        }
        if let Some(overwrite) = removal.overwrite(missed.as_ref(), self.now()) {
            self.overwrite(side, &overwrite).await.unwrap();
        }
        missed.map_or(TaskResult::Done, TaskResult::Removed)
    }

    async fn retract(&self, side: Side, retraction: &Retraction) -> Result<TaskResult, StoreError> {
        if lacking(&retraction.change, self.read(side.other()).await.0.as_ref(), self.now()).is_none() {
            return Ok(TaskResult::Done);
        }
        let copy = self.read(side).await.0;
        let original = self.read(side.other()).await.0;
        let Some(overwrite) = copy.and_then(|copy| retraction.overwrite(original.as_ref(), &copy, self.now())) else {
            return Ok(TaskResult::Done);
        };
        self.overwrite(side, &overwrite).await?;
        Ok(TaskResult::Removed(overwrite.seen))
    }

    async fn overwrite(&self, side: Side, overwrite: &Overwrite) -> Result<(), StoreError> {
        loop {
            let (found, version) = self.read(side).await;
            let value = match overwrite.edit(found.as_ref(), self.now()) {
                Edit::Done => return Ok(()),
                Edit::Outdated => return Err(StoreError::Conflict { key: KEY.into(), attempts: 1 }),
                Edit::Merge(value) => union(found.as_ref(), Some(&value), self.now()),
                Edit::Replace(value) => value,
            };
            if self.replace(side, version, value).await {
                return Ok(());
            }
        }
    }

    /// Returns the key's value and version.
    async fn read(&self, side: Side) -> (Option<Value>, u64) {
        if self.is_gossip(side) {
            let entry = self.gossip(|store, _| store.get(KEY));
            return entry.map_or((None, 0), |entry| (Some(entry.value), entry.version));
        }
        travel(&self.state).await;
        let found = {
            let store = &self.state.borrow().central[side.index()];
            (store.keys.get(KEY).cloned(), store.index(KEY))
        };
        travel(&self.state).await;
        found
    }

    /// Writes or deletes the key. Returns `false` if it no longer has this version.
    async fn replace(&self, side: Side, version: u64, value: Option<Value>) -> bool {
        if self.is_gossip(side) {
            return self.gossip(|store, now| store.replace(now, KEY, version, value.as_ref())).unwrap();
        }
        travel(&self.state).await;
        let is_current = self.state.borrow().central[side.index()].index(KEY) == version;
        if is_current {
            let mut state = self.state.borrow_mut();
            let value =
                value.map(|value| if state.keeps_tombstones { value } else { value.without_tombstones(None).0 });
            state.log.push(format!("    n{} sets {side:?} to {value:?}", self.node));
            match value {
                Some(value) if version == 0 && value.is_empty() => {}
                Some(value) => state.central[side.index()].put(&KEY.into(), value),
                None => _ = state.central[side.index()].delete(KEY),
            }
        }
        travel(&self.state).await;
        is_current
    }

    fn gossip<T>(&self, operation: impl FnOnce(&mut GossipStore, Now) -> T) -> T {
        let now = self.now();
        operation(&mut self.state.borrow_mut().gossip[self.node], now)
    }

    fn is_gossip(&self, side: Side) -> bool {
        side == Side::B && !self.state.borrow().gossip.is_empty()
    }

    fn report(&self, input: Input) {
        self.state.borrow_mut().inputs.push((self.node, input));
    }

    fn now(&self) -> Now {
        self.state.borrow().now
    }
}

fn absent() -> StoreError {
    StoreError::Absent { key: KEY.into() }
}

//! A versioned row, and a disk in memory whose calls stall and fail.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::world::Chance;
use crate::rows::model::log::Writes;
use crate::rows::model::row::{Row, RowKey, RowStore, ScannedRow};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counter {
    pub(super) name: u16,
    pub(super) version: u64,
}

impl Row for Counter {
    fn key(&self) -> RowKey {
        RowKey::new(self.name.to_string())
    }

    fn merge(&mut self, other: Self) {
        self.version = self.version.max(other.version);
    }
}

#[derive(Default)]
pub(super) struct Volume {
    pub(super) tenants: BTreeMap<String, BTreeMap<RowKey, Counter>>,
    pub(super) record: Option<Vec<u8>>,
    pub(super) is_failing: bool,
    /// Only a [`Logged`](super::logged::Logged) store uses these.
    pub(super) log: Vec<Writes>,
    pub(super) notes: Option<Vec<u8>>,
}

impl Volume {
    pub(super) fn merge(&mut self, tenant: &str, row: Counter) {
        self.tenants.entry(tenant.to_owned()).or_default().entry(row.key()).or_insert(row).merge(row);
    }

    pub(super) fn version(&self, tenant: &str, key: &RowKey) -> Option<u64> {
        Some(self.tenants.get(tenant)?.get(key)?.version)
    }
}

#[derive(Clone)]
pub(super) struct Store {
    pub(super) volume: Arc<Mutex<Volume>>,
    pub(super) chance: Arc<Chance>,
}

impl Store {
    pub(super) async fn call<T>(&self, call: impl FnOnce(&mut Volume) -> T) -> Result<T, &'static str> {
        self.chance.stall().await;
        let result = {
            let mut volume = self.volume.lock();
            if volume.is_failing { Err("the disk is failing") } else { Ok(call(&mut volume)) }
        };
        self.chance.stall().await;
        result
    }
}

impl RowStore for Store {
    type Row = Counter;
    type Error = &'static str;

    async fn merge(&self, tenant: &str, rows: Vec<Counter>) -> Result<(), Self::Error> {
        self.call(|volume| rows.into_iter().for_each(|row| volume.merge(tenant, row))).await
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<Counter>>, Self::Error> {
        // A store may return fewer rows than the limit.
        let limit = if self.chance.is(0.3) { limit.min(7) } else { limit };
        self.call(|volume| {
            let rows = volume.tenants.get(tenant).into_iter().flat_map(|rows| rows.range(from..));
            rows.take(limit).map(|(_, row)| Ok(*row)).collect()
        })
        .await
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Self::Error> {
        self.call(|volume| volume.tenants.entry(tenant.to_owned()).or_default().retain(|key, _| !keys.contains(key)))
            .await
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Self::Error> {
        self.call(|volume| {
            let later = volume.tenants.range::<str, _>((Excluded(after), Unbounded));
            later.take(limit).map(|(tenant, _)| tenant.clone()).collect()
        })
        .await
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Self::Error> {
        self.call(|volume| volume.record.clone()).await
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<(), Self::Error> {
        self.call(|volume| volume.record = Some(record)).await
    }
}

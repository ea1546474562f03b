//! The clients' record of their writes, against which every read is checked.

use std::collections::BTreeMap;

use annulus::rows::{Row as _, RowKey};
use annulus_testkit::rows::TestRow;

/// The highest acknowledged version of each key of a tenant.
pub(super) type Versions = BTreeMap<RowKey, u64>;

#[derive(Default)]
pub(super) struct Ledger {
    /// Every row that may have been stored. Its version is its index.
    sent: Vec<Sent>,
    pub(super) acknowledged: BTreeMap<&'static str, Versions>,
}

struct Sent {
    tenant: &'static str,
    row: TestRow,
}

/// A wrong result for one key.
pub(super) struct Mismatch {
    pub(super) key: RowKey,
    pub(super) text: String,
}

impl Ledger {
    /// Gives a row a version above all earlier ones.
    pub(super) fn issue(&mut self, tenant: &'static str, row: TestRow) -> TestRow {
        let row = TestRow { version: self.sent.len() as u64, ..row };
        self.sent.push(Sent { tenant, row: row.clone() });
        row
    }

    pub(super) fn acknowledge(&mut self, tenant: &'static str, rows: &[TestRow]) {
        for row in rows {
            let version = self.acknowledged.entry(tenant).or_default().entry(row.key()).or_default();
            *version = row.version.max(*version);
        }
    }

    /// Returns the versions that a read of these keys must return at least, if it begins now.
    pub(super) fn expected(&self, tenant: &str, is_read: impl Fn(&RowKey) -> bool) -> Versions {
        let all = self.acknowledged.get(tenant).into_iter().flatten();
        all.filter(|(key, _)| is_read(key)).map(|(key, version)| (key.clone(), *version)).collect()
    }

    /// Checks that the rows are sorted, were written, and include the expected versions or later ones.
    pub(super) fn check(&self, tenant: &str, mut expected: Versions, found: &[TestRow]) -> Result<(), Mismatch> {
        let mut previous = None;
        for row in found {
            let key = row.key();
            let sent = self.sent.get(row.version as usize);
            let text = if previous.as_ref().is_some_and(|previous| *previous >= key) {
                "is repeated or out of order".to_owned()
            } else if sent.is_none_or(|sent| sent.tenant != tenant || sent.row != *row) {
                format!("is {row:?}, which was never written")
            } else if let Some(version) = expected.remove(&key).filter(|version| row.version < *version) {
                format!("has version {}, but {version} was acknowledged", row.version)
            } else {
                previous = Some(key);
                continue;
            };
            return Err(Mismatch { key, text });
        }
        match expected.pop_first() {
            Some((key, version)) => Err(Mismatch { key, text: format!("is missing, but {version} was acknowledged") }),
            None => Ok(()),
        }
    }
}

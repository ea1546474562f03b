//! Prepares and inspects the ingesters' disks.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use annulus::rows::{DiskStore, RowKey, RowStore as _};
use anyhow::{Result, ensure};
use ingester::line::Line;
use serde_json::json;

use crate::clients::TENANTS;
use crate::fleet::{Fleet, is_ingester};

impl Fleet {
    /// Gives the first ingesters the logs of 0.1.6, in which each line has only two copies.
    pub(crate) fn write_old_logs(&self, lines_per_tenant: usize) {
        let mut ledger = self.clients.ledger.lock();
        let mut entries = Vec::new();
        for tenant in TENANTS {
            for _ in 0..lines_per_tenant {
                let line = ledger.new_line();
                entries.push(format!("{}\n", json!({ "tenant": tenant, "lines": [line] })));
                ledger.lines.entry(tenant).or_default().insert(line);
            }
        }
        for (number, ingester) in ["a-1", "b-1", "c-1"].into_iter().enumerate() {
            let own = entries.iter().enumerate().filter(|(index, _)| index % 3 != number);
            fs::create_dir(self.path(ingester)).unwrap();
            fs::write(self.path(ingester).join("log"), String::from_iter(own.map(|(_, entry)| entry.as_str())))
                .unwrap();
        }
    }

    pub(crate) fn delete_disk(&self, ingester: &str) {
        fs::remove_dir_all(self.path(ingester)).unwrap();
    }

    /// Reads a copy of a running ingester's store, because a restart would repair it. Can fail during a write.
    pub(crate) async fn lines_on(&self, ingester: &str) -> Result<Vec<Line>> {
        let copy = tempfile::tempdir()?;
        ensure!(
            Command::new("cp").arg("-R").arg(self.path(ingester).join("lines/.")).arg(copy.path()).status()?.success()
        );
        let store = DiskStore::<Line>::open_restored(copy.path())?;
        let mut lines = Vec::new();
        for tenant in TENANTS {
            lines.extend(store.scan(tenant, &RowKey::default(), usize::MAX).await?.into_iter().map(Result::unwrap));
        }
        Ok(lines)
    }

    /// Checks that each acknowledged line is on exactly three disks, one in each zone, and that they have no other line.
    pub(crate) async fn check_copies(&self) -> Result<()> {
        let mut holders: BTreeMap<Line, Vec<&str>> = BTreeMap::new();
        for ingester in self.processes.keys().filter(|process| is_ingester(process)) {
            for line in self.lines_on(ingester).await? {
                holders.entry(line).or_default().push(*ingester);
            }
        }
        for line in self.clients.ledger.lock().lines.values().flatten() {
            let ingesters = holders.remove(line).unwrap_or_default();
            let zones: String = ingesters.iter().map(|ingester| &ingester[..1]).collect();
            ensure!(zones == "abc", "{line:?} is on {ingesters:?}");
        }
        ensure!(holders.is_empty(), "{:?} was never acknowledged", holders.first_key_value());
        Ok(())
    }
}

//! Lists the keys, other than rings and shard tables, that differ between the two stores.

use std::collections::{BTreeMap, BTreeSet};

use annulus::migration::{Ids, ValueParity};
use annulus_core::cold::CollectMap as _;
use annulus_core::plural::counted;
use anyhow::ensure;
use serde::Serialize;

use crate::client::{ApiResponse, Client};
use crate::commands::migrate::{PARITY, Parity, progress};
use crate::output::key_name;

/// The result of one comparison.
#[derive(Clone, Serialize)]
pub(super) struct Differences {
    primary: String,
    secondary: String,
    keys: BTreeMap<String, Difference>,
}

#[derive(Clone, Serialize)]
#[serde(tag = "difference", rename_all = "snake_case")]
enum Difference {
    OnlyPrimary,
    OnlySecondary,
    Entries(ValueParity),
    Unreadable,
    NotCompared,
    Membership,
}

impl Differences {
    /// Compares the stores. Unless `named` is empty, the result covers only those keys.
    pub(super) async fn read(client: &Client, named: &BTreeSet<String>) -> anyhow::Result<Self> {
        let parity: ApiResponse<Parity> = progress::get(client, &format!("{PARITY}?all_keys=true")).await?;
        ensure!(parity.all_keys, "the node did not name all keys; does it run another version of annulus?");
        let report = &parity.compared;
        let entries = report.values.iter().map(|(key, entries)| (key.clone(), Difference::Entries(entries.clone())));
        let mut keys = entries.collect_map();
        let mut add = |Ids { ids, .. }: &Ids, difference: Difference| {
            keys.extend(ids.iter().map(|key| (key.clone(), difference.clone())));
        };
        add(&report.only_primary, Difference::OnlyPrimary);
        add(&report.only_secondary, Difference::OnlySecondary);
        add(&report.unreadable, Difference::Unreadable);
        let rings = report.rings.keys().chain(&parity.membership_keys);
        if named.is_empty() {
            rings.for_each(|key| _ = keys.remove(key));
        } else {
            // A named key must not appear to be equal only because this command does not handle it.
            add(&parity.not_compared, Difference::NotCompared);
            keys.extend(rings.map(|key| (key.clone(), Difference::Membership)));
            keys.retain(|key, _| named.contains(key));
        }
        let [primary, secondary] = [report.primary, report.secondary].map(|store| store.to_string());
        Ok(Self { primary, secondary, keys })
    }

    /// Removes a key that has been resolved.
    pub(super) fn remove(&mut self, key: &str) {
        self.keys.remove(key);
    }

    /// Returns the number of keys.
    pub(super) fn total(&self) -> usize {
        self.keys.len()
    }

    /// Returns the keys that could be read in both stores.
    pub(super) fn readable(&self) -> impl Iterator<Item = &String> {
        self.keys.iter().filter(|(_, difference)| !matches!(difference, Difference::Unreadable)).map(|(key, _)| key)
    }

    /// Formats one line per key. A table would shorten long keys, which the operator needs whole.
    pub(super) fn text(&self) -> String {
        let Self { primary, secondary, keys } = self;
        let line = |(key, difference): (&String, &Difference)| {
            let how = match difference {
                Difference::OnlyPrimary => format!("only in {primary}"),
                Difference::OnlySecondary => format!("only in {secondary}"),
                Difference::Entries(ValueParity { missing_in_secondary, missing_in_primary, .. }) => format!(
                    "{} missing or older in {primary}, {missing_in_secondary} in {secondary}",
                    counted(missing_in_primary, "entry", "entries")
                ),
                Difference::Unreadable => "cannot be read in one of the stores, so --all skips it".to_owned(),
                Difference::NotCompared => "not compared, because the node has no codec for it".to_owned(),
                Difference::Membership => "a ring or shard table; see `annulus migrate parity`".to_owned(),
            };
            format!("{}: {how}\n", key_name(key))
        };
        keys.iter().map(line).collect()
    }
}

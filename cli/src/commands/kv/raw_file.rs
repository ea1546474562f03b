//! Converts a file with keys from Consul or etcd into records of raw values.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use annulus_core::kv::backup::Record;
use annulus_core::text;
use anyhow::{Context as _, Result, bail, ensure};

use super::raw_key::RawKey;
use super::saved_file::{SavedFile, Text};
use super::{consul_json, etcd_json};
use crate::output::log::print_stderr;

/// Maximum size of the JSON, which is read into memory.
const MAX_BYTES: u64 = 256 << 20;

/// The selected keys of a file. Their records are larger, so each pass encodes them again.
pub(super) struct RawFile {
    keys: Vec<RawKey>,
    into: String,
}

impl RawFile {
    /// Reads the keys that start with `prefix`. Their records have `into` before their names.
    pub(super) fn read(mut file: SavedFile, prefix: &str, into: &str) -> Result<Self> {
        let mut keys = parse(file.text()?)?;
        keys.retain(|key| key.name.starts_with(prefix));
        warn_about_namespaces(&keys);

        let mut seen = HashSet::with_capacity(keys.len());
        for key in &keys {
            ensure!(seen.insert(&key.name), "the key {:?} occurs twice", key.name);
            key.check_name(into).with_context(|| key.unusable())?;
        }
        Ok(Self { keys, into: into.to_owned() })
    }

    pub(super) const fn count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Result<Record>> {
        self.keys.iter().map(|key| key.record(&self.into).with_context(|| key.unusable()))
    }

    /// Returns the warnings by the key of their record.
    pub(super) fn warnings(&self) -> BTreeMap<String, String> {
        let mut warnings = BTreeMap::new();
        for key in &self.keys {
            warnings.extend(key.warning.map(|warning| (key.key(&self.into), warning.to_owned())));
        }
        warnings
    }
}

fn warn_about_namespaces(keys: &[RawKey]) {
    let mut named = BTreeSet::new();
    for namespace in keys.iter().filter_map(|key| key.namespace.as_deref()) {
        if named.insert(namespace) {
            print_stderr(&format!(
                "warning: the file has keys from Consul's {namespace}, which is not stored with them. Give each \
                 namespace its own prefix, and select the namespace when you import the keys into Consul again"
            ));
        }
    }
}

fn parse(Text { reader, was_utf16 }: Text<'_>) -> Result<Vec<RawKey>> {
    let text = text::read(reader, MAX_BYTES)?;
    match text.trim_start().as_bytes() {
        start if start.starts_with(br#"{"format":"annulus-values""#) => {
            bail!("it is a backup from `annulus kv export`; import it without --into")
        }
        [b'[', ..] => consul_json::parse(&text, was_utf16).context("cannot read it as `consul kv export` writes it"),
        [b'{', ..] => etcd_json::parse(&text).context("cannot read it as `etcdctl get -w json` writes it"),
        _ => bail!(
            "it does not start with the JSON of `consul kv export` or `etcdctl get -w json`. Remove any other output \
             that a terminal added"
        ),
    }
}

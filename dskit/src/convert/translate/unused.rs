//! Reports the flags and keys that were not converted.

use std::collections::BTreeSet;

use super::Translator;
use crate::convert::flags::Flags;
use annulus::internal::config::mapping::MULTI_KV_CONFIG;

/// Returns `true` if the name of a key or flag suggests that it configures a ring, a store or gossip.
fn concerns_rings(name: &str) -> bool {
    let words = ["ring", "kvstore", "lifecycler", "memberlist", "consul", "etcd", "autoforget"];
    let name = name.replace('-', "_");
    name.split(['.', '_']).any(|word| words.contains(&word))
        || ["replication_factor", "auto_forget", "num_tokens", "zone_awareness"].iter().any(|part| name.contains(part))
}

impl Translator {
    /// Reports the arguments that match no setting.
    pub(super) fn unused_flags(&mut self, flags: &Flags) {
        let (unknown, unrelated): (Vec<&str>, Vec<&str>) =
            flags.others.iter().map(String::as_str).partition(|flag| concerns_rings(flag));
        self.omitted.extend(unknown.into_iter().map(str::to_owned));
        if !unrelated.is_empty() {
            let text = format!("Flags unrelated to gossip, stores or rings are left out: {}", unrelated.join(", "));
            self.add_comment("", text);
        }
        for previous in &flags.before_stray {
            let reason =
                "is followed by an argument that is not a flag; write -name=value, and quote values with spaces";
            self.problem(previous, reason.to_owned());
        }
    }

    /// Reports the keys that no other step used.
    pub(super) fn unused_keys(&mut self) {
        let rest: Vec<String> = self.settings.values.keys().filter(|key| !self.used.contains(*key)).cloned().collect();
        let mut others = BTreeSet::new();
        for path in rest.into_iter().filter(|path| !path.starts_with("x-")) {
            if path.strip_prefix("multi_kv_config.").is_some_and(|key| MULTI_KV_CONFIG.contains(&key)) {
                self.note(format!("{path} belongs in the runtime file, which needs no conversion."));
            } else if path.starts_with("distributor.ha_tracker.") {
                self.add_comment(
                    "",
                    "distributor.ha_tracker is left out: it uses a store, but is not a ring".to_owned(),
                );
            } else if !concerns_rings(&path) && !path.starts_with("runtime_config.") {
                others.insert(self.outermost_unused(&path).to_owned());
            } else if let Some(owner) = self.unknown_ring(&path) {
                self.add_comment("", format!("{owner} is left out: it has a kvstore block, but is not a known ring"));
                self.omitted.insert(owner.to_owned());
            } else if self.settings.is_set(&path) {
                let text = format!("{path} is left out: unknown key. It may be mistyped, or newer than this version.");
                self.add_comment("", text);
                self.omitted.insert(path);
            }
        }
        if !others.is_empty() {
            let others: Vec<String> = others.into_iter().collect();
            let text = format!("Settings unrelated to gossip, stores or rings are left out: {}", others.join(", "));
            self.add_comment("", text);
        }
    }

    /// Returns the enclosing section of `path` that has a `kvstore` block, and so is probably a ring. Returns `None` if
    /// `path` belongs to a known ring.
    fn unknown_ring<'a>(&self, path: &'a str) -> Option<&'a str> {
        let is_known = self.dialect.rings.iter().any(|ring| path.starts_with(ring.path));
        sections(path).find(|section| !is_known && self.settings.has_section(&format!("{section}.kvstore")))
    }

    /// Returns the outermost section of `path` from which no key was used.
    fn outermost_unused<'a>(&self, path: &'a str) -> &'a str {
        let is_used = |section: &str| {
            self.used.iter().any(|used| {
                used.strip_prefix(section).is_some_and(|rest| rest.starts_with('.')) && self.written.contains(used)
            })
        };
        sections(path).find(|section| !is_used(section)).unwrap_or(path)
    }
}

/// Returns the sections that contain a key, outermost first.
fn sections(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('.').filter_map(move |(at, _)| path.get(..at))
}

//! Selects the rings that the process joins and reads, based on its `-target` and on the settings that turn rings on or
//! off.

use super::Translator;
use crate::convert::flags::is_boolean;
use crate::convert::rings::Ring;
use crate::convert::values::items;
use annulus::internal::config::Variables;

/// A ring of the converted file.
pub(super) struct Selected {
    pub(super) ring: &'static Ring,
    pub(super) join: bool,
}

impl Translator {
    /// Resolves `target` to components.
    pub(super) fn targets(&mut self) {
        let dialect = self.dialect;
        self.used.insert("target".to_owned());
        let mut given = self.settings.values.get("target").and_then(items).unwrap_or_default().join(",");
        if given.is_empty() {
            (dialect.default_target)(&self.settings).clone_into(&mut given);
            self.note(format!(
                "The input names no target, so {given} is assumed. To convert another, append `-- -target=NAME`."
            ));
        }
        let Ok(resolved) = Variables::default().expand(&given) else {
            return self.problem("target", "is a variable, so no ring is joined; append `-- -target=NAME`".to_owned());
        };
        if resolved != given {
            self.note(format!("target is a variable, so its default, {resolved}, is assumed."));
        }
        for target in resolved.split(',').map(str::trim) {
            if !dialect.has_target(target) {
                let reason = format!("`{target}` is not a known target of {}, so it adds no rings", dialect.name);
                self.problem("target", reason);
            }
            let group = dialect.groups.iter().filter(|(group, _)| *group == target).flat_map(|(_, parts)| *parts);
            self.settings.targets.extend(group.map(|part| (*part).to_owned()));
            self.settings.targets.push(target.to_owned());
        }
    }

    /// Reports each setting that affects the rings (a switch) if its value is invalid or is an unexpanded variable.
    pub(super) fn switches(&mut self) {
        for &(_, key) in self.dialect.switches {
            let Some(text) = self.text(key) else { continue };
            match self.settings.resolved(key) {
                None if key.contains("storage.") && !is_boolean(key) => {}
                None => self.problem(key, "is a variable, but the rings depend on it; use --expand-env".to_owned()),
                Some(_) if is_boolean(key) && self.settings.switch(key).is_none() => {
                    self.problem(key, format!("`{text}` is not true or false"));
                }
                Some(value) if value != text => {
                    self.note(format!("{key} is a variable, so its default, {value}, is assumed."));
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the rings that the process uses, omitting those whose store differs from the first ring's.
    pub(super) fn select(&mut self) -> Vec<Selected> {
        let rings = self.dialect.rings;
        let settings = &self.settings;
        let enabled = || rings.iter().filter(|ring| (ring.enabled)(settings));
        let mut selected: Vec<Selected> = enabled()
            .filter(|ring| ring.is_used(settings))
            .map(|ring| Selected { ring, join: !self.is_observer && ring.is_joined(settings) })
            .collect();
        if selected.is_empty() {
            selected.extend(enabled().next().map(|ring| Selected { ring, join: false }));
        }
        for ring in rings.iter().filter(|ring| selected.iter().all(|one| one.ring.path != ring.path)) {
            self.used.insert(ring.override_key());
            // Comment on an unused ring only if the input configures it explicitly, not if it merely inherits values.
            if self.settings.keys_under(ring.path).iter().any(|key| self.written.contains(key)) {
                let text =
                    format!("{} is left out: with this target and these settings, the ring is unused", ring.path);
                self.add_comment("", text);
            }
            self.used.extend(self.settings.keys_under(ring.path));
        }
        let shared = selected.first().map(|first| self.location(first.ring)).unwrap_or_default();
        selected.retain(|Selected { ring, .. }| {
            let location = self.location(ring);
            if location != shared {
                self.note(format!(
                    "{} is left out: it is kept in {location}, but a node uses one store for all rings, here {shared}.",
                    ring.path
                ));
                self.used.extend(self.settings.keys_under(ring.path));
            }
            location == shared
        });
        selected
    }

    /// Returns the name of a ring's store.
    pub(super) fn store(&self, ring: &Ring) -> String {
        let name = self.settings.text(&format!("{}.store", ring.store()));
        let name = name.unwrap_or_else(|| self.dialect.store.to_owned());
        // Normalise the name as the loader does, because the other settings depend on it.
        if super::is_variable(&name) { name } else { name.trim().to_ascii_lowercase() }
    }

    /// Describes a ring's store, including the addresses that distinguish two stores of one kind.
    fn location(&self, ring: &Ring) -> String {
        let list = |key: &str| {
            let items = self.settings.values.get(&format!("{}.{key}", ring.store())).and_then(items);
            let items = items.filter(|items| !items.is_empty())?;
            Some(items.iter().map(|item| item.rsplit('@').next().unwrap_or_default()).collect::<Vec<_>>().join(","))
        };
        let describe = |store: String| match store.as_str() {
            "consul" => format!("consul at {}", list("consul.host").as_deref().unwrap_or("localhost:8500")),
            "etcd" => format!("etcd at {}", list("etcd.endpoints").unwrap_or_default()),
            _ => store,
        };
        match self.store(ring) {
            store if store == "multi" => {
                let stores = ["multi.primary", "multi.secondary"].map(|key| describe(list(key).unwrap_or_default()));
                format!("multi ({})", stores.join(" and "))
            }
            store => describe(store),
        }
    }
}

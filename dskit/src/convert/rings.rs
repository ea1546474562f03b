//! Describes a ring of Cortex, Mimir, Loki or Tempo: its configuration block, key, defaults and components.

use super::settings::Settings;
use annulus::internal::config::mapping::{DskitSetting, LIFECYCLER, PARTITION_RING, RING};

/// A ring of one of the programs.
#[derive(Clone, Copy)]
pub(super) struct Ring {
    /// Dotted path of the ring's configuration block.
    pub(super) path: &'static str,
    /// Prefix of the ring's flags, or `None` if it has no flags.
    pub(super) flags: Option<&'static str>,
    pub(super) form: RingKind,
    /// The component that joins the ring.
    pub(super) component: &'static str,
    /// Returns whether a process joins the ring, if that does not follow from `component`.
    joins: Option<fn(&Settings) -> bool>,
    /// The components that only read the ring.
    pub(super) readers: &'static [&'static str],
    /// Returns `false` if, with these settings, some versions of a ruler among `readers` do not read the ring.
    ruler_reads: fn(&Settings) -> bool,
    /// Returns `false` if the settings turn the ring off.
    pub(super) enabled: fn(&Settings) -> bool,
    /// Key in the store, after the prefix.
    pub(super) key: &'static str,
    /// Default key prefix.
    pub(super) prefix: &'static str,
    /// The program's defaults that differ from those of Annulus, by Annulus key.
    pub(super) defaults: &'static [(&'static str, &'static str)],
}

/// The kind of configuration block that a ring uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RingKind {
    Own,
    Lifecycler,
    Partitions,
}

impl RingKind {
    pub(super) fn settings(self) -> &'static [DskitSetting] {
        match self {
            Self::Own => RING,
            Self::Lifecycler => LIFECYCLER,
            Self::Partitions => PARTITION_RING,
        }
    }
}

impl Ring {
    /// Creates a ring whose key is the name of its component.
    pub(super) const fn new(component: &'static str, path: &'static str) -> Self {
        Self {
            path,
            flags: None,
            form: RingKind::Own,
            component,
            joins: None,
            readers: &[],
            ruler_reads: |_| true,
            enabled: |_| true,
            key: component,
            prefix: "collectors/",
            defaults: &[],
        }
    }

    pub(super) const fn lifecycler(component: &'static str, path: &'static str) -> Self {
        Self { form: RingKind::Lifecycler, ..Self::new(component, path) }
    }

    pub(super) const fn partitions(component: &'static str, path: &'static str) -> Self {
        Self { form: RingKind::Partitions, ..Self::new(component, path) }
    }

    pub(super) const fn flags(self, prefix: &'static str) -> Self {
        Self { flags: Some(prefix), ..self }
    }

    pub(super) const fn key(self, key: &'static str) -> Self {
        Self { key, ..self }
    }

    pub(super) const fn prefix(self, prefix: &'static str) -> Self {
        Self { prefix, ..self }
    }

    pub(super) const fn read_by(self, readers: &'static [&'static str]) -> Self {
        Self { readers, ..self }
    }

    pub(super) const fn read_by_ruler_if(self, ruler_reads: fn(&Settings) -> bool) -> Self {
        Self { ruler_reads, ..self }
    }

    pub(super) const fn only_if(self, enabled: fn(&Settings) -> bool) -> Self {
        Self { enabled, ..self }
    }

    pub(super) const fn joined_if(self, joins: fn(&Settings) -> bool) -> Self {
        Self { joins: Some(joins), ..self }
    }

    pub(super) const fn defaults(self, defaults: &'static [(&'static str, &'static str)]) -> Self {
        Self { defaults, ..self }
    }

    /// Returns `true` if the process joins the ring, provided that it is enabled.
    pub(super) fn is_joined(&self, settings: &Settings) -> bool {
        self.joins.map_or_else(|| settings.runs(self.component), |joins| joins(settings))
    }

    /// Returns `true` if the process joins or reads the ring, provided that it is enabled.
    pub(super) fn is_used(&self, settings: &Settings) -> bool {
        self.is_joined(settings) || self.readers.iter().any(|reader| settings.runs(reader))
    }

    /// Like [`is_used`](Self::is_used), but returns `false` if the result depends on the program's version.
    pub(super) fn is_used_by_every_version(&self, settings: &Settings) -> bool {
        let reads = |reader: &&str| settings.runs(reader) && (*reader != "ruler" || (self.ruler_reads)(settings));
        self.is_joined(settings) || self.readers.iter().any(reads)
    }

    /// Returns the ring's name in the converted file.
    pub(super) fn name(&self) -> &'static str {
        if self.form == RingKind::Partitions { self.key } else { self.component }
    }

    /// Returns the dotted path of the setting with which Tempo overrides the ring's key.
    pub(super) fn override_key(&self) -> String {
        format!("{}.override_ring_key", self.path.split('.').next().unwrap_or_default())
    }

    /// Returns the dotted path of the ring's `kvstore` block.
    pub(super) fn store(&self) -> String {
        format!("{}{}.kvstore", self.path, if self.form == RingKind::Lifecycler { ".ring" } else { "" })
    }
}

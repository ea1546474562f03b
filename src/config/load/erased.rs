//! Finds the secrets, key files and other protective settings that an empty value has erased.
//!
//! An empty string is a valid value, and disables the protection. It is also the result of an empty Kubernetes secret
//! or of an unset variable in a template.

use std::collections::BTreeMap;

use ::config::{Value, ValueKind};

use super::layer::ConfigLayer;
use super::{Loaded, leaves};
use crate::config::error::{ConfigProblem, Origin};
use crate::config::text::TopLevel;
use crate::config::{Config, StoreKind, schema};

const GOSSIP_KEYS: &str = "memberlist.encryption_keys";

/// The endings of the protective settings that are not secrets themselves.
const PROTECTIVE: [&str; 9] = [
    "_token_file",
    ".password_file",
    ".username",
    ".tls_cert_path",
    ".tls_key_path",
    ".tls_ca_path",
    ".tls_server_name",
    ".cidrs_allowed",
    ".cluster_label",
];

/// Precedes the name of an empty variable in a file that is expanded to find out where that variable is used.
pub(super) const MARKER: &str = "annulus-empty-variable-";

/// The values that the sources gave to the protective settings.
#[derive(Default)]
pub(super) struct Protections {
    /// The last source that gave each key a value that is not empty.
    given: BTreeMap<&'static str, Origin>,
    /// The empty variable that a file uses as the value of each key.
    placeholders: BTreeMap<&'static str, String>,
}

impl Protections {
    /// Records the values of one source.
    pub(super) fn record(&mut self, layer: &ConfigLayer, origin: &Origin) {
        for key in keys().filter(|key| layer.get(key).and_then(first_text).is_some_and(|text| !text.is_empty())) {
            self.given.insert(key, origin.clone());
        }
    }

    /// Records the keys of a file whose value is a [`MARKER`]. Returns those that the `expanded` file leaves without a
    /// value, although an earlier source has given one.
    pub(super) fn record_placeholders(&mut self, marked: &TopLevel, expanded: &TopLevel) -> Vec<&'static str> {
        let mut skipped = Vec::new();
        for key in keys() {
            let text = find(marked, key).and_then(first_text);
            let Some(variable) = text.and_then(|text| text.strip_prefix(MARKER)) else { continue };
            self.placeholders.insert(key, variable.to_owned());
            let is_null = find(expanded, key).is_none_or(|value| matches!(value.kind, ValueKind::Nil));
            skipped.extend((is_null && self.given.contains_key(key)).then_some(key));
        }
        skipped
    }

    /// Returns a problem for each erased setting that the node would use.
    pub(super) fn problems(&self, loaded: &Loaded) -> Vec<ConfigProblem> {
        let problem = |key: &str| {
            let cause = self.cause(key, loaded)?;
            let effect = if key == GOSSIP_KEYS {
                "gossip would have no encryption keys"
            } else {
                "the node would run without it"
            };
            let reason = format!("{cause}, so {effect}. Supply the value, or remove the setting from all sources");
            Some(ConfigProblem { key: key.to_owned(), reason })
        };
        keys().filter_map(problem).filter(|problem| is_lacking(&loaded.config, &problem.key)).collect()
    }

    /// Explains why the key is empty. Returns `None` if nothing suggests that it should have a value.
    fn cause(&self, key: &str, loaded: &Loaded) -> Option<String> {
        let origin = loaded.origins.get(key)?;
        if let Some(variable) = self.placeholders.get(key) {
            return Some(format!("is set to ${{{variable}}}, but the environment variable {variable} is empty"));
        }
        if let Some(earlier) = self.given.get(key) {
            return Some(format!("is set in {earlier}, but an empty value in {origin} overrides it"));
        }
        // A store rejects a client without credentials, but gossip works without keys.
        let is_plaintext = key == GOSSIP_KEYS && !loaded.config.memberlist.tls_enabled;
        (is_plaintext && matches!(origin, Origin::Environment(_))).then(|| format!("is empty in {origin}"))
    }
}

/// Returns `true` if the setting is empty, the node would use it, and no other setting takes its place.
pub(in crate::config) fn is_lacking(config: &Config, key: &str) -> bool {
    let Config { kv, memberlist, .. } = config;
    let uses_etcd = kv.connections().iter().any(|(_, name)| *name == StoreKind::Etcd);
    let is_needed = match key {
        GOSSIP_KEYS => config.runs_gossip(),
        // An empty label would count as the decision to have none.
        "memberlist.cluster_label" => {
            config.runs_gossip() && memberlist.encryption_keys.is_empty() && !config.is_development()
        }
        "kv.consul.acl_token" => kv.uses_consul() && kv.consul.acl_token_file.is_empty(),
        "kv.consul.acl_token_file" => kv.uses_consul() && kv.consul.acl_token.is_empty(),
        "kv.etcd.password" => uses_etcd && kv.etcd.password_file.is_empty(),
        "kv.etcd.password_file" => uses_etcd && kv.etcd.password.is_empty(),
        _ if key.starts_with("kv.consul.") => kv.uses_consul(),
        _ if key.starts_with("kv.etcd.") => uses_etcd,
        _ if key.starts_with("memberlist.tls_") => memberlist.tls_enabled,
        _ => true,
    };
    let is_empty = |value: &serde_json::Value| value == "" || value.as_array().is_some_and(Vec::is_empty);
    is_needed && leaves(config).iter().any(|(name, value)| name == key && is_empty(value))
}

/// Iterates over the keys of the protective settings.
fn keys() -> impl Iterator<Item = &'static str> {
    let is_protective =
        |key: &&schema::KeySchema| key.kind.is_secret() || PROTECTIVE.iter().any(|end| key.path.ends_with(end));
    schema::KEYS.iter().filter(is_protective).map(|key| key.path.as_str())
}

/// Returns the value of a dotted key in a parsed file.
fn find<'a>(table: &'a TopLevel, key: &str) -> Option<&'a Value> {
    let Some((section, rest)) = key.split_once('.') else { return table.get(key) };
    match &table.get(section)?.kind {
        ValueKind::Table(inner) => find(inner, rest),
        _ => None,
    }
}

/// Returns a string, or the first string of a list.
fn first_text(value: &Value) -> Option<&str> {
    match &value.kind {
        ValueKind::String(text) => Some(text),
        ValueKind::Array(items) => items.first().and_then(first_text),
        _ => None,
    }
}

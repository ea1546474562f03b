//! The environment variables that Consul's Go client reads and that take effect in dskit.
//!
//! `CONSUL_HTTP_ADDR` and the TLS variables are not included, because dskit supplies the address and the HTTP client
//! itself.

use std::ffi::OsString;

use super::error::{ConfigError, ConfigProblem, Origin};
use super::{ConsulConfig, KvConfig};

/// A variable and the setting that it supplies.
pub(crate) struct Variable {
    pub(super) name: &'static str,
    pub(super) key: &'static str,
    /// Returns whether the configuration already has a value, which takes precedence.
    is_configured: fn(&ConsulConfig) -> bool,
    set: fn(&mut ConsulConfig, String),
}

/// The supported variables in order of precedence, so the token file overrides the token.
static VARIABLES: [Variable; 4] = [
    Variable {
        name: "CONSUL_HTTP_TOKEN_FILE",
        key: "kv.consul.acl_token_file",
        is_configured: has_token,
        set: |consul, value| consul.acl_token_file = value,
    },
    Variable {
        name: "CONSUL_HTTP_TOKEN",
        key: "kv.consul.acl_token",
        is_configured: has_token,
        set: |consul, value| consul.acl_token = value.as_str().into(),
    },
    Variable {
        name: "CONSUL_NAMESPACE",
        key: "kv.consul.namespace",
        is_configured: |consul| !consul.namespace.is_empty(),
        set: |consul, value| consul.namespace = value,
    },
    Variable {
        name: "CONSUL_PARTITION",
        key: "kv.consul.partition",
        is_configured: |consul| !consul.partition.is_empty(),
        set: |consul, value| consul.partition = value,
    },
];

fn has_token(consul: &ConsulConfig) -> bool {
    !consul.acl_token.is_empty() || !consul.acl_token_file.is_empty()
}

/// Fills empty Consul settings from the variables if `kv.consul.use_environment` is set. Returns the variables used.
pub(crate) fn apply(
    kv: &mut KvConfig,
    lookup: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<&'static Variable>, ConfigError> {
    let mut used = Vec::new();
    if !kv.consul.use_environment || !kv.uses_consul() {
        return Ok(used);
    }
    for variable in &VARIABLES {
        let value = lookup(variable.name).filter(|value| !value.is_empty() && !(variable.is_configured)(&kv.consul));
        let Some(value) = value else { continue };
        let value = value.into_string().map_err(|_| ConfigError::WrongType {
            key: variable.key.to_owned(),
            expected: "a UTF-8 string".to_owned(),
            got: "not UTF-8".to_owned(),
            origin: Origin::Environment(variable.name.to_owned()),
        })?;
        (variable.set)(&mut kv.consul, value);
        used.push(variable);
    }
    Ok(used)
}

/// Returns a warning if this process has Consul variables that are ignored because `kv.consul.use_environment` is off.
pub(super) fn warning(kv: &KvConfig) -> Option<ConfigProblem> {
    if kv.consul.use_environment || !kv.uses_consul() {
        return None;
    }
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let ignored = VARIABLES.iter().filter(|variable| is_set(variable.name) && !(variable.is_configured)(&kv.consul));
    let names: Vec<_> = ignored.map(|variable| variable.name).collect();
    (!names.is_empty()).then(|| ConfigProblem {
        key: "kv.consul.use_environment".to_owned(),
        reason: format!(
            "is false, so these environment variables are ignored: {}. Set it to true to use them as Mimir, Loki and \
             Tempo do, or unset them",
            names.join(", ")
        ),
    })
}

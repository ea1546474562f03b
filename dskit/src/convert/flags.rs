//! Maps dskit command-line flags to the corresponding keys of dskit's YAML files.

use std::collections::BTreeMap;

use super::programs::Dialect;
use super::rings::{Ring, RingKind};
use annulus::internal::config::mapping::{
    DskitSetting, MEMBERLIST, Mapping, OLD_RUNTIME_CONFIG, RUNTIME_CONFIG, STORE,
};
use annulus::internal::config::schema::{self, Kind};

/// A parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    /// Each key's values, in the order given.
    pub(super) values: BTreeMap<String, Vec<String>>,
    /// The flags that match no key, without their values.
    pub(super) others: Vec<String>,
    /// The flags that are followed by a stray argument: one that is neither the flag's value nor another flag.
    pub(super) before_stray: Vec<String>,
}

/// Flags outside dskit's own blocks that the converter needs, each paired with its YAML key. Their values are
/// converted, or inherited by other settings.
const OTHER_FLAGS: &[(&str, &str)] = &[
    ("target", "target"),
    ("server.grpc-listen-port", "server.grpc_listen_port"),
    // Loki.
    ("common.replication-factor", "common.replication_factor"),
    ("common.instance-addr", "common.instance_addr"),
    ("common.instance-interface-names", "common.instance_interface_names"),
    ("common.path-prefix", "common.path_prefix"),
    ("querier.frontend-address", "frontend_worker.frontend_address"),
    ("querier.scheduler-address", "frontend_worker.scheduler_address"),
    ("frontend.downstream-url", "frontend.downstream_url"),
    ("frontend.scheduler-address", "frontend.scheduler_address"),
    // Tempo.
    ("memberlist.host-port", "memberlist.join_members"),
    ("ingester.lifecycler.ID", "ingester.lifecycler.id"),
];

/// Parses a command line. Accepts `-name=value`, `--name=value`, `-name value`, and `-name` for a boolean. As in Go, a
/// boolean flag never takes the next argument as its value.
pub(super) fn read(dialect: &Dialect, arguments: &[String]) -> Flags {
    let keys = keys(dialect);
    let mut flags = Flags::default();
    let mut arguments = arguments.iter().map(|argument| argument.trim()).peekable();
    let mut previous = "";
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
            let name = format!("-{previous}");
            if !previous.is_empty() && !argument.is_empty() && flags.before_stray.last() != Some(&name) {
                flags.before_stray.push(name);
            }
            continue;
        };
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            let takes_value = keys.get(flag).is_none_or(|(_, is_boolean)| !is_boolean);
            (flag, arguments.next_if(|next| takes_value && !next.starts_with('-')).unwrap_or("true"))
        });
        match keys.get(name) {
            Some((key, _)) => flags.values.entry(key.clone()).or_default().push(value.to_owned()),
            None => flags.others.push(format!("-{name}")),
        }
        previous = name;
    }
    flags
}

/// Guesses from its name whether a key is a boolean. Used for keys that have no Annulus equivalent.
pub(super) fn is_boolean(key: &str) -> bool {
    [
        "enabled",
        "enable_sharding",
        "_scheduler_ring",
        "_live_store",
        "_unhealthy",
        "persist_tokens",
        "_on_shutdown",
        "_ring_health",
        "_partition_ingesters",
    ]
    .iter()
    .any(|end| key.ends_with(end))
}

/// Returns each flag's key, and whether the flag is a boolean.
fn keys(dialect: &Dialect) -> BTreeMap<String, (String, bool)> {
    let mut keys = BTreeMap::new();
    let mut add = |tables: [&[DskitSetting]; 2], path: &str, flag: &dyn Fn(&str) -> String| {
        for setting in tables.into_iter().flatten().filter(|setting| !setting.flag.is_empty()) {
            let key = if setting.key.is_empty() { setting.flag } else { setting.key };
            let boolean = match setting.mapping {
                Mapping::Key(ours) => schema::find(ours).is_some_and(|known| known.kind == Kind::Bool),
                _ => is_boolean(key),
            };
            keys.entry(flag(setting.flag)).or_insert_with(|| (format!("{path}.{key}"), boolean));
        }
    };
    add([MEMBERLIST, dialect.extra.memberlist], "memberlist", &|flag| format!("memberlist.{flag}"));
    add([RUNTIME_CONFIG, &[]], "runtime_config", &|flag| format!("runtime-config.{flag}"));
    if let Some(section) = dialect.old_runtime_section {
        add([OLD_RUNTIME_CONFIG, &[]], section, &|flag| format!("limits.{flag}"));
    }
    for ring in dialect.rings {
        let Some(prefix) = ring.flags else { continue };
        add([ring.form.settings(), dialect.extra.ring], ring.path, &|flag| ring_flag(ring, prefix, flag));
        // Without a prefix, the `store` and `prefix` flags are named `ring.store` and `ring.prefix`.
        add([STORE, dialect.extra.store], &ring.store(), &|flag| match flag {
            "store" | "prefix" if prefix.is_empty() => format!("ring.{flag}"),
            _ => format!("{prefix}{flag}"),
        });
    }
    let others = OTHER_FLAGS.iter().chain(dialect.switches).filter(|(flag, _)| !flag.is_empty());
    keys.extend(others.map(|&(flag, key)| (flag.to_owned(), (key.to_owned(), is_boolean(key)))));
    keys
}

/// Returns a ring flag's full name. Lifecycler flags start with `ingester.` unless the ring has its own prefix.
fn ring_flag(ring: &Ring, prefix: &str, flag: &str) -> String {
    match flag.strip_prefix("ingester.") {
        Some(flag) if ring.form == RingKind::Lifecycler && !prefix.is_empty() => format!("{prefix}{flag}"),
        _ => format!("{prefix}{flag}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::convert::Program;

    fn values(program: Program, line: &str) -> Flags {
        read(program.dialect(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn flags_are_found_in_all_forms_and_under_all_prefixes() {
        for (program, line, key, found) in [
            (Program::Mimir, "-memberlist.join=a -memberlist.join=b", "memberlist.join_members", vec!["a", "b"]),
            (Program::Mimir, "--ingester.ring.store consul", "ingester.ring.kvstore.store", vec!["consul"]),
            (
                Program::Mimir,
                "-ingester.ring.unregister-on-shutdown",
                "ingester.ring.unregister_on_shutdown",
                vec!["true"],
            ),
            (Program::Loki, "-ring.store=etcd", "ingester.lifecycler.ring.kvstore.store", vec!["etcd"]),
            (Program::Loki, "-consul.hostname=c:1", "ingester.lifecycler.ring.kvstore.consul.host", vec!["c:1"]),
            (Program::Loki, "-ingester.num-tokens=7", "ingester.lifecycler.num_tokens", vec!["7"]),
            (Program::Loki, "-pattern-ingester.num-tokens=7", "pattern_ingester.lifecycler.num_tokens", vec!["7"]),
            (Program::Tempo, "-memberlist.host-port=a:1", "memberlist.join_members", vec!["a:1"]),
        ] {
            let flags = values(program, line);
            assert_eq!(flags.values.get(key).unwrap(), &found, "{line}");
            assert_eq!(flags.others, Vec::<String>::new());
        }
        let flags = values(Program::Mimir, "-log.level=info x");
        assert_eq!((flags.others, flags.before_stray), (vec!["-log.level".to_owned()], vec!["-log.level".to_owned()]));
    }
}

//! Maps dskit command-line flags to the corresponding keys of dskit's YAML files.

use std::collections::BTreeMap;

use super::mapping::{DskitSetting, MEMBERLIST, RUNTIME_CONFIG, STORE};
use super::rings::{Program, Ring, RingKind};

/// A parsed command line: each key's values in the order given, and the arguments that match no key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    pub(super) values: BTreeMap<String, Vec<String>>,
    pub(super) others: Vec<String>,
}

/// Parses a command line. Accepts `-name=value`, `--name=value`, `-name value`, and `-name` for a boolean.
pub(super) fn read(program: Program, arguments: &[String]) -> Flags {
    let (keys, mut flags) = (keys(program), Flags::default());
    let mut arguments = arguments.iter().map(|argument| argument.trim()).peekable();
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
            flags.others.push(argument.to_owned());
            continue;
        };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => (flag, arguments.next_if(|next| !next.starts_with('-')).unwrap_or("true").to_owned()),
        };
        match keys.get(name) {
            Some(key) => flags.values.entry(key.clone()).or_default().push(value),
            None => flags.others.push(format!("-{name}")),
        }
    }
    flags
}

/// Parses a file with one argument per line, in shell or container manifest style. Returns `None` for other files.
pub(super) fn in_file(text: &str) -> Option<Vec<String>> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let argument = |line: &str| {
        let line = line.strip_prefix("- ").unwrap_or(line).trim_end_matches(['\\', ',']).trim();
        let line = line.trim_matches(['"', '\'']);
        let name = line.strip_prefix("--").or_else(|| line.strip_prefix('-'))?;
        name.starts_with(|c: char| c.is_ascii_alphabetic()).then(|| line.to_owned())
    };
    let arguments: Vec<String> = lines.map(argument).collect::<Option<_>>()?;
    (!arguments.is_empty()).then_some(arguments)
}

/// Returns a map from flag name to key.
fn keys(program: Program) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    let mut add = |settings: &[DskitSetting], path: &str, flag: &dyn Fn(&str) -> String| {
        for setting in settings.iter().filter(|setting| !setting.flag.is_empty()) {
            let key = if setting.key.is_empty() { setting.flag } else { setting.key };
            keys.entry(flag(setting.flag)).or_insert_with(|| format!("{path}.{key}"));
        }
    };
    add(MEMBERLIST, "memberlist", &|flag| format!("memberlist.{flag}"));
    add(RUNTIME_CONFIG, "runtime_config", &|flag| format!("runtime-config.{flag}"));
    for ring in program.rings() {
        let Some(prefix) = ring.flags else { continue };
        add(ring.form.settings(), ring.path, &|flag| ring_flag(ring, prefix, flag));
        // Without a prefix, the `store` and `prefix` flags are named `ring.store` and `ring.prefix`.
        add(STORE, &ring.store(), &|flag| match flag {
            "store" | "prefix" if prefix.is_empty() => format!("ring.{flag}"),
            _ => format!("{prefix}{flag}"),
        });
    }
    let others: &[(&str, &str)] = match program {
        Program::Mimir => &[],
        Program::Loki => &[
            ("common.replication-factor", "common.replication_factor"),
            ("common.instance-addr", "common.instance_addr"),
            ("common.instance-interface-names", "common.instance_interface_names"),
            ("common.path-prefix", "common.path_prefix"),
        ],
        Program::Tempo => &[("memberlist.host-port", "memberlist.join_members")],
    };
    let others = others.iter().chain(&[("server.grpc-listen-port", "server.grpc_listen_port")]);
    keys.extend(others.map(|(flag, key)| ((*flag).to_owned(), (*key).to_owned())));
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

    fn values(program: Program, line: &str) -> Flags {
        read(program, &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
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
        assert_eq!(values(Program::Mimir, "-target=all x").others, ["-target", "x"]);
    }

    #[test]
    fn flags_file_is_distinguished_from_a_yaml_config() {
        let found = ["-a.b=c".to_owned(), "--d".to_owned()];
        for text in ["-a.b=c\n--d\n", "# x\n- -a.b=c\n- \"--d\"\n", "  -a.b=c \\\n  --d\n"] {
            assert_eq!(in_file(text).unwrap(), found, "{text}");
        }
        for text in ["", "a: 1\n", "- a\n", "-a\nb: 1\n", "---\na: 1\n"] {
            assert_eq!(in_file(text), None, "{text}");
        }
    }
}

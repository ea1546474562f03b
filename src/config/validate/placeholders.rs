//! Detects placeholders that another program should have expanded: `${POD_NAME}`, `$(hostname)`, `{{ .Values.zone }}`.
//!
//! Annulus expands only `${NAME}`, and only on request. A literal placeholder appears to work on one node, but a second
//! node with the same file gets the same name, and the two overwrite each other. Placeholders are therefore rejected.
//! In tokens and passwords, which may contain anything, and in all settings not listed here, they cause a warning.

use crate::config::error::ConfigProblem;
use crate::config::{Config, masking};

/// The advice for placeholders that Annulus cannot expand.
const GENERIC_ADVICE: &str = "Annulus does not expand it; set an environment variable";

/// The advice for `${NAME}`.
const EXPAND_ENV_ADVICE: &str =
    "only --expand-env expands it, and only in files; alternatively set an environment variable";

/// Returns the part of `text` that looks like a shell, Kubernetes, Helm or other template placeholder.
pub(crate) fn placeholder(text: &str) -> Option<&str> {
    let between = |open: &str, close: &str| {
        let start = text.find(open)?;
        let end = text.get(start + open.len()..)?.find(close)? + start + open.len() + close.len();
        text.get(start..end)
    };
    // An unclosed placeholder also counts.
    let from = |open: &str| text.find(open).and_then(|start| text.get(start..));
    between("${", "}")
        .or_else(|| between("$(", ")"))
        .or_else(|| between("{{", "}}"))
        .or_else(|| between("`", "`"))
        // The text that Go's templates and `fmt` package print for a missing value.
        .or_else(|| between("<no value", ">"))
        .or_else(|| between("<nil", ">"))
        .or_else(|| between("%!s(", ")"))
        .or_else(|| between("%!v(", ")"))
        // The placeholder syntaxes of Supervisor and Python, ERB, Ruby, and Terraform, in that order.
        .or_else(|| between("%(", ")s"))
        .or_else(|| between("<%", "%>"))
        .or_else(|| between("#{", "}"))
        .or_else(|| between("%{", "}"))
        .or_else(|| from("${"))
        .or_else(|| from("$("))
        .or_else(|| variable(text, '$', None))
        .or_else(|| variable(text, '%', Some('%')))
        .or_else(|| variable(text, '@', Some('@')))
}

/// Finds `$NAME`, `%NAME%` or `@NAME@`.
fn variable(text: &str, open: char, close: Option<char>) -> Option<&str> {
    text.match_indices(open).find_map(|(start, _)| {
        let rest = text.get(start + open.len_utf8()..)?;
        let length = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let name = rest.get(..length)?;
        let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
        match close {
            None => is_name.then(|| text.get(start..start + 1 + length)).flatten(),
            Some(close) => (is_name && rest.get(length..)?.starts_with(close))
                .then(|| text.get(start..start + 2 + length))
                .flatten(),
        }
    })
}

/// Returns an error message with advice if the key's value contains a placeholder.
pub(crate) fn refusal(key: &str, text: &str) -> Option<String> {
    let found = placeholder(text)?;
    let way = if found.starts_with("${") { EXPAND_ENV_ADVICE } else { GENERIC_ADVICE };
    // `@NAME@` only resembles credentials, unless it follows the start of a password.
    let before = text.split_once(found).map_or("", |(before, _)| before);
    let follows_password = before.rsplit_once(':').is_some_and(|(_, rest)| !rest.is_empty() && !rest.starts_with("//"));
    let is_secret = (follows_password || !found.starts_with('@')) && !masking::value(text).contains(found);
    let found =
        if is_secret { "a placeholder in its credentials".to_owned() } else { format!("`{}`", truncate(found)) };
    Some(format!("contains {found}: {way} {}", variable_for(key)))
}

/// Returns the end of the advice about a placeholder. It names the environment variable that sets `key`.
fn variable_for(key: &str) -> String {
    let plain: String = key.replace("].", ".").replace(['[', '.'], "__").replace(']', "");
    format!(
        "(ANNULUS__{}, with valueFrom on Kubernetes), use --set, or write the literal value",
        list_key(&plain).to_ascii_uppercase()
    )
}

/// Strips a trailing list index from an environment variable's name, because one variable sets a whole list. The index
/// in `RINGS__0__NAME` is kept, because it is not at the end.
fn list_key(key: &str) -> &str {
    let without = key.trim_end_matches(|c: char| c.is_ascii_digit());
    if without.len() < key.len() { without.trim_end_matches('_') } else { key }
}

/// Returns a problem for each setting that contains a placeholder.
pub(crate) fn problems(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    let mut refuse = |key: String, text: &str, path: bool| {
        let home = || {
            let home = path && (text == "~" || text.starts_with("~/"));
            home.then(|| "begins with `~`, which only a shell expands; write the full path".to_owned())
        };
        if let Some(reason) = refusal(&key, text).or_else(home) {
            found.push(ConfigProblem { key, reason });
        }
    };
    for (key, text) in texts(config) {
        refuse(key.to_owned(), text, false);
    }
    for (key, text) in paths(config) {
        refuse(key.to_owned(), text, true);
    }
    for (key, list) in [
        ("node.instance_interface_names", &config.node.instance_interface_names),
        ("memberlist.join_members", &config.memberlist.join_members),
        ("memberlist.rejoin_seed_nodes", &config.memberlist.rejoin_seed_nodes),
        ("memberlist.accepted_labels", &config.memberlist.accepted_labels),
        ("memberlist.cidrs_allowed", &config.memberlist.cidrs_allowed),
        ("kv.etcd.endpoints", &config.kv.etcd.endpoints),
    ] {
        for (index, text) in list.iter().enumerate() {
            refuse(format!("{key}[{index}]"), text, false);
        }
    }
    for (index, file) in config.runtime_config.file.iter().enumerate() {
        refuse(format!("runtime_config.file[{index}]"), file, true);
    }
    for (index, ring) in config.rings.iter().enumerate() {
        refuse(format!("rings[{index}].name"), &ring.name, false);
        refuse(format!("rings[{index}].key"), &ring.key, false);
        refuse(format!("rings[{index}].tokens_file_path"), &ring.tokens_file_path, true);
        for (zone, text) in ring.excluded_zones.iter().enumerate() {
            refuse(format!("rings[{index}].excluded_zones[{zone}]"), text, false);
        }
    }
    for (index, ring) in config.partition_rings.iter().enumerate() {
        refuse(format!("partition_rings[{index}].name"), &ring.name, false);
        refuse(format!("partition_rings[{index}].key"), &ring.key, false);
        refuse(format!("partition_rings[{index}].instance_ring"), &ring.instance_ring, false);
    }
    found
}

/// Returns a warning for each placeholder that is not rejected. A secret causes a warning only if its whole value is a
/// placeholder, and the warning does not show the value.
pub(crate) fn warnings(config: &Config) -> Vec<ConfigProblem> {
    let refused = problems(config);
    let others =
        crate::config::load::texts(config).into_iter().filter(|(key, _)| refused.iter().all(|one| one.key != *key));
    let others = others.filter_map(|(key, text)| Some(ConfigProblem { reason: refusal(&key, &text)?, key }));
    let whole = |text: &str| placeholder(text).is_some_and(|found| found.len() == text.len());
    config
        .kv
        .secrets()
        .into_iter()
        .filter(|(_, secret)| whole(secret.expose().trim()))
        .map(|(key, _)| ConfigProblem {
            key: key.to_owned(),
            reason: format!(
                "looks like a variable name and is sent literally. {GENERIC_ADVICE} {} if this is not the real secret",
                variable_for(key)
            ),
        })
        .chain(others)
        .collect()
}

fn texts(config: &Config) -> [(&'static str, &String); 19] {
    let m = &config.memberlist;
    let kv = &config.kv;
    [
        ("node.id", &config.node.id),
        ("node.zone", &config.node.zone),
        ("node.address", &config.node.address),
        ("memberlist.node_name", &m.node_name),
        ("memberlist.advertise_addr", &m.advertise_addr),
        ("memberlist.cluster_label", &m.cluster_label),
        ("memberlist.zone_aware_routing.instance_availability_zone", &m.zone_aware_routing.instance_availability_zone),
        ("memberlist.tls_server_name", &m.tls_server_name),
        ("kv.root", &kv.root),
        ("kv.prefix", &kv.prefix),
        ("kv.consul.host", &kv.consul.host),
        ("kv.consul.datacenter", &kv.consul.datacenter),
        ("kv.consul.namespace", &kv.consul.namespace),
        ("kv.consul.partition", &kv.consul.partition),
        ("kv.consul.tls_server_name", &kv.consul.tls_server_name),
        ("kv.etcd.username", &kv.etcd.username),
        ("kv.etcd.tls_server_name", &kv.etcd.tls_server_name),
        ("http.listen", &config.http.listen),
        ("http.advertise", &config.http.advertise),
    ]
}

fn paths(config: &Config) -> [(&'static str, &String); 16] {
    let m = &config.memberlist;
    let consul = &config.kv.consul;
    let etcd = &config.kv.etcd;
    [
        ("node.data_dir", &config.node.data_dir),
        ("memberlist.tls_cert_path", &m.tls_cert_path),
        ("memberlist.tls_key_path", &m.tls_key_path),
        ("memberlist.tls_ca_path", &m.tls_ca_path),
        ("kv.consul.acl_token_file", &consul.acl_token_file),
        ("kv.consul.tls_cert_path", &consul.tls_cert_path),
        ("kv.consul.tls_key_path", &consul.tls_key_path),
        ("kv.consul.tls_ca_path", &consul.tls_ca_path),
        ("kv.etcd.password_file", &etcd.password_file),
        ("kv.etcd.tls_cert_path", &etcd.tls_cert_path),
        ("kv.etcd.tls_key_path", &etcd.tls_key_path),
        ("kv.etcd.tls_ca_path", &etcd.tls_ca_path),
        ("http.admin_token_file", &config.http.admin_token_file),
        ("http.tls_cert_path", &config.http.tls_cert_path),
        ("http.tls_key_path", &config.http.tls_key_path),
        ("http.tls_ca_path", &config.http.tls_ca_path),
    ]
}

/// Truncates text for use in a message.
fn truncate(text: &str) -> String {
    text.chars().take(60).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_quotes_no_part_of_a_password() {
        let quotes = |text| refusal("kv.consul.host", text).is_some_and(|message| message.contains("@NAME@"));
        assert!(!quotes("http://user:pass@NAME@consul"));
        assert!(quotes("http://@NAME@:8500") && quotes("consul:@NAME@"));
    }

    #[test]
    fn unexpanded_shell_kubernetes_and_template_placeholders_are_detected() {
        for (text, found) in [
            ("${POD_NAME}", "${POD_NAME}"),
            ("ingester-${POD_NAME:-0}.ns", "${POD_NAME:-0}"),
            ("$(POD_NAME)", "$(POD_NAME)"),
            ("$(hostname -f):7946", "$(hostname -f)"),
            ("$HOSTNAME", "$HOSTNAME"),
            ("a-$_x.b", "$_x"),
            ("{{ .Values.zone }}", "{{ .Values.zone }}"),
            ("{{inventory_hostname}}", "{{inventory_hostname}}"),
            ("%COMPUTERNAME%", "%COMPUTERNAME%"),
            ("`hostname`", "`hostname`"),
            ("<no value>", "<no value>"),
            ("a%!s(MISSING)", "%!s(MISSING)"),
            ("<nil>", "<nil>"),
            ("%!v(MISSING)", "%!v(MISSING)"),
            ("%(ENV_POD)s", "%(ENV_POD)s"),
            ("<%= @pod %>", "<%= @pod %>"),
            ("a-#{name}", "#{name}"),
            ("%{name}-0", "%{name}"),
            ("@ID@", "@ID@"),
            ("${POD", "${POD"),
            ("$(POD", "$(POD"),
        ] {
            assert_eq!(placeholder(text), Some(found), "{text}");
        }
    }

    #[test]
    fn literal_text_is_not_mistaken_for_a_placeholder() {
        for text in [
            "",
            "a",
            "a$",
            "5$",
            "$5",
            "50%",
            "100%25",
            "%%",
            "fe80::1%eth0",
            "a{b}",
            "{a}",
            "a-(b)",
            "€{",
            "$é",
            "a@b",
            "@a",
            "a@b.c@",
            "#a",
            "a<b>",
            "%(a)",
        ] {
            assert_eq!(placeholder(text), None, "{text}");
        }
    }

    #[test]
    fn the_variable_for_a_key_is_named() {
        for (key, variable) in [
            ("node.id", "ANNULUS__NODE__ID,"),
            ("rings[3].name", "ANNULUS__RINGS__3__NAME,"),
            ("memberlist.join_members[1]", "ANNULUS__MEMBERLIST__JOIN_MEMBERS,"),
            ("rings[0].excluded_zones[1]", "ANNULUS__RINGS__0__EXCLUDED_ZONES,"),
        ] {
            assert!(
                refusal(key, "${X}").is_some_and(|text| text.contains(variable)),
                "{key}: {:?}",
                refusal(key, "${X}")
            );
        }
    }
}

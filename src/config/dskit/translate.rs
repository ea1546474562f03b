//! Translates each dskit setting to an Annulus key, a comment, or both.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ::config::Value;

use super::converted::Converted;
use super::draft::Draft;
use super::mapping::{DskitSetting, MEMBERLIST, MULTI_KV_CONFIG, Mapping, RING, STORE};
use super::rings::{Program, Ring, RingKind};
use super::values::{boolean, items, plain, quoted, to_yaml};
use crate::config::error::{ConfigError, ConfigProblem};
use crate::config::load::check_text;
use crate::config::load::expand_env::Variables;
use crate::config::schema;

/// The default gRPC port, which dskit registers in a ring unless another port is configured.
const DEFAULT_GRPC_PORT: &str = "9095";

/// The state of a conversion.
pub(super) struct Translator {
    program: Program,
    pub(super) given: BTreeMap<String, Value>,
    /// Keys that have been handled, even if they only produced a comment.
    used: BTreeSet<String>,
    /// Keys with special handling, for which the mapping table is skipped.
    done: BTreeSet<String>,
    draft: Draft,
    /// The instance's host and port, if configured.
    address: (Option<String>, Option<String>),
}

impl Translator {
    pub(super) fn new(program: Program) -> Self {
        let (given, used, done) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Self { program, given, used, done, draft: Draft::default(), address: (None, None) }
    }

    pub(super) fn add_header(&mut self, file: &Path, other_flags: &[String]) {
        let (program, file) = (self.program, file.display().to_string());
        self.add_comment(
            "",
            format!(
                "Converted from {file} ({program}) by `annulus config convert`. `annulus config reference` lists all \
                 keys."
            ),
        );
        if !other_flags.is_empty() {
            self.add_comment(
                "",
                format!("Flags unrelated to gossip, stores or rings are left out: {}", other_flags.join(", ")),
            );
        }
    }

    fn add_comment(&mut self, section: &str, text: String) {
        self.draft.add_comment(section, text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect());
    }

    /// Marks a key as used and returns its scalar value, unless that is missing or empty.
    fn text(&mut self, path: &str) -> Option<String> {
        let text = plain(self.given.get(path)?);
        self.used.insert(path.to_owned());
        text.filter(|text| !text.is_empty())
    }

    /// Converts the dskit block at `path`. Ring keys are written under `item`. Keys that are already set keep their
    /// values. If `above` is true, the block only holds shared defaults, so such conflicts are not reported.
    pub(super) fn apply(&mut self, settings: &[DskitSetting], path: &str, section: &str, item: &str, above: bool) {
        for setting in settings {
            let path = format!("{path}.{}", if setting.key.is_empty() { setting.flag } else { setting.key });
            let Some(value) = self.given.get(&path).cloned() else { continue };
            self.used.insert(path.clone());
            if self.done.contains(&path) {
                continue;
            }
            let shown = items(&value).unwrap_or_default().join(", ");
            match setting.mapping {
                Mapping::Key(ours) => self.key(&path, &value, ours, section, item, above),
                Mapping::Part(_, text) | Mapping::Instead(text) => {
                    self.add_comment(section, format!("{path} = {shown}: {text}"))
                }
                Mapping::Nothing(why) => self.add_comment(section, format!("{path} = {shown} is left out: {why}")),
            }
        }
    }

    fn key(&mut self, path: &str, value: &Value, ours: &str, section: &str, item: &str, above: bool) {
        let Some(known) = schema::find(ours) else {
            return self.add_comment(section, format!("{path} is left out: this version does not support {ours}"));
        };
        let shown = items(value).unwrap_or_default().join(", ");
        // dskit uses an empty string for an unset value.
        if shown.is_empty() {
            return;
        }
        let shown = if known.kind.is_secret() { "…".to_owned() } else { shown };
        let ours = ours.split_once("[].").map_or(ours.to_owned(), |(_, name)| format!("{item}.{name}"));
        match to_yaml(known.kind, value) {
            Err(reason) => self.add_comment(section, format!("{path} = {shown} is left out: {reason}")),
            Ok(value) => {
                if let Some(other) = self.draft.set(&ours, value).map(str::to_owned).filter(|_| !above) {
                    let other = if known.kind.is_secret() { "another value".to_owned() } else { other };
                    let text = format!(
                        "{path} = {shown} is left out: {ours} applies to the whole node and is already set to {other}"
                    );
                    self.add_comment(section, text);
                }
            }
        }
    }

    pub(super) fn gossip(&mut self) {
        let [enabled, algorithm] = ["memberlist.compression_enabled", "memberlist.compression_algorithm"];
        if self.given.contains_key(enabled) || self.given.contains_key(algorithm) {
            self.done.extend([enabled.to_owned(), algorithm.to_owned()]);
            let enabled = self.text(enabled).map_or(self.program != Program::Tempo, |on| boolean(&on) != Some(false));
            let algorithm = self.text(algorithm).unwrap_or_else(|| "lzw".to_owned());
            self.draft.put("memberlist.compression", if enabled { algorithm } else { "none".to_owned() });
        }
        // A full configuration dump always contains this key.
        let port = "memberlist.advertise_port";
        if self.text("memberlist.advertise_addr").is_none()
            && let Some(shown) = self.text(port)
        {
            self.done.insert(port.to_owned());
            let text = format!("{port} = {shown} is left out: dskit ignores it unless advertise_addr is set");
            self.add_comment("memberlist", text);
        }
        self.apply(MEMBERLIST, "memberlist", "memberlist", "", false);
    }

    /// Converts the rings that the input mentions, or the ingester ring if it mentions none.
    pub(super) fn rings(&mut self) {
        let spoken_of = |ring: &&Ring| {
            self.given.keys().any(|key| key.strip_prefix(ring.path).is_some_and(|rest| rest.starts_with('.')))
        };
        let mut rings: Vec<Ring> = self.program.rings().iter().filter(spoken_of).copied().collect();
        if rings.is_empty() {
            rings.extend(self.program.rings().first());
        }
        let (mut stored, mut counts) = (Vec::new(), [0, 0]);
        for ring in rings {
            let store = self.store(&ring);
            if let Some(other) = self.draft.set("kv.store", store.clone()).map(str::to_owned) {
                let text = format!(
                    "{} is left out: it is kept in {store}, but a node uses one store for all rings, here {other}",
                    ring.path
                );
                self.add_comment("", text);
                let below: Vec<_> = self.given.keys().filter(|key| key.starts_with(ring.path)).cloned().collect();
                self.used.extend(below);
                continue;
            }
            let (list, count) = match ring.form {
                RingKind::Partitions => ("partition_rings", &mut counts[1]),
                RingKind::Own | RingKind::Lifecycler => ("rings", &mut counts[0]),
            };
            let item = format!("{list}[{count}]");
            *count += 1;
            stored.push((item.clone(), self.prefix(&ring), ring.key));
            self.ring(&ring, &item);
        }
        self.keys(&stored);
        // A store that is given by a variable may turn out to be Consul.
        let may_be_consul = |key| self.draft.get(key).is_some_and(|store| store == "consul" || store.contains("${"));
        if ["kv.store", "kv.multi.primary", "kv.multi.secondary"].into_iter().any(may_be_consul) {
            self.draft.put("kv.consul.use_environment", "true");
        }
        let gossips = |key| self.draft.get(key) == Some("memberlist");
        if gossips("kv.store") || gossips("kv.multi.primary") || gossips("kv.multi.secondary") {
            self.draft.put("memberlist.transport", "tcp");
            self.draft.put("memberlist.profile", "grafana");
        }
    }

    /// Returns the store that holds a ring, applying the program's own defaults.
    fn store(&mut self, ring: &Ring) -> String {
        let mut places = vec![format!("{}.store", ring.store())];
        if self.program == Program::Loki {
            places.extend(["common.ring.kvstore.store", "ingester.lifecycler.ring.kvstore.store"].map(str::to_owned));
        }
        let said = places.iter().find_map(|path| self.text(path));
        let has_seeds = self.given.contains_key("memberlist.join_members");
        said.unwrap_or_else(|| {
            if self.program == Program::Loki && !has_seeds { "consul" } else { "memberlist" }.to_owned()
        })
    }

    fn prefix(&mut self, ring: &Ring) -> String {
        let places = [format!("{}.prefix", ring.store()), "common.ring.kvstore.prefix".to_owned()];
        self.used.extend(places.clone());
        // An explicitly empty prefix overrides the default.
        places.iter().find_map(|path| plain(self.given.get(path)?)).unwrap_or_else(|| ring.prefix.to_owned())
    }

    fn ring(&mut self, ring: &Ring, item: &str) {
        self.draft.put(&format!("{item}.name"), ring.name);
        if let Some(enabled) = self.text(&format!("{}.enabled", ring.path)) {
            self.done.insert(format!("{}.enabled", ring.path));
            self.draft.put(&format!("{item}.join"), boolean(&enabled).map_or(enabled, |on| on.to_string()));
        }
        if let Some(forgets) = self.text(&format!("{}.auto_forget_enabled", ring.path)) {
            self.done.insert(format!("{}.auto_forget_enabled", ring.path));
            // The programs' default is ten periods.
            let periods = if boolean(&forgets) == Some(false) { "0" } else { "10" };
            self.draft.put(&format!("{item}.auto_forget_unhealthy_periods"), periods);
        }
        self.address_at(ring.path);
        let store = ring.store();
        self.done.extend([format!("{store}.store"), format!("{store}.prefix")]);
        self.apply(ring.form.settings(), ring.path, item, item, false);
        self.apply(STORE, &store, "kv", "", false);
        for (key, defaults) in [("num_tokens", ring.defaults.0), ("replication_factor", ring.defaults.1)] {
            if defaults > 0 {
                let _ = self.draft.set(&format!("{item}.{key}"), defaults.to_string());
            }
        }
        if self.program == Program::Loki && ring.form != RingKind::Partitions {
            self.common(ring, item);
        }
    }

    /// Applies Loki's `common` section, which holds defaults for all rings.
    fn common(&mut self, ring: &Ring, item: &str) {
        self.done.extend(["common.ring.kvstore.store", "common.ring.kvstore.prefix"].map(str::to_owned));
        self.address_at("common");
        self.address_at("common.ring");
        self.apply(RING, "common.ring", item, item, true);
        self.apply(STORE, "common.ring.kvstore", "kv", "", true);
        let owners = self.given.get("common.replication_factor").cloned();
        if let Some(owners) = owners.filter(|_| ["ingester", "index-gateway"].contains(&ring.name)) {
            self.key("common.replication_factor", &owners, "rings[].replication_factor", item, item, true);
        }
        if let Some(interfaces) = self.given.get("common.instance_interface_names").cloned() {
            self.key("common.instance_interface_names", &interfaces, "node.instance_interface_names", item, item, true);
        }
        if let Some(path) = self.text("common.path_prefix")
            && self.text("common.persist_tokens").is_some_and(|on| boolean(&on) == Some(true))
        {
            let file = quoted(&format!("{}/{}.tokens", path.trim_end_matches('/'), ring.name));
            self.draft.set(&format!("{item}.tokens_file_path"), file);
        }
        let common = ["replication_factor", "instance_interface_names", "path_prefix", "persist_tokens"];
        self.used.extend(common.map(|key| format!("common.{key}")));
    }

    /// Records the instance's host and port, which are separate settings in dskit.
    fn address_at(&mut self, path: &str) {
        for (key, port) in [("instance_addr", false), ("address", false), ("instance_port", true), ("port", true)] {
            let path = format!("{path}.{key}");
            let Some(text) = self.text(&path).filter(|text| text != "0") else { continue };
            self.done.insert(path.clone());
            let known = if port { &mut self.address.1 } else { &mut self.address.0 };
            if *known.get_or_insert_with(|| text.clone()) != text {
                self.add_comment(
                    "node",
                    format!("{path} = {text} is left out: a node announces one address in all of its rings"),
                );
            }
        }
    }

    /// Sets `kv.prefix` and the ring keys. If the rings' prefixes differ, each prefix becomes part of its ring's key.
    fn keys(&mut self, stored: &[(String, String, &str)]) {
        let common = stored.first().map(|(_, prefix, _)| prefix.clone()).unwrap_or_default();
        let is_common = stored.iter().all(|(_, prefix, _)| *prefix == common);
        self.draft.put("kv.prefix", quoted(if is_common { &common } else { "" }));
        for (item, prefix, key) in stored {
            let key = if is_common { (*key).to_owned() } else { format!("{prefix}{key}") };
            self.draft.put(&format!("{item}.key"), key);
        }
    }

    pub(super) fn node(&mut self) {
        if self.draft.get("node.id").is_none() {
            self.draft.put("node.id", quoted("${HOSTNAME}"));
            self.add_comment(
                "node",
                "dskit uses the host name as the instance ID. Start the node with --expand-env, or set a unique ID \
                 here."
                    .to_owned(),
            );
        }
        let listened = self.text("server.grpc_listen_port");
        let (host, port) = std::mem::take(&mut self.address);
        let port = port.or(listened).unwrap_or_else(|| DEFAULT_GRPC_PORT.to_owned());
        match host {
            None => self.draft.put("node.address", quoted(&format!(":{port}"))),
            Some(host) => {
                let host = if host.contains(':') && !host.contains("${") { format!("[{host}]") } else { host };
                self.draft.put("node.address", quoted(&format!("{host}:{port}")));
                if self.draft.drop("node.instance_interface_names") {
                    self.add_comment(
                        "node",
                        "The interface names are left out, because the address is set explicitly.".to_owned(),
                    );
                }
            }
        }
    }

    /// Adds comments for the keys that no other step used.
    pub(super) fn comment_unused(&mut self) {
        let rest: Vec<String> = self.given.keys().filter(|key| !self.used.contains(*key)).cloned().collect();
        let known =
            self.program.rings().iter().map(|ring| ring.path).chain(["memberlist", "runtime_config", "common.ring"]);
        let known: Vec<String> = known.map(|path| format!("{path}.")).collect();
        let mut others = BTreeSet::new();
        for path in rest {
            if path.strip_prefix("multi_kv_config.").is_some_and(|key| MULTI_KV_CONFIG.contains(&key)) {
                self.add_comment(
                    "",
                    format!(
                        "{path}: this is the runtime file, which needs no conversion; add it to runtime_config.file"
                    ),
                );
            } else if known.iter().any(|known| path.starts_with(known)) {
                self.add_comment(
                    "",
                    format!("{path} is left out: unknown key. It may be mistyped, or newer than this version."),
                );
            } else if let Some((owner, _)) = path.split_once(".kvstore.") {
                self.add_comment("", format!("{owner} is left out: it has a kvstore block, but is not a known ring"));
            } else if !path.starts_with("x-") {
                others.insert(self.outermost_unused(&path).to_owned());
            }
        }
        if !others.is_empty() {
            let others: Vec<String> = others.into_iter().collect();
            self.add_comment(
                "",
                format!("Settings unrelated to gossip, stores or rings are left out: {}", others.join(", ")),
            );
        }
    }

    /// Returns the outermost section of `path` from which no key was used.
    fn outermost_unused<'a>(&self, path: &'a str) -> &'a str {
        let ends = path.match_indices('.').map(|(at, _)| at).chain([path.len()]);
        let mut sections = ends.filter_map(|at| path.get(..at));
        let is_used = |section: &str| {
            self.used.iter().any(|used| {
                used.strip_prefix(section).is_some_and(|rest| rest.starts_with('.')) && self.given.contains_key(used)
            })
        };
        sections.find(|section| !is_used(section)).unwrap_or(path)
    }

    pub(super) fn finish(mut self, file: &Path) -> Converted {
        // Variables in the input get their values only when the node starts, so validation errors may be spurious.
        let hidden = self.given.values().filter_map(items).flatten().any(|text| text.contains("${"));
        let mut variables = Variables::default();
        variables.extend([("HOSTNAME".to_owned(), "host".to_owned())]);
        let problems = match check_text(&self.draft.yaml(), file, Some(&variables)) {
            Ok(_) => Vec::new(),
            Err(_) if hidden => Vec::new(),
            Err(ConfigError::Invalid(problems)) => problems,
            Err(error) => vec![ConfigProblem { key: String::new(), reason: error.to_string() }],
        };
        for ConfigProblem { key, reason } in &problems {
            self.add_comment("", format!("TO DO: {key}: {reason}"));
        }
        Converted { yaml: self.draft.yaml(), problems }
    }
}

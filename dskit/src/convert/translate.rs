//! Translates each dskit setting to an Annulus key, a comment, or both.

mod selection;
mod unused;

use std::collections::BTreeSet;
use std::path::Path;

use ::config::Value;
use annulus_core::cold::ColdSort as _;
use yaml_rust2::Yaml;

use self::selection::Selected;
use super::check;
use super::converted::Converted;
use super::draft::{Draft, render};
use super::flags::Flags;
use super::programs::{CORTEX, Dialect, GOSSIP_INTERFACES};
use super::rings::{Ring, RingKind};
use super::settings::Settings;
use super::values::{boolean, integer, items, plain, string, to_yaml};
use annulus::config::ConfigProblem;
use annulus::internal::config::mapping::{
    DskitSetting, MEMBERLIST, Mapping, OLD_RUNTIME_CONFIG, OLD_RUNTIME_FILE, RUNTIME_CONFIG, STORE,
};
use annulus::internal::config::schema;

/// The default gRPC port, which dskit registers in a ring unless another port is configured.
const DEFAULT_GRPC_PORT: &str = "9095";

/// The values that a `/config` response shows instead of a secret.
const HIDDEN_SECRETS: [&str; 2] = ["********", "<secret>"];

/// The state of a conversion.
pub(super) struct Translator {
    dialect: &'static Dialect,
    settings: Settings,
    /// The keys that the input sets explicitly, as opposed to those that the program derives.
    written: BTreeSet<String>,
    /// Keys that have been handled, even if they only produced a comment.
    used: BTreeSet<String>,
    /// Keys with special handling, for which the mapping table is skipped.
    done: BTreeSet<String>,
    /// Ring, store or gossip settings that were left out, because they are unknown or conflict with another ring's
    /// settings.
    omitted: BTreeSet<String>,
    draft: Draft,
    /// The instance's host and port, if configured.
    address: (Option<String>, Option<String>),
    /// Whether the node only observes, instead of joining the process's rings.
    pub(super) is_observer: bool,
    result: Converted,
}

impl Translator {
    pub(super) fn new(dialect: &'static Dialect, settings: Settings, source: &Path) -> Self {
        let mut translator = Self {
            dialect,
            written: settings.values.keys().cloned().collect(),
            settings,
            used: BTreeSet::new(),
            done: BTreeSet::new(),
            omitted: BTreeSet::new(),
            draft: Draft::default(),
            address: (None, None),
            is_observer: false,
            result: Converted::empty(),
        };
        let header = format!(
            "Converted from {} ({}) by `annulus config convert`. `annulus config reference` lists all keys.",
            source.display(),
            dialect.name
        );
        translator.add_comment("", header);
        translator
    }

    pub(super) fn run(mut self, flags: &Flags, source: &Path) -> Converted {
        self.targets();
        self.switches();
        for text in (self.dialect.derive)(&mut self.settings) {
            self.note(format!("{text}."));
        }
        let gossip_interfaces = self.settings.values.remove(GOSSIP_INTERFACES);
        self.rings();
        self.gossip();
        if self.is_observer {
            self.observer();
        } else {
            self.node();
        }
        self.runtime_config();
        self.migration();
        self.unused_flags(flags);
        self.unused_keys();
        if !self.omitted.is_empty() {
            let names: Vec<&str> = self.omitted.iter().map(String::as_str).collect();
            let text = format!("These ring, store or gossip settings are not converted: {}", names.join(", "));
            self.note(text);
        }
        for ConfigProblem { key, reason, .. } in check::problems(&self.draft, source) {
            self.problem(&key, reason);
        }
        // This follows the check, because the interfaces need not exist on this machine.
        if let Some(names) = gossip_interfaces.filter(|_| !self.is_observer && self.may_use("memberlist")) {
            self.gossip_interfaces(&items(&names).unwrap_or_default());
        }
        Converted { yaml: self.draft.yaml(), ..self.result }
    }

    fn add_comment(&mut self, section: &str, text: String) {
        self.draft.add_comment(section, text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect());
    }

    /// Records an assumption or omission that the user should review.
    pub(super) fn note(&mut self, text: String) {
        self.add_comment("", text.clone());
        self.result.notes.push(text);
    }

    /// Records something that the user must fix.
    fn problem(&mut self, key: &str, reason: String) {
        self.add_comment("", format!("TO DO: {key}: {reason}"));
        self.result.problems.push(ConfigProblem::new(key.to_owned(), reason));
    }

    /// Marks a key as used and returns its scalar value, unless that is missing or empty.
    fn text(&mut self, path: &str) -> Option<String> {
        self.used.insert(path.to_owned());
        self.settings.text(path)
    }

    /// Like [`text`](Self::text), but also marks the key as specially handled, so that the mapping table is not applied
    /// to it.
    fn take(&mut self, path: &str) -> Option<String> {
        self.done.insert(path.to_owned());
        self.text(path)
    }

    /// Like `take`, but parses a boolean. The setting has no Annulus key that could hold a `${…}` variable, so a
    /// variable is reported as a problem.
    fn take_boolean(&mut self, path: &str) -> Option<bool> {
        let text = self.take(path)?;
        let value = boolean(&text);
        if value.is_none() {
            let advice = if text.contains("${") { "; use --expand-env" } else { "" };
            self.problem(path, format!("`{text}` is left out: the value must be true or false{advice}"));
        }
        value
    }

    /// Converts the dskit block at `path`. Comments and ring keys are written under `section`.
    fn apply(&mut self, settings: &[DskitSetting], path: &str, section: &str) {
        for setting in settings {
            let path = format!("{path}.{}", if setting.key.is_empty() { setting.flag } else { setting.key });
            let Some(value) = self.settings.values.get(&path).cloned() else { continue };
            self.used.insert(path.clone());
            if self.done.contains(&path) {
                continue;
            }
            let shown = items(&value).unwrap_or_default().join(", ");
            match setting.mapping {
                Mapping::Key(ours) => self.key(&path, &value, ours, section),
                // dskit uses an empty string for an unset value.
                _ if shown.is_empty() => {}
                Mapping::Part(_, text) | Mapping::Instead(text) => {
                    self.add_comment(section, format!("{path} = {shown}: {text}"));
                }
                Mapping::Nothing(why) => self.add_comment(section, format!("{path} = {shown} is left out: {why}")),
            }
        }
    }

    /// Converts one value. A key that is already set keeps its value.
    fn key(&mut self, path: &str, value: &Value, ours: &str, section: &str) {
        let Some(known) = schema::find(ours) else {
            return self.problem(path, format!("is left out: this version does not support {ours}"));
        };
        let shown = items(value).map_or_else(|| "…".to_owned(), |items| items.join(", "));
        if shown.is_empty() {
            return;
        }
        let ours = in_section(ours, section);
        let is_secret = known.kind.is_secret();
        if is_secret && HIDDEN_SECRETS.contains(&shown.as_str()) {
            if self.result.problems.iter().all(|problem| problem.key != ours) {
                self.problem(&ours, "is hidden in the input; set it in the converted file".to_owned());
            }
            return;
        }
        let shown = if is_secret { "…".to_owned() } else { shown };
        match to_yaml(known.kind, value) {
            Err(reason) => self.problem(path, format!("`{shown}` is left out: {reason}")),
            Ok(value) => {
                let Some(other) = self.draft.set(&ours, value).map(render) else { return };
                let other = if is_secret { "another value".to_owned() } else { other };
                let text = format!(
                    "{path} = {shown} is left out: {ours} applies to the whole node and is already set to {other}"
                );
                self.add_comment(section, text);
                self.omitted.insert(path.to_owned());
            }
        }
    }

    /// Sets an Annulus key to the program's default, unless the input sets it.
    fn set_default(&mut self, ours: &str, section: &str, value: &str) {
        if let Some(value) = schema::find(ours).and_then(|known| to_yaml(known.kind, &value.into()).ok()) {
            self.draft.set(&in_section(ours, section), value);
        }
    }

    /// Returns `true` if the node uses this store, or may do so because a variable names its store.
    fn may_use(&self, store: &str) -> bool {
        let matches = |key: &str| self.draft.get(key).is_some_and(|name| name == store || name.contains("${"));
        matches("kv.store") || (self.draft.get("kv.store") == Some("multi") && MULTI.into_iter().any(matches))
    }

    /// Converts the runtime file and its period. Their older names apply only if `runtime_config.file` is unset.
    fn runtime_config(&mut self) {
        if let Some(section) = self.dialect.old_runtime_section
            && self.settings.is_set(&format!("{section}.{OLD_RUNTIME_FILE}"))
            && !self.settings.is_set("runtime_config.file")
        {
            self.take("runtime_config.period");
            self.apply(OLD_RUNTIME_CONFIG, section, "runtime_config");
        }
        self.apply(RUNTIME_CONFIG, "runtime_config", "runtime_config");
    }

    /// Makes a node that may have two stores safe beside the program's processes.
    fn migration(&mut self) {
        if !self.may_use("multi") {
            return;
        }
        self.draft.put("kv.multi.keep_tombstones", Yaml::Boolean(false));
        let text = format!(
            "keep_tombstones is off, because {} counts a tombstone in Consul or etcd as an unhealthy instance.",
            self.dialect.name
        );
        self.add_comment("kv", text);
        if self.draft.values().all(|(key, _)| key != "runtime_config.file") {
            let text = "The input names no runtime file. If the fleet switches stores through one, set \
                        runtime_config.file, or the node will not follow.";
            self.note(text.to_owned());
        }
    }

    fn gossip(&mut self) {
        let compresses = self.dialect.gossip.iter().any(|(key, _)| *key == "memberlist.compression");
        let enabled = self.take_boolean("memberlist.compression_enabled");
        let path = "memberlist.compression_algorithm";
        let algorithm = self.take(path);
        if enabled.is_some() || algorithm.is_some() {
            let name = if enabled.unwrap_or(compresses) { algorithm.as_deref().unwrap_or("lzw") } else { "none" };
            self.key(path, &name.into(), "memberlist.compression", "memberlist");
        }
        // dskit ignores `advertise_port` unless `advertise_addr` is set, but a full configuration dump always contains
        // it. Leave the port out in that case.
        let port = "memberlist.advertise_port";
        if self.text("memberlist.advertise_addr").is_none()
            && let Some(shown) = self.take(port)
        {
            let text = format!("{port} = {shown} is left out: dskit ignores it unless advertise_addr is set");
            self.add_comment("memberlist", text);
        }
        self.apply(MEMBERLIST, "memberlist", "memberlist");
        self.apply(self.dialect.extra.memberlist, "memberlist", "memberlist");
        if self.may_use("memberlist") {
            self.draft.put("memberlist.transport", string("tcp"));
            self.draft.put("memberlist.profile", string("grafana"));
            for &(key, value) in self.dialect.gossip {
                self.set_default(key, "", value);
            }
            self.gossip_without_keys();
        }
    }

    /// Writes the decisions without which a node refuses to gossip beyond loopback, because dskit has no keys.
    fn gossip_without_keys(&mut self) {
        let label = "memberlist.cluster_label";
        let mut written = Vec::new();
        if self.draft.get(label).is_none() {
            self.draft.put(label, string(""));
            written.push("cluster_label is empty, so another cluster can merge with this one");
        }
        let has_tls = self.draft.values().any(|one| one == ("memberlist.tls_enabled", &Yaml::Boolean(true)));
        if !has_tls {
            self.draft.put("memberlist.gossip_verify_incoming", Yaml::Boolean(false));
            written.push("gossip_verify_incoming is false, so any host that reaches the gossip port can join");
        }
        if !written.is_empty() {
            self.note(format!("{} has no gossip keys. To match it, {}.", self.dialect.name, written.join(", and ")));
        }
    }

    /// Converts the interfaces from which the program takes its gossip address. It uses the first that has an address,
    /// whereas `bind_addr` needs all of its interfaces, and prefers IPv4.
    fn gossip_interfaces(&mut self, names: &[String]) {
        let bind = "memberlist.bind_addr";
        let is_bound = self.draft.values().any(|(key, _)| key == bind);
        let prefers_ipv6 = self.draft.values().any(|one| one == ("node.instance_enable_ipv6", &Yaml::Boolean(true)));
        match names {
            [] => {}
            [name] if !is_bound && !prefers_ipv6 && !is_variable(name) => {
                self.draft.put(bind, Yaml::Array(vec![string(name)]));
            }
            _ => self.note(format!(
                "{} takes its gossip address from the first usable interface of {}. If the node's machine has several \
                 networks, set {bind} to that interface, or memberlist.advertise_addr to its address.",
                self.dialect.name,
                names.join(", ")
            )),
        }
    }

    fn rings(&mut self) {
        let selected = self.select();
        let prefixes: Vec<String> = selected.iter().map(|one| self.prefix(one.ring)).collect();
        // Annulus has a single `kv.prefix`. If the rings' prefixes differ, leave it empty and put each prefix in its
        // ring's key.
        let common = prefixes.first().filter(|first| prefixes.iter().all(|prefix| prefix == *first));
        self.draft.put("kv.prefix", string(common.map_or("", String::as_str)));
        let mut items = Vec::new();
        let mut counts = [0, 0];
        for (&Selected { ring, join }, prefix) in selected.iter().zip(&prefixes) {
            let (list, count) = match ring.form {
                RingKind::Partitions => ("partition_rings", &mut counts[1]),
                RingKind::Own | RingKind::Lifecycler => ("rings", &mut counts[0]),
            };
            let item = format!("{list}[{count}]");
            *count += 1;
            let key = self.ring_key(ring);
            let full = format!("{prefix}{key}");
            self.draft.put(&format!("{item}.name"), string(ring.name()));
            self.draft.put(&format!("{item}.key"), string(if common.is_some() { &key } else { &full }));
            self.draft.put(&format!("{item}.join"), Yaml::Boolean(join));
            if join { &mut self.result.joined_rings } else { &mut self.result.read_rings }.push(full);
            items.push((ring, join, item));
        }
        // The joined rings come first, so that they determine the node's ID, zone and address.
        items.cold_sort_by_key(|(_, join, _)| !*join);
        for (ring, _, item) in items {
            self.ring(ring, &item);
        }
        if self.may_use("consul") {
            self.draft.put("kv.consul.use_environment", Yaml::Boolean(true));
        }
    }

    fn prefix(&mut self, ring: &Ring) -> String {
        let path = format!("{}.prefix", ring.store());
        self.take(&path);
        // An explicitly empty prefix overrides the default.
        self.settings.values.get(&path).and_then(plain).unwrap_or_else(|| ring.prefix.to_owned())
    }

    /// Returns a ring's key without the prefix. Tempo lets each component override it.
    fn ring_key(&mut self, ring: &Ring) -> String {
        let key = (ring.form != RingKind::Partitions).then(|| self.take(&ring.override_key()));
        key.flatten().unwrap_or_else(|| ring.key.to_owned())
    }

    fn ring(&mut self, ring: &Ring, item: &str) {
        let at = |key: &str| format!("{}.{key}", ring.path);
        let store = ring.store();
        let name = self.store(ring);
        self.take(&format!("{store}.store"));
        // Write the store's name even if it is unsupported. The node then refuses to start, instead of using the
        // default store.
        self.draft.set("kv.store", if name.contains("${") { variable(&name) } else { string(&name) });
        self.take(&at("enabled"));
        let periods = at("auto_forget_unhealthy_periods");
        let forgets = self.take_boolean(&at("auto_forget_enabled"));
        if let Some(value) = self.take(&periods).filter(|_| forgets != Some(false)) {
            self.key(&periods, &value.into(), "rings[].auto_forget_unhealthy_periods", item);
        } else if forgets == Some(false) {
            self.set_default("rings[].auto_forget_unhealthy_periods", item, "0");
        }
        self.address_at(ring.path);
        self.apply(ring.form.settings(), ring.path, item);
        self.apply(self.dialect.extra.ring, ring.path, item);
        self.apply(STORE, &store, "kv");
        self.apply(self.dialect.extra.store, &store, "kv");
        for (key, value) in ring.defaults {
            self.set_default(&format!("rings[].{key}"), item, value);
        }
        if self.dialect.name == CORTEX.name {
            self.set_default("rings[].placement", item, "cortex");
        }
        if self.is_observer {
            self.draft.drop(&format!("{item}.tokens_file_path"));
            return;
        }
        let is_numbered = ring.form == RingKind::Partitions
            || self.draft.get(&format!("{item}.token_generation_strategy")) == Some("spread-minimizing");
        if is_numbered && self.settings.runs(ring.component) && self.draft.get("node.id").is_none_or(is_variable) {
            self.note(format!("The ring {} needs a node.id that ends with a hyphen and a number.", ring.name()));
        }
    }

    /// Records the instance's host and port, which are separate settings in dskit.
    fn address_at(&mut self, path: &str) {
        for (key, port) in [("instance_addr", false), ("address", false), ("instance_port", true), ("port", true)] {
            let path = format!("{path}.{key}");
            let Some(text) = self.take(&path).filter(|text| text != "0") else { continue };
            let known = if port { &mut self.address.1 } else { &mut self.address.0 };
            if *known.get_or_insert_with(|| text.clone()) != text {
                let text = format!("{path} = {text} is left out: a node announces one address in all of its rings");
                self.add_comment("node", text);
                self.omitted.insert(path);
            }
        }
    }

    /// Makes the node an observer with an identity of its own. With the process's member name or gossip address, it
    /// would conflict with that process.
    fn observer(&mut self) {
        for key in [
            "node.instance_interface_names",
            "node.instance_enable_ipv6",
            "memberlist.node_name",
            "memberlist.bind_addr",
            "memberlist.advertise_addr",
            "memberlist.advertise_port",
            "memberlist.zone_aware_routing.role",
        ] {
            self.draft.drop(key);
        }
        self.draft.put("node.id", string("observer-${HOSTNAME}"));
        self.draft.put("node.observer", Yaml::Boolean(true));
        let text = "An observer needs its own ID and gossip address. Start it with --expand-env, or set an ID here.";
        self.add_comment("node", text.to_owned());
    }

    fn node(&mut self) {
        match self.draft.get("node.id").map(str::to_owned) {
            None => {
                self.draft.put("node.id", string("${HOSTNAME}"));
                let text = "dskit uses the host name as the instance ID. Start the node with --expand-env, or set a \
                            unique ID here.";
                self.add_comment("node", text.to_owned());
            }
            Some(id) if is_variable(&id) => {}
            Some(id) => {
                self.note(format!("node.id is {id}, as in the input. Change it if a running process has this ID."));
            }
        }
        let listened = self.text("server.grpc_listen_port");
        let (host, port) = std::mem::take(&mut self.address);
        let port = port.or(listened).unwrap_or_else(|| DEFAULT_GRPC_PORT.to_owned());
        let port = integer(&port).map_or(port, |number| number.to_string());
        let host = host.unwrap_or_default();
        // The loader removes the brackets if a variable turns out not to hold an IPv6 address.
        let may_be_ipv6 =
            if is_variable(&host) { host.starts_with("${") && host.ends_with('}') } else { host.contains(':') };
        let host = if may_be_ipv6 && !host.starts_with('[') { format!("[{host}]") } else { host };
        self.draft.put("node.address", string(&format!("{host}:{port}")));
        if !host.is_empty() && self.draft.drop("node.instance_interface_names") {
            let text = "The interface names are left out, because the address is set explicitly.";
            self.add_comment("node", text.to_owned());
        }
    }
}

const MULTI: [&str; 2] = ["kv.multi.primary", "kv.multi.secondary"];

fn is_variable(text: &str) -> bool {
    text.contains("${")
}

/// Returns the YAML value of `kv.store` for a store name that contains a `${…}` variable.
fn variable(name: &str) -> Yaml {
    to_yaml(schema::Kind::Store, &name.into()).unwrap_or_else(|_| string(name))
}

/// Replaces the list prefix of `key` with `item`. For example, `rings[].name` and `rings[0]` give `rings[0].name`.
fn in_section(key: &str, item: &str) -> String {
    key.split_once("[].").map_or_else(|| key.to_owned(), |(_, name)| format!("{item}.{name}"))
}

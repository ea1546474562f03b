//! Reads the rings, stores and gossip settings of a running process from its `/config` response.
//!
//! The response has all defaults and inherited values resolved. Secrets and the paths of TLS files are never read.

mod blocks;
mod prune;
mod roles;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use crate::inspect::{GossipSettings, Process, ProcessRing, Program, Replication, RingSpec, RuntimeFile};
use annulus_core::kv::{StoreKind, StoreName};

use super::input::{flatten, is_other_than_runtime_file};
use super::programs::{CORTEX, Dialect, ONE_TOKEN};
use super::rings::{Ring, RingKind};
use super::settings::Settings;
use super::values::{duration, items, plain};
use annulus::config::RuntimeConfig;
use annulus::internal::config::masking;
use annulus::internal::config::text::{decode, parse_documents, parse_verbatim};

const DEFAULT_GOSSIP_PORT: u16 = 7946;

/// The switch that splits Mimir's partition, store-gateway and compactor rings into one ring per compartment.
const COMPARTMENTS: &str = "compartments.enabled";

/// The settings of a ring with which an instance has the same tokens after a restart, even without a tokens file.
const KEEPS_TOKENS: [(&str, &str); 3] = [
    ("unregister_on_shutdown", "false"),
    ("keep_instance_in_the_ring_on_shutdown", "true"),
    ("token_generation_strategy", "spread-minimizing"),
];

/// The settings of a running Cortex, Mimir, Loki or Tempo process.
#[derive(Clone, Debug)]
pub struct RunningConfig {
    /// The settings that a verdict depends on.
    pub process: Process,
    /// The location of each ring in `process.rings`, in the same order.
    pub locations: Vec<RingLocation>,
    /// The key prefixes of all enabled rings, including the rings that other targets run.
    pub prefixes: BTreeSet<String>,
    /// The keys of all rings that the program has, without a prefix.
    pub ring_keys: BTreeSet<String>,
    /// The process's gossip port. It may be closed, because memberlist starts only on demand.
    pub gossip: GossipEndpoint,
    /// The paths in `runtime_config.file`, in the order in which the process merges the files.
    pub runtime_paths: Vec<String>,
    /// The path under which the process serves its pages, such as `/mimir`, or an empty string.
    pub path_prefix: String,
    /// The location of each ring in `process.other_rings`, in the same order.
    other_locations: Vec<RingLocation>,
}

/// Where and in which format a ring is stored.
#[derive(Clone, Debug)]
pub struct RingLocation {
    /// The Consul or etcd server, if the ring uses one.
    pub server: Option<StoreServer>,
    /// Whether the value is a partition ring.
    pub is_partition_ring: bool,
    component: &'static str,
    default_key: &'static str,
}

/// A Consul or etcd server, as a process's configuration names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreServer {
    /// Consul or etcd.
    pub kind: StoreKind,
    /// Consul's address, or etcd's endpoints in sorted order.
    pub addresses: Vec<String>,
    /// Whether TLS is enabled.
    pub tls: bool,
}

/// The address at which a process accepts gossip.
#[derive(Clone, Debug)]
pub struct GossipEndpoint {
    /// The advertised or bound address, unless the process listens on all addresses.
    pub host: Option<String>,
    /// The port that belongs to `host`.
    pub port: u16,
    /// Whether TLS is enabled.
    pub tls: bool,
}

impl RunningConfig {
    /// Parses the body of `/config`, or of Tempo's `/status/config`.
    ///
    /// # Errors
    /// Returns the reason if the body is not such a response, or if a ring uses an unsupported store.
    pub fn parse(body: &str) -> Result<Self, String> {
        let tempo = body.strip_prefix("GET /status/config\n");
        Self::from_settings(settings(&prune::relevant_lines(tempo.unwrap_or(body)))?, tempo.is_some())
    }

    fn from_settings(mut settings: Settings, is_tempo: bool) -> Result<Self, String> {
        let targets = list(&settings, "target");
        if targets.is_empty() {
            return Err("the response names no target, so it is not a complete configuration".to_owned());
        }
        let program = if is_tempo { Program::Tempo } else { program(&settings)? };
        let dialect = dialect(program);
        if settings.is_on(COMPARTMENTS) {
            return Err(format!("{COMPARTMENTS} is on, and the rings of Mimir's compartments are not supported"));
        }
        for target in targets {
            if !dialect.has_target(&target) {
                return Err(format!("`{target:.60}` is not a known target of {program}, so its rings are unknown"));
            }
            let group = dialect.groups.iter().filter(|(group, _)| *group == target).flat_map(|(_, parts)| *parts);
            settings.targets.extend(group.map(|part| (*part).to_owned()));
            settings.targets.push(target);
        }

        let mut rings = Vec::new();
        let mut locations = Vec::new();
        let mut prefixes = BTreeSet::new();
        let mut other_rings = Vec::new();
        let mut other_locations = Vec::new();
        // A version of the program that lacks a ring also lacks its block.
        let exists = |ring: &&Ring| settings.is_set(&format!("{}.store", ring.store())) && (ring.enabled)(&settings);
        for ring in dialect.rings.iter().filter(exists) {
            prefixes.insert(prefix(&settings, ring));
            if ring.is_used_by_every_version(&settings) {
                let (used, location) = read_ring(&settings, ring)?;
                if used.store != StoreKind::InMemory {
                    rings.push(used);
                    locations.push(location);
                }
            } else if let Ok((other, location)) = read_ring(&settings, ring) {
                other_rings.push(other);
                other_locations.push(location);
            }
        }
        let gossips = rings.iter().any(|ring| stores(ring).any(|store| store == StoreKind::Memberlist));
        let runtime_paths = list(&settings, "runtime_config.file");
        let process = Process {
            program,
            rings,
            other_rings,
            blocks: blocks::find(&settings, dialect),
            roles: settings.targets.clone(),
            required_roles: roles::required(&settings, program, dialect.rings.iter().filter(exists)),
            storage: storage::find(&settings, program),
            gossip: gossip_settings(&settings, dialect, gossips),
            has_runtime_file: !runtime_paths.is_empty(),
        };
        Ok(Self {
            process,
            locations,
            prefixes,
            ring_keys: dialect.rings.iter().map(|ring| key(&settings, ring)).collect(),
            gossip: gossip_endpoint(&settings),
            runtime_paths,
            path_prefix: path_prefix(&settings),
            other_locations,
        })
    }

    /// Returns the key of the ring that belongs to a `kv_name` label of the process's metrics, such as
    /// `ingester-lifecycler` or `querier-store-gateway`.
    #[must_use]
    pub fn ring_of_client(&self, kv_name: &str) -> Option<&str> {
        let name = kv_name.replace('-', "");
        let matched_length = |location: &RingLocation| {
            let words = [location.component, location.default_key].map(|word| word.replace('-', ""));
            words.iter().filter(|word| *word != "ring" && name.contains(word.as_str())).map(String::len).max()
        };
        let others = self.process.other_rings.iter().zip(&self.other_locations);
        let rings = self.process.rings.iter().zip(&self.locations).chain(others);
        let rings = rings.filter(|(_, location)| location.is_partition_ring == name.contains("partition"));
        let matches = rings.filter_map(|(ring, location)| Some((matched_length(location)?, ring.spec.key.as_str())));
        matches.max().map(|(_, key)| key)
    }
}

/// Parses the `multi_kv_config` section of a `/runtime_config` response.
///
/// # Errors
/// Returns the reason if the section is malformed.
pub fn runtime_file(section: &str) -> Result<RuntimeFile, String> {
    let settings = settings(section)?;
    Ok(RuntimeFile {
        primary: store_kind(&settings, "multi_kv_config.primary")?,
        mirror_enabled: settings.switch("multi_kv_config.mirror_enabled"),
    })
}

/// Merges the `multi_kv_config` sections of runtime files, each given as a name for errors and its content.
///
/// # Errors
/// Returns the reason if a file is malformed, or is another kind of file.
pub fn merge_runtime_files(files: &[(&Path, &[u8])]) -> Result<RuntimeFile, String> {
    for (file, bytes) in files {
        // The runtime parser skips unknown sections, so it would take any other file for one that sets nothing.
        let documents = decode(bytes).ok().and_then(|text| parse_documents(&text).ok()).unwrap_or_default();
        if documents.into_iter().any(is_other_than_runtime_file) {
            return Err(format!(
                "{} is not a runtime file; pass the file itself, not its ConfigMap or the main configuration",
                file.display()
            ));
        }
    }
    let config = RuntimeConfig::parse_merged(files).map_err(|error| error.to_string())?.multi_kv_config;
    Ok(RuntimeFile { primary: config.primary.and_then(StoreName::built_in), mirror_enabled: config.mirror_enabled })
}

/// Returns `server.http_path_prefix`, unless it has characters that could change the meaning of a URL.
fn path_prefix(settings: &Settings) -> String {
    let given = settings.text("server.http_path_prefix").unwrap_or_default();
    let path = given.trim_matches('/');
    let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte));
    if is_plain && !path.is_empty() && !path.contains("..") { format!("/{path}") } else { String::new() }
}

fn settings(text: &str) -> Result<Settings, String> {
    let table = parse_verbatim(text).map_err(|_| "the response is not a YAML configuration".to_owned())?;
    let mut settings = Settings::default();
    flatten("", &table, &mut settings.values);
    Ok(settings)
}

fn program(settings: &Settings) -> Result<Program, String> {
    if settings.has_section("limits_config") || settings.has_section("compactor.compactor_ring") {
        Ok(Program::Loki)
    } else if settings.has_section("ingester.lifecycler") {
        Ok(Program::Cortex)
    } else if settings.has_section("ingester.ring") {
        Ok(Program::Mimir)
    } else {
        Err("the response has no ingester ring, so it is not from Cortex, Mimir, Loki or Tempo".to_owned())
    }
}

fn dialect(program: Program) -> &'static Dialect {
    match program {
        Program::Cortex => &CORTEX,
        Program::Mimir => super::Program::Mimir.dialect(),
        Program::Loki => super::Program::Loki.dialect(),
        Program::Tempo => super::Program::Tempo.dialect(),
    }
}

fn list(settings: &Settings, key: &str) -> Vec<String> {
    settings.values.get(key).and_then(items).unwrap_or_default()
}

fn store_kind(settings: &Settings, key: &str) -> Result<Option<StoreKind>, String> {
    let parse = |name: String| {
        name.parse::<StoreKind>().map_err(|_| format!("{key} is `{name:.60}`, which is not a supported store"))
    };
    settings.text(key).map(parse).transpose()
}

fn stores(ring: &ProcessRing) -> impl Iterator<Item = StoreKind> {
    [Some(ring.store), ring.primary, ring.secondary].into_iter().flatten()
}

fn prefix(settings: &Settings, ring: &Ring) -> String {
    // An explicitly empty prefix overrides the default.
    let given = settings.values.get(&format!("{}.prefix", ring.store())).and_then(plain);
    given.unwrap_or_else(|| ring.prefix.to_owned())
}

/// Returns a ring's key without its prefix.
fn key(settings: &Settings, ring: &Ring) -> String {
    let given = settings.text(&ring.override_key()).filter(|_| ring.form != RingKind::Partitions);
    given.unwrap_or_else(|| ring.key.to_owned())
}

/// Returns the path of the block that holds a ring's replication settings and heartbeat timeout.
fn shared_block(ring: &Ring) -> String {
    format!("{}{}", ring.path, if ring.form == RingKind::Lifecycler { ".ring" } else { "" })
}

fn id_key(ring: &Ring) -> String {
    format!("{}.{}", ring.path, if ring.form == RingKind::Lifecycler { "id" } else { "instance_id" })
}

fn read_ring(settings: &Settings, ring: &Ring) -> Result<(ProcessRing, RingLocation), String> {
    let path = ring.store();
    let at = |key: &str| format!("{path}.{key}");
    let is_partition_ring = ring.form == RingKind::Partitions;
    let store = store_kind(settings, &at("store"))?.unwrap_or(StoreKind::InMemory);
    let side = |key: &str| if store == StoreKind::Multi { store_kind(settings, &at(key)) } else { Ok(None) };
    let mut used = ProcessRing {
        spec: ring_spec(settings, ring),
        instance_id: settings.text(&id_key(ring)).filter(|_| ring.is_joined(settings) && !is_partition_ring),
        unset_tokens_file: unset_tokens_file(settings, ring),
        store,
        prefix: prefix(settings, ring),
        addresses: Vec::new(),
        primary: side("multi.primary")?,
        secondary: side("multi.secondary")?,
        mirror_enabled: settings.is_on(&at("multi.mirror_enabled")),
        path: path.clone(),
    };
    let server = stores(&used).find(|store| matches!(store, StoreKind::Consul | StoreKind::Etcd)).map(|kind| {
        let addresses = addresses(settings, &path, kind);
        StoreServer { kind, addresses, tls: settings.is_on(&at(&format!("{kind}.tls_enabled"))) }
    });
    used.addresses.extend(server.iter().flat_map(|server| server.addresses.iter().cloned()));
    Ok((used, RingLocation { server, is_partition_ring, component: ring.component, default_key: ring.key }))
}

/// Returns Consul's address or etcd's endpoints in a `kvstore` block, in sorted order and without credentials.
fn addresses(settings: &Settings, block: &str, store: StoreKind) -> Vec<String> {
    let key = if store == StoreKind::Consul { "consul.host" } else { "etcd.endpoints" };
    let mut addresses = masking::values(&list(settings, &format!("{block}.{key}")));
    addresses.sort();
    addresses
}

/// Returns the path of a ring's `tokens_file_path` if it is empty and no other setting keeps the process's tokens.
fn unset_tokens_file(settings: &Settings, ring: &Ring) -> Option<String> {
    let key = format!("{}.tokens_file_path", ring.path);
    let is_kept = settings.is_set(&key)
        || KEEPS_TOKENS.iter().any(|(key, value)| settings.is(&format!("{}.{key}", ring.path), value));
    // A ring with one token per instance serves only to discover instances or to elect one.
    let owns_keys = ring.is_joined(settings) && !ring.defaults.contains(&ONE_TOKEN);
    (owns_keys && !is_kept && settings.values.contains_key(&key)).then_some(key)
}

fn ring_spec(settings: &Settings, ring: &Ring) -> RingSpec {
    let block = shared_block(ring);
    let time = |block: &str, key: &str| duration(&settings.text(&format!("{block}.{key}"))?);
    // Rings with a fixed replication factor omit the setting, or show it as 0.
    let given = settings.text(&format!("{block}.replication_factor")).filter(|factor| factor != "0");
    let fixed = ring.defaults.iter().find(|(key, _)| *key == "replication_factor").map(|(_, factor)| *factor);
    let zone_aware = settings.is_on(&format!("{block}.zone_awareness_enabled"));
    RingSpec {
        name: ring.name().to_owned(),
        key: format!("{}{}", prefix(settings, ring), key(settings, ring)),
        heartbeat_period: time(ring.path, "heartbeat_period"),
        heartbeat_timeout: time(&block, "heartbeat_timeout"),
        replication: given
            .as_deref()
            .or(fixed)
            .and_then(|factor| factor.parse().ok())
            .map(|factor| Replication { factor, zone_aware }),
    }
}

fn gossip_settings(settings: &Settings, dialect: &Dialect, is_needed: bool) -> GossipSettings {
    // The member's name defaults to the host name. So does the ID in a ring that the process does not join.
    let mut unjoined = dialect.rings.iter().filter(|ring| !settings.runs(ring.component));
    let host_name = || unjoined.find_map(|ring| settings.text(&id_key(ring)));
    let rejoin_interval = settings.text("memberlist.rejoin_interval").and_then(|text| duration(&text));
    GossipSettings {
        node_name: settings.text("memberlist.node_name").or_else(host_name).unwrap_or_default(),
        label: settings.values.get("memberlist.cluster_label").and_then(plain),
        verification_disabled: settings.is_on("memberlist.cluster_label_verification_disabled"),
        seeds: list(settings, "memberlist.join_members").into_iter().collect(),
        never_rejoins: rejoin_interval.is_some_and(|interval| interval.is_zero()),
        is_needed,
    }
}

fn gossip_endpoint(settings: &Settings) -> GossipEndpoint {
    let port = |key: &str| settings.text(key)?.parse::<u16>().ok().filter(|port| *port != 0);
    let advertised = settings.text("memberlist.advertise_addr");
    let is_specific = |address: &String| address.parse().is_ok_and(|ip: std::net::IpAddr| !ip.is_unspecified());
    // dskit ignores the advertised port unless an address is advertised too.
    let advertised_port = port("memberlist.advertise_port").filter(|_| advertised.is_some());
    GossipEndpoint {
        host: advertised.or_else(|| list(settings, "memberlist.bind_addr").into_iter().find(is_specific)),
        port: advertised_port.or_else(|| port("memberlist.bind_port")).unwrap_or(DEFAULT_GOSSIP_PORT),
        tls: settings.is_on("memberlist.tls_enabled"),
    }
}

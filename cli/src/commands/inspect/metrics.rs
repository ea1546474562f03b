//! Extracts the state of dskit's store clients, of gossip and of the runtime file from a `/metrics` response.

use std::collections::{BTreeMap, BTreeSet};

use annulus::config::StoreKind;
use annulus_dskit::inspect::{Metrics, MultiClient, StoreClient};
use memchr::memmem;

/// Maximum number of clients, and of runtime file hashes, of one process.
const MAX_SERIES: usize = 64;

/// Parts of the names of the relevant metrics.
const NAME_PARTS: [&str; 5] = ["multikv_", "runtime_config_", "process_start_time", REQUESTS, MEMBERS];
const REQUESTS: &str = "kv_request_duration_seconds_count";
const MEMBERS: &str = "memberlist_client_cluster_members_count";

const NOT_METRICS: &str = "the response is not in Prometheus's text format";

/// Collects the relevant samples of one response. Metrics may have any prefix.
#[derive(Default)]
pub(super) struct Scrape {
    has_lines: bool,
    /// By `kv_name` label.
    clients: BTreeMap<String, Client>,
    /// The `kv_name` label and the store of each client that has sent a request.
    store_clients: BTreeSet<(String, StoreKind)>,
    gossip_members: u64,
    hashes: BTreeSet<String>,
    reload_ok: Option<bool>,
    /// The value of `process_start_time_seconds`, which distinguishes processes.
    pub(super) start_time: Option<String>,
}

#[derive(Default)]
struct Client {
    primaries: BTreeSet<StoreKind>,
    mirror_enabled: Option<bool>,
    writes: u64,
    errors: u64,
}

struct Sample<'a> {
    name: &'a str,
    /// Values keep their escape sequences.
    labels: Vec<(&'a str, &'a str)>,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
        let mut labels = Vec::new();
        if let Some(inside) = rest.strip_prefix('{') {
            rest = inside;
            while !rest.starts_with('}') {
                let (label, after) = rest.split_once("=\"")?;
                let mut escaped = false;
                let end = after.find(|symbol: char| {
                    let closes = symbol == '"' && !escaped;
                    escaped = symbol == '\\' && !escaped;
                    closes
                })?;
                labels.push((label, &after[..end]));
                rest = after[end + 1..].trim_start_matches([',', ' ']);
            }
            rest = &rest[1..];
        }
        Some(Self { name, labels, value: rest.split_whitespace().next()?.parse().ok()? })
    }

    fn kv_name(&self) -> String {
        format!("{:.128}", self.label("kv_name"))
    }

    fn label(&self, name: &str) -> &'a str {
        self.labels.iter().find(|(label, _)| *label == name).map_or("", |(_, value)| *value)
    }
}

impl Scrape {
    /// Reads the next complete lines of the response.
    pub(super) fn read(&mut self, lines: &str) -> Result<(), String> {
        // The first sample is parsed in any case, to recognise a page that is not metrics.
        if !self.has_lines
            && let Some(first) = lines.lines().find(|line| !line.is_empty() && !line.starts_with('#'))
        {
            Sample::parse(first).ok_or(NOT_METRICS)?;
            self.has_lines = true;
        }
        // Few lines are relevant, and searching for them is much faster than visiting every line.
        for part in NAME_PARTS {
            let mut rest = lines;
            while let Some(at) = memmem::find(rest.as_bytes(), part.as_bytes()) {
                let start = rest[..at].rfind('\n').map_or(0, |end| end + 1);
                let (line, after) = rest[start..].split_once('\n').unwrap_or((&rest[start..], ""));
                // The match may be in a comment or a label.
                if !rest[start..at].contains(['#', '{']) {
                    self.line(line)?;
                }
                rest = after;
            }
        }
        Ok(())
    }

    fn line(&mut self, line: &str) -> Result<(), String> {
        let sample = Sample::parse(line).ok_or(NOT_METRICS)?;
        if let Some((_, metric)) = sample.name.split_once("multikv_") {
            self.client_sample(metric, &sample)?;
        } else if sample.name.ends_with("runtime_config_hash") && sample.value > 0.0 {
            self.hashes.insert(format!("{:.128}", sample.label("sha256")));
        } else if sample.name.ends_with("runtime_config_last_reload_successful") {
            self.reload_ok = Some(self.reload_ok != Some(false) && sample.value > 0.0);
        } else if sample.name.ends_with(REQUESTS) {
            let store = sample.label("type").parse::<StoreKind>().ok().filter(|store| *store != StoreKind::Multi);
            self.store_clients.extend(store.map(|store| (sample.kv_name(), store)));
        } else if sample.name.ends_with(MEMBERS) {
            self.gossip_members = self.gossip_members.max(sample.value as u64);
        } else if sample.name == "process_start_time_seconds" {
            self.start_time = Some(sample.value.to_string());
        }
        if self.clients.len().max(self.store_clients.len()).max(self.hashes.len()) > MAX_SERIES {
            return Err(format!("the response has more than {MAX_SERIES} store clients or runtime files"));
        }
        Ok(())
    }

    fn client_sample(&mut self, metric: &str, sample: &Sample<'_>) -> Result<(), String> {
        let kv_name = sample.kv_name();
        if is_ha_tracker(&kv_name) {
            return Ok(());
        }
        if !sample.value.is_finite() || sample.value < 0.0 {
            return Err(format!("multikv_{metric:.60} has the value {}", sample.value));
        }
        let client = self.clients.entry(kv_name).or_default();
        match metric {
            "primary_store" if sample.value > 0.0 => {
                let store = sample.label("store");
                client.primaries.insert(store.parse().map_err(|_| format!("`{store:.60}` is not a supported store"))?);
            }
            "mirror_enabled" => client.mirror_enabled = Some(sample.value > 0.0),
            "mirror_writes_total" => client.writes = sample.value as u64,
            "mirror_write_errors_total" => client.errors = sample.value as u64,
            _ => {}
        }
        Ok(())
    }

    /// Returns the collected metrics. `ring_of` maps a `kv_name` to the key of its ring.
    pub(super) fn finish(self, ring_of: impl Fn(&str) -> Option<String>) -> Result<Metrics, String> {
        if !self.has_lines {
            return Err(NOT_METRICS.to_owned());
        }
        let mut clients = Vec::new();
        for (kv_name, Client { primaries, mirror_enabled, writes, errors }) in self.clients {
            let (Some(&primary), 1, Some(mirror_enabled)) = (primaries.first(), primaries.len(), mirror_enabled) else {
                return Err(format!(
                    "the multikv metrics of `{kv_name}` are incomplete or name several primary stores"
                ));
            };
            clients.push(MultiClient {
                ring: ring_of(&kv_name),
                name: kv_name,
                primary,
                mirror_enabled,
                writes,
                errors,
            });
        }
        let runtime_hash = (!self.hashes.is_empty()).then(|| Vec::from_iter(self.hashes).join(","));
        let store_clients = self.store_clients.into_iter().map(|(name, store)| {
            let is_ha_tracker = is_ha_tracker(&name);
            StoreClient { ring: ring_of(&name).filter(|_| !is_ha_tracker), name, store, is_ha_tracker }
        });
        Ok(Metrics {
            clients,
            store_clients: store_clients.collect(),
            gossip_members: self.gossip_members,
            runtime_hash,
            runtime_reload_ok: self.reload_ok,
            runtime: None,
        })
    }
}

/// The HA tracker's keys are not a ring.
fn is_ha_tracker(kv_name: &str) -> bool {
    kv_name.replace(['-', '_'], "").contains("hatracker")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(body: &str) -> Result<Metrics, String> {
        let mut scrape = Scrape::default();
        scrape.read(body)?;
        scrape.finish(|name| Some(name.to_owned()))
    }

    #[test]
    fn any_prefix_and_any_other_labels_are_accepted() {
        let metrics = parse(
            r#"# HELP loki_multikv_primary_store Selected primary store
up{path="/multikv_x"} 1
loki_multikv_primary_store{a="} \"\\",kv_name="ruler",store="etcd"} 1 1700000000
loki_multikv_primary_store{kv_name="ruler",store="memberlist"} 0
loki_multikv_mirror_enabled{kv_name="ruler"} 1
loki_multikv_mirror_writes_total{kv_name="ruler",} 1.5e+06
multikv_mirror_enabled{kv_name="distributor-hatracker"} 0
loki_runtime_config_hash{config="loki",sha256="ab"} 1
loki_runtime_config_last_reload_successful{config="loki"} 0"#,
        );
        let metrics = metrics.unwrap();
        let [client] = &metrics.clients[..] else { panic!("expected one client") };
        assert_eq!((client.primary, client.mirror_enabled, client.writes), (StoreKind::Etcd, true, 1_500_000));
        assert_eq!((metrics.runtime_hash.as_deref(), metrics.runtime_reload_ok), (Some("ab"), Some(false)));
    }

    #[test]
    fn malformed_and_incomplete_responses_are_errors() {
        let bodies =
            ["", "<html lang=en>", "multikv_mirror_enabled NaN", "multikv_mirror_enabled 1", "a{b=\"c} 1", "a{"];
        for body in bodies {
            assert!(parse(body).is_err(), "{body}");
        }
    }
}

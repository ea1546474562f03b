//! Finds the bucket or directory in which a process keeps its blocks or chunks.
//!
//! An endpoint may contain credentials, so only a digest of its host and port leaves this module.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::inspect::{Program, Storage};

use super::Settings;

/// The components that use the storage. The others are often deployed without its settings.
const USERS: [&str; 4] = ["ingester", "querier", "store-gateway", "compactor"];

const BLOCKS: &str = "blocks_storage";
const TRACES: &str = "storage.trace";
const CHUNKS: &str = "storage_config";
const THANOS_CHUNKS: &str = "storage_config.object_store";
const THANOS_SWITCH: &str = "storage_config.use_thanos_objstore";

const OBJECT_STORES: &[&str] = &["s3", "aws", "gcs", "azure", "swift", "oci", "alibaba", "alibabacloud", "bos", "cos"];
const DIRECTORIES: &[&str] = &["filesystem", "local"];

/// The settings of a backend that identify a location, from the outermost to the innermost.
const PARTS: &[&str] = &[
    "account_name",
    "storage_account_name",
    "bucket",
    "bucket_name",
    "bucketnames",
    "container_name",
    "dir",
    "directory",
    "path",
    "prefix",
];

/// The settings of a backend that name its server. Loki's `s3` is a URL.
const ENDPOINTS: &[&str] = &["endpoint", "endpoint_suffix", "auth_url", "s3"];

pub(super) fn find(settings: &Settings, program: Program) -> Option<Storage> {
    if !USERS.iter().any(|component| settings.runs(component)) {
        return None;
    }
    let section = match program {
        Program::Cortex | Program::Mimir => BLOCKS,
        Program::Tempo => TRACES,
        Program::Loki if settings.is_on(THANOS_SWITCH) => THANOS_CHUNKS,
        Program::Loki => CHUNKS,
    };
    let text = |key: &str| settings.text(&format!("{section}.{key}"));
    let is_possible = |backend: &&str| match text("backend") {
        Some(selected) => selected == *backend,
        // Loki has no such setting, so its first configured backend counts. Azure's container has a default name.
        None => *backend != "azure" || text("azure.account_name").is_some(),
    };
    backends().filter(is_possible).find_map(|backend| {
        let mut parts: Vec<_> = PARTS.iter().filter_map(|part| text(&format!("{backend}.{part}"))).collect();
        if parts.is_empty() {
            return None;
        }
        parts.extend(text("storage_prefix"));
        let mut server = DefaultHasher::new();
        for endpoint in ENDPOINTS.iter().filter_map(|key| text(&format!("{backend}.{key}"))) {
            host_and_port(&endpoint).to_ascii_lowercase().hash(&mut server);
        }
        Some(Storage {
            location: format!("{backend}:{}", parts.join("/")),
            is_directory: DIRECTORIES.contains(&backend),
            server: server.finish(),
        })
    })
}

/// Removes the parts of an endpoint that may differ between the clients of one server.
fn host_and_port(endpoint: &str) -> &str {
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    // A secret key may contain a slash, so the credentials are removed before the path.
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    [":80", ":443"].into_iter().find_map(|port| authority.strip_suffix(port)).unwrap_or(authority)
}

/// Returns every key that [`find`] may read.
pub(super) fn keys() -> Vec<String> {
    let mut keys = vec![THANOS_SWITCH.to_owned()];
    for section in [BLOCKS, TRACES, CHUNKS, THANOS_CHUNKS] {
        keys.extend(["backend", "storage_prefix"].map(|key| format!("{section}.{key}")));
        for backend in backends() {
            keys.extend(PARTS.iter().chain(ENDPOINTS).map(|part| format!("{section}.{backend}.{part}")));
        }
    }
    keys
}

fn backends() -> impl Iterator<Item = &'static str> {
    OBJECT_STORES.iter().chain(DIRECTORIES).copied()
}

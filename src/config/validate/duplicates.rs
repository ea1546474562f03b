//! Checks that no store key, file or address is used by two settings.
//!
//! Sharing them fails late or obscurely. Two rings under one key overwrite each other with every heartbeat. A shared
//! tokens file gives two instances the same tokens. A port used twice fails at startup with an error that suggests
//! another process holds it.

use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};

use crate::config::error::ConfigProblem;
use crate::config::runtime::CACHE_FILE;
use crate::config::{Config, JSON_PREFIX, RingConfig};

/// Returns a problem for each key, file or address that is used twice.
pub(crate) fn problems(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    ring_keys(config, &mut found);
    found.extend(files(config).problems());
    listeners(config, &mut found);
    bind_addresses(config, &mut found);
    found
}

/// Returns a problem for each path setting that points to `own`, the configuration file itself.
pub(crate) fn config_file_conflicts(config: &Config, own: &Path) -> Vec<ConfigProblem> {
    let own = normalize(own);
    let same = |file: &&File| normalize(&file.path) == own;
    let refuse = |file: &File| {
        problem(
            file.key.clone(),
            format!("is the configuration file itself: `{}`; use a separate file", file.path.display()),
        )
    };
    files(config).0.iter().filter(same).map(refuse).collect()
}

/// Checks for two joined rings under one key. A read-only ring may share a key with a joined ring, for example to use
/// other lookup options, because it writes nothing.
fn ring_keys(config: &Config, found: &mut Vec<ConfigProblem>) {
    let full = |ring: &RingConfig| config.kv.full_key(&ring.key);
    for (index, ring) in config.rings.iter().enumerate() {
        let key = full(ring);
        if key.starts_with(JSON_PREFIX) {
            found.push(problem(
                format!("rings[{index}].key"),
                format!(
                    "results in the key `{key}`, but `{JSON_PREFIX}` is reserved for JSON values; choose another \
                     kv.prefix"
                ),
            ));
        }
        let mut same_key = config.rings.iter().take(index).filter(|other| full(other) == key);
        if let Some(other) = same_key.clone().find(|other| other.merge_strategy != ring.merge_strategy) {
            found.push(problem(
                format!("rings[{index}].merge_strategy"),
                format!(
                    "differs from that of ring `{}`, which has the same key `{key}`; use the same strategy for both",
                    other.name
                ),
            ));
        }
        let earlier = same_key.find(|other| other.join && ring.join);
        if let Some(earlier) = earlier {
            found.push(problem(
                format!("rings[{index}].key"),
                format!(
                    "ring `{}` has the same key `{key}` as ring `{}`, so the two joined rings would overwrite each \
                     other; give it its own key, such as `key: {}`",
                    ring.name,
                    earlier.name,
                    if ring.name.is_empty() || ring.name == earlier.key { "other-ring" } else { &ring.name },
                ),
            ));
        }
    }
}

/// How a file is used, which determines whether settings may share it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Written by this node, or has a single purpose. Never shared.
    Exclusive,
    /// Certificates, keys and CAs. One PEM file may hold several of them, and two stores may share it.
    Pem,
}

struct File {
    key: String,
    path: PathBuf,
    sharing: Sharing,
}

struct Files(Vec<File>);

/// Collects all files named in the configuration.
fn files(config: &Config) -> Files {
    let mut files = Files(Vec::new());
    for (index, file) in config.runtime_config.file.iter().enumerate() {
        files.add(format!("runtime_config.file[{index}]"), file, Sharing::Exclusive);
    }
    files.add("http.admin_token_file", &config.http.admin_token_file, Sharing::Exclusive);
    files.add("kv.consul.acl_token_file", &config.kv.consul.acl_token_file, Sharing::Exclusive);
    files.add("kv.etcd.password_file", &config.kv.etcd.password_file, Sharing::Exclusive);
    if !config.node.data_dir.is_empty() {
        let values = config.has_disk().then(|| crate::config::VALUES_FILE.to_owned());
        for name in [CACHE_FILE.to_owned(), format!("{CACHE_FILE}.tmp")].into_iter().chain(values) {
            let path = Path::new(&config.node.data_dir).join(name);
            files.0.push(File { key: "node.data_dir".to_owned(), path, sharing: Sharing::Exclusive });
        }
        // Catches a file setting that names the data directory itself.
        files.add("node.data_dir", &config.node.data_dir, Sharing::Exclusive);
    }
    let m = &config.memberlist;
    let consul = &config.kv.consul;
    let etcd = &config.kv.etcd;
    for (key, path) in [
        ("memberlist.tls_cert_path", &m.tls_cert_path),
        ("memberlist.tls_key_path", &m.tls_key_path),
        ("memberlist.tls_ca_path", &m.tls_ca_path),
        ("kv.consul.tls_cert_path", &consul.tls_cert_path),
        ("kv.consul.tls_key_path", &consul.tls_key_path),
        ("kv.consul.tls_ca_path", &consul.tls_ca_path),
        ("kv.etcd.tls_cert_path", &etcd.tls_cert_path),
        ("kv.etcd.tls_key_path", &etcd.tls_key_path),
        ("kv.etcd.tls_ca_path", &etcd.tls_ca_path),
        ("http.tls_cert_path", &config.http.tls_cert_path),
        ("http.tls_key_path", &config.http.tls_key_path),
        ("http.tls_ca_path", &config.http.tls_ca_path),
    ] {
        files.add(key, path, Sharing::Pem);
    }
    // Add the rings' files last, so that a conflict is reported under the ring's setting.
    for (index, ring) in config.rings.iter().enumerate().filter(|(_, ring)| ring.join) {
        files.add(format!("rings[{index}].tokens_file_path"), &ring.tokens_file_path, Sharing::Exclusive);
    }
    files
}

impl Files {
    fn add(&mut self, key: impl Into<String>, path: &str, sharing: Sharing) {
        if !path.is_empty() {
            self.0.push(File { key: key.into(), path: PathBuf::from(path), sharing });
        }
    }

    fn problems(&self) -> Vec<ConfigProblem> {
        let mut found = Vec::new();
        let plain: Vec<PathBuf> = self.0.iter().map(|file| normalize(&file.path)).collect();
        for (index, (file, path)) in self.0.iter().zip(&plain).enumerate() {
            let shared = self.0.iter().zip(&plain).take(index).find(|(other, other_path)| {
                *other_path == path
                    && other.key != file.key
                    && (file.sharing, other.sharing) != (Sharing::Pem, Sharing::Pem)
            });
            if let Some((other, _)) = shared {
                found.push(problem(
                    file.key.clone(),
                    format!("is the same file as {}: `{}`; use separate files", other.key, file.path.display()),
                ));
            }
        }
        found
    }
}

/// Returns the absolute path without `.`, `..` or repeated slashes, for comparison. Does not follow symbolic links.
fn normalize(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut plain = PathBuf::new();
    for part in absolute.components() {
        match part {
            Component::ParentDir => {
                plain.pop();
            }
            Component::CurDir => {}
            part => plain.push(part),
        }
    }
    plain
}

/// Checks that the HTTP listener's address is neither the gossip address nor Consul's.
fn listeners(config: &Config, found: &mut Vec<ConfigProblem>) {
    let Some(listen) = config.http.listen_address().filter(|listen| listen.port() != 0) else { return };
    let memberlist = &config.memberlist;
    let consul = &config.kv.consul;
    if config.runs_gossip()
        && listen.port() == memberlist.bind_port
        && memberlist.bind_addresses().iter().any(|ip| listens_on(listen, *ip))
    {
        found.push(problem(
            "http.listen",
            format!("uses port {}, which is also memberlist.bind_port; change one of them", listen.port()),
        ));
    }
    // The same port on another machine is not a conflict.
    let Ok(address) = crate::config::store_address::StoreAddress::consul(&consul.host) else { return };
    let host = address.host_port.replace("localhost:", "127.0.0.1:");
    if config.kv.uses_consul()
        && let Ok(consul) = host.parse::<SocketAddr>()
        && consul.port() == listen.port()
        && (consul.ip() == listen.ip() || (consul.ip().is_loopback() && listens_on(listen, consul.ip())))
    {
        found.push(problem(
            "kv.consul.host",
            format!("`{host}` is this node's own http.listen address; set it to Consul's address"),
        ));
    }
}

/// Returns `true` if the listener accepts connections to this address. A listener on `[::]` also accepts IPv4.
fn listens_on(listener: SocketAddr, ip: IpAddr) -> bool {
    let own = listener.ip();
    own == ip
        || (own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4()))
        || (ip.is_unspecified() && ip.is_ipv4() == own.is_ipv4())
}

/// Checks for an address that is bound twice, either explicitly or through the wildcard address of its family.
fn bind_addresses(config: &Config, found: &mut Vec<ConfigProblem>) {
    let bind = &config.memberlist.bind_addr;
    for (index, ip) in bind.iter().enumerate() {
        let overlaps = |other: &&IpAddr| {
            other == &ip || (ip.is_ipv4() == other.is_ipv4() && (ip.is_unspecified() || other.is_unspecified()))
        };
        if let Some(other) = bind.iter().take(index).find(overlaps) {
            let key = format!("memberlist.bind_addr[{index}]");
            found.push(problem(
                key,
                if other == ip {
                    format!("`{ip}` is listed twice; remove one")
                } else {
                    format!("`{ip}` and `{other}` cannot both be bound, because one includes the other; remove one")
                },
            ));
        }
    }
}

fn problem(key: impl Into<String>, reason: String) -> ConfigProblem {
    ConfigProblem { key: key.into(), reason }
}

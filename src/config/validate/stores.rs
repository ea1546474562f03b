//! Validation of the `kv` section, and the store timing that ring validation depends on.

use std::time::Duration;

use super::Problems;
use crate::config::store_address::StoreAddress;
use crate::config::{Config, ConsulConfig, EtcdConfig, StoreKind, StoreName, store_names};

pub(super) fn problems(config: &Config, found: &mut Problems) {
    let kv = &config.kv;
    if kv.is_multi() {
        let [primary, secondary] = kv.multi.names();
        found.check(
            primary != secondary,
            "kv.multi.secondary",
            "is the same store as kv.multi.primary; choose a different store",
        );
        for (key, store) in kv.selections() {
            found.check(
                store != StoreKind::Multi,
                key,
                "cannot be multi itself; use memberlist, consul, etcd or inmemory",
            );
        }
    }
    if !kv.lease_stores.is_empty() {
        match store_names::of_lease_stores(&kv.lease_stores) {
            Ok(names) => found.check(
                names.iter().all(|name| name.is_remote()),
                "kv.lease_stores",
                "names a store that cannot hold leases; use consul, etcd or a linearizable custom store",
            ),
            Err(reason) => found.add("kv.lease_stores", reason),
        }
    }
    for (key, store) in kv.connections() {
        if store == StoreKind::Etcd {
            etcd(key, &kv.etcd, found);
        }
    }
    if kv.uses_consul() {
        consul(&kv.consul, found);
        found.check(
            kv.consul.watch_rate_limit.is_finite() && kv.consul.watch_rate_limit >= 0.0,
            "kv.consul.watch_rate_limit",
            "must be zero (no limit) or more",
        );
        found.check(
            !kv.prefix.starts_with('/'),
            "kv.prefix",
            "must not begin with a slash, because Consul rejects such keys",
        );
    }
}

fn consul(consul: &ConsulConfig, found: &mut Problems) {
    let tls = consul.uses_tls();
    if let Some(path) = consul.host.strip_prefix("unix://") {
        found.check(
            cfg!(unix) && path.starts_with('/') && !tls,
            "kv.consul.host",
            "is a Unix socket, which needs an absolute path (unix:///run/consul.sock), TLS disabled, and a Unix system",
        );
    } else if let Err(reason) = StoreAddress::consul(&consul.host).and_then(|address| address.allowing_tls(tls)) {
        found.add("kv.consul.host", reason);
    }
    if tls {
        found.check(
            cfg!(feature = "consul-tls"),
            if consul.tls_enabled { "kv.consul.tls_enabled" } else { "kv.consul.host" },
            "enables TLS, but this program was built without the feature `consul-tls`",
        );
    } else if [&consul.tls_ca_path, &consul.tls_cert_path, &consul.tls_server_name].iter().any(|set| !set.is_empty()) {
        found.add(
            "kv.consul.tls_enabled",
            "is false although there are TLS settings; set it to true, or use https:// in the host",
        );
    }
    found.check(
        consul.acl_token.is_empty() || consul.acl_token_file.is_empty(),
        "kv.consul.acl_token_file",
        "cannot be combined with kv.consul.acl_token; set only one of them",
    );
    found.check(
        consul.tls_cert_path.is_empty() == consul.tls_key_path.is_empty(),
        "kv.consul.tls_key_path",
        "must be set together with kv.consul.tls_cert_path; set both or neither",
    );
}

fn etcd(key: &str, etcd: &EtcdConfig, found: &mut Problems) {
    if !cfg!(feature = "etcd") {
        found.add(key, "is etcd, but this program was built without etcd support; rebuild it with the feature `etcd`");
        return;
    }
    found.check(!etcd.endpoints.is_empty(), "kv.etcd.endpoints", "is empty; list the servers as host:port");
    let tls = etcd.uses_tls();
    for (index, endpoint) in etcd.endpoints.iter().enumerate() {
        if let Err(reason) = StoreAddress::etcd(endpoint).and_then(|address| address.allowing_tls(tls)) {
            found.add(format!("kv.etcd.endpoints[{index}]"), reason);
        }
    }
    found.check(
        !etcd.username.is_empty() || (etcd.password.is_empty() && etcd.password_file.is_empty()),
        "kv.etcd.username",
        "is empty although there is a password",
    );
    found.check(
        etcd.password.is_empty() || etcd.password_file.is_empty(),
        "kv.etcd.password_file",
        "cannot be combined with kv.etcd.password; set only one of them",
    );
    found.check(
        (1024..=16 * 1024 * 1024).contains(&etcd.max_request_bytes.0),
        "kv.etcd.max_request_bytes",
        "must be between 1KiB and 16MiB",
    );
    found.check(!etcd.dial_timeout.is_zero(), "kv.etcd.dial_timeout", "must be longer than zero");
    if tls {
        found.check(
            cfg!(feature = "etcd-tls"),
            if etcd.tls_enabled { "kv.etcd.tls_enabled" } else { "kv.etcd.endpoints" },
            "enables TLS, but this program was built without the feature `etcd-tls`",
        );
    } else if [&etcd.tls_ca_path, &etcd.tls_cert_path, &etcd.tls_server_name].iter().any(|set| !set.is_empty()) {
        found.add(
            "kv.etcd.tls_enabled",
            "is false although there are TLS settings; set it to true, use https:// in the endpoints, or remove them",
        );
    }
    found.check(
        etcd.tls_cert_path.is_empty() == etcd.tls_key_path.is_empty(),
        "kv.etcd.tls_key_path",
        "must be set together with kv.etcd.tls_cert_path; set both or neither",
    );
}

/// Returns the minimum time needed to detect a hung server, or zero if no store is remote.
pub(super) fn failure_detection_time(config: &Config) -> Duration {
    let stores = config.kv.names();
    let least = Duration::from_secs(3);
    let pause = config.kv.consul.pause().saturating_add(Duration::from_secs(2));
    match (stores.contains(&StoreName::CONSUL), stores.iter().any(|store| store.is_remote())) {
        (true, _) => pause.max(least),
        (false, true) => least,
        (false, false) => Duration::ZERO,
    }
}

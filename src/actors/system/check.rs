//! Checks a configuration by loading its secrets and certificates with the code that a starting node uses.

use std::sync::Arc;

use annulus_core::kv::{Codecs, StoreError};

use super::error::StartError;
use super::stores::{StoreSetup, open_non_gossip_store};
use crate::config::{Config, ConfigError, ConfigReport, StoreKind};
use crate::env::Env;
use crate::stores::memory::Memory;
use crate::stores::timed::Requests;

/// Checks everything that a node loads when it starts, except for the HTTP server's files.
pub(crate) fn check(config: &Config) -> ConfigReport {
    let mut report = ConfigReport::of(config);
    // Load the files only if validation passed, because the loading code expects valid settings.
    if config.validate().is_ok() {
        for (key, store) in config.kv.connections() {
            match store.built_in() {
                Some(StoreKind::Consul) => consul(config.clone(), &mut report),
                Some(StoreKind::Etcd) => etcd(config.clone(), &mut report),
                Some(_) => {}
                None => report.skip(key, format!("is the custom store {store}, which the application must register")),
            }
        }
        #[cfg(feature = "tls")]
        if config.runs_gossip() {
            gossip(config.clone(), &mut report);
        }
    }
    report
}

fn consul(mut config: Config, report: &mut ConfigReport) {
    let consul = &mut config.kv.consul;
    if !report.can_read(&[("kv.consul.acl_token_file", &consul.acl_token_file)]) {
        consul.acl_token_file.clear();
    }
    if !can_read_pair(report, "kv.consul", &consul.tls_cert_path, &consul.tls_key_path) {
        (consul.tls_cert_path, consul.tls_key_path) = Default::default();
    }
    if !report.can_read(&[("kv.consul.tls_ca_path", &consul.tls_ca_path)]) {
        consul.tls_ca_path = String::new();
        consul.tls_insecure_skip_verify = true;
    }
    open_store(StoreKind::Consul, "kv.consul", &config, report);
}

fn etcd(mut config: Config, report: &mut ConfigReport) {
    let etcd = &mut config.kv.etcd;
    if !report.can_read(&[("kv.etcd.password_file", &etcd.password_file)]) {
        etcd.password_file.clear();
    }
    if !can_read_pair(report, "kv.etcd", &etcd.tls_cert_path, &etcd.tls_key_path) {
        (etcd.tls_cert_path, etcd.tls_key_path) = Default::default();
    }
    if report.can_read(&[("kv.etcd.tls_ca_path", &etcd.tls_ca_path)]) {
        open_store(StoreKind::Etcd, "kv.etcd", &config, report);
    } else {
        report.skip("kv.etcd", "its other files can only be checked together with kv.etcd.tls_ca_path".to_owned());
    }
}

/// Creates the store's client, which connects only when it is used.
fn open_store(kind: StoreKind, key: &str, config: &Config, report: &mut ConfigReport) {
    let env = Env::default();
    let codecs = Arc::<Codecs>::default();
    let mut monitors = Vec::new();
    if let Err(error) = open_non_gossip_store(
        kind.into(),
        &StoreSetup { config, env: &env, members: &Arc::default() },
        &codecs,
        &Memory::default(),
        &Requests::default(),
        &mut monitors,
    ) {
        refuse(report, key, error);
    }
    for monitor in monitors {
        monitor.check(key, report);
    }
}

#[cfg(feature = "tls")]
fn gossip(mut config: Config, report: &mut ConfigReport) {
    let m = &mut config.memberlist;
    let has_pair = can_read_pair(report, "memberlist", &m.tls_cert_path, &m.tls_key_path);
    let has_authority = report.can_read(&[("memberlist.tls_ca_path", &m.tls_ca_path)]);
    if !m.tls_enabled || !has_pair {
        return;
    }
    if !has_authority {
        m.tls_ca_path = String::new();
        m.tls_insecure_skip_verify = true;
    }
    // Use only a literal IP address from the configuration. An address that the node resolves or detects at startup may
    // differ from what this check would find on the current host.
    let address = match m.advertise_addr.as_str() {
        "" => m.bind_addresses().first().copied().filter(|ip| !ip.is_unspecified()),
        advertised => advertised.parse().ok(),
    };
    if address.is_none() && m.tls_server_name.is_empty() && !m.tls_insecure_skip_verify {
        report.skip(
            "memberlist.tls_cert_path",
            "must contain the node's address, which is only known at startup".to_owned(),
        );
    }
    let events = crate::actors::diagnostics::events::EventHub::default();
    match super::tls_setup::GossipTlsSetup::load(&config.memberlist, &events, address) {
        Ok(tls) => tls.certificates.check("memberlist", report),
        Err(error) => refuse(report, "memberlist", error),
    }
}

fn can_read_pair(report: &mut ConfigReport, section: &str, certificate: &str, key: &str) -> bool {
    report.can_read(&[(&format!("{section}.tls_cert_path"), certificate), (&format!("{section}.tls_key_path"), key)])
}

fn refuse(report: &mut ConfigReport, key: &str, error: StartError) {
    match error {
        StartError::Config(ConfigError::Invalid(problems)) => report.problems.extend(problems),
        StartError::Store(StoreError::Unavailable { reason, .. }) => report.refuse(key, reason),
        other => report.refuse(key, other.to_string()),
    }
}

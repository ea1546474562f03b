//! Validation of the gossip TLS settings.
//!
//! Unsupported versions and cipher suites are rejected by name. Ignoring them would silently change the requested
//! security, or cut off members that support nothing else.

use super::Problems;
use crate::config::{Config, MemberlistConfig, TlsMode, TransportKind};

/// The cipher suites that rustls supports, by their Go names.
const SUITES: [&str; 9] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

pub(super) fn problems(m: &MemberlistConfig, found: &mut Problems) {
    if !m.tls_enabled {
        let texts = [&m.tls_cert_path, &m.tls_key_path, &m.tls_ca_path, &m.tls_server_name, &m.tls_min_version];
        let unused = texts.iter().any(|text| !text.is_empty())
            || m.tls_insecure_skip_verify
            || !m.tls_cipher_suites.is_empty()
            || m.tls_mode != TlsMode::default();
        found.check(
            !unused,
            "memberlist.tls_enabled",
            "is false although there are TLS settings, so gossip would not use TLS; set it to true, or remove them",
        );
        return;
    }
    found.check(
        cfg!(feature = "tls"),
        "memberlist.tls_enabled",
        "is true, but this program was built without the feature `tls`; rebuild it, or use encryption_keys instead",
    );
    found.check(
        m.transport == TransportKind::Tcp,
        "memberlist.tls_enabled",
        "needs memberlist.transport tcp on every node; over UDP, use encryption_keys instead",
    );
    for (key, path) in [("tls_cert_path", &m.tls_cert_path), ("tls_key_path", &m.tls_key_path)] {
        found.check(
            !path.is_empty(),
            &format!("memberlist.{key}"),
            "is not set; with TLS, every node needs a certificate and key, because it accepts connections from peers",
        );
    }
    match m.tls_min_version.as_str() {
        "" | "VersionTLS12" | "VersionTLS13" => {}
        old @ ("VersionTLS10" | "VersionTLS11") => found.add(
            "memberlist.tls_min_version",
            format!(
                "`{old}` is insecure and not supported; use VersionTLS12, which members that run Go's memberlist \
                 also support"
            ),
        ),
        other => found.add("memberlist.tls_min_version", format!("`{other}` is neither VersionTLS12 nor VersionTLS13")),
    }
    for suite in m.tls_cipher_suites.iter().filter(|suite| !SUITES.contains(&suite.as_str())) {
        found.add(
            "memberlist.tls_cipher_suites",
            format!(
                "`{suite}` is not supported; remove it, or leave the list empty. Supported suites: {}",
                SUITES.join(", ")
            ),
        );
    }
}

/// Refuses TLS that admits every certificate of every CA that the system trusts.
pub(super) fn trust(config: &Config, found: &mut Problems) {
    let m = &config.memberlist;
    // Message ports use these settings without gossip too.
    let uses_tls = m.tls_enabled && (config.runs_gossip() || cfg!(feature = "messages"));
    found.check(
        !uses_tls || !m.tls_ca_path.is_empty() || !m.tls_server_name.is_empty() || m.tls_insecure_skip_verify,
        "memberlist.tls_ca_path",
        "is not set, and neither is tls_server_name, so the gossip and message ports would admit anyone with a \
         certificate from a public CA; set it to the cluster's own CA, or set memberlist.tls_server_name",
    );
}

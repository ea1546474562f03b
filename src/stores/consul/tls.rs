//! TLS for connections to Consul.
//!
//! Files are read when the store is opened, so that mistakes fail early, and again for every new connection. See
//! `src/tls`.

use std::io;

use tokio_rustls::rustls::AlertDescription;

use super::ConsulTls;
use crate::connector::{Connector, Tls, server_name};
use crate::tls::{Authorities, BadCertificate, Fault, OwnCertificate};

/// The configuration key of the CA file.
const CA_PATH: &str = "kv.consul.tls_ca_path";

/// Loads the files, and returns a connector for the Consul server at `host`.
pub(super) fn connector(config: ConsulTls, host: &str) -> Result<Connector, String> {
    let name = server_name(config.server_name.as_deref().unwrap_or(host))
        .map_err(|reason| format!("{reason}; set kv.consul.tls_server_name"))?;
    let own = OwnCertificate::from_paths(config.cert_path.clone(), config.key_path.clone())?;
    if config.insecure_skip_verify {
        tracing::warn!(
            "Consul's certificate is not checked (tls_insecure_skip_verify): an attacker who can redirect the \
             connection can read the ACL token and modify the ring"
        );
    }
    let authorities = match &config.ca_path {
        _ if config.insecure_skip_verify => Authorities::Unverified,
        Some(path) => Authorities::File(path.clone()),
        None => Authorities::System { setting: CA_PATH },
    };
    let tls = Tls::new("Consul", &[], authorities, own)?
        .with_server_name(Some(name))
        .with_explanation(move |error, name| explain(&config, error, name));
    Ok(Connector::new().with_tls(tls))
}

/// Returns the cause of a TLS error and its remedy, or `None` if `error` is not a TLS error.
fn explain(config: &ConsulTls, error: &io::Error, name: &str) -> Option<String> {
    let fault = Fault::of(error)?;
    let authorities = match &config.ca_path {
        Some(path) => format!("the authorities in {}", path.display()),
        None => format!("the system's certificate authorities; set {CA_PATH} to use another CA"),
    };
    let client_certificate = || match &config.cert_path {
        None => {
            "Consul requires a client certificate: set kv.consul.tls_cert_path and kv.consul.tls_key_path".to_owned()
        }
        Some(path) => format!(
            "Consul rejected the client certificate in {}: check that it is signed by Consul's ca_file, has not \
             expired, and allows client authentication",
            path.display()
        ),
    };
    Some(match fault {
        Fault::Certificate(bad @ BadCertificate::NameMismatch(_)) => format!(
            "Consul's certificate {}: set kv.consul.tls_server_name to a name in it",
            bad.explain(&authorities, name)
        ),
        Fault::Certificate(bad) => format!("Consul's certificate {}", bad.explain(&authorities, name)),
        Fault::Refused(AlertDescription::HandshakeFailure) => {
            format!("Consul rejected the TLS handshake: {}. Otherwise, {}", Fault::KEY_TYPES, client_certificate())
        }
        Fault::Refused(_) => client_certificate(),
        Fault::NoTls => {
            "Consul does not use TLS on this port: use the port in Consul's `ports.https`, or disable TLS".to_owned()
        }
        Fault::NoCertificate => "TLS: the server presented no certificate".to_owned(),
        Fault::Incompatible(error) | Fault::Other(error) => format!("TLS: {error}"),
    })
}

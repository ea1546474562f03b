//! TLS for connections to etcd.
//!
//! tonic's own TLS support fixes the certificates when the endpoint is built. The shared connector reads the files
//! again for every new connection. See `src/tls`.

use std::io;

use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::pki_types::ServerName;

use super::EtcdTls;
use crate::connector::{self, Connector, Tls};
use crate::tls::{Authorities, BadCertificate, Fault, OwnCertificate};

/// The configuration key of the CA file.
const CA_PATH: &str = "kv.etcd.tls_ca_path";

/// Loads the files, and returns a connector for the etcd servers.
pub(super) fn connector(config: &EtcdTls) -> Result<Connector, String> {
    let name = config.server_name.as_deref().map(server_name).transpose()?;
    let own = OwnCertificate::from_paths(config.cert_path.clone(), config.key_path.clone())?;
    let (trusted, authorities) = match &config.ca_path {
        Some(path) => (Authorities::File(path.clone()), format!("the authorities in {}", path.display())),
        None => (
            Authorities::System { setting: CA_PATH },
            format!("the system's certificate authorities; set {CA_PATH} to use another CA"),
        ),
    };
    let tls = Tls::new("etcd", &["h2"], trusted, own)?
        .with_server_name(name)
        .with_explanation(move |error, name| Some(explain(&authorities, error, name)));
    Ok(Connector::new().with_tls(tls))
}

/// Returns the cause of a failed handshake and its remedy. `authorities` describes the trusted CAs.
fn explain(authorities: &str, error: &io::Error, name: &str) -> String {
    match Fault::of(error) {
        Some(Fault::Certificate(bad @ BadCertificate::NameMismatch(_))) => {
            format!(
                "etcd's certificate {}: set kv.etcd.tls_server_name to a name in it",
                bad.explain(authorities, name)
            )
        }
        Some(Fault::Certificate(bad)) => format!("etcd's certificate {}", bad.explain(authorities, name)),
        Some(Fault::Refused(AlertDescription::HandshakeFailure)) => {
            format!("etcd rejected the TLS handshake ({error}): {}", Fault::KEY_TYPES)
        }
        Some(Fault::NoTls) => "etcd does not use TLS on this port".to_owned(),
        _ => server_name(name).err().unwrap_or_else(|| format!("the TLS handshake failed: {error}")),
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    connector::server_name(name).map_err(|reason| format!("{reason}; set kv.etcd.tls_server_name"))
}

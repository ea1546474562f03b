//! SRV lookups for seeds.
//!
//! The system resolver has no API for SRV records, so the configured DNS servers (`/etc/resolv.conf`, or the Windows
//! registry) are queried directly. The configuration is reread for each resolution and nothing is cached, so changes
//! take effect at the next join attempt.

use std::net::{IpAddr, SocketAddr};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData};

use super::seeds::LookupError;

/// A DNS client.
#[derive(Clone)]
pub(crate) struct Resolver(TokioResolver);

impl Resolver {
    /// Creates a client for `server`, or for the system's DNS servers.
    ///
    /// # Errors
    /// Fails if the system's DNS configuration cannot be read.
    pub(crate) fn new(server: Option<SocketAddr>) -> Result<Self, String> {
        let mut builder = match server {
            Some(server) => {
                let mut connections = vec![ConnectionConfig::udp(), ConnectionConfig::tcp()];
                for connection in &mut connections {
                    connection.port = server.port();
                }
                let server = NameServerConfig::new(server.ip(), true, connections);
                let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            }
            None => TokioResolver::builder_tokio()
                .map_err(|error| format!("cannot read the system's DNS configuration: {error}"))?,
        };
        builder.options_mut().cache_size = 0;
        builder.build().map(Self).map_err(|error| format!("cannot create a DNS client: {error}"))
    }

    /// Returns the hosts and ports of a service. Priority and weight are ignored, because any member can serve as a
    /// seed.
    ///
    /// # Errors
    /// Fails if no server responds or the record does not exist.
    pub(super) async fn targets(&self, service: &str) -> Result<Vec<(String, u16)>, LookupError> {
        let answer = self.0.srv_lookup(name(service)?).await.map_err(|error| failure(&error, error.to_string()))?;
        let target = |data: &RData| match data {
            // A target of `.` means that the service is not available (RFC 2782).
            RData::SRV(srv) if !srv.target.is_root() => Some((srv.target.to_ascii(), srv.port)),
            _ => None,
        };
        Ok(answer.answers().iter().filter_map(|record| target(&record.data)).collect())
    }

    /// Returns the IPv4 and IPv6 addresses of a host.
    ///
    /// # Errors
    /// Fails if no server responds or the host has no address.
    pub(super) async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        let answer =
            self.0.lookup_ip(name(host)?).await.map_err(|error| failure(&error, format!("{host}: {error}")))?;
        Ok(answer.iter().collect())
    }
}

fn failure(error: &NetError, text: String) -> LookupError {
    LookupError { text, is_outage: !error.is_no_records_found() }
}

/// Parses a DNS name. The rules for international names forbid an underscore inside a label, but DNS allows it, and
/// container names often have one.
fn name(text: &str) -> Result<Name, String> {
    Name::from_utf8(text).or_else(|_| Name::from_ascii(text)).map_err(|error| format!("{text}: {error}"))
}

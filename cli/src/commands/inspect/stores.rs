//! Chooses the Consul or etcd server of each ring, and decodes its rings.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus::config::StoreKind;
use annulus::kv::Codec as _;
use annulus::ring::Desc;
use annulus::stores::consul::{ConsulOptions, ConsulTls};
use annulus::stores::etcd::{EtcdOptions, EtcdTls};
use annulus_core::ring::RingCodec;
use annulus_core::ring::partition::{PartitionRingCodec, PartitionRingDesc};
use annulus_dskit::convert::running::StoreServer;
use annulus_dskit::inspect::RingValue;
use annulus_dskit::readers::StoreOptions;

use super::contacts;
use super::context::Context;
use super::process::Process;
use super::server::{Reader, Server};

/// The server of a ring, or the reason why it has none that may be contacted.
pub(super) type Choice = Result<Rc<Server>, String>;

/// Returns the server of the ring with this key. An option replaces the processes' address. Without one, the processes
/// must agree on the address.
pub(super) async fn choose(context: &Context<'_>, processes: &[Process], key: &str, known: &[Rc<Server>]) -> Choice {
    // Each server with one process that names it, and whether all such processes are local.
    let mut named: BTreeMap<&StoreServer, (&str, bool)> = BTreeMap::new();
    for process in processes {
        let rings = process.config.process.rings.iter().zip(&process.config.locations);
        for server in rings.filter(|(ring, _)| ring.spec.key == key).filter_map(|(_, at)| at.server.as_ref()) {
            named.entry(server).or_insert((process.target.url.as_str(), true)).1 &= process.is_local;
        }
    }
    let given = &context.access.servers;
    let mut servers = named.iter();
    let Some((first, (first_url, is_local))) = servers.next() else {
        return match &given[..] {
            [only] => Ok(only.clone()),
            [] => Err("no address of Consul or etcd is known; pass --consul or --etcd".to_owned()),
            _ => Err("no process names the ring's store; pass only one of --consul and --etcd".to_owned()),
        };
    };
    let kind = first.kind;
    if let Some((other, (url, _))) = named.iter().find(|(server, _)| server.kind != kind) {
        return Err(format!("{first_url} keeps this ring in {kind}, but {url} keeps it in {}", other.kind));
    }
    let difference = servers.next().map(|(_, (url, _))| format!("{first_url} and {url} name different {kind} servers"));
    if let Some(server) = given.iter().find(|server| server.kind == kind) {
        if let Some(difference) = difference {
            context.contacts.note(&format!("{difference}; only the server of --{kind} is read"));
        }
        return Ok(server.clone());
    }
    if let Some(difference) = difference {
        return Err(format!("{difference}; if those belong to one cluster, pass one of them with --{kind}"));
    }
    let server = configured_server(context, first, *is_local).await?;
    let same = known.iter().find(|known| known.kind == kind && known.addresses() == server.addresses());
    Ok(same.cloned().unwrap_or_else(|| Rc::new(server)))
}

/// Returns the server that a process's configuration names, if it may be contacted.
async fn configured_server(context: &Context<'_>, server: &StoreServer, is_local: bool) -> Result<Server, String> {
    let kind = server.kind;
    let timeout = context.options.timeout;
    let unusable = |reason: &str| format!("the address of {kind} in /config {reason}; pass --{kind} ADDRESS");
    let first = server.addresses.first().ok_or_else(|| unusable("is empty"))?;
    let options = if kind == StoreKind::Consul {
        StoreOptions::Consul(ConsulOptions {
            host: first.clone(),
            tls: server.tls.then(ConsulTls::default),
            http_client_timeout: timeout,
            ..ConsulOptions::default()
        })
    } else {
        StoreOptions::Etcd(EtcdOptions {
            endpoints: server.addresses.clone(),
            tls: server.tls.then(EtcdTls::default),
            dial_timeout: timeout,
            request_timeout: timeout,
            ..EtcdOptions::default()
        })
    };
    let reader = if let Some(store) = context.cluster.as_ref().and_then(|cluster| cluster.store(&options, false)) {
        Reader::Cluster(store)
    } else {
        for address in &server.addresses {
            contacts::check(address, is_local, timeout).await.map_err(|reason| unusable(&reason))?;
            if contacts::is_loopback(address, timeout).await {
                context.contacts.note(&format!(
                    "{address} is taken to be the process's {kind}, because the process is on loopback too; \
                 if its URL is a port forward, pass --{kind}"
                ));
            }
        }
        Reader::direct(options).map_err(|reason| unusable(&format!("is unusable ({reason})")))?
    };
    Ok(Server::configured(kind, server.addresses.clone(), reader))
}

/// Returns whether a key is that of a partition ring. Consul and etcd do not store the type of a value.
pub(super) fn names_partitions(key: &str) -> bool {
    key.rsplit('/').next().is_some_and(|name| name.contains("partitions"))
}

/// Decodes a stored ring.
pub(super) fn decode(bytes: Option<&[u8]>, is_partition_ring: bool) -> Result<RingValue, String> {
    let Some(bytes) = bytes else { return Ok(RingValue::Absent) };
    let decoded = if is_partition_ring { PartitionRingCodec::default().decode(bytes) } else { RingCodec.decode(bytes) };
    let value = decoded.map_err(|error| format!("the value is not a ring: {error}"))?;
    let instances = value.downcast_ref::<Desc>().cloned().map(RingValue::Instances);
    let partitions = || value.downcast_ref::<PartitionRingDesc>().cloned().map(RingValue::Partitions);
    instances.or_else(partitions).ok_or_else(|| "the value is not a ring".to_owned())
}

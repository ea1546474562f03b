//! The store and gossip addresses on the command line, and their credentials.
//!
//! Each credential option requires its address option. A credential is built into the reader for that address, so it
//! cannot reach an address from a process's configuration.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use annulus::config::{Secret, StoreKind, TransportKind};
use annulus::stores::consul::{ConsulOptions, ConsulTls};
use annulus::stores::etcd::{EtcdOptions, EtcdTls};
use annulus_core::wire::{Key, Keyring, Label};
use annulus_dskit::readers::{GossipReader, GossipTls, StoreOptions};
use anyhow::{Context as _, anyhow, ensure};

use super::kubernetes::Cluster;
use super::server::{Reader, Server};
use crate::input::secret_file;

const CONSUL: &str = "Consul";
const ETCD: &str = "etcd";
const GOSSIP: &str = "Gossip";

/// Options that replace or complete the addresses in the processes' configuration.
#[derive(Debug, clap::Args)]
pub(super) struct AccessArgs {
    /// The kv.root of an Annulus cluster in --consul or --etcd. Keys in other options and in the output omit it.
    #[arg(long, value_name = "ROOT", value_parser = root)]
    root: Option<String>,

    /// Consul's address, as HOST:PORT or a URL. Replaces the address in the processes' configuration.
    #[arg(long, value_name = "ADDRESS", help_heading = CONSUL)]
    consul: Option<String>,
    /// File containing the ACL token for --consul. Default: the value of ANNULUS_CONSUL_TOKEN.
    #[arg(long, value_name = "FILE", requires = "consul", help_heading = CONSUL)]
    consul_token_file: Option<PathBuf>,
    /// PEM file with the CA certificates that verify Consul. Enables TLS.
    #[arg(long, value_name = "FILE", requires = "consul", help_heading = CONSUL)]
    consul_ca_cert: Option<PathBuf>,
    /// PEM file with the client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["consul", "consul_key"], help_heading = CONSUL)]
    consul_cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key.
    #[arg(long, value_name = "FILE", requires = "consul_cert", help_heading = CONSUL)]
    consul_key: Option<PathBuf>,
    /// The name expected in Consul's certificate.
    #[arg(long, value_name = "NAME", requires = "consul", help_heading = CONSUL)]
    consul_server_name: Option<String>,

    /// etcd's endpoints, separated by commas. They replace the endpoints in the processes' configuration.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', help_heading = ETCD)]
    etcd: Vec<String>,
    /// The user name for --etcd.
    #[arg(long, value_name = "NAME", requires = "etcd", help_heading = ETCD)]
    etcd_user: Option<String>,
    /// File containing the user's password. Default: the value of ANNULUS_ETCD_PASSWORD.
    #[arg(long, value_name = "FILE", requires = "etcd_user", help_heading = ETCD)]
    etcd_password_file: Option<PathBuf>,
    /// PEM file with the CA certificates that verify etcd. Enables TLS.
    #[arg(long, value_name = "FILE", requires = "etcd", help_heading = ETCD)]
    etcd_ca_cert: Option<PathBuf>,
    /// PEM file with the client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["etcd", "etcd_key"], help_heading = ETCD)]
    etcd_cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key.
    #[arg(long, value_name = "FILE", requires = "etcd_cert", help_heading = ETCD)]
    etcd_key: Option<PathBuf>,
    /// The name expected in etcd's certificates.
    #[arg(long, value_name = "NAME", requires = "etcd", help_heading = ETCD)]
    etcd_server_name: Option<String>,

    /// Gossip addresses of members, separated by commas, as in `join_members`. They replace the addresses in the
    /// processes' configuration.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', help_heading = GOSSIP)]
    gossip: Vec<String>,
    /// The cluster label. Default: the processes' setting, or else none.
    #[arg(long, value_name = "LABEL", value_parser = label, help_heading = GOSSIP)]
    label: Option<Label>,
    /// The members' transport. Default: dskit. Without URLs, memberlist is tried next.
    #[arg(long, value_name = "TRANSPORT", value_enum, help_heading = GOSSIP)]
    gossip_transport: Option<Transport>,
    /// File containing the encryption key for --gossip, in base64. Default: the value of ANNULUS_GOSSIP_KEY.
    #[arg(long, value_name = "FILE", requires = "gossip", help_heading = GOSSIP)]
    gossip_key_file: Option<PathBuf>,
    /// PEM file with the CA certificates that verify the members. Enables TLS.
    #[arg(long, value_name = "FILE", help_heading = GOSSIP)]
    gossip_ca_cert: Option<PathBuf>,
    /// PEM file with the client certificate for --gossip.
    #[arg(long, value_name = "FILE", requires_all = ["gossip", "gossip_key"], help_heading = GOSSIP)]
    gossip_cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key.
    #[arg(long, value_name = "FILE", requires = "gossip_cert", help_heading = GOSSIP)]
    gossip_key: Option<PathBuf>,
    /// The name expected in the members' certificates. Default: each member's IP address.
    #[arg(long, value_name = "NAME", help_heading = GOSSIP)]
    gossip_server_name: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Transport {
    /// The TCP transport of Cortex, Mimir, Loki and Tempo.
    Dskit,
    /// memberlist's own transport, which is the default of Annulus.
    Memberlist,
}

fn root(text: &str) -> Result<String, String> {
    if text.ends_with('/') { Ok(text.to_owned()) } else { Err("must end with a slash, as kv.root does".to_owned()) }
}

fn label(text: &str) -> Result<Label, String> {
    Label::new(text).map_err(|error| error.to_string())
}

/// The readers and gossip settings that the options describe.
pub(super) struct Access {
    /// The servers of `--consul` and `--etcd`.
    pub(super) servers: Vec<Rc<Server>>,
    /// The addresses of `--gossip`. If there are any, no other member is contacted.
    pub(super) gossip: Vec<String>,
    pub(super) label: Option<Label>,
    pub(super) transport: Option<TransportKind>,
    keyring: Keyring,
    gossip_tls: Option<GossipTls>,
}

impl Access {
    /// Reads the credentials and checks the addresses, without contacting them.
    pub(super) fn new(args: &AccessArgs, timeout: Duration, cluster: Option<&Cluster>) -> anyhow::Result<Self> {
        for (option, addresses) in
            [("--consul", args.consul.as_slice()), ("--etcd", &args.etcd[..]), ("--gossip", &args.gossip[..])]
        {
            for address in addresses.iter().filter(|address| !address.is_empty()) {
                crate::address::checked(address).map_err(anyhow::Error::msg).context(option)?;
            }
        }
        let mut servers = Vec::new();
        if let Some(host) = &args.consul {
            servers.push(Rc::new(args.consul_server(host, timeout, cluster).context("--consul")?));
        }
        if !args.etcd.is_empty() {
            servers.push(Rc::new(args.etcd_server(timeout, cluster).context("--etcd")?));
        }
        ensure!(args.root.is_none() || !servers.is_empty(), "--root applies only to --consul and --etcd; pass one");
        let mut keyring = Keyring::default();
        if !args.gossip.is_empty() {
            let key = secret(args.gossip_key_file.as_deref(), "ANNULUS_GOSSIP_KEY")?;
            if !key.is_empty() {
                keyring.add(Key::from_base64(key.expose()).context("the gossip encryption key is invalid")?)?;
            }
        }
        let mut tls = GossipTls::default();
        tls.ca_path.clone_from(&args.gossip_ca_cert);
        tls.cert_path.clone_from(&args.gossip_cert);
        tls.key_path.clone_from(&args.gossip_key);
        tls.server_name.clone_from(&args.gossip_server_name);
        let uses_tls = tls.ca_path.is_some() || tls.cert_path.is_some() || tls.server_name.is_some();
        let access = Self {
            servers,
            gossip: args.gossip.clone(),
            label: args.label.clone(),
            transport: args.gossip_transport.map(|transport| match transport {
                Transport::Dskit => TransportKind::Tcp,
                Transport::Memberlist => TransportKind::Udp,
            }),
            keyring,
            gossip_tls: uses_tls.then_some(tls),
        };
        access.gossip_reader(false).map_err(|reason| anyhow!("the TLS options for gossip are invalid: {reason}"))?;
        Ok(access)
    }

    /// Returns a gossip reader. `requires_tls` enables TLS even if no option does.
    pub(super) fn gossip_reader(&self, requires_tls: bool) -> Result<GossipReader, String> {
        let tls = self.gossip_tls.clone().or_else(|| requires_tls.then(GossipTls::default));
        GossipReader::new(self.keyring.clone(), tls)
    }
}

impl AccessArgs {
    fn consul_server(&self, host: &str, timeout: Duration, cluster: Option<&Cluster>) -> anyhow::Result<Server> {
        let token = secret(self.consul_token_file.as_deref(), "ANNULUS_CONSUL_TOKEN")?;
        let tls = ConsulTls {
            ca_path: self.consul_ca_cert.clone(),
            cert_path: self.consul_cert.clone(),
            key_path: self.consul_key.clone(),
            server_name: self.consul_server_name.clone(),
            insecure_skip_verify: false,
        };
        let options = StoreOptions::Consul(ConsulOptions {
            host: host.to_owned(),
            tls: (tls != ConsulTls::default()).then_some(tls),
            acl_token: token.clone(),
            http_client_timeout: timeout,
            ..ConsulOptions::default()
        });
        let reader = Reader::given(options, cluster).map_err(|reason| anyhow!(reason))?;
        Ok(Server::given(StoreKind::Consul, vec![host.to_owned()], self.root.clone(), reader, token))
    }

    fn etcd_server(&self, timeout: Duration, cluster: Option<&Cluster>) -> anyhow::Result<Server> {
        let password = match self.etcd_user {
            Some(_) => secret(self.etcd_password_file.as_deref(), "ANNULUS_ETCD_PASSWORD")?,
            None => Secret::default(),
        };
        ensure!(
            self.etcd_user.is_none() || !password.is_empty(),
            "--etcd-user needs a password; pass --etcd-password-file, or set ANNULUS_ETCD_PASSWORD"
        );
        let tls = EtcdTls {
            ca_path: self.etcd_ca_cert.clone(),
            cert_path: self.etcd_cert.clone(),
            key_path: self.etcd_key.clone(),
            server_name: self.etcd_server_name.clone(),
        };
        let options = StoreOptions::Etcd(EtcdOptions {
            endpoints: self.etcd.clone(),
            username: self.etcd_user.clone().unwrap_or_default(),
            password: password.clone(),
            tls: (tls != EtcdTls::default()).then_some(tls),
            dial_timeout: timeout,
            request_timeout: timeout,
            ..EtcdOptions::default()
        });
        let reader = Reader::given(options, cluster).map_err(|reason| anyhow!(reason))?;
        Ok(Server::given(StoreKind::Etcd, self.etcd.clone(), self.root.clone(), reader, password))
    }
}

/// Reads a secret from a file, or else from an environment variable. Returns an empty secret if neither is set.
fn secret(file: Option<&Path>, variable: &str) -> anyhow::Result<Secret> {
    match file {
        Some(file) => secret_file(file),
        None => Ok(Secret::new(std::env::var(variable).unwrap_or_default().trim())),
    }
}

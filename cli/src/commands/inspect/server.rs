//! Reads keys from one Consul or etcd server.

use annulus::config::{Secret, StoreKind};
use annulus::internal::SECRET_MASK;
use annulus_dskit::readers::{StoreOptions, StoreReader};

use super::contacts::Contacts;
use super::kubernetes::{Cluster, ClusterStore};
use crate::client::connection::WRONG_PORT;

/// The settings that the store clients name in their errors, and the options that replace them here.
const OPTION_NAMES: &[(&str, &str)] = &[
    ("kv.consul.acl_token", "--consul-token-file"),
    ("kv.consul.tls_ca_path", "--consul-ca-cert"),
    ("kv.consul.tls_cert_path", "--consul-cert"),
    ("kv.consul.tls_key_path", "--consul-key"),
    ("kv.consul.tls_server_name", "--consul-server-name"),
    ("kv.etcd.password", "--etcd-password-file"),
    ("kv.etcd.tls_ca_path", "--etcd-ca-cert"),
    ("kv.etcd.tls_server_name", "--etcd-server-name"),
    ("kv.etcd.username", "--etcd-user"),
];

/// Replaces the configuration keys in a store client's error with this command's options.
fn with_option_names(error: &str) -> String {
    OPTION_NAMES.iter().fold(error.to_owned(), |text, (setting, option)| text.replace(setting, option))
}

/// The client of a server that is reached from this host, or through Kubernetes.
pub(super) enum Reader {
    Direct(StoreReader),
    Cluster(ClusterStore),
}

impl Reader {
    /// Returns the client for an address from the command line.
    pub(super) fn given(options: StoreOptions, cluster: Option<&Cluster>) -> Result<Self, String> {
        let in_cluster = cluster.and_then(|cluster| cluster.store(&options, true));
        // Creating the direct client also checks the options.
        let direct = Self::direct(options)?;
        Ok(in_cluster.map_or(direct, Self::Cluster))
    }

    pub(super) fn direct(options: StoreOptions) -> Result<Self, String> {
        StoreReader::new(options, None).map(Self::Direct).map_err(|error| with_option_names(&error.to_string()))
    }
}

/// A Consul or etcd server that may be contacted.
pub(super) struct Server {
    pub(super) kind: StoreKind,
    addresses: Vec<String>,
    /// The value of `--root`, or empty. The keys that the methods accept and return omit it.
    root: String,
    reader: Reader,
    /// The credential, which is removed from errors in case the server repeats it. `None` if the address is from a
    /// process's configuration.
    secret: Option<Secret>,
}

impl Server {
    /// Describes a server from the command line.
    pub(super) fn given(
        kind: StoreKind,
        addresses: Vec<String>,
        root: Option<String>,
        reader: Reader,
        secret: Secret,
    ) -> Self {
        Self { kind, addresses, root: root.unwrap_or_default(), reader, secret: Some(secret) }
    }

    /// Describes a server from a process's configuration. Requests to it carry no credentials.
    pub(super) fn configured(kind: StoreKind, addresses: Vec<String>, reader: Reader) -> Self {
        Self { kind, addresses, root: String::new(), reader, secret: None }
    }

    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the encoded value of a key.
    pub(super) async fn get(&self, contacts: &Contacts, key: &str) -> Result<Option<Vec<u8>>, String> {
        contacts.announce(self.kind.as_str(), self.addresses.iter().cloned());
        let key = format!("{}{key}", self.root);
        self.read(async |reader| reader.get(&key).await.map_err(|error| error.to_string())).await
    }

    /// Returns the keys under a prefix.
    pub(super) async fn list(&self, contacts: &Contacts, prefix: &str) -> Result<Vec<String>, String> {
        contacts.announce(self.kind.as_str(), self.addresses.iter().cloned());
        let prefix = format!("{}{prefix}", self.root);
        let keys = self.read(async |reader| reader.list(&prefix).await.map_err(|error| error.to_string())).await?;
        Ok(keys.iter().filter_map(|key| key.strip_prefix(&self.root)).map(str::to_owned).collect())
    }

    async fn read<T>(&self, request: impl AsyncFn(&StoreReader) -> Result<T, String>) -> Result<T, String> {
        let result = match &self.reader {
            Reader::Direct(reader) => request(reader).await,
            Reader::Cluster(store) => store.read(request).await,
        };
        result.map_err(|error| self.explain(&error))
    }

    fn explain(&self, error: &str) -> String {
        let kind = self.kind;
        let mut text = format!("{}: {}", self.addresses.join(","), with_option_names(error));
        // The server accepted the connection, but sent no HTTP response.
        if error.contains("invalid HTTP") || error.contains("connection error") {
            text = format!("{text}; {WRONG_PORT}");
        }
        match &self.secret {
            None => format!("{text}; to use another address, credentials or TLS files, pass --{kind} and its options"),
            Some(secret) if secret.is_empty() => text,
            Some(secret) => text.replace(secret.expose(), SECRET_MASK),
        }
    }
}

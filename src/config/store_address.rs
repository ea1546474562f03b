//! Parses the address of a Consul or etcd server. Validation and the store clients share this parser.

use super::validate::is_host_port;

/// A server address: `host:port`, or an `http://` or `https://` URL.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StoreAddress {
    /// Whether the scheme is `https`. `None` if the address has no scheme.
    pub(crate) https: Option<bool>,
    pub(crate) host_port: String,
    /// The path under which a reverse proxy serves Consul, without a trailing slash. Usually empty.
    pub(crate) path: String,
}

impl StoreAddress {
    /// Parses a Consul address. As in Consul's own client, a URL may omit the port and may have a path.
    pub(crate) fn consul(text: &str) -> Result<Self, String> {
        let mut address = Self::split(text, "kv.consul.acl_token")?;
        let Self { https, host_port, path } = &mut address;
        if let Some(https) = *https
            && (!host_port.contains(':') || host_port.ends_with(']'))
        {
            host_port.push_str(if https { ":443" } else { ":80" });
        }
        // The path of Kubernetes' proxy to a Service has a `v1` of its own.
        if !path.starts_with("/api/v1/namespaces/") && path.split('/').any(|segment| ["v1", "ui"].contains(&segment)) {
            return Err(format!("`{text}` includes a path of Consul's API or UI; remove that path"));
        }
        if https.is_none() && !path.is_empty() {
            return Err(format!("`{text}` has a path but no scheme; add http:// or https://, or remove the path"));
        }
        address.checked(text, 8500)
    }

    /// Parses an etcd endpoint.
    pub(crate) fn etcd(text: &str) -> Result<Self, String> {
        let address = Self::split(text, "kv.etcd.username and kv.etcd.password")?;
        if !address.path.is_empty() {
            return Err(format!("`{text}` has a path, which etcd does not use; remove it"));
        }
        address.checked(text, 2379)
    }

    /// Splits an address into its parts. `credentials` names the settings to use instead of a password in the URL.
    fn split(text: &str, credentials: &str) -> Result<Self, String> {
        // These two messages omit the address, because it may contain a secret.
        if text.contains('@') {
            return Err(format!("the address contains credentials; remove them and set {credentials}"));
        }
        if text.contains(['?', '#']) {
            return Err("the address has a query or fragment; remove everything from the `?` or `#`".to_owned());
        }
        if text.contains(|c: char| !c.is_ascii_graphic() || "\\\"<>`".contains(c)) {
            let text = super::masking::value(text);
            return Err(format!("{text:?} is not host:port, because it has a character that is not valid in a URL"));
        }
        let (https, rest) = match text.split_once("://") {
            None => (None, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(false), rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(true), rest),
            Some((scheme, _)) => {
                return Err(format!("the scheme {scheme}:// is not supported; use http://, https:// or host:port"));
            }
        };
        let (host_port, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Ok(Self { https, host_port: host_port.to_owned(), path: path.trim_end_matches('/').to_owned() })
    }

    fn checked(self, text: &str, default_port: u16) -> Result<Self, String> {
        if is_host_port(&self.host_port) {
            Ok(self)
        } else if is_host_port(&format!("{}:{default_port}", self.host_port)) {
            Err(format!("`{text}` is not host:port; add the port, which is usually {default_port}"))
        } else {
            Err(format!("`{text}` is not host:port"))
        }
    }

    /// Returns an error if the scheme is `http` although the connection must use TLS.
    pub(crate) fn allowing_tls(self, tls: bool) -> Result<Self, String> {
        if tls && self.https == Some(false) {
            let host_port = &self.host_port;
            return Err(format!(
                "`http://{host_port}` disables TLS, but another setting or address enables it; write \
                 `https://{host_port}`, or disable TLS everywhere"
            ));
        }
        Ok(self)
    }
}

/// Returns `true` if the address begins with `https://`.
pub(crate) fn is_https(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

//! Selects the proxy for a kubeconfig by the rules of `kubectl`.
//!
//! kube-rs makes its own selection, but compares `NO_PROXY` with the proxy's address instead of the API server's.

use std::net::IpAddr;

use annulus::stores::backend::BackendError;
use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::Kubeconfig;

/// Returns the configuration of the current context, with the proxy from its `proxy-url` or from the environment.
pub(crate) fn configure(kubeconfig: Kubeconfig) -> Result<Config, BackendError> {
    let explicit = proxy_url(&kubeconfig);
    let mut config = Config::try_from(kubeconfig)?;
    let proxy = explicit.or_else(|| variable("HTTPS_PROXY").filter(|_| !is_direct(&config.cluster_url)));
    let with_scheme = |url: String| if url.contains("://") { url } else { format!("http://{url}") };
    config.proxy_url = proxy.map(|url| with_scheme(url).parse()).transpose()?;
    Ok(config)
}

/// Rejects an unsupported kind of proxy. The error of kube-rs would show the proxy's password.
pub(crate) fn check(config: &Config) -> Result<(), String> {
    match config.proxy_url.as_ref().map(|url| url.scheme_str().unwrap_or_default()) {
        None | Some("http" | "https" | "socks5") => Ok(()),
        Some(scheme) => Err(format!(
            "the proxy in `proxy-url` or HTTPS_PROXY has the scheme {scheme:?}, but needs http, https or socks5"
        )),
    }
}

fn proxy_url(kubeconfig: &Kubeconfig) -> Option<String> {
    let current = kubeconfig.current_context.as_ref()?;
    let context = kubeconfig.contexts.iter().find(|named| named.name == *current)?.context.as_ref()?;
    let cluster = kubeconfig.clusters.iter().find(|named| named.name == context.cluster)?.cluster.as_ref()?;
    cluster.proxy_url.clone().filter(|url| !url.is_empty())
}

/// Returns the value of an environment variable, or else that of its name in lower case.
fn variable(name: &str) -> Option<String> {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    read(name).or_else(|| read(&name.to_lowercase()))
}

/// Returns whether `HTTPS_PROXY` does not apply to this server.
fn is_direct(server: &Uri) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    let is_listed = variable("NO_PROXY").is_some_and(|list| lists(&list, server));
    server.scheme_str() != Some("https") || is_loopback || is_listed
}

/// Returns whether a `NO_PROXY` list includes this server.
fn lists(no_proxy: &str, server: &Uri) -> bool {
    // The matcher knows names, addresses and networks, but no ports or wildcards.
    let port = format!(":{}", server.port_u16().unwrap_or(443));
    let entries = no_proxy.split(',').map(str::trim);
    let hosts = entries.clone().map(|entry| entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['*', '[', ']']));
    let matcher = Matcher::builder().https("any-proxy").no(hosts.collect::<Vec<_>>().join(",")).build_lossy();
    entries.eq(["*"]) || matcher.intercept(server).is_none()
}

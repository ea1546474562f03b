//! Lists addresses before they are contacted, and decides which addresses from a remote source may be contacted.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::output::escape;
use crate::output::log::print_stderr;

/// The addresses and notes that have been printed. `--watch` prints each only once.
#[derive(Default)]
pub(super) struct Contacts {
    addresses: RefCell<BTreeSet<(&'static str, String)>>,
    notes: RefCell<BTreeSet<String>>,
}

impl Contacts {
    /// Prints the new addresses to standard error. Call this before contacting them.
    pub(super) fn announce(&self, kind: &'static str, addresses: impl IntoIterator<Item = String>) {
        let mut known = self.addresses.borrow_mut();
        let new: Vec<String> = addresses.into_iter().filter(|address| known.insert((kind, address.clone()))).collect();
        if !new.is_empty() {
            print_stderr(&format!("contacting: {kind} {}", escape(&new.join(", "))));
        }
    }

    /// Prints a note to standard error, unless it has been printed before.
    pub(super) fn note(&self, text: &str) {
        if self.notes.borrow_mut().insert(text.to_owned()) {
            print_stderr(&format!("note: {}", escape(text)));
        }
    }

    pub(super) fn to_json(&self) -> Value {
        self.addresses.borrow().iter().map(|(kind, address)| json!({ "kind": kind, "address": address })).collect()
    }
}

/// Returns whether an address from a process's configuration or ring may be contacted.
///
/// A loopback or unspecified address means another host here than it does to a remote process, so it is followed only
/// for a source that was itself reached on loopback. A link-local address is never followed.
pub(super) fn may_follow(ip: IpAddr, source_is_local: bool) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) if ip.is_link_local() => false,
        IpAddr::V6(ip) if ip.is_unicast_link_local() => false,
        ip => source_is_local || !(ip.is_loopback() || ip.is_unspecified()),
    }
}

/// Returns the host of `HOST:PORT` or of an HTTP URL, without brackets. Returns `None` for any other form, such as a
/// Unix socket or a URL with a password.
pub(super) fn host_of(address: &str) -> Option<String> {
    let url = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
    // This parser also normalises the short and decimal forms of IPv4 addresses.
    let url = reqwest::Url::parse(&url).ok().filter(|url| ["http", "https"].contains(&url.scheme()))?;
    let host = url.host_str().filter(|_| !address.contains(['@', '\\']))?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Joins a host and a port, with brackets around an IPv6 address.
pub(super) fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

async fn resolve(address: &str, timeout: Duration) -> Result<Vec<IpAddr>, String> {
    let host = host_of(address).ok_or("is not HOST:PORT or a URL without credentials")?;
    match tokio::time::timeout(timeout, tokio::net::lookup_host((host.as_str(), 0))).await {
        Ok(Ok(found)) => Ok(found.map(|address| address.ip()).collect()),
        _ => Err(format!("has the host name {host:.100}, which cannot be resolved here")),
    }
}

/// Returns whether an address that the user gave is on this machine's loopback interface.
pub(super) async fn is_loopback(address: &str, timeout: Duration) -> bool {
    let found = resolve(address, timeout).await.unwrap_or_default();
    !found.is_empty() && found.iter().all(|ip| ip.to_canonical().is_loopback())
}

/// Applies [`may_follow`] to all IP addresses of a host. The error completes a sentence about the address.
pub(super) async fn check(address: &str, source_is_local: bool, timeout: Duration) -> Result<(), String> {
    match resolve(address, timeout).await?.into_iter().find(|ip| !may_follow(*ip, source_is_local)) {
        Some(ip) => Err(format!("is {ip}, which is valid only on the process's own host or link")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn host_relative_addresses_of_a_remote_process_are_not_followed() {
        let allowed = |address: &str, is_local| may_follow(host_of(address).unwrap().parse().unwrap(), is_local);
        for address in ["127.0.0.1:1", "http://127.1:1/", "2130706433:1", "0.0.0.0:1", "[::]:1", "[::ffff:7f00:1]:1"] {
            assert!(!allowed(address, false) && allowed(address, true), "{address}");
        }
        for address in ["169.254.0.7:1", "[fe80::1]:1"] {
            assert!(!allowed(address, false) && !allowed(address, true), "{address}");
        }
        assert!(allowed("192.0.2.1:1", false) && allowed("https://[2001:db8::1]:1", false));
        for address in ["unix:///run/store.sock", ":8500", "", "http://user:secret@store:1", "a\\b:1"] {
            assert_eq!(host_of(address), None, "{address}");
        }
    }
}

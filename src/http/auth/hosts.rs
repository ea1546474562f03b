//! Validation of the `Host` header, as protection against DNS rebinding.
//!
//! A browser lets a page read responses from the page's own domain. An attacker can point that domain at `127.0.0.1` or
//! an internal address, but `Host` then still contains the attacker's domain. Requests must therefore use an IP
//! address, `localhost`, or a name listed in the configuration.

use std::net::{IpAddr, Ipv6Addr};

/// A parsed `Host` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// `localhost`, or an address of the loopback interface.
    Local,
    /// Another IP address.
    Address,
    /// A host name, in lower case and without a trailing dot.
    Name(String),
}

impl Host {
    /// Parses `host`, `host:port`, `[v6]` or `[v6]:port`. Returns `None` for anything else.
    pub(crate) fn parse(authority: &str) -> Option<Self> {
        let name = match authority.strip_prefix('[') {
            Some(rest) => {
                let (address, port) = rest.split_once(']')?;
                // Ignore the zone ID, which only selects a local interface.
                let address = address.split_once('%').map_or(address, |(address, _)| address);
                address.parse::<Ipv6Addr>().ok().filter(|_| port.strip_prefix(':').map_or(port.is_empty(), is_port))?;
                address
            }
            None if authority.parse::<Ipv6Addr>().is_ok() => authority,
            None => match authority.split_once(':') {
                Some((name, port)) => is_port(port).then_some(name)?,
                None => authority,
            },
        };
        let name = name.strip_suffix('.').unwrap_or(name);
        if let Ok(address) = name.parse::<IpAddr>() {
            return Some(if address.to_canonical().is_loopback() { Self::Local } else { Self::Address });
        }
        let valid = (1..=255).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let name = name.to_ascii_lowercase();
        valid.then(|| if name == "localhost" { Self::Local } else { Self::Name(name) })
    }
}

/// Returns `true` for up to five digits. An empty port is valid: `host:` means `host`.
fn is_port(text: &str) -> bool {
    text.len() <= 5 && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The names in `http.allowed_hosts`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    pub(crate) fn new(allowed: &[String]) -> Self {
        Self(allowed.iter().map(|name| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()).collect())
    }

    /// Returns `true` if the host is allowed.
    pub(crate) fn has(&self, host: &Host) -> bool {
        let Host::Name(name) = host else { return true };
        self.0.iter().any(|allowed| match allowed.strip_prefix('*') {
            // `*.example.com` matches subdomains, but not `example.com` itself.
            Some(below) => name.len() > below.len() && name.ends_with(below),
            None => name == allowed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_parser_accepts_all_valid_forms_and_rejects_the_rest() {
        let local = [
            "localhost",
            "LOCALHOST:80",
            "localhost.",
            "127.0.0.1",
            "127.9.9.9:1",
            "127.0.0.1.",
            "[::1]",
            "[::1]:8080",
            "::1",
        ];
        for text in local {
            assert_eq!(Host::parse(text), Some(Host::Local), "{text}");
        }
        assert_eq!(Host::parse("[::ffff:127.0.0.1]:80"), Some(Host::Local));
        for text in ["10.0.0.5", "10.0.0.5:8080", "0.0.0.0:80", "[fd00::1]", "[fe80::1%25eth0]:80", "[::]", "fd00::1"] {
            assert_eq!(Host::parse(text), Some(Host::Address), "{text}");
        }
        for (text, name) in
            [("Evil.Example:80", "evil.example"), ("a.b.", "a.b"), ("127.0.0.1.evil.example", "127.0.0.1.evil.example")]
        {
            assert_eq!(Host::parse(text), Some(Host::Name(name.to_owned())), "{text}");
        }
        for text in [
            "",
            ":80",
            ".",
            "localhost@evil.example",
            "localhost:80@evil.example",
            "evil.example:80:80",
            "[localhost]",
            "[::1",
            "[::1]x",
            "[127.0.0.1]",
            "localhost:http",
            "localhost/",
            "local host",
            "lo\u{e4}",
            "localhost, evil.example",
            "localhost:123456",
        ] {
            assert_eq!(Host::parse(text), None, "{text}");
        }
        // These unusual spellings of 127.0.0.1 are treated as names. Browsers never send them, because they normalise
        // addresses first.
        for text in ["2130706433", "0x7f.1", "127.1", "0177.0.0.1"] {
            assert!(matches!(Host::parse(text), Some(Host::Name(_))), "{text}");
        }
    }

    #[test]
    fn allowed_hosts_match_exact_names_and_wildcards() {
        let hosts = Hosts::new(&["Ring.Example.com.".to_owned(), "*.pods.svc".to_owned()]);
        let has = |text: &str| Host::parse(text).is_some_and(|host| hosts.has(&host));
        for text in
            ["ring.example.com", "RING.example.com.:8080", "a.pods.svc", "a.b.pods.svc:1", "localhost", "10.0.0.1"]
        {
            assert!(has(text), "{text}");
        }
        for text in
            ["example.com", "xring.example.com", "pods.svc", ".pods.svc", "a.pods.svc.evil.example", "evilpods.svc"]
        {
            assert!(!has(text), "{text}");
        }
    }
}

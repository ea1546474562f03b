//! Parses the addresses that users type, and explains likely slips before anything is contacted.
//!
//! The messages do not repeat the address, because it may contain a password.

use std::net::Ipv6Addr;

use crate::arguments::is_interval;

/// The parts of `[SCHEME://][USER@]HOST[:PORT][/PATH]`.
struct Parts<'a> {
    scheme: Option<&'a str>,
    /// The host and port.
    authority: &'a str,
    host: &'a str,
    port: Option<&'a str>,
    path: &'a str,
}

impl<'a> Parts<'a> {
    fn of(text: &'a str) -> Self {
        let (scheme, rest) = text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let split = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
        let (host, port) = split.map_or((authority, None), |(host, port)| (host, Some(port)));
        Self { scheme, authority, host, port, path }
    }
}

/// Rejects the slips that are wrong for every kind of server. Returns the address without surrounding whitespace.
pub(crate) fn checked(text: &str) -> Result<&str, String> {
    let text = text.trim();
    let Parts { scheme, authority, host, port, path } = Parts::of(text);
    let lone_port = authority.strip_prefix(':').unwrap_or(authority);
    let is_scheme = |word: &str| ["http", "https"].iter().any(|scheme| word.eq_ignore_ascii_case(scheme));
    Err(if text.is_empty() {
        "the address is empty".to_owned()
    } else if is_port(lone_port) {
        format!("{lone_port} is only a port; write HOST:PORT, such as 127.0.0.1:{lone_port}")
    } else if is_interval(text) {
        format!("{text} is a duration, not an address; for a host with this name, add its port")
    } else if scheme.is_none() && is_scheme(host) && (path.starts_with("//") || port.is_some_and(|it| !is_number(it))) {
        format!("the scheme is mistyped; write {host}://HOST:PORT")
    } else if is_scheme(host) && path.starts_with("//") {
        "the address has two schemes; remove one".to_owned()
    } else if authority.contains(char::is_whitespace) {
        "the address contains a space; write HOST:PORT".to_owned()
    } else if !host.contains(':') && port.is_some_and(|port| is_number(port) && !is_port(port)) {
        "the port must be from 1 to 65535".to_owned()
    } else {
        return Ok(text);
    })
}

/// Returns the URL of an HTTP server, without a trailing slash. The default scheme is `http`.
pub(crate) fn url(text: &str) -> Result<String, String> {
    let text = checked(text)?;
    let Parts { scheme, authority, host, .. } = Parts::of(text);
    if [authority, host].iter().any(|part| part.parse::<Ipv6Addr>().is_ok()) {
        return Err("an IPv6 address needs brackets, as in [::1]:8080".to_owned());
    }
    Ok(format!("{}{}", if scheme.is_some() { "" } else { "http://" }, text.trim_end_matches('/')))
}

/// Returns the `HOST:PORT` of a server without TLS. The address may begin with `http://`.
pub(crate) fn host_port(text: &str) -> Result<String, String> {
    let Parts { scheme, authority, port, path, .. } = Parts::of(checked(text)?);
    let is_plain = scheme.is_none_or(|scheme| scheme.eq_ignore_ascii_case("http"));
    if is_plain && port.is_some_and(is_port) && path.trim_matches('/').is_empty() && !text.contains([',', '@']) {
        Ok(authority.to_owned())
    } else {
        Err("expected one HOST:PORT, without TLS, credentials or a path".to_owned())
    }
}

/// Returns `true` if the text has a scheme or a port, and is therefore unlikely to name a file.
pub(crate) fn is_likely(text: &str) -> bool {
    let Parts { scheme, port, .. } = Parts::of(text.trim());
    scheme.is_some() || port.is_some_and(is_number)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok_and(|port| port > 0)
}

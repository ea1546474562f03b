//! Identifies the client, and decides whether a request is local.
//!
//! The absence of proxy headers is not enough, because a proxy on this host connects over loopback and may add none. A
//! request is local only if the listener, the peer and `Host` are all loopback, and nothing indicates a proxy or a
//! cross-site page. A proxy can still pass these checks, so a node behind a proxy needs an admin token.

use std::net::IpAddr;

use ::http::header::{ACCEPT_LANGUAGE, HOST, HeaderName, ORIGIN, USER_AGENT};
use ::http::request::Parts;
use ::http::{HeaderMap, Method, Request, Version};
use bytes::Bytes;
use http_body_util::Full;

use super::hosts::Host;

/// The client and listener addresses of a request. A server adds this to each request with
/// [`Request::extensions_mut`].
///
/// A request without it is treated as remote, so it needs the admin token to read values or change state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The client's address.
    pub peer: IpAddr,
    /// The address that the server is bound to, which may be unspecified (`0.0.0.0` or `::`).
    pub listener: IpAddr,
}

/// The header in which a browser reports where a request originates.
const SEC_FETCH_SITE: &str = "sec-fetch-site";

/// Request extension that marks a request received over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverTls;

/// Builds a request for calling the API from within this process. It counts as local. If an admin token is configured,
/// changes and reads of values still need it.
///
/// # Errors
/// Returns an error if `target` is not a valid request target.
pub fn in_process(method: Method, target: &str, body: impl Into<Bytes>) -> Result<Request<Full<Bytes>>, ::http::Error> {
    let here = IpAddr::from([127, 0, 0, 1]);
    let request = Request::builder().method(method).uri(target).header(HOST, "localhost");
    request.extension(Caller { peer: here, listener: here }).body(Full::new(body.into()))
}

/// Returns the reason why a request does not count as local, or `None` if it passes every check.
pub(crate) fn non_local_reason(head: &Parts) -> Option<&'static str> {
    let is_foreign_page = is_cross_site(head) || !is_same_origin(head);
    why_not_on_this_host(head).or(is_foreign_page.then_some("a web page from another origin may not make changes"))
}

/// Returns `true` if the client runs on this host. It may be a browser that follows another site's link, which is
/// enough for a read, because the browser does not show the response to that site.
pub(crate) fn is_on_this_host(head: &Parts) -> bool {
    why_not_on_this_host(head).is_none()
}

fn why_not_on_this_host(head: &Parts) -> Option<&'static str> {
    let caller = head.extensions.get::<Caller>();
    let loopback = |address: Option<IpAddr>| address.is_some_and(|address| address.to_canonical().is_loopback());
    if !loopback(caller.map(|caller| caller.listener)) {
        return Some("changes are disabled, because no token is set and http.listen is not known to be loopback");
    }
    if !loopback(caller.map(|caller| caller.peer)) {
        return Some("changes are accepted from this host only, because no token is set");
    }
    if is_forwarded(head) {
        return Some("this request came through a proxy, so it may be remote, and no token is set");
    }
    if Host::parse(host(head)) != Some(Host::Local) {
        return Some("changes are accepted only if Host is localhost or a loopback address, because no token is set");
    }
    None
}

/// Checks `Origin`, because a local browser also runs other sites' pages. If present, it must equal `Host` and be a
/// loopback name or address, which DNS rebinding cannot imitate.
fn is_same_origin(head: &Parts) -> bool {
    let Some(origin) = single_header(&head.headers, &ORIGIN) else { return true };
    let Some(authority) = authority_of(origin) else { return false };
    Host::parse(authority) == Some(Host::Local) && host(head) == authority
}

fn authority_of(origin: &str) -> Option<&str> {
    origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"))
}

/// Returns `true` if the browser reports that a page from another origin sent the request.
pub(crate) fn is_from_other_origin(head: &Parts) -> bool {
    let origin = single_header(&head.headers, &ORIGIN);
    is_cross_site(head) || origin.is_some_and(|origin| authority_of(origin) != Some(host(head)))
}

/// Returns `true` if a browser sent the request without reporting where it originates, as browsers do for a `GET` over
/// plain HTTP to another host. A page can remove neither of the two headers that identify the browser.
pub(crate) fn is_from_unknown_page(head: &Parts) -> bool {
    let has_browser_name = head.headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    has_browser_name && head.headers.contains_key(ACCEPT_LANGUAGE) && !head.headers.contains_key(SEC_FETCH_SITE)
}

/// Returns the `Host` header or the HTTP/2 authority. Returns an empty string if the header is missing or repeated.
pub(crate) fn host(head: &Parts) -> &str {
    match head.uri.authority() {
        Some(authority) if head.version >= Version::HTTP_2 => authority.as_str(),
        _ => single_header(&head.headers, &HOST).unwrap_or_default(),
    }
}

/// Returns the host of an absolute-form request target, which takes precedence over `Host`.
pub(crate) fn host_of_target(head: &Parts) -> Option<&str> {
    let authority = head.uri.authority().filter(|_| head.version < Version::HTTP_2);
    authority.map(::http::uri::Authority::as_str)
}

/// Returns `true` if the request shows signs of a proxy: a proxy header, an absolute-form target, or a protocol older
/// than HTTP/1.1, which some proxies use by default. `false` does not prove that there was no proxy.
fn is_forwarded(head: &Parts) -> bool {
    host_of_target(head).is_some() || head.version < Version::HTTP_11 || head.headers.keys().any(is_proxy_header)
}

/// Returns `true` if the browser reports that another site's page sent the request.
fn is_cross_site(head: &Parts) -> bool {
    head.headers.get_all(SEC_FETCH_SITE).iter().any(|value| value != "same-origin" && value != "none")
}

/// Returns the value of a header that should appear once, or `None` if it is absent. A repeated or non-text header
/// yields a dummy value that no check accepts, so that it is not mistaken for an absent one.
fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    Some(if values.next().is_some() { "" } else { first.to_str().unwrap_or("not text") })
}

/// Returns `true` for headers that only proxies, load balancers and CDNs add.
fn is_proxy_header(name: &HeaderName) -> bool {
    const NAMES: [&str; 13] = [
        "via",
        "x-real-ip",
        "x-client-ip",
        "x-cluster-client-ip",
        "x-remote-ip",
        "x-remote-addr",
        "x-host",
        "client-ip",
        "true-client-ip",
        "wl-proxy-client-ip",
        "cdn-loop",
        "max-forwards",
        "x-cloud-trace-context",
    ];
    const PREFIXES: [&str; 14] = [
        "forwarded",
        "x-forwarded",
        "x-original-",
        "x-proxy",
        "proxy-",
        "cf-",
        "x-envoy-",
        "x-amz",
        "x-azure-",
        "x-appengine-",
        "x-akamai-",
        "x-varnish",
        "fastly-",
        "fly-",
    ];
    NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|beginning| name.as_str().starts_with(beginning))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn head(target: &str, headers: &[(&str, &[u8])]) -> Parts {
        let request = headers.iter().fold(Request::get(target), |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn absolute_url_supplies_the_host_and_counts_as_forwarded() {
        for (target, authority, path) in [
            ("http://evil.example:80/a?b=c", Some("evil.example:80"), "/a"),
            ("HTTPS://[::1]", Some("[::1]"), "/"),
            ("http://a?b=c", Some("a"), "/"),
            ("/http://a/b", None, "/http://a/b"),
            ("*", None, "*"),
        ] {
            let head = head(target, &[]);
            assert_eq!((host_of_target(&head), head.uri.path()), (authority, path), "{target}");
            assert_eq!(is_forwarded(&head), authority.is_some(), "{target}");
        }
    }

    #[test]
    fn http_2_has_the_host_in_the_target() {
        let mut head = head("http://localhost:8080/a", &[]);
        head.version = Version::HTTP_2;
        assert_eq!((host(&head), host_of_target(&head), is_forwarded(&head)), ("localhost:8080", None, false));
    }

    #[test]
    fn ambiguous_headers_are_interpreted_conservatively() {
        let plain = head("/", &[("Host", b"a"), ("User-Agent", b"curl"), ("X-Request-Id", b"1")]);
        assert_eq!((host(&plain), is_forwarded(&plain), is_cross_site(&plain)), ("a", false, false));
        assert_eq!(host(&head("/", &[])), "");
        assert_eq!(host(&head("/", &[("host", b"a"), ("host", b"a")])), "");
        assert_eq!(host(&head("/", &[("host", b"\xff")])), "not text");
        for name in [
            "Via",
            "X-Real-IP",
            "X-Forwarded-Proto",
            "x-forwarded-for",
            "Forwarded",
            "CF-Ray",
            "True-Client-IP",
            "X-Envoy-Attempt-Count",
        ] {
            assert!(is_forwarded(&head("/", &[(name, b"")])), "{name}");
        }
        for (site, foreign) in
            [("cross-site", true), ("same-site", true), ("same-origin", false), ("none", false), ("?", true)]
        {
            assert_eq!(is_cross_site(&head("/", &[("sec-fetch-site", site.as_bytes())])), foreign, "{site}");
        }
    }
    /// Applies `different` to a local POST request. Returns the reason why the request is then no longer local, if any.
    fn change<T>(different: impl FnOnce(&mut Parts) -> T) -> Option<&'static str> {
        let mut head = in_process(Method::POST, "/", "").unwrap().into_parts().0;
        different(&mut head);
        non_local_reason(&head)
    }

    fn with(name: &'static str, value: &str) -> Option<&'static str> {
        change(|head| head.headers.insert(name, value.parse().unwrap()))
    }

    #[test]
    fn only_direct_loopback_requests_count_as_local() {
        let from = |peer: &str, listener: &str| {
            let caller = Caller { peer: peer.parse().unwrap(), listener: listener.parse().unwrap() };
            change(|head| head.extensions.insert(caller))
        };
        for local in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(from(local, "127.0.0.1"), None, "{local}");
        }
        for remote in ["10.0.0.1", "fe80::1", "0.0.0.0", "::ffff:10.0.0.1"] {
            assert!(from(remote, "127.0.0.1").is_some(), "{remote}");
        }
        for reachable in ["0.0.0.0", "10.0.0.5"] {
            assert!(from("127.0.0.1", reachable).is_some(), "{reachable}");
        }
        assert!(change(|head| head.extensions.remove::<Caller>()).is_some());
        assert!(change(|head| head.headers.remove(HOST)).is_some());
        // A local proxy may forward a remote request's `Host`.
        for host in ["10.0.0.5", "ring.example.com"] {
            assert!(with("host", host).is_some(), "{host}");
        }
        assert!(with("via", "1.1 proxy").is_some() && with("sec-fetch-site", "cross-site").is_some());
    }

    #[test]
    fn cross_origin_requests_cannot_make_changes() {
        let page = |origin: &str, host: &str| {
            let set = |head: &mut Parts| {
                head.headers.insert(ORIGIN, origin.parse().unwrap());
                head.headers.insert(HOST, host.parse().unwrap());
            };
            change(set).is_none()
        };
        assert!(page("http://127.0.0.1:8080", "127.0.0.1:8080"));
        assert!(page("http://localhost:8080", "localhost:8080"));
        assert!(page("http://[::1]:8080", "[::1]:8080"));
        assert!(!page("http://evil.example", "127.0.0.1:8080"));
        // DNS rebinding: the attacker's own domain resolves to 127.0.0.1.
        assert!(!page("http://evil.example:8080", "evil.example:8080"));
        assert!(!page("http://127.0.0.1:3000", "127.0.0.1:8080"));
        assert!(!page("null", "127.0.0.1:8080"));
        assert!(!page("", "127.0.0.1:8080"));
    }
}

//! Browser sessions. Logging in with the admin token sets a cookie that is valid for some hours.
//!
//! The cookie holds a random secret. The node keeps the secret's signature under the token's digest, so a logout, a
//! restart or a new token ends the session. No other node accepts the cookie, because it would not learn of a logout.
//! Another site could make a browser send the cookie, so forms must also carry a CSRF token (the `mark`), which only
//! this node's pages contain.

use std::time::Duration;

use ::http::HeaderMap;
use ::http::header::COOKIE;
use ::http::request::Parts;
use annulus_core::clock::Now;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;
use tokio_util::sync::CancellationToken;

use super::caller::{OverTls, host};
use super::token::{Digest, digest};
use crate::actors::system::sessions::Sessions;

/// The beginning of the cookie's name.
const COOKIE_PREFIX: &str = "annulus_session_";

/// How long a session lasts.
const LIFETIME: Duration = Duration::from_secs(8 * 3600);

/// The permissions of a page's visitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Visitor {
    /// May change state.
    Admin {
        /// The CSRF token for forms, if the visitor has a session.
        mark: Option<String>,
    },
    /// Must log in with the admin token to change state.
    Anonymous,
    /// Cannot change state, for the given reason.
    Guest(String),
}

/// The open session of a request.
pub(crate) struct Session {
    /// The CSRF token for forms.
    pub(crate) mark: String,
    /// Cancelled by the logout.
    pub(crate) ended: CancellationToken,
}

/// Starts a session, and returns the value of its cookie.
pub(super) fn begin(sessions: &Sessions, token: &Digest, secret: [u8; 32], now: Now) -> String {
    let value = hex::encode(secret);
    sessions.begin(sign(token, "session", &value), now.unix_secs().saturating_add_unsigned(LIFETIME.as_secs()));
    value
}

/// Returns the request's session, if it has an open one.
pub(super) fn find(sessions: &Sessions, token: &Digest, headers: &HeaderMap, now: Now) -> Option<Session> {
    cookie_values(headers).find_map(|value| {
        let ended = sessions.find(&sign(token, "session", value), now.unix_secs())?;
        Some(Session { mark: sign(token, "mark", value), ended })
    })
}

/// Ends the request's sessions on this node.
pub(super) fn end(sessions: &Sessions, token: &Digest, headers: &HeaderMap) {
    cookie_values(headers).for_each(|value| sessions.end(&sign(token, "session", value)));
}

/// Returns the values of the request's session cookies, including those of other nodes on this host.
fn cookie_values(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    // Another application's cookie in the same header need not be ASCII.
    let cookies = headers.get_all(COOKIE).iter().flat_map(|all| all.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|one| Some(str::from_utf8(one).ok()?.trim().strip_prefix(COOKIE_PREFIX)?.split_once('=')?.1))
}

/// Returns the `Set-Cookie` value for a new session.
pub(super) fn cookie(head: &Parts, node_id: &str, value: &str) -> String {
    set_cookie(head, node_id, value, LIFETIME)
}

/// Returns the `Set-Cookie` value that removes the session's cookie.
pub(crate) fn removed_cookie(head: &Parts, node_id: &str) -> String {
    set_cookie(head, node_id, "", Duration::ZERO)
}

/// Formats a cookie that is limited to the current directory, `HttpOnly` and `SameSite=Strict`. It is also `Secure` if
/// the request used TLS. Browsers share cookies among the ports of a host, so the name depends on the port and node.
fn set_cookie(head: &Parts, node_id: &str, value: &str, lifetime: Duration) -> String {
    let suffix = hex::encode(&digest(&format!("{} {node_id}", host(head)))[..6]);
    let secure = if head.extensions.get::<OverTls>().is_some() { "; Secure" } else { "" };
    format!("{COOKIE_PREFIX}{suffix}={value}; Max-Age={}; HttpOnly; SameSite=Strict{secure}", lifetime.as_secs())
}

/// Compares two strings in constant time.
pub(crate) fn constant_time_eq(given: &str, expected: &str) -> bool {
    given.as_bytes().ct_eq(expected.as_bytes()).into()
}

fn sign(token: &Digest, purpose: &str, text: &str) -> String {
    // This cannot fail, because HMAC accepts keys of any length.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(token) else { return String::new() };
    mac.update(purpose.as_bytes());
    mac.update(&[0]);
    mac.update(text.as_bytes());
    hex::encode(mac.finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ::http::{HeaderValue, Request};

    use super::*;

    fn cookies(value: &str) -> HeaderMap {
        let all = format!("a=ü; {COOKIE_PREFIX}0=other; {COOKIE_PREFIX}1={value}; c=d");
        HeaderMap::from_iter([(COOKIE, HeaderValue::from_bytes(all.as_bytes()).unwrap())])
    }

    #[test]
    fn a_session_holds_for_its_node_token_and_time() {
        let sessions = Sessions::default();
        let token = digest("s3cret");
        let now = Now::read();
        let value = begin(&sessions, &token, [1; 32], now);
        let seen = cookies(&value);
        let mark_after = |by| find(&sessions, &token, &seen, Now { unix: now.unix + by, ..now }).map(|one| one.mark);
        let mark = mark_after(Duration::ZERO).unwrap();
        assert_ne!(mark, value, "the cookie does not reveal the mark");
        assert_eq!(mark_after(LIFETIME - Duration::from_secs(60)), Some(mark), "the mark is stable within a session");
        assert_eq!(mark_after(LIFETIME), None);
        assert!(find(&sessions, &digest("other"), &seen, now).is_none());
        assert!(find(&Sessions::default(), &token, &seen, now).is_none());
        for unknown in ["", &hex::encode([2; 32]), &sign(&token, "session", &value)] {
            assert!(find(&sessions, &token, &cookies(unknown), now).is_none(), "{unknown}");
        }
    }

    #[test]
    fn a_logout_ends_only_its_own_session() {
        let sessions = Sessions::default();
        let token = digest("s3cret");
        let now = Now::read();
        let first = cookies(&begin(&sessions, &token, [1; 32], now));
        let second = cookies(&begin(&sessions, &token, [2; 32], now));
        let ended = find(&sessions, &token, &first, now).unwrap().ended;
        end(&sessions, &token, &first);
        assert!(ended.is_cancelled() && find(&sessions, &token, &first, now).is_none());
        assert!(find(&sessions, &token, &second, now).is_some());
    }

    #[test]
    fn each_node_and_port_has_its_own_cookie() {
        let head = |host: &str| Request::get("/").header("host", host).body(()).unwrap().into_parts().0;
        let first = cookie(&head("localhost:1"), "a", "v");
        assert!(first.ends_with("; HttpOnly; SameSite=Strict"), "{first}");
        assert_ne!(first, cookie(&head("localhost:2"), "a", "v"));
        assert_ne!(first, cookie(&head("localhost:1"), "b", "v"));
        let mut over_tls = head("localhost:1");
        over_tls.extensions.insert(OverTls);
        assert_eq!(cookie(&over_tls, "a", "v"), first + "; Secure");
    }
}

//! Access control: the `Host` check, and authorisation of changes and of protected reads.
//!
//! Both need the admin token. If no token is configured, they must come from this host (see
//! [`caller`](super::caller)).

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ::http::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use ::http::request::Parts;
use ::http::{HeaderMap, StatusCode};
use arc_swap::ArcSwap;
use rand::RngExt as _;
use subtle::ConstantTimeEq;

use super::caller::{host, host_of_target, is_on_this_host, non_local_reason};
use super::hosts::{Host, Hosts};
use super::session::{self, Session, Visitor};
use super::token::{AdminError, Digest, digest, read};
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::config::HttpConfig;
use crate::http::error::ApiError;
use crate::node::{Node, Severity};

/// Interval at which the token file is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The subject of problems with the token file.
const TOKEN_SETTING: &str = "http.admin_token_file";

/// The access policy of an [`Api`](crate::http::Api): which host names it accepts, and which requests may read values
/// or change state. Clones are cheap and share the policy.
#[derive(Clone)]
pub struct Admin(Arc<Inner>);

struct Inner {
    hosts: Hosts,
    /// The token file, for reloading.
    file: Option<PathBuf>,
    rule: ArcSwap<Rule>,
}

enum Rule {
    /// No token is configured, so only local requests may read values or change state.
    Local,
    /// Changes need the token that has this digest.
    Token(Digest),
    /// A token file is configured but unusable, so all changes are rejected.
    DenyAll(String),
}

impl Admin {
    /// Creates the policy, reading the token file if one is configured. Surrounding whitespace and a leading byte order
    /// mark are not part of the token.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the file cannot be read or has no valid token.
    pub fn from_config(config: &HttpConfig) -> Result<Self, AdminError> {
        if config.admin_token_file.is_empty() {
            return Ok(Self::new(config, Rule::Local));
        }
        Ok(Self::new(config, Rule::Token(read(Path::new(&config.admin_token_file))?.digest)))
    }

    /// Returns a policy that rejects all changes, for use when the token cannot be read.
    pub(crate) fn deny_all(config: &HttpConfig, reason: &AdminError) -> Self {
        Self::new(config, Rule::DenyAll(reason.to_string()))
    }

    fn new(config: &HttpConfig, rule: Rule) -> Self {
        let file = (!config.admin_token_file.is_empty()).then(|| PathBuf::from(&config.admin_token_file));
        Self(Arc::new(Inner { hosts: Hosts::new(&config.allowed_hosts), file, rule: ArcSwap::from_pointee(rule) }))
    }

    /// Starts a task on the node that reloads the token file until the policy is dropped.
    pub(crate) fn spawn_token_reloader(&self, node: &Node) {
        if self.0.file.is_none() {
            return;
        }
        let inner = Arc::downgrade(&self.0);
        let events = node.hub();
        let mut reloads = node.reloads();
        let env = node.env().clone();
        node.spawn(async move {
            loop {
                let inner = Weak::clone(&inner);
                let events = events.clone();
                // Read on a blocking thread, because a network file system can hang.
                let looked = env.spawn_blocking(move || match inner.upgrade() {
                    Some(inner) => {
                        inner.reload_token(&events);
                        true
                    }
                    None => false,
                });
                if !matches!(looked.await, Ok(true)) {
                    return;
                }
                tokio::select! {
                    biased;
                    () = tokio::time::sleep(RELOAD_INTERVAL) => {}
                    changed = reloads.changed() => if changed.is_err() { return },
                }
            }
        });
    }

    /// Checks that the request's host name is allowed.
    pub(crate) fn check_host(&self, head: &Parts) -> Result<(), ApiError> {
        for named in host_of_target(head).into_iter().chain([host(head)]) {
            let message = match Host::parse(named) {
                Some(host) if self.0.hosts.has(&host) => continue,
                Some(_) => format!(
                    "this node does not accept the host name {named:?}; use an IP address or localhost, or add the \
                     name to http.allowed_hosts"
                ),
                None => "the request needs exactly one valid Host header; use an IP address, localhost, or a name in \
                     http.allowed_hosts"
                    .to_owned(),
            };
            return Err(ApiError::new(StatusCode::MISDIRECTED_REQUEST, message));
        }
        Ok(())
    }

    /// Returns the client's permissions.
    pub(crate) fn visitor(&self, head: &Parts, node: &Node) -> Visitor {
        if let Some(Session { mark, .. }) = self.session(&head.headers, node) {
            return Visitor::Admin { mark: Some(mark) };
        }
        match self.check_change(head) {
            Ok(()) => Visitor::Admin { mark: None },
            Err(error) if error.status == StatusCode::UNAUTHORIZED => Visitor::Anonymous,
            Err(error) => Visitor::Guest(error.message),
        }
    }

    /// Returns the request's session, if it has one.
    pub(crate) fn session(&self, headers: &HeaderMap, node: &Node) -> Option<Session> {
        match &**self.0.rule.load() {
            Rule::Token(token) => session::find(node.sessions(), token, headers, node.env().now()),
            Rule::DenyAll(_) | Rule::Local => None,
        }
    }

    /// Checks the admin token and starts a session, which replaces the request's current one. Returns the
    /// `Set-Cookie` value.
    pub(crate) fn log_in(&self, token: &str, head: &Parts, node: &Node) -> Result<String, ApiError> {
        match &**self.0.rule.load() {
            Rule::Token(expected) if digest(token.trim()).ct_eq(expected).into() => {
                session::end(node.sessions(), expected, &head.headers);
                let value = session::begin(node.sessions(), expected, node.env().rng().random(), node.env().now());
                Ok(session::cookie(head, node.id(), &value))
            }
            Rule::Token(_) => Err(ApiError::forbidden("the admin token is incorrect")),
            Rule::DenyAll(reason) => Err(ApiError::forbidden(format!("changes are disabled: {reason}"))),
            Rule::Local => Err(ApiError::forbidden("there is no admin token: http.admin_token_file is not set")),
        }
    }

    /// Ends the request's session, if it has one.
    pub(crate) fn log_out(&self, headers: &HeaderMap, node: &Node) {
        if let Rule::Token(token) = &**self.0.rule.load() {
            session::end(node.sessions(), token, headers);
        }
    }

    /// Checks that the request may read values and their keys under `http.protect_values`.
    pub(crate) fn check_read(&self, head: &Parts, node: &Node) -> Result<(), ApiError> {
        let rule = "this node shows values and their keys only with the admin token (http.protect_values)";
        match &**self.0.rule.load() {
            Rule::Token(_) if self.session(&head.headers, node).is_some() => Ok(()),
            Rule::Token(_) => self.check_change(head).map_err(|refused| ApiError {
                message: format!("{rule}: send `Authorization: Bearer TOKEN`"),
                ..refused
            }),
            Rule::DenyAll(reason) => Err(ApiError::forbidden(format!("{rule}, but {reason}"))),
            Rule::Local if is_on_this_host(head) => Ok(()),
            Rule::Local => Err(ApiError::forbidden(
                "this node has no admin token, so it shows values and their keys only to direct clients of a loopback \
                 listener; set http.admin_token_file and send the token, or set http.protect_values to false",
            )),
        }
    }

    /// Checks that the request may change state.
    pub(crate) fn check_change(&self, head: &Parts) -> Result<(), ApiError> {
        match &**self.0.rule.load() {
            Rule::DenyAll(reason) => Err(ApiError::forbidden(format!("changes are disabled: {reason}"))),
            // Compare digests in constant time, so that timing reveals nothing about the token.
            Rule::Token(expected) if digest(bearer(head).unwrap_or_default()).ct_eq(expected).into() => Ok(()),
            Rule::Token(_) => {
                let message = "this request needs the admin token: send `Authorization: Bearer TOKEN`";
                let scheme = HeaderValue::from_static("Bearer");
                Err(ApiError::new(StatusCode::UNAUTHORIZED, message).with_header(WWW_AUTHENTICATE, scheme))
            }
            Rule::Local => non_local_reason(head).map_or(Ok(()), |reason| {
                let remedy = "to allow remote changes, set http.admin_token_file and send the token";
                Err(ApiError::forbidden(format!("{reason}; {remedy}")))
            }),
        }
    }
}

impl Inner {
    /// Reloads the token, and raises or clears problems with its file.
    fn reload_token(&self, events: &EventHub) {
        let Some(file) = &self.file else { return };
        let found = match read(file) {
            Ok(found) => found,
            Err(error) => {
                let holds = match &**self.rule.load() {
                    Rule::DenyAll(_) => "changes are disabled until the file is fixed",
                    Rule::Token(_) | Rule::Local => "the previous token stays valid until the file is fixed",
                };
                return events.raise(
                    ProblemCode::AdminTokenUnreadable,
                    TOKEN_SETTING,
                    Severity::Warning,
                    format!("{error}; {holds}"),
                );
            }
        };
        events.clear(ProblemCode::AdminTokenUnreadable, TOKEN_SETTING);
        let known = match &**self.rule.load() {
            Rule::Token(known) => *known == found.digest,
            Rule::DenyAll(_) | Rule::Local => false,
        };
        if !known {
            self.rule.store(Arc::new(Rule::Token(found.digest)));
            tracing::info!(file = %file.display(), "the admin token was replaced");
        }
        match found.open {
            Some(mode) => {
                let text = format!(
                    "{} has mode {mode:04o}, so users other than its owner can read or replace the admin token; run \
                     chmod 600 on it (on Kubernetes, set defaultMode: 0400 on the volume)",
                    file.display()
                );
                events.raise(ProblemCode::TokenFileOpenToOthers, TOKEN_SETTING, Severity::Warning, text);
            }
            None => events.clear(ProblemCode::TokenFileOpenToOthers, TOKEN_SETTING),
        }
    }
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match &**self.0.rule.load() {
            Rule::Local => "Admin(local)",
            Rule::Token(_) => "Admin(token)",
            Rule::DenyAll(_) => "Admin(nobody)",
        })
    }
}

/// Returns the request's bearer token.
fn bearer(head: &Parts) -> Option<&str> {
    let (scheme, token) = head.headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;

    use ::http::{Method, Request};

    use super::*;
    use crate::http::{Caller, in_process};

    /// Returns a local POST request with one extra header.
    fn with(name: &str, value: &str) -> Parts {
        let mut head = in_process(Method::POST, "/", "").unwrap().into_parts().0;
        head.headers.insert(::http::HeaderName::try_from(name).unwrap(), value.parse().unwrap());
        head
    }

    fn with_token(header: &str) -> Parts {
        with("authorization", header)
    }

    fn admin() -> Admin {
        Admin::from_config(&HttpConfig::default()).unwrap()
    }

    #[test]
    fn without_a_token_only_local_requests_may_make_changes() {
        assert_eq!(admin().check_change(&with("accept", "*/*")), Ok(()));
        let refused = admin().check_change(&with("via", "1.1 proxy")).unwrap_err();
        assert_eq!(refused.status, StatusCode::FORBIDDEN);
        assert!(refused.message.contains("http.admin_token_file"), "{refused:?}");
    }

    #[test]
    fn host_check_allows_ip_addresses_and_listed_names() {
        let allowed_hosts = vec!["ring.example.com".to_owned()];
        let listed = Admin::from_config(&HttpConfig { allowed_hosts, ..HttpConfig::default() }).unwrap();
        let status = |admin: &Admin, target: &str, host: Option<&str>| {
            let request = host.into_iter().fold(Request::get(target), |request, host| request.header("host", host));
            let checked = admin.check_host(&request.body(()).unwrap().into_parts().0);
            checked.map_err(|error| {
                assert!(error.message.contains("http.allowed_hosts"), "{host:?}: {error:?}");
                error.status.as_u16()
            })
        };
        for host in ["localhost:8080", "127.0.0.1", "10.0.0.5:8080", "[fd00::1]:8080"] {
            assert_eq!(status(&admin(), "/", Some(host)), Ok(()), "{host}");
        }
        for host in [None, Some(""), Some("evil.example"), Some("localhost@evil.example"), Some("ring.example.com")] {
            assert_eq!(status(&admin(), "/", host), Err(421), "{host:?}");
        }
        assert_eq!(status(&listed, "/", Some("Ring.Example.com.:8080")), Ok(()));
        assert_eq!(status(&listed, "/", Some("a.ring.example.com")), Err(421));
        // If the request target is an absolute URL, its host is checked in addition to the `Host` header.
        assert_eq!(status(&admin(), "http://127.0.0.1/x", Some("localhost")), Ok(()));
        assert_eq!(status(&admin(), "http://evil.example/x", Some("localhost")), Err(421));
    }

    #[test]
    fn token_file_is_reloaded_and_its_problems_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "one").unwrap();
        let admin_token_file = file.to_str().unwrap().to_owned();
        let admin = Admin::from_config(&HttpConfig { admin_token_file, ..HttpConfig::default() }).unwrap();
        let events = EventHub::default();
        let codes = || -> Vec<_> { events.current_problems().into_iter().map(|problem| problem.code).collect() };
        let may = |token: &str| admin.check_change(&with_token(&format!("Bearer {token}"))).is_ok();
        let look = |mode: u32| {
            #[cfg(unix)]
            std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
            admin.0.reload_token(&events);
        };
        look(0o600);
        assert!(may("one") && codes().is_empty());
        std::fs::write(&file, "\u{feff}two\n").unwrap();
        look(0o600);
        assert!(may("two") && !may("one"));
        for (mode, open) in [(0o666, true), (0o644, true), (0o620, true), (0o640, false)] {
            look(mode);
            assert_eq!(codes() == ["token_file_open_to_others"], open && cfg!(unix), "{mode:o}");
        }
        // The last good token stays valid.
        std::fs::write(&file, "").unwrap();
        look(0o600);
        assert!(may("two") && codes() == ["admin_token_unreadable"]);
        std::fs::remove_file(&file).unwrap();
        admin.0.reload_token(&events);
        assert!(may("two") && codes() == ["admin_token_unreadable"]);
        std::fs::write(&file, "three").unwrap();
        look(0o600);
        assert!(may("three") && codes().is_empty());
    }

    #[test]
    fn configured_token_is_required_and_accepted_from_any_host() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b" s3cret\n").unwrap();
        let admin_token_file = file.path().to_str().unwrap().to_owned();
        let admin = Admin::from_config(&HttpConfig { admin_token_file, ..HttpConfig::default() }).unwrap();
        assert_eq!(admin.check_change(&with_token("Bearer s3cret")), Ok(()));
        let mut from_anywhere = with_token("bearer s3cret");
        from_anywhere.extensions.remove::<Caller>();
        assert_eq!(admin.check_change(&from_anywhere), Ok(()));
        for wrong in ["Bearer s3cre", "Bearer s3cret2", "Bearer ", "s3cret", "Basic s3cret", ""] {
            assert_eq!(admin.check_change(&with_token(wrong)).unwrap_err().status, 401, "{wrong}");
        }
        assert_eq!(admin.check_change(&with("accept", "*/*")).unwrap_err().status, 401);
        assert!(!format!("{admin:?}").contains("s3cret"));
    }

    #[test]
    fn missing_or_empty_token_file_denies_all_changes() {
        let missing = HttpConfig { admin_token_file: "/nonexistent/token".to_owned(), ..HttpConfig::default() };
        let error = Admin::from_config(&missing).unwrap_err();
        assert!(matches!(error, AdminError::Unreadable { .. }), "{error}");
        let nobody = Admin::deny_all(&missing, &error);
        assert_eq!(nobody.check_change(&with_token("Bearer ")).unwrap_err().status, 403);

        let empty = tempfile::NamedTempFile::new().unwrap();
        let admin_token_file = empty.path().to_str().unwrap().to_owned();
        let error = Admin::from_config(&HttpConfig { admin_token_file, ..HttpConfig::default() }).unwrap_err();
        assert!(matches!(error, AdminError::Empty { .. }), "{error}");
    }
}

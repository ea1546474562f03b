//! The input of a handler: the node, path parameters, query and body.

use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use ::http::HeaderMap;
use ::http::header::ACCEPT;
use ::http::request::Parts;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::auth::caller::{is_from_other_origin, is_from_unknown_page};
use super::auth::session::Visitor;
use super::error::ApiError;
use super::state::ApiShared;
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::node::Node;

/// An authorised request.
pub(super) struct Call {
    pub(super) shared: Arc<ApiShared>,
    head: Arc<Parts>,
    /// The number of slashes in the path, below the API's mount point.
    depth: usize,
    /// Path parameters, named as in the route table.
    names: Vec<(&'static str, String)>,
    /// Query parameters, in request order.
    query: Vec<(String, String)>,
    /// The request body. Empty for `GET` and `HEAD`.
    pub(super) body: Bytes,
    root: OnceLock<String>,
    visitor: OnceLock<Visitor>,
    refusal: Option<Refusal>,
}

/// A form that was refused. Its page shows the cause and the input.
pub(super) struct Refusal {
    pub(super) cause: String,
    pub(super) form: Form,
}

impl Call {
    /// Creates the input for a handler. `path` is relative to the API's mount point.
    pub(super) fn new(
        shared: Arc<ApiShared>,
        head: Arc<Parts>,
        path: &str,
        names: Vec<(&'static str, String)>,
        body: Bytes,
    ) -> Result<Self, ApiError> {
        let query = head.uri.query().map(parse_query).transpose()?.unwrap_or_default();
        Ok(Self {
            shared,
            head,
            depth: depth(path),
            names,
            query,
            body,
            root: OnceLock::new(),
            visitor: OnceLock::new(),
            refusal: None,
        })
    }

    pub(super) fn head(&self) -> &Parts {
        &self.head
    }

    pub(super) fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// Returns the relative path to the root, for links, such as `./` or `../`.
    pub(super) fn root(&self) -> &str {
        self.root.get_or_init(|| root_from(self.depth))
    }

    /// Returns the request's path and query, relative to the root.
    pub(super) fn target(&self) -> String {
        target_from(&self.head, self.depth)
    }

    /// Returns the client's permissions.
    pub(super) fn visitor(&self) -> &Visitor {
        self.visitor.get_or_init(|| self.shared.admin.visitor(&self.head, self.node()))
    }

    /// Returns how much the client may see.
    pub(super) fn disclosure(&self) -> Disclosure {
        let without_token = Disclosure::without_token(&self.node().config().http);
        let may_read = || self.shared.admin.check_read(&self.head, self.node()).is_ok();
        if without_token.hides_values() && may_read() { Disclosure::Everything } else { without_token }
    }

    /// Rejects a request from another origin's page. Call it for a `GET` that does more than read this node's state,
    /// because any page can make a browser send a `GET`.
    pub(super) fn refuse_other_origins(&self) -> Result<(), ApiError> {
        if is_from_other_origin(&self.head) {
            return Err(ApiError::forbidden("a web page from another origin may not send this request"));
        }
        Ok(())
    }

    /// Like [`Call::refuse_other_origins`], but also rejects a browser that does not report the origin.
    pub(super) fn refuse_other_and_unknown_origins(&self) -> Result<(), ApiError> {
        if is_from_unknown_page(&self.head) {
            return Err(ApiError::forbidden(
                "this request may come from another origin's page; send it without a browser",
            ));
        }
        self.refuse_other_origins()
    }

    /// Returns `true` if the client wants HTML instead of JSON.
    pub(super) fn wants_page(&self) -> bool {
        wants_page(self.headers())
    }

    /// Parses the body as a form.
    pub(super) fn form(&self) -> Result<Form, ApiError> {
        Form::parse(&self.body)
    }

    /// Turns the submission of a form into a request for the form's page. Drops the result of an earlier form.
    pub(super) fn refused(mut self, error: &ApiError) -> Result<Self, ApiError> {
        self.refusal = Some(Refusal { cause: error.message.clone(), form: self.form()? });
        self.query.retain(|(name, _)| !matches!(name.as_str(), "done" | "ordered"));
        Ok(self)
    }

    pub(super) const fn refusal(&self) -> Option<&Refusal> {
        self.refusal.as_ref()
    }

    pub(super) fn node(&self) -> &Node {
        &self.shared.node
    }

    /// Returns a path parameter.
    pub(super) fn name(&self, name: &str) -> &str {
        value(&self.names, name).unwrap_or_default()
    }

    /// Returns the first value of a query parameter.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        value(&self.query, name)
    }

    /// Parses a boolean query parameter. A bare `?watch` is true.
    pub(super) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.parameter(name) {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1" | "") => Ok(true),
            Some(other) => Err(ApiError::bad_request(format!("{name}={other:?} is neither true nor false"))),
        }
    }

    /// Parses a numeric query parameter.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let bits = size_of::<T>() * 8;
        let parse = |text: &str| {
            let reason = || ApiError::bad_request(format!("{name}={text:?} is not a whole number of {bits} bits"));
            text.parse().map_err(|_| reason())
        };
        self.parameter(name).map(parse).transpose()
    }

    /// Rejects unknown query parameters, so that a typo like `?verison=3` does not cause an unconditional write.
    pub(super) fn allow_only(&self, names: &[&str]) -> Result<(), ApiError> {
        match self.query.iter().find(|(name, _)| !names.contains(&name.as_str())) {
            None => Ok(()),
            Some((name, _)) if names.is_empty() => {
                Err(ApiError::bad_request(format!("unknown parameter {name:?}; this route takes none")))
            }
            Some((name, _)) => {
                Err(ApiError::bad_request(format!("unknown parameter {name:?}; this route takes {}", names.join(", "))))
            }
        }
    }
}

/// The fields of a URL-encoded form, as sent by browsers and `curl -d`.
pub(super) struct Form(Vec<(String, String)>);

impl Form {
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let text = std::str::from_utf8(body).map_err(|_| ApiError::bad_request("the form is not UTF-8"))?;
        Ok(Self(parse_query(text)?))
    }

    /// Returns the first value of a field.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        value(&self.0, name)
    }
}

/// Returns `true` if `Accept` explicitly lists HTML, as browsers do. A client that sends `*/*` gets JSON.
pub(super) fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().is_some_and(|kind| kind.eq_ignore_ascii_case("text/html"))
            && !parts.any(|part| matches!(part, "q=0" | "q=0.0" | "q=0.00" | "q=0.000"))
    })
}

/// Returns the relative path from `path` to the root.
pub(super) fn relative_root(path: &str) -> String {
    root_from(depth(path))
}

/// Returns the path and query of a request for `path`, relative to the root.
pub(super) fn relative_target(head: &Parts, path: &str) -> String {
    target_from(head, depth(path))
}

/// Leaves out the parameter `done`, because it reports the result of an earlier form.
fn target_from(head: &Parts, depth: usize) -> String {
    let path = head.uri.path();
    let start = path.rmatch_indices('/').take(depth).last().map_or(path.len(), |(slash, _)| slash + 1);
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let query = pairs.filter(|pair| !pair.is_empty() && !pair.starts_with("done=")).collect::<Vec<_>>().join("&");
    format!("{}{}{query}", &path[start..], if query.is_empty() { "" } else { "?" })
}

fn depth(path: &str) -> usize {
    path.bytes().filter(|byte| *byte == b'/').count()
}

fn root_from(depth: usize) -> String {
    match depth {
        0 | 1 => "./".to_owned(),
        depth => "../".repeat(depth - 1),
    }
}

fn value<'a>(pairs: &'a [(impl AsRef<str>, String)], name: &str) -> Option<&'a str> {
    pairs.iter().find(|(known, _)| known.as_ref() == name).map(|(_, value)| value.as_str())
}

fn parse_query(query: &str) -> Result<Vec<(String, String)>, ApiError> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let decoded = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decode(&name.replace('+', " "))?, decode(&value.replace('+', " "))?))
    });
    decoded.collect()
}

/// Percent-encodes text as a single URL component.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT_ESCAPES).to_string()
}

/// Percent-encodes a name as one segment of a path. Returns `None` for the empty name, `.` and `..`, because browsers
/// resolve those even when they are encoded.
pub(super) fn encode_segment(name: &str) -> Option<String> {
    (!matches!(name, "" | "." | "..")).then(|| encode(name))
}

/// Like [`encode_segment`], for a parameter that may contain slashes. Keeps the slashes, unless a browser or a proxy
/// would then resolve the path to another name.
pub(super) fn encode_path(name: &str) -> Option<String> {
    let segments: Option<Vec<_>> = name.split('/').map(encode_segment).collect();
    segments.map(|segments| segments.join("/")).or_else(|| encode_segment(name))
}

/// All characters except RFC 3986's unreserved ones.
const COMPONENT_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Decodes percent-encoding. Malformed escapes are rejected, because passing them on would address the wrong name.
pub(super) fn decode(text: &str) -> Result<String, ApiError> {
    if !text.contains('%') {
        return Ok(text.to_owned());
    }
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    let decoded =
        if text.split('%').skip(1).all(is_escape) { percent_decode_str(text).decode_utf8().ok() } else { None };
    decoded
        .map(std::borrow::Cow::into_owned)
        .ok_or_else(|| ApiError::bad_request("the URL has a broken percent-encoding, or is not UTF-8"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_query_is_decoded_once() {
        let expected = [("key", "a/b&c d"), ("flag", ""), ("", ""), ("k", "1=2")];
        let query = parse_query("key=a%2Fb%26c+d&flag&=&k=1=2").unwrap();
        assert_eq!(query, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(decode("%2525"), Ok("%25".to_owned()));
    }

    #[test]
    fn links_find_the_root_from_everywhere() {
        for (path, root) in [("/", "./"), ("/ring", "./"), ("/ring/a%2Fb", "../"), ("/store/a/b", "../../")] {
            assert_eq!(relative_root(path), root, "{path}");
        }
    }

    #[test]
    fn a_path_has_no_segments_that_a_browser_resolves() {
        for (name, path) in [("a/b c", "a/b%20c"), ("a/../b", "a%2F..%2Fb"), ("a/.", "a%2F."), ("/a//", "%2Fa%2F%2F")] {
            assert_eq!(encode_path(name).as_deref(), Some(path));
        }
        assert_eq!([encode_path(".."), encode_segment(".")], [None, None]);
    }

    #[test]
    fn a_target_is_relative_to_the_mount_point() {
        for (uri, path, target) in [
            ("/x/", "/", ""),
            ("/x/ring/a?done=b&key=c", "/ring/a", "ring/a?key=c"),
            ("/store?done=b", "/store", "store"),
        ] {
            let head = ::http::Request::get(uri).body(()).unwrap().into_parts().0;
            assert_eq!(relative_target(&head, path), target);
        }
    }

    #[test]
    fn html_is_served_only_when_accept_lists_it() {
        let asks = |accept: &str| wants_page(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]));
        assert!(asks("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8") && asks("Text/HTML; q=0.1"));
        assert!(
            !asks("*/*") && !asks("application/json") && !asks("text/html;q=0, */*") && !wants_page(&HeaderMap::new())
        );
    }

    #[test]
    fn broken_encodings_are_refused() {
        for broken in ["%", "%2", "%zz", "a%", "%+1", "%ff", "%C3%28"] {
            assert!(decode(broken).is_err(), "{broken}");
            assert!(parse_query(&format!("a={broken}")).is_err(), "{broken}");
        }
    }

    /// Returns deterministic random strings in which about half the characters are ASCII.
    fn texts() -> Vec<String> {
        let mut rng = StdRng::seed_from_u64(1);
        let mut any = || if rng.random() { char::from(rng.random_range(0..128_u8)) } else { rng.random() };
        (0..256).map(|length| (0..length % 64).map(|_| any()).collect()).collect()
    }

    #[test]
    fn percent_encoding_round_trips() {
        for text in texts() {
            let encoded: String = text.bytes().map(|byte| format!("%{byte:02x}")).collect();
            assert_eq!(decode(&encoded), Ok(text));
        }
    }

    #[test]
    fn no_text_makes_the_decoder_panic() {
        for text in texts() {
            let _ = decode(&text);
            let _ = parse_query(&text);
        }
    }
}

//! Login with the admin token, and logout.

use ::http::header::{HeaderValue, SET_COOKIE};
use maud::html;

use super::layout::{is_admin, page};
use super::parts::message;
use crate::http::auth::session;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::response::{Response, see_other};
use crate::http::route::RouteMatch;

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    Ok(form(&call, None))
}

/// Renders the login page, with the cause of a refused login.
fn form(call: &Call, refusal: Option<&ApiError>) -> Response {
    let root = call.root();
    let body = html! {
        p.lead {
            "To " @if call.node().config().http.protect_values { "see values and " }
            "make changes, enter this node's admin token. It is in the file named by "
            code { "http.admin_token_file" } "."
        }
        @if let Some(refusal) = refusal {
            p.alert id="refused" role="alert" { "The login failed: " (message(&refusal.message)) "." }
        }
        @if is_admin(call) { p.notice { "You already have access. " a href={ (root) (wanted(call)) } { "Continue" } } }
        form.card.prose method="post" action=(link(root, wanted(call))) {
            // Password managers need a user name.
            input type="text" name="user" value="admin" autocomplete="username" hidden;
            label
            { "Token " input type="password" name="token" required autocomplete="current-password" autofocus; } " "
            button { "Log in" }
        }
    };
    let mut response = page(call, "login", "Log in", &body);
    if let Some(refusal) = refusal {
        *response.status_mut() = refusal.status;
    }
    response
}

/// Returns the URL of the login page that leads on to `target`, which is a path and query relative to `root`.
pub(super) fn link(root: &str, target: &str) -> String {
    if is_page(target) { format!("{root}login?next={}", encode(target)) } else { format!("{root}login") }
}

/// Returns the page to open after the login, relative to the root. The default is the overview.
fn wanted(call: &Call) -> &str {
    call.parameter("next").filter(|target| is_page(target)).unwrap_or_default()
}

/// Returns `true` if a browser resolves `target` to a page of this node other than the overview and the login page.
/// Any site can link to the login page, so its redirect must reach neither another application nor the API.
fn is_page(target: &str) -> bool {
    let path = target.split('?').next().unwrap_or_default();
    let is_dots = |segment: &str| matches!(&*segment.to_ascii_lowercase().replace("%2e", "."), "." | "..");
    let is_plain = target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') && !path.contains('\\');
    let first = path.split('/').next().unwrap_or_default();
    is_plain
        && !path.split('/').any(is_dots)
        && !matches!(first, "" | "api" | "assets" | "login" | "logout")
        && RouteMatch::at(&format!("/{path}")).is_some()
}

pub(in crate::http) async fn log_in(call: Call) -> Result<Response, ApiError> {
    let fields = call.form()?;
    let token = fields.field("token").unwrap_or_default();
    match call.shared.admin.log_in(token, call.head(), call.node()) {
        Ok(cookie) => with_cookie(&format!("{}{}", call.root(), wanted(&call)), &cookie),
        Err(refusal) if call.wants_page() => Ok(form(&call, Some(&refusal))),
        Err(refusal) => Err(refusal),
    }
}

pub(in crate::http) async fn log_out(call: Call) -> Result<Response, ApiError> {
    call.shared.admin.log_out(call.headers(), call.node());
    with_cookie(call.root(), &session::removed_cookie(call.head(), call.node().id()))
}

fn with_cookie(location: &str, cookie: &str) -> Result<Response, ApiError> {
    let cookie = HeaderValue::try_from(cookie).map_err(|error| ApiError::internal(error.to_string()))?;
    let mut response = see_other(location)?;
    response.headers_mut().insert(SET_COOKIE, cookie);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_only_to_pages_of_this_node() {
        for page in ["migration", "ring/a?key=b&op=read", "store/a/b", "store/a%2F..%2Fb", "store?prefix=../"] {
            assert!(is_page(page), "{page}");
        }
        let elsewhere = ["/ring", "//other.example", "http://other.example", "../ring", "nothing", "store/a\r\nb"];
        let resolved = ["store/../../x", "store/%2E%2e/api", "store/..\\..\\x", "store/.\t./x", "store/..#"];
        for other in ["", "login", "logout", "api/v1/export?saved=true"].iter().chain(&elsewhere).chain(&resolved) {
            assert!(!is_page(other), "{other}");
        }
    }
}

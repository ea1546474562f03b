//! Login with the admin token, and logout.

use ::http::header::{HeaderValue, SET_COOKIE};
use maud::html;

use super::layout::{page, see_other};
use crate::http::auth::session;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::Response;

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    let body = html! {
        p.lead {
            "To " @if call.node().config().http.protect_values { "see values and " }
            "make changes, enter this node's admin token. It is in the file named by "
            code { "http.admin_token_file" } "."
        }
        form.card.prose method="post" action={ (call.root()) "login" } {
            // Password managers need a user name.
            input type="text" name="user" value="admin" autocomplete="username" hidden;
            label
            { "Token " input type="password" name="token" required autocomplete="current-password" autofocus; } " "
            button { "Log in" }
        }
    };
    Ok(page(&call, "login", "Log in", &body))
}

pub(in crate::http) async fn log_in(call: Call) -> Result<Response, ApiError> {
    let form = call.form()?;
    let token = form.field("token").unwrap_or_default();
    let now = call.node().env().now();
    let cookie = call.shared.admin.log_in(token, now, call.over_tls())?;
    with_cookie(&call, &cookie)
}

pub(in crate::http) async fn log_out(call: Call) -> Result<Response, ApiError> {
    with_cookie(&call, &session::end())
}

fn with_cookie(call: &Call, cookie: &str) -> Result<Response, ApiError> {
    let cookie = HeaderValue::try_from(cookie).map_err(|error| ApiError::internal(error.to_string()))?;
    let mut response = see_other(call.root())?;
    response.headers_mut().insert(SET_COOKIE, cookie);
    Ok(response)
}

//! The responses to the forms that change something.
//!
//! Every such form follows three rules:
//!
//! 1. It carries the state that the page showed, in hidden fields. Its handler refuses it if that state has changed.
//! 2. A refused form gets its page again, with the cause and the input.
//! 3. A form whose change is already in effect succeeds. A double click sends a form twice, and the browser shows only
//!    the second response.

use maud::{Markup, html};

use super::parts::message;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::response::{Response, see_other};

/// Redirects to the page with the result of a form, or else calls [`refuse`].
pub(super) async fn respond<F>(
    call: Call,
    outcome: Result<String, ApiError>,
    show: impl FnOnce(Call) -> F,
) -> Result<Response, ApiError>
where
    F: Future<Output = Result<Response, ApiError>>,
{
    match outcome {
        Ok(done) => see_other(&format!("?done={}", encode(&done))),
        Err(error) => refuse(call, error, show).await,
    }
}

/// Renders the page of a refused form with `show`, under the status of the error. A client that is not a browser gets
/// only the error.
pub(super) async fn refuse<F>(call: Call, error: ApiError, show: impl FnOnce(Call) -> F) -> Result<Response, ApiError>
where
    F: Future<Output = Result<Response, ApiError>>,
{
    if !call.wants_page() {
        return Err(error);
    }
    let Ok(mut response) = show(call.refused(&error)?).await else { return Err(error) };
    *response.status_mut() = error.status;
    Ok(response)
}

/// Renders the cause of a refusal, if the page is the response to a refused form.
pub(super) fn refusal(call: &Call) -> Markup {
    html! {
        @if let Some(refusal) = call.refusal() {
            p.alert id="refused" role="alert" { strong { "▲ " } (message(&sentence(&refusal.cause))) }
        }
    }
}

/// Returns the input of a field of the refused form.
pub(super) fn input<'a>(call: &'a Call, field: &str) -> Option<&'a str> {
    call.refusal()?.form.field(field)
}

/// Turns an error message into a sentence.
fn sentence(cause: &str) -> String {
    let mut characters = cause.trim_end_matches('.').chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).chain(['.']).collect()
}

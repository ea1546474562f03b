//! The style sheet, script and icon. They are embedded in the binary, so they need no installation or build step.

use ::http::header::{CACHE_CONTROL, ETAG, HeaderValue, IF_NONE_MATCH};
use ::http::{Response as HttpResponse, StatusCode};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, buffered};

pub(in crate::http) async fn show(call: Call) -> Result<Response, ApiError> {
    let (kind, text) = match call.name("file") {
        "annulus.css" => ("text/css; charset=utf-8", include_str!("style.css")),
        "annulus.js" => ("text/javascript; charset=utf-8", include_str!("script.js")),
        "annulus.svg" => ("image/svg+xml", include_str!("annulus.svg")),
        _ => return Err(ApiError::not_found("unknown asset; the assets are annulus.css, annulus.js and annulus.svg")),
    };
    let mut response = buffered(kind, text);
    // The ETag hashes the content, because builds of the same version can differ. Browsers revalidate on every use.
    let tag =
        HeaderValue::try_from(format!("\"{:08x}\"", annulus_core::ring::key_hash(text))).expect("digits in quotes");
    if call.headers().get(IF_NONE_MATCH) == Some(&tag) {
        response = HttpResponse::new(Default::default());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response.headers_mut().insert(ETAG, tag);
    Ok(response)
}

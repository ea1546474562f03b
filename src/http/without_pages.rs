//! Takes the place of the pages in a build without the feature `pages`.

use ::http::request::Parts;

use super::error::ApiError;
pub(super) use super::handlers::settings;
use super::response::Response;

pub(super) mod overview {
    use crate::http::call::Call;
    use crate::http::error::ApiError;
    use crate::http::response::{Response, text};

    pub(in crate::http) async fn show(_: Call) -> Result<Response, ApiError> {
        Ok(text(
            "This program was built without the Cargo feature `pages` of annulus. The JSON API is under /api/v1.\n",
        ))
    }
}

/// Browsers get errors as JSON, like all other clients.
pub(super) const fn failure(_: &Parts, _: &str, _: &ApiError) -> Option<Response> {
    None
}

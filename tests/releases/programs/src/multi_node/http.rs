//! HTTP requests to agents and to the old store. Uses the library's own HTTP client, to avoid another dependency.

use std::time::Duration;

use anyhow::Context;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;

/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request and returns the response body. A status other than 2xx is an error that includes the body.
pub async fn request(method: Method, url: &str, json: Option<&Value>) -> anyhow::Result<Bytes> {
    let body = json.map(Value::to_string).unwrap_or_default();
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(body)))?;
    let (status, body) =
        tokio::time::timeout(REQUEST_TIMEOUT, exchange(request)).await.context("the request timed out")??;
    if !status.is_success() {
        return Err(anyhow::anyhow!("{}", String::from_utf8_lossy(&body)).context(status));
    }
    Ok(body)
}

/// Returns whether a request failed with status 404.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref() == Some(&StatusCode::NOT_FOUND)
}

async fn exchange(request: Request<Full<Bytes>>) -> anyhow::Result<(StatusCode, Bytes)> {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = client.request(request).await?;
    let status = response.status();
    Ok((status, response.into_body().collect().await?.to_bytes()))
}

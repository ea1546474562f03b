//! An instant query against the Prometheus HTTP API (`/api/v1/query`). As in an alerting rule, any result is a failure.
//! So is an empty result with warnings, which may be incomplete.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use crate::client::connection::{Endpoint, RequestError, read_body};

/// Maximum response size in bytes. A passing check returns no series.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct QueryArgs {
    /// PromQL health check, written like an alert: it fails if the query returns any series, has warnings or gets no
    /// response. For example `sum(rate(errors_total[1m])) > 5`.
    #[arg(long, value_name = "PROMQL", group = "checks", requires = "prometheus")]
    check_query: Option<String>,
    /// URL of the server for --check-query. For Mimir, include the path: `http://mimir:8080/prometheus`.
    #[arg(long, value_name = "URL", requires = "check_query")]
    prometheus: Option<String>,
    /// File with HTTP headers for --prometheus, one per line, such as `Authorization: Bearer …` or
    /// `X-Scope-OrgID: shop`.
    #[arg(long, value_name = "FILE", requires = "prometheus")]
    prometheus_headers: Option<PathBuf>,
}

/// A query and the server to send it to.
pub(crate) struct Query {
    server: Endpoint,
    target: String,
    headers: HeaderMap,
}

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum QueryAnswer {
    Success { data: Vector, warnings: Option<Vec<String>> },
    Error { error: String },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Vector {
    result_type: String,
    result: Vec<Sample>,
}

#[derive(Deserialize)]
struct Sample {
    metric: BTreeMap<String, String>,
    value: (f64, String),
}

impl QueryArgs {
    pub(crate) fn query(self) -> anyhow::Result<Option<Query>> {
        let Some((expression, url)) = self.check_query.zip(self.prometheus) else { return Ok(None) };
        let url = crate::address::url(&url).map_err(|reason| anyhow::anyhow!("--prometheus: {reason}"))?;
        Ok(Some(Query {
            server: Endpoint::new("--prometheus", &url, None)?,
            target: format!("/api/v1/query?query={}", utf8_percent_encode(&expression, NON_ALPHANUMERIC)),
            headers: self.prometheus_headers.as_deref().map(headers).transpose()?.unwrap_or_default(),
        }))
    }
}

impl Query {
    /// Runs the query once.
    ///
    /// # Errors
    /// Returns a description of the first series in the result, or the reason that the query failed.
    pub(crate) async fn run(&self) -> Result<(), String> {
        let reason = |(RequestError::Connect(reason) | RequestError::Broken(reason))| reason;
        let response = self.server.request(Method::GET, &self.target).headers(self.headers.clone()).send().await;
        let response = response.map_err(|error| format!("cannot reach Prometheus: {}", reason(error.into())))?;
        let status = response.status();
        let body = read_body(response, MAX_RESPONSE_BYTES).await.map_err(reason);
        let body = body.and_then(|body| body.ok_or_else(|| "length limit exceeded".to_owned()));
        verdict(status, &body.map_err(|reason| format!("cannot read the response from Prometheus: {reason}"))?)
    }
}

/// Evaluates a Prometheus response. Returns `Ok` only if the query succeeded with an empty instant vector and no
/// warnings.
fn verdict(status: StatusCode, body: &[u8]) -> Result<(), String> {
    match serde_json::from_slice(body) {
        Ok(QueryAnswer::Success { data, warnings }) if status.is_success() && data.result_type == "vector" => {
            if let Some(Sample { metric, value: (_, value) }) = data.result.first() {
                return Err(format!("the query returned {} series, such as {value} for {metric:?}", data.result.len()));
            }
            match warnings.iter().flatten().next() {
                Some(warning) => Err(format!("the empty result may be incomplete; Prometheus warns: {warning}")),
                None => Ok(()),
            }
        }
        Ok(QueryAnswer::Error { error }) => Err(format!("Prometheus rejected the query: {error}")),
        _ => Err(format!("the response ({status}) is not a Prometheus instant vector")),
    }
}

fn headers(file: &Path) -> anyhow::Result<HeaderMap> {
    let text = crate::input::text(Some(file), annulus_core::text::MAX_SECRET_BYTES)?;
    let header = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    // The error omits the line, which may contain a secret.
    let wrong = |number: u32| format!("{}, line {number}: expected NAME: VALUE", file.display());
    lines.map(|(number, line)| header(line).with_context(|| wrong(number))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_empty_result_passes_only_if_it_is_a_complete_vector() {
        let empty = |status, kind: &str, more: &str| {
            let body = format!(r#"{{"status":"success","data":{{"resultType":"{kind}","result":[]}}{more}}}"#);
            verdict(status, body.as_bytes())
        };
        for harmless in ["", r#","warnings":[]"#, r#","warnings":null"#, r#","infos":["not a counter"]"#] {
            assert_eq!(empty(StatusCode::OK, "vector", harmless), Ok(()), "{harmless}");
        }
        let partial = empty(StatusCode::OK, "vector", r#","warnings":["remote read failed"]"#).unwrap_err();
        assert!(partial.contains("remote read failed"), "{partial}");
        assert!(empty(StatusCode::OK, "matrix", "").is_err());
        assert!(empty(StatusCode::BAD_GATEWAY, "vector", "").is_err());
    }
}

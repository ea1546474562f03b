//! An instant query against Prometheus' HTTP API (`/api/v1/query`), read as an alerting rule is: a series is bad news.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::http::{Endpoint, Failed};

/// The largest answer that is read, in bytes. A good one is empty.
const LARGEST: usize = 4 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct QueryArgs {
    /// The check as an expression in PromQL, written as an alert is: it fails while it gives a series, or no answer.
    /// For example `sum(rate(errors_total[1m])) > 5`.
    #[arg(long, value_name = "PROMQL", group = "checks", requires = "prometheus")]
    check_query: Option<String>,
    /// Whom to ask that: Prometheus, or Mimir with its path, `http://mimir:8080/prometheus`.
    #[arg(long, value_name = "URL", requires = "check_query")]
    prometheus: Option<String>,
    /// A file with headers for it, one a line, such as `Authorization: Bearer …` and `X-Scope-OrgID: shop`.
    #[arg(long, value_name = "FILE", requires = "prometheus")]
    prometheus_headers: Option<PathBuf>,
}

/// A query, and whom to ask.
pub(crate) struct Query {
    server: Endpoint,
    target: String,
    headers: HeaderMap,
}

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum QueryAnswer {
    Success { data: Vector },
    Error { error: String },
}

#[derive(Deserialize)]
struct Vector {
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
        Ok(Some(Query {
            server: Endpoint::new("--prometheus", &url, None)?,
            target: format!("/api/v1/query?query={}", utf8_percent_encode(&expression, NON_ALPHANUMERIC)),
            headers: self.prometheus_headers.as_deref().map(headers).transpose()?.unwrap_or_default(),
        }))
    }
}

impl Query {
    /// Asks once.
    ///
    /// # Errors
    /// The first series that it gives, or why there is no answer.
    pub(crate) async fn run(&self) -> Result<(), String> {
        let mut request = Request::get(&self.target).body(Full::default()).map_err(|error| error.to_string())?;
        request.headers_mut().clone_from(&self.headers);
        let silent = |(Failed::Connect(why) | Failed::Broken(why))| format!("Prometheus does not answer: {why}");
        let (head, body) = self.server.send(request).await.map_err(silent)?.into_parts();
        let body = Limited::new(body, LARGEST).collect().await;
        let body = body.map_err(|error| format!("the answer of Prometheus cannot be read: {error}"))?.to_bytes();
        match serde_json::from_slice(&body) {
            Ok(QueryAnswer::Success { data: Vector { result } }) => result.first().map_or(Ok(()), |first| {
                Err(format!(
                    "the query gives {} series, such as {} for {:?}",
                    result.len(),
                    first.value.1,
                    first.metric
                ))
            }),
            Ok(QueryAnswer::Error { error }) => Err(format!("Prometheus refuses the query: {error}")),
            Err(_) => Err(format!("the answer ({}) is no instant vector of Prometheus", head.status)),
        }
    }
}

fn headers(file: &Path) -> anyhow::Result<HeaderMap> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let header = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    // The line is not shown: it may be a secret.
    let wrong = |number: u32| format!("{}, line {number}: write it as NAME: VALUE", file.display());
    lines.map(|(number, line)| header(line).with_context(|| wrong(number))).collect()
}

//! `GET` requests to a process, with time and size limits.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use annulus::internal::format_duration;
use anyhow::Context as _;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use memchr::{memchr, memrchr};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, Response};

use super::failure::Failure;
use super::kubernetes::PodPort;
use crate::client::connection::{Clients, Endpoint, RequestError, read_body};
use crate::input::secret_file;

/// Maximum number of processes that are queried at once.
const CONCURRENCY: usize = 64;

/// Maximum size of a body that is read line by line, and of one line in it.
const MAX_STREAMED_BYTES: usize = 256 << 20;
const MAX_LINE_BYTES: usize = 1 << 20;

/// The `Accept` header that leaves the format to the process.
pub(super) const ANY_TYPE: &str = "*/*";

/// Creates [`Target`]s that share their HTTP clients.
pub(super) struct Http {
    clients: RefCell<Clients>,
    timeout: Duration,
}

/// The HTTP port of one process. Every request opens a new connection.
#[derive(Clone)]
pub(super) struct Target {
    /// The base URL, without credentials, or the name of a pod.
    pub(super) url: String,
    /// Whether the URL is from the command line, as opposed to a ring.
    pub(super) is_given: bool,
    port: Port,
    authorization: Option<HeaderValue>,
    timeout: Duration,
}

#[derive(Clone)]
enum Port {
    Direct(Rc<Endpoint>),
    Pod(Rc<PodPort>),
}

impl Http {
    pub(super) fn new(ca_cert: Option<&Path>, timeout: Duration) -> Self {
        Self { clients: RefCell::new(Clients::new(ca_cert)), timeout }
    }

    /// Returns the targets for the URLs on the command line. Only these carry the `Authorization` header.
    pub(super) fn given_targets(&self, urls: &[String], authorization: Option<&Path>) -> anyhow::Result<Vec<Target>> {
        let header = |file: &Path| {
            let value = HeaderValue::from_str(secret_file(file)?.expose());
            let mut value = value.with_context(|| format!("{} must contain one line of text", file.display()))?;
            value.set_sensitive(true);
            anyhow::Ok(value)
        };
        let authorization = authorization.map(header).transpose()?;
        let mut targets: Vec<Target> = Vec::new();
        for url in urls {
            let target = Target { is_given: true, authorization: authorization.clone(), ..self.target(url)? };
            if targets.iter().all(|known| known.url != target.url) {
                targets.push(target);
            }
        }
        Ok(targets)
    }

    /// Returns a target without credentials. The URL may lack its scheme, or end in the configuration page's path.
    pub(super) fn target(&self, url: &str) -> anyhow::Result<Target> {
        let url = url.split(['?', '#']).next().unwrap_or_default();
        let url = crate::address::url(url).map_err(anyhow::Error::msg).context("URL")?;
        let without_page = ["/status/config", "/config"].into_iter().find_map(|page| url.strip_suffix(page));
        let url = without_page.filter(|base| !base.ends_with('/')).unwrap_or(&url);
        let endpoint = Rc::new(Endpoint::with_clients("URL", url, &mut self.clients.borrow_mut())?);
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let url = format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default());
        Ok(Target { url, is_given: false, port: Port::Direct(endpoint), authorization: None, timeout: self.timeout })
    }

    pub(super) fn pod_target(&self, name: &str, port: Rc<PodPort>) -> Target {
        Target {
            url: name.to_owned(),
            is_given: false,
            port: Port::Pod(port),
            authorization: None,
            timeout: self.timeout,
        }
    }
}

impl Target {
    /// Returns the pod's port if the process is reached through Kubernetes.
    pub(super) fn pod(&self) -> Option<&PodPort> {
        match &self.port {
            Port::Direct(_) => None,
            Port::Pod(port) => Some(port),
        }
    }

    /// Returns a body of at most `limit` bytes.
    pub(super) async fn text(&self, path: &str, limit: usize) -> Result<String, Failure> {
        let body = self.bytes(path, ANY_TYPE, limit).await?;
        String::from_utf8(body).map_err(|_| format!("GET {path}: the response is not text").into())
    }

    /// Requests the media type `accept`, and returns a body of at most `limit` bytes.
    pub(super) async fn bytes(&self, path: &str, accept: &'static str, limit: usize) -> Result<Vec<u8>, Failure> {
        self.get(path, accept, async |response: Response| {
            read_body(response, limit).await?.ok_or_else(|| too_large(limit))
        })
        .await
    }

    /// Calls `visit` for each block of complete lines in a body, without keeping the body in memory.
    pub(super) async fn lines(
        &self,
        path: &str,
        mut visit: impl FnMut(&str) -> Result<(), String>,
    ) -> Result<(), Failure> {
        self.get(path, ANY_TYPE, async |mut response: Response| {
            let mut pending = Vec::new();
            let mut total = 0;
            while let Some(chunk) = response.chunk().await.map_err(RequestError::from)? {
                total += chunk.len();
                let mut rest = &chunk[..];
                // Only the lines that span chunks are copied.
                if let Some((first, last)) = memchr(b'\n', rest).zip(memrchr(b'\n', rest)) {
                    pending.extend_from_slice(&rest[..=first]);
                    visit_lines(&pending, &mut visit)?;
                    pending.clear();
                    visit_lines(&rest[first + 1..=last], &mut visit)?;
                    rest = &rest[last + 1..];
                }
                pending.extend_from_slice(rest);
                if total > MAX_STREAMED_BYTES {
                    return Err(too_large(MAX_STREAMED_BYTES));
                }
                if pending.len() > MAX_LINE_BYTES {
                    return Err(Failure::from("the response has a line of more than 1 MiB".to_owned()));
                }
            }
            visit_lines(&pending, &mut visit).map_err(Failure::from)
        })
        .await
    }

    /// Sends a request and reads the response within the timeout. Redirects are not followed.
    async fn get<T>(
        &self,
        path: &str,
        accept: &'static str,
        read: impl AsyncFnOnce(Response) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
        headers.extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        let exchange = async {
            let response = match &self.port {
                Port::Direct(endpoint) => {
                    endpoint.request(Method::GET, path).headers(headers).send().await.map_err(RequestError::from)?
                }
                Port::Pod(port) => port.get(path, headers).await?,
            };
            let status = response.status();
            let advice = match status.as_u16() {
                200 => return read(response).await,
                300..=399 => "; redirects are not followed, so pass the process's own URL",
                401 | 403 => "; pass the URL with --authorization-file",
                _ => "",
            };
            Err(Failure { status: Some(status), reason: format!("the response is {status}{advice}") })
        };
        let result = tokio::time::timeout(self.timeout, exchange.boxed_local()).await.unwrap_or_else(|_| {
            Err(format!("no complete response within {} (--timeout)", format_duration(self.timeout)).into())
        });
        result.map_err(|Failure { status, reason }| Failure { status, reason: format!("GET {path}: {reason}") })
    }
}

fn visit_lines(bytes: &[u8], visit: &mut impl FnMut(&str) -> Result<(), String>) -> Result<(), String> {
    visit(std::str::from_utf8(bytes).map_err(|_| "the response is not text".to_owned())?)
}

fn too_large(limit: usize) -> Failure {
    format!("the response is larger than {} MiB", limit >> 20).into()
}

/// Runs a bounded number of futures at a time, and returns their results in order.
pub(super) async fn concurrently<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let futures = Vec::from_iter(futures);
    let mut results = Vec::from_iter(futures.iter().map(|_| None));
    // With boxed futures that return nothing, all callers share one instantiation of the stream.
    let tasks = futures.into_iter().zip(&mut results);
    let tasks = Vec::from_iter(tasks.map(|(future, result)| async move { *result = Some(future.await) }.boxed_local()));
    stream::iter(tasks).buffer_unordered(CONCURRENCY).collect::<()>().await;
    results.into_iter().flatten().collect()
}

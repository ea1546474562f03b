//! `GET` requests to the API server, through the socket of `kubectl proxy`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus::internal::format_duration;
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::pod::Pod;
use crate::client::connection::{RequestError, builder, read_body};
use crate::client::encode;
use crate::output::escape;

const PODS_PER_PAGE: usize = 500;
const MAX_PAGES: usize = 40;
const MAX_OBJECT_BYTES: usize = 64 << 20;
const MAX_ERROR_BYTES: usize = 16 << 10;

/// A client of the API server.
#[derive(Clone)]
pub(super) struct Api {
    client: Client,
    /// The proxy's socket. Only the user can enter its directory.
    pub(super) socket: PathBuf,
    pub(super) timeout: Duration,
}

#[derive(Deserialize)]
struct PodList {
    items: Vec<Pod>,
    metadata: ListMetadata,
}

#[derive(Deserialize)]
struct ListMetadata {
    #[serde(default, rename = "continue")]
    next_page: String,
}

#[derive(Deserialize)]
struct Status {
    kind: String,
    message: String,
}

/// An error response.
pub(super) struct Refusal {
    /// Whether the API server itself sent it, as opposed to a pod or `kubectl`.
    pub(super) is_from_api: bool,
    pub(super) reason: String,
}

impl Refusal {
    pub(super) async fn read(response: Response) -> Self {
        let code = response.status();
        let body = read_body(response, MAX_ERROR_BYTES).await.ok().flatten().unwrap_or_default();
        let status = serde_json::from_slice::<Status>(&body).ok().filter(|status| status.kind == "Status");
        let is_from_api = status.is_some();
        let text = status.map_or_else(|| format!("{code}: {}", String::from_utf8_lossy(&body)), |one| one.message);
        let advice = match code {
            StatusCode::UNAUTHORIZED => " (log in to the cluster again)",
            StatusCode::FORBIDDEN => " (deploy/kubernetes/inspect-role.yaml has the permission)",
            _ => "",
        };
        Self { is_from_api, reason: format!("{:.400}{advice}", escape(text.trim())) }
    }
}

/// Returns the URL of a resource such as `pods/NAME`, for a client of the proxy's socket.
pub(super) fn url(namespace: &str, resource: &str) -> String {
    format!("http://localhost/api/v1/namespaces/{namespace}/{resource}")
}

/// Returns a client that connects only to a Unix socket.
///
/// Like the API server's proxy, it accepts any certificate from a pod. Kubernetes identifies the pod, and requests to
/// pods carry no credentials.
#[cfg_attr(not(unix), expect(unused_variables, reason = "`Kubectl::start` fails on other platforms"))]
pub(super) fn socket_client(socket: &Path) -> reqwest::Result<Client> {
    let builder = builder().tls_certs_only([]).tls_danger_accept_invalid_certs(true);
    #[cfg(unix)]
    let builder = builder.unix_socket(socket);
    builder.build()
}

/// Returns the cause of a failed request.
pub(super) fn cause(error: impl Into<RequestError>) -> String {
    let (RequestError::Connect(reason) | RequestError::Broken(reason)) = error.into();
    reason
}

impl Api {
    pub(super) fn new(socket: PathBuf, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self { client: socket_client(&socket)?, socket, timeout })
    }

    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Starts a request without a timeout.
    pub(super) fn request(&self, namespace: &str, resource: &str) -> RequestBuilder {
        self.client.get(url(namespace, resource))
    }

    /// Returns an object or a list.
    pub(super) async fn get<T: DeserializeOwned>(&self, namespace: &str, resource: &str) -> Result<T, String> {
        let exchange = async {
            let response = self.request(namespace, resource).send().await;
            let response = response.map_err(|error| format!("kubectl does not respond: {}", cause(error)))?;
            if response.status() != StatusCode::OK {
                return Err(Refusal::read(response).await.reason);
            }
            let body = read_body(response, MAX_OBJECT_BYTES).await.map_err(cause)?;
            let body = body.ok_or("the API server's response is too large")?;
            serde_json::from_slice(&body).map_err(|_| "the response is not a Kubernetes object".to_owned())
        };
        let late = |_| Err(format!("the API server did not respond within {}", format_duration(self.timeout)));
        tokio::time::timeout(self.timeout, exchange).await.unwrap_or_else(late)
    }

    /// Returns the pods that match a label selector, except those that have ended for good.
    pub(super) async fn pods(&self, namespace: &str, selector: &str) -> Result<Vec<Pod>, String> {
        let failed = |reason: &str| format!("cannot list the pods in namespace {namespace}: {reason}");
        let mut pods = Vec::new();
        let mut next_page = String::new();
        for _ in 0..MAX_PAGES {
            let query = format!(
                "pods?limit={PODS_PER_PAGE}&labelSelector={}&continue={}",
                encode(selector),
                encode(&next_page)
            );
            let page: PodList = self.get(namespace, &query).await.map_err(|reason| failed(&reason))?;
            pods.extend(page.items.into_iter().filter(|pod| !pod.has_ended()));
            next_page = page.metadata.next_page;
            if next_page.is_empty() {
                return Ok(pods);
            }
        }
        Err(failed(&format!("there are more than {}; pass --selector", PODS_PER_PAGE * MAX_PAGES)))
    }
}

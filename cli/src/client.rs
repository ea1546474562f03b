//! The HTTP client for commands that query a running node.

pub(crate) mod connection;
pub(crate) mod discovery;
mod envelope;
mod events;
pub(crate) mod retries;

use std::fmt::Display;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use annulus::http::types::Failure;
use anyhow::{Context, bail};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{CONTENT_TYPE, USER_AGENT};
use reqwest::{Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};
use serde_json::Value;
use tokio::time::timeout;

use self::connection::{Endpoint, RequestError, read_body};
use self::events::Events;
use crate::output::escape;

/// Timeout for a response, or for the start of an event stream.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum line length in an event stream: enough for a 16 MiB value with every byte escaped.
const MAX_LINE: usize = 128 << 20;

/// Options that select the nodes to query.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// URL of the node's HTTP API. `keys`, `wait`, `label plan`, `migrate preflight`, `migrate override` and
    /// `debug bundle` accept several nodes: repeat the option, separate URLs with commas, or use --all.
    #[arg(
        long,
        global = true,
        env = "ANNULUS_NODE",
        hide_env_values = true,
        value_name = "URL",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8080"
    )]
    node: Vec<String>,

    /// Also query every live member known to the nodes given with --node, and report those that cannot be queried. For
    /// read-only commands: the admin token is sent only to nodes given with --node. For `migrate resolve`, select every
    /// key that differs instead.
    #[arg(long, global = true)]
    all: bool,

    /// PEM file with the CA certificates used to verify https:// nodes. Replaces the system's CA certificates.
    #[arg(long, global = true, env = "ANNULUS_CA_CERT", hide_env_values = true, value_name = "FILE")]
    ca_cert: Option<PathBuf>,

    /// File containing the admin token. A node that has a token requires it for changes and for reading values.
    #[arg(long, global = true, env = "ANNULUS_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// Options for commands that expect every node of the cluster in `--node`.
#[derive(Debug, clap::Args)]
pub(crate) struct FleetArgs {
    /// Continue even if some cluster members are missing from --node. Use this if you update those members separately.
    #[arg(long)]
    pub(crate) partial: bool,
}

/// An error that a node itself returned, as opposed to a failed request or a proxy's response.
#[derive(Debug)]
pub(crate) struct NodeError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl NodeError {
    /// Returns whether `error` is a node's response with this status.
    pub(crate) fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
        error.downcast_ref::<Self>().is_some_and(|error| error.status == status)
    }
}

impl Display for NodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hint = match self.status {
            StatusCode::UNAUTHORIZED => "; pass the token's file with --token-file",
            _ if self.message.starts_with("unknown parameter") => "; does the node run another version of annulus?",
            _ => "",
        };
        write!(f, "{}{hint}", escape(&self.message))
    }
}

impl std::error::Error for NodeError {}

/// A client for one node.
pub(crate) struct Client {
    url: String,
    endpoint: Endpoint,
    token: Option<String>,
    /// A further header for every request.
    header: Option<(&'static str, &'static str)>,
}

/// The body of a request.
struct Body {
    content_type: &'static str,
    bytes: Vec<u8>,
}

/// A node's response, both as raw JSON for `--output json` and parsed.
pub(crate) struct ApiResponse<T> {
    json: Value,
    read: T,
}

impl<T> Deref for ApiResponse<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.read
    }
}

impl<T> Serialize for ApiResponse<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl NodeArgs {
    /// Returns the file given with `--ca-cert`.
    pub(crate) fn ca_cert(&self) -> Option<&std::path::Path> {
        self.ca_cert.as_deref()
    }

    /// Returns the client for a command that queries exactly one node.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        static WARNED: std::sync::Once = std::sync::Once::new();
        if self.all {
            WARNED.call_once(|| {
                crate::output::log::print_stderr("annulus: --all is ignored: this command queries one node");
            });
        }
        Ok(self.client_and_all()?.0)
    }

    /// Like [`Self::client`], for a command that gives `--all` its own meaning. Also returns whether that flag is set.
    pub(crate) fn client_and_all(&self) -> anyhow::Result<(Client, bool)> {
        match self.node.as_slice() {
            [node] => Ok((self.client_for(node)?, self.all)),
            _ => bail!("this command queries one node: give --node once"),
        }
    }

    /// Returns whether the options select more than one node.
    pub(crate) fn is_fleet(&self) -> bool {
        self.all || self.node.len() > 1
    }

    /// Returns clients for a command that changes nodes. Rejects `--all`.
    pub(crate) fn write_clients(&self) -> anyhow::Result<Vec<Client>> {
        if self.all {
            bail!(
                "--all cannot be used for changes, because the admin token is not sent to addresses that members \
                 announce; name every node with --node"
            );
        }
        self.named_clients()
    }

    /// Returns clients for the nodes in `--node`, without contacting them.
    pub(crate) fn named_clients(&self) -> anyhow::Result<Vec<Client>> {
        self.node.iter().map(|node| self.client_for(node)).collect()
    }

    /// Returns the client for a URL that the user gave.
    pub(crate) fn client_for(&self, node: &str) -> anyhow::Result<Client> {
        let url = crate::address::url(node).map_err(anyhow::Error::msg).context("--node")?;
        let endpoint = Endpoint::new("--node", &url, self.ca_cert.as_deref())?;
        let token = match &self.token_file {
            None => None,
            Some(file) => {
                let text = crate::input::text(Some(file), annulus_core::text::MAX_SECRET_BYTES)
                    .context("the token file is unusable")?;
                let token = annulus::internal::token_of(&text)
                    .with_context(|| format!("the token file {} is unusable", file.display()))?;
                Some(token.to_owned())
            }
        };
        Ok(Client { url: annulus_core::escape::hide_password(&url).into_owned(), endpoint, token, header: None })
    }
}

impl Client {
    /// Returns the node's base URL for display, without any password.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns a client that also sends this header.
    pub(crate) fn with_header(self, name: &'static str, value: &'static str) -> Self {
        Self { header: Some((name, value)), ..self }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<ApiResponse<T>> {
        self.request(Method::GET, path, None).await
    }

    /// Sends a request and parses the JSON response.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<String>,
    ) -> anyhow::Result<ApiResponse<T>> {
        let response = timeout(RESPONSE_TIMEOUT, self.request_untimed(method, path, body)).await;
        response.map_err(|_| self.silent_for(RESPONSE_TIMEOUT))?
    }

    /// Like [`request`](Self::request), for a caller that limits the wait itself.
    pub(crate) async fn request_untimed<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<String>,
    ) -> anyhow::Result<ApiResponse<T>> {
        let body = body.map(|json| Body { content_type: "application/json", bytes: json.into_bytes() });
        self.parse(&self.read(method, path, body).await?)
    }

    /// Sends bytes that are not JSON, and parses the JSON response.
    pub(crate) async fn put_bytes<T: DeserializeOwned>(
        &self,
        path: &str,
        bytes: Vec<u8>,
    ) -> anyhow::Result<ApiResponse<T>> {
        let body = Body { content_type: "application/octet-stream", bytes };
        let response = timeout(RESPONSE_TIMEOUT, self.read(Method::PUT, path, Some(body))).await;
        self.parse(&response.map_err(|_| self.timeout_error())??)
    }

    fn parse<T: DeserializeOwned>(&self, text: &[u8]) -> anyhow::Result<ApiResponse<T>> {
        let json = envelope::parse(text).with_context(|| {
            format!("{} did not answer with JSON; is it an annulus node, with its API at this path?", self.url)
        })?;
        let read = T::deserialize(&json);
        let read = read.with_context(|| {
            format!("unexpected response from {}; does the node run another version of annulus?", self.url)
        })?;
        Ok(ApiResponse { json, read })
    }

    /// Like [`get`](Self::get), but returns the body as text.
    pub(crate) async fn text(&self, path: &str) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(path).await?).into_owned())
    }

    /// Like [`get`](Self::get), but returns the body unchanged.
    pub(crate) async fn bytes(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        timeout(RESPONSE_TIMEOUT, self.read(Method::GET, path, None)).await.map_err(|_| self.timeout_error())?
    }

    /// Sends a request and reads the whole response body.
    async fn read(&self, method: Method, path: &str, body: Option<Body>) -> anyhow::Result<Vec<u8>> {
        let response = self.send(method, path, body).await?;
        let body = read_body(response, MAX_LINE).await.map_err(|error| self.explain(&error))?;
        body.with_context(|| format!("the response of {} is larger than the limit of {MAX_LINE} bytes", self.url))
    }

    /// Opens a stream of server-sent events.
    pub(crate) async fn stream(&self, path: &str) -> anyhow::Result<Events<'_>> {
        self.download(path).await.map(Events::new)
    }

    /// Requests a body of any size. The timeout applies to each chunk.
    pub(crate) async fn download(&self, path: &str) -> anyhow::Result<Download<'_>> {
        let response = timeout(RESPONSE_TIMEOUT, self.send(Method::GET, path, None)).await;
        Ok(Download { client: self, response: response.map_err(|_| self.timeout_error())?? })
    }

    /// Sends a request. A status other than 2xx becomes an error with the node's message.
    async fn send(&self, method: Method, path: &str, body: Option<Body>) -> anyhow::Result<Response> {
        let mut request =
            self.endpoint.request(method, path).header(USER_AGENT, concat!("annulus/", env!("CARGO_PKG_VERSION")));
        if let Some(Body { content_type, bytes }) = body {
            request = request.header(CONTENT_TYPE, content_type).body(bytes);
        }
        if let Some((name, value)) = self.header {
            request = request.header(name, value);
        }
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        let response = request.send().await.map_err(|error| self.explain(&error.into()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = timeout(RESPONSE_TIMEOUT, read_body(response, MAX_LINE)).await.map_err(|_| self.timeout_error())?;
        let text = text.ok().flatten().unwrap_or_default();
        match serde_json::from_slice::<Failure>(&text) {
            Ok(Failure { error, .. }) => Err(NodeError { status, message: error }.into()),
            Err(_) => bail!("{} answered {status}; is it an annulus node, with its API at this path?", self.url),
        }
    }

    fn explain(&self, failed: &RequestError) -> anyhow::Error {
        let url = escape(&self.url);
        match failed {
            RequestError::Connect(cause) => {
                anyhow::anyhow!(
                    "cannot reach the node at {url}: {cause}; is it running? To use a different node, pass --node URL"
                )
            }
            RequestError::Broken(cause) => anyhow::anyhow!("the request to the node at {url} failed: {cause}"),
        }
    }

    fn timeout_error(&self) -> anyhow::Error {
        self.silent_for(RESPONSE_TIMEOUT)
    }

    fn silent_for(&self, limit: Duration) -> anyhow::Error {
        let url = escape(&self.url);
        anyhow::anyhow!("the node at {url} did not answer within {}", humantime::format_duration(limit))
    }
}

/// A response body that is read in chunks.
pub(crate) struct Download<'a> {
    client: &'a Client,
    response: Response,
}

impl Download<'_> {
    /// Returns the next chunk, or `None` at the end.
    pub(crate) async fn chunk(&mut self) -> anyhow::Result<Option<bytes::Bytes>> {
        let chunk = timeout(RESPONSE_TIMEOUT, self.response.chunk()).await.map_err(|_| self.client.timeout_error())?;
        chunk.map_err(|error| self.client.explain(&error.into()))
    }
}

/// Every character except the unreserved ones (RFC 3986, section 2.3). Slashes are encoded too, because `a/../b` is a
/// key and must not be normalised as a path.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Percent-encodes a name for one segment of a path, or for a query.
pub(crate) fn encode(name: &str) -> impl Display {
    utf8_percent_encode(name, ENCODE_SET)
}

/// Like [`encode`], for a name that is a whole path segment. Rejects `.` and `..`, because URL parsers resolve them
/// even when they are percent-encoded.
pub(crate) fn segment(name: &str) -> anyhow::Result<String> {
    match name {
        "" => bail!("the name is empty"),
        "." | ".." => bail!("{name:?} cannot be used as a name in a URL"),
        _ => Ok(encode(name).to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_percent_encoded_as_one_url_segment() {
        assert_eq!(encode("annulus/kv/ä b?#%").to_string(), "annulus%2Fkv%2F%C3%A4%20b%3F%23%25");
        assert!(segment("..").is_err() && segment("").is_err());
        assert_eq!(segment("a/..").ok().as_deref(), Some("a%2F.."));
    }
}

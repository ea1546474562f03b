//! A minimal HTTP client for querying another node.
//!
//! The peer's URL comes from the network and is untrusted. The client sends a single GET, never includes the admin
//! token, and accepts only a response of the expected type and a bounded size.

#[cfg(feature = "https")]
use std::sync::{Arc, OnceLock};

use ::http::header::{ACCEPT, HOST, USER_AGENT};
use ::http::{Request, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;

use crate::config::HttpConfig;
#[cfg(feature = "https")]
use crate::connector::Tls;
use crate::connector::{Connector, Io, causes};
#[cfg(feature = "https")]
use crate::tls::{Authorities, Fault};

/// Maximum size of a response body.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Connects to other nodes.
#[derive(Clone, Default)]
pub(super) struct PeerClient {
    /// The HTTPS connector. It is created on the first HTTPS request for which the CA certificates load successfully.
    #[cfg(feature = "https")]
    tls: Arc<OnceLock<Connector>>,
}

impl PeerClient {
    /// Fetches and parses the JSON at `path` under the node's API URL.
    pub(super) async fn get_json<T: DeserializeOwned>(
        &self,
        config: &HttpConfig,
        api: &str,
        path: &str,
    ) -> Result<T, String> {
        let uri: Uri = format!("{}{path}", api.trim_end_matches('/'))
            .parse()
            .map_err(|_| "announced an invalid URL".to_owned())?;
        let authority = uri.authority().ok_or("announced a URL without a host")?;
        let connection = TokioIo::new(self.connect(config, &uri).await?);
        let (mut sender, connection) = http1::handshake(connection).await.map_err(|error| error.to_string())?;
        let path = uri.path_and_query().map_or(path, |path| path.as_str());
        let request = Request::get(path).header(HOST, authority.as_str()).header(ACCEPT, "application/json");
        let request = request.header(USER_AGENT, concat!("annulus/", env!("CARGO_PKG_VERSION")));
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
        let answer = async {
            let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|error| error.to_string())?;
            let other = |_| "sent an unexpected response; it may run another version of annulus".to_owned();
            match status {
                StatusCode::OK => serde_json::from_slice(&body.to_bytes()).map_err(other),
                StatusCode::MISDIRECTED_REQUEST => {
                    Err(format!("does not accept the host name {authority}; add the name to its http.allowed_hosts"))
                }
                status => Err(format!("responded with {status}")),
            }
        };
        tokio::select! {
            biased;
            answer = answer => answer,
            // If the connection future completes before the response arrives, the connection has failed.
            broken = connection => {
                Err(broken.map_or_else(|error| error.to_string(), |()| "closed the connection".to_owned()))
            }
        }
    }

    async fn connect(&self, config: &HttpConfig, uri: &Uri) -> Result<Box<dyn Io>, String> {
        let connector = if uri.scheme_str() == Some("https") { self.tls_connector(config)? } else { Connector::new() };
        let connection = connector.connect(uri.clone()).await;
        let cause = connection.map_err(|error| causes(&*error).last().map(ToString::to_string).unwrap_or_default());
        cause.map_err(|cause| format!("is unreachable: {cause}"))
    }

    #[cfg(feature = "https")]
    fn tls_connector(&self, config: &HttpConfig) -> Result<Connector, String> {
        if let Some(connector) = self.tls.get() {
            return Ok(connector.clone());
        }
        let authorities = match config.tls_ca_path.as_str() {
            "" => Authorities::System { setting: "http.tls_ca_path" },
            path => Authorities::File(path.into()),
        };
        let tls = Tls::new("other nodes", &[], authorities, None)?.with_explanation(|error, name| {
            let Fault::Certificate(bad) = Fault::of(error)? else { return None };
            Some(format!("its certificate {}", bad.explain("a trusted CA (see http.tls_ca_path)", name)))
        });
        Ok(self.tls.get_or_init(|| Connector::new().with_tls(tls)).clone())
    }

    #[cfg(not(feature = "https"))]
    fn tls_connector(&self, _: &HttpConfig) -> Result<Connector, String> {
        Err("uses TLS, but this node was built without the feature `https`".to_owned())
    }
}

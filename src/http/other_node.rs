//! One question to another node.
//!
//! Where its API is comes from the network, so nothing but this question goes there, and nothing comes back but an
//! answer of the wanted form and a bounded size. The admin token never does.

#[cfg(feature = "https")]
use std::sync::{Arc, OnceLock};

use ::http::header::{ACCEPT, HOST};
use ::http::{Request, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

use super::security::Io;
use crate::config::HttpConfig;
#[cfg(feature = "https")]
use crate::tls::{Authorities, Connector};

/// Most bytes of an answer that are read.
const MOST: usize = 1 << 20;

/// Connects to other nodes.
#[derive(Clone, Default)]
pub(super) struct OtherNodes {
    /// Made when the first node wants TLS.
    #[cfg(feature = "https")]
    tls: Arc<OnceLock<Result<Connector, String>>>,
}

impl OtherNodes {
    /// What the node says at a path below its API.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        config: &HttpConfig,
        api: &str,
        path: &str,
    ) -> Result<T, String> {
        let uri: Uri = format!("{}{path}", api.trim_end_matches('/')).parse().map_err(|_| "says no URL".to_owned())?;
        let authority = uri.authority().ok_or("names no host")?;
        let connection = TokioIo::new(self.connect(config, &uri).await?);
        let (mut sender, connection) = http1::handshake(connection).await.map_err(|error| error.to_string())?;
        let path = uri.path_and_query().map_or(path, |path| path.as_str());
        let request = Request::get(path).header(HOST, authority.as_str()).header(ACCEPT, "application/json");
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
        let answer = async {
            let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MOST).collect().await.map_err(|error| error.to_string())?;
            let other = |_| "answers something else; is it an annulus node of another version?".to_owned();
            match status {
                StatusCode::OK => serde_json::from_slice(&body.to_bytes()).map_err(other),
                StatusCode::MISDIRECTED_REQUEST => {
                    Err(format!("does not answer to the name {authority}: add it to its http.allowed_hosts"))
                }
                status => Err(format!("answers {status}")),
            }
        };
        tokio::select! {
            answer = answer => answer,
            // It never ends before the answer, unless it breaks.
            broken = connection => Err(broken.map_or_else(|error| error.to_string(), |()| "hung up".to_owned())),
        }
    }

    async fn connect(&self, config: &HttpConfig, uri: &Uri) -> Result<Box<dyn Io>, String> {
        let is_https = uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await.map_err(|error| error.to_string())?;
        if is_https { self.secure(config, host, stream).await } else { Ok(Box::new(stream)) }
    }

    #[cfg(feature = "https")]
    async fn secure(&self, config: &HttpConfig, host: &str, stream: TcpStream) -> Result<Box<dyn Io>, String> {
        let make = || {
            let authorities = match config.tls_ca_path.as_str() {
                "" => Authorities::System { setting: "http.tls_ca_path" },
                path => Authorities::File(path.into()),
            };
            Connector::new("other nodes", authorities, None)
        };
        let connector = self.tls.get_or_init(make).as_ref().map_err(Clone::clone)?;
        let name =
            host.to_owned().try_into().map_err(|_| format!("{host} is no name that a certificate could have"))?;
        let secured = connector.connect(name, stream).await;
        Ok(Box::new(secured.map_err(|error| format!("{error}; its authority is named by http.tls_ca_path"))?))
    }

    #[cfg(not(feature = "https"))]
    async fn secure(&self, _: &HttpConfig, _: &str, _: TcpStream) -> Result<Box<dyn Io>, String> {
        Err("speaks TLS, which needs the crate's feature `https` here".to_owned())
    }
}

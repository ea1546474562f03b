//! The server at `http.listen`: hyper around the [`Api`].
//!
//! Binding is a step of its own, so that a port in use is an error before anything else has started. `serve_node.rs`
//! has both steps in one, for a node in a host's process.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ::http::Request;
use ::http::header::{CONNECTION, HeaderValue};
use hyper::body::Incoming;
use tokio::net::TcpListener;

use super::admin::Admin;
use super::api::Api;
use super::caller::{Caller, OverTls};
use super::connection::{self, Patience, Peer};
use super::error::ApiError;
use super::response::Response;
use super::route::is_probe;
use super::security::Security;
use super::token::AdminError;
use crate::config::HttpConfig;
use crate::node::{Node, StartError};
use crate::task;

/// How long requests that are being answered have after the server was asked to end.
const GRACE: Duration = Duration::from_secs(5);

/// Why there is no server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// Another process has the port.
    #[error("http.listen {listen}: the port is in use; stop the process that has it, or set http.listen to another")]
    PortInUse {
        /// The address that was asked for.
        listen: SocketAddr,
    },
    /// The process may not have the port.
    #[error(
        "http.listen {listen}: permission denied; ports below 1024 need a privilege (CAP_NET_BIND_SERVICE on Linux), \
         higher ones do not"
    )]
    PermissionDenied {
        /// The address that was asked for.
        listen: SocketAddr,
    },
    /// The address is not one of this host.
    #[error("http.listen {listen}: this host has no such address; use one of its own, or 0.0.0.0 or [::] for all")]
    AddressNotAvailable {
        /// The address that was asked for.
        listen: SocketAddr,
    },
    /// Something else is wrong with the address.
    #[error("http.listen {listen}: {source}")]
    Listen {
        /// The address that was asked for.
        listen: SocketAddr,
        /// What the operating system said.
        source: io::Error,
    },
    /// The admin token cannot be had.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The certificate or its key cannot be used.
    #[error("HTTPS: {0}")]
    Tls(String),
    /// The node did not start, so there is nothing to answer.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// A bound port, on which nothing is answered yet.
pub struct Server {
    listener: TcpListener,
    local: SocketAddr,
    security: Security,
    admin: Option<Admin>,
}

/// Binds a port; port 0 lets the system choose one.
///
/// # Errors
/// [`ServeError`]: the port cannot be had.
pub async fn bind(listen: SocketAddr) -> Result<Server, ServeError> {
    let explain = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ServeError::PortInUse { listen },
        io::ErrorKind::PermissionDenied => ServeError::PermissionDenied { listen },
        io::ErrorKind::AddrNotAvailable => ServeError::AddressNotAvailable { listen },
        _ => ServeError::Listen { listen, source },
    };
    let listener = TcpListener::bind(listen).await.map_err(explain)?;
    let local = listener.local_addr().map_err(explain)?;
    Ok(Server { listener, local, security: Security::default(), admin: None })
}

/// Binds and answers until `shutdown` is ready; see [`bind`] and [`Server::run`].
///
/// # Errors
/// [`ServeError`].
pub async fn serve(
    node: Node,
    listen: SocketAddr,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    bind(listen).await?.run(node, shutdown).await
}

impl Server {
    /// What `http.listen` asks for, with everything read that could be wrong: to be called before the node starts, and
    /// shows itself to others. `None` where it is empty.
    ///
    /// # Errors
    /// [`ServeError`]: the port, the admin token or the certificate cannot be had.
    pub async fn from_config(config: &HttpConfig) -> Result<Option<Self>, ServeError> {
        let Some(listen) = config.listen_address() else { return Ok(None) };
        let admin = Admin::from_config(config)?;
        let security = Security::from_config(config).map_err(ServeError::Tls)?;
        Ok(Some(Self { security, admin: Some(admin), ..bind(listen).await? }))
    }

    /// The address that was bound.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Answers until `shutdown` is ready. Then streams end, and requests that are being answered have five seconds.
    ///
    /// # Errors
    /// [`ServeError`]: the admin token cannot be read.
    pub async fn run(self, node: Node, shutdown: impl Future<Output = ()> + Send + 'static) -> Result<(), ServeError> {
        let admin = match self.admin {
            Some(admin) => admin,
            None => Admin::from_config(&node.config().http)?,
        };
        let scheme = if self.security.is_on() { "https" } else { "http" };
        tracing::info!(address = %self.local, url = %format!("{scheme}://{}/", self.local), "HTTP is listening");
        if let Some(url) = advertised(&node, self.local, scheme) {
            let node = node.clone();
            // Nobody waits for it, and a node that does not gossip has nobody to tell.
            task::spawn(async move { node.announce_api(url).await });
        }
        let api = Api::with_admin(node, admin);
        let (answering, listener) = (api.clone(), self.local.ip());
        let over_tls = self.security.is_on();
        let answer = move |client, mut request: Request<Incoming>| {
            if over_tls {
                request.extensions_mut().insert(OverTls);
            }
            answer(answering.clone(), listener, client, request)
        };
        let crowd = api.clone();
        let crowded = move || crowd.crowded();
        let (patience, closing) = (Patience::default(), api.shared.streams.closing.clone());
        tokio::select! {
            () = connection::serve(self.listener, self.security, patience, closing, crowded, answer) => {}
            () = async { shutdown.await; api.close(); tokio::time::sleep(GRACE).await } => {}
        }
        Ok(())
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("local", &self.local).finish_non_exhaustive()
    }
}

/// Where others reach this server, as far as the node may tell.
fn advertised(node: &Node, listener: SocketAddr, scheme: &str) -> Option<String> {
    let gossip = node.gossip_addr()?.ip();
    match node.config().http.advertise.as_str() {
        "none" => None,
        // At the address of the member, which it may know better than we do.
        "" if listener.ip().is_unspecified() || listener.ip() == gossip => {
            Some(format!("{}:{}", if scheme == "https" { scheme } else { "" }, listener.port()))
        }
        // Only who is on this host reaches it, and so do all members where they are.
        "" if listener.ip().is_loopback() && !gossip.is_loopback() => None,
        "" => Some(format!("{scheme}://{listener}")),
        url => Some(url.trim_end_matches('/').to_owned()),
    }
}

async fn answer(api: Api, listener: IpAddr, client: Peer, mut request: Request<Incoming>) -> Response {
    if client.reserved && !is_probe(request.uri().path()) {
        let busy = "all connections are in use, and this one is for /live, /ready and /metrics; ask again later";
        return ApiError::unavailable(busy).with_header(CONNECTION, HeaderValue::from_static("close")).into();
    }
    request.extensions_mut().insert(Caller { peer: client.address.ip(), listener });
    api.handle(request).await
}

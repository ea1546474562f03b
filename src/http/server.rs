//! The built-in HTTP server, which serves the [`Api`] at `http.listen` using hyper.
//!
//! Binding is a separate step, so that a port conflict is reported before the node starts. `NodeBuilder::serve`
//! combines both steps.

pub(super) mod connection;
pub(super) mod slots;
pub(super) mod tls;
pub(super) mod with_node;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ::http::Request;
use ::http::header::{CONNECTION, HeaderValue};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use tokio::net::TcpListener;

use self::connection::{Peer, ServerLimits};
use self::tls::ServerTls;
use super::api::Api;
use super::auth::admin::Admin;
use super::auth::caller::{Caller, OverTls};
use super::auth::token::AdminError;
use super::error::ApiError;
use super::response::Response;
use super::route::is_probe;
use crate::actors::transport::tls::certificates::Monitor;
use crate::config::{Config, ConfigReport, HttpConfig};
use crate::node::{Node, StartError};
use crate::task;

/// How long requests in progress may continue after shutdown begins.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// An error from starting the HTTP server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The port is already in use.
    #[error("http.listen {listen}: the port is in use; stop the process that uses it, or choose another port")]
    PortInUse {
        /// The requested address.
        listen: SocketAddr,
    },
    /// The process lacks permission to bind the port.
    #[error(
        "http.listen {listen}: permission denied; ports below 1024 need a privilege (CAP_NET_BIND_SERVICE on Linux), \
         higher ones do not"
    )]
    PermissionDenied {
        /// The requested address.
        listen: SocketAddr,
    },
    /// The address does not belong to this host.
    #[error("http.listen {listen}: this host has no such address; use one of its own, or 0.0.0.0 or [::] for all")]
    AddressNotAvailable {
        /// The requested address.
        listen: SocketAddr,
    },
    /// Binding failed for another reason.
    #[error("http.listen {listen}: {source}")]
    Listen {
        /// The requested address.
        listen: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The admin token cannot be loaded.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The certificate or its key cannot be used.
    #[error("HTTPS: {0}")]
    Tls(String),
    /// The node failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// A server that has bound its port but is not serving yet. Start it with [`Server::run`].
pub struct Server {
    listener: TcpListener,
    local: SocketAddr,
    security: ServerTls,
    admin: Option<Admin>,
}

/// Binds a plain HTTP server to an address. Port 0 picks a free port.
///
/// # Errors
/// Returns a [`ServeError`] if the address cannot be bound.
pub async fn bind(listen: SocketAddr) -> Result<Server, ServeError> {
    let explain = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ServeError::PortInUse { listen },
        io::ErrorKind::PermissionDenied => ServeError::PermissionDenied { listen },
        io::ErrorKind::AddrNotAvailable => ServeError::AddressNotAvailable { listen },
        _ => ServeError::Listen { listen, source },
    };
    let listener = TcpListener::bind(listen).await.map_err(explain)?;
    let local = listener.local_addr().map_err(explain)?;
    Ok(Server { listener, local, security: ServerTls::default(), admin: None })
}

/// Binds an address and serves until `shutdown` completes. See [`bind`] and [`Server::run`].
///
/// # Errors
/// Returns a [`ServeError`] if the address cannot be bound or the admin token cannot be loaded.
pub async fn serve(
    node: Node,
    listen: SocketAddr,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    bind(listen).await?.run(node, shutdown).await
}

impl Server {
    /// Loads the admin token and certificate, and binds `http.listen`. Returns `None` if `http.listen` is empty.
    ///
    /// Call this before starting the node, so that errors surface before the node joins the cluster.
    ///
    /// # Errors
    /// Returns a [`ServeError`] if the port, the admin token or the certificate is unusable.
    pub async fn from_config(config: &HttpConfig) -> Result<Option<Self>, ServeError> {
        let Some(listen) = config.listen_address() else { return Ok(None) };
        let admin = Admin::from_config(config)?;
        let security = ServerTls::from_config(config).map_err(ServeError::Tls)?;
        Ok(Some(Self { security, admin: Some(admin), ..bind(listen).await? }))
    }

    /// Like [`Node::check`], but also loads the files of the `http` section. Binds no port.
    #[must_use]
    pub fn check(config: &Config) -> ConfigReport {
        let mut report = Node::check(config);
        let http = &config.http;
        if http.listen_address().is_none() {
            return report;
        }
        if report.can_read(&[("http.admin_token_file", &http.admin_token_file)])
            && let Err(error) = Admin::from_config(http)
        {
            report.refuse("http.admin_token_file", error.to_string().replacen("http.admin_token_file ", "", 1));
        }
        if report.can_read(&[("http.tls_cert_path", &http.tls_cert_path), ("http.tls_key_path", &http.tls_key_path)]) {
            match ServerTls::from_config(http).map(|security| security.files()) {
                Ok(Some(files)) => Monitor::http(files, http).check("http", &mut report),
                Ok(None) => {}
                Err(reason) => report.refuse("http.tls_cert_path", reason),
            }
        }
        // The node can start without the CA file, and needs it only to query other nodes.
        #[cfg(feature = "https")]
        if !http.tls_ca_path.is_empty() && report.can_read(&[("http.tls_ca_path", &http.tls_ca_path)]) {
            let authorities = crate::tls::Authorities::File(http.tls_ca_path.clone().into());
            if let Err(reason) = crate::tls::Connector::new("other nodes", authorities, None) {
                report.refuse("http.tls_ca_path", reason);
            }
        }
        report
    }

    /// Returns the bound address.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Serves until `shutdown` completes. Event streams then end, and requests in progress get five seconds to finish.
    ///
    /// # Errors
    /// Returns a [`ServeError`] if the admin token cannot be loaded.
    pub async fn run(
        mut self,
        node: Node,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ServeError> {
        let admin = match self.admin.take() {
            Some(admin) => admin,
            None => Admin::from_config(&node.config().http)?,
        };
        let scheme = if self.security.is_enabled() { "https" } else { "http" };
        tracing::info!(address = %self.local, url = %format!("{scheme}://{}/", self.local), "HTTP is listening");
        if let Some(url) = advertised(&node, self.local, scheme) {
            let node = node.clone();
            // Announce the URL in the background, so that serving does not wait for gossip.
            task::spawn(async move { node.announce_api(url).await });
        }
        let monitored = self.security.files().map(|files| (node.clone(), Monitor::http(files, &node.config().http)));
        let monitor = async move {
            if let Some((node, monitor)) = monitored {
                node.monitor_certificates(monitor).await;
            }
            std::future::pending::<()>().await;
        };
        let api = Api::with_admin(node, admin);
        tokio::select! {
            biased;
            () = self.serve_connections(&api) => {}
            () = monitor => {}
            () = async { shutdown.await; api.close(); tokio::time::sleep(SHUTDOWN_GRACE).await } => {}
        }
        Ok(())
    }

    /// The non-generic part of [`Server::run`]. As an `async fn`, this would compile hyper's server in each calling
    /// crate.
    fn serve_connections(self, api: &Api) -> BoxFuture<'static, ()> {
        let answering = api.clone();
        let listener = self.local.ip();
        let over_tls = self.security.is_enabled();
        let answer = move |client, mut request: Request<Incoming>| {
            if over_tls {
                request.extensions_mut().insert(OverTls);
            }
            handle_request(answering.clone(), listener, client, request)
        };
        let crowd = api.clone();
        let crowded = move || crowd.report_connection_limit();
        let patience = ServerLimits::default();
        let closing = api.shared.streams.closing.clone();
        Box::pin(connection::serve(self.listener, self.security, patience, closing, crowded, answer))
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("local", &self.local).finish_non_exhaustive()
    }
}

/// Returns the API address to announce to other members, if any.
fn advertised(node: &Node, listener: SocketAddr, scheme: &str) -> Option<String> {
    let gossip = node.gossip_addr()?.ip();
    match node.config().http.advertise.as_str() {
        "none" => None,
        // Announce only the scheme and port. Peers combine them with this member's gossip address.
        "" if listener.ip().is_unspecified() || listener.ip() == gossip => {
            Some(format!("{}:{}", if scheme == "https" { scheme } else { "" }, listener.port()))
        }
        // A loopback listener is reachable by peers only if gossip also uses loopback.
        "" if listener.ip().is_loopback() && !gossip.is_loopback() => None,
        "" => Some(format!("{scheme}://{listener}")),
        url => Some(url.trim_end_matches('/').to_owned()),
    }
}

async fn handle_request(api: Api, listener: IpAddr, client: Peer, mut request: Request<Incoming>) -> Response {
    if client.reserved && !is_probe(request.uri().path()) {
        let busy = "all connections are in use, and only /live, /ready and /metrics are being served; try again later";
        return ApiError::unavailable(busy).with_header(CONNECTION, HeaderValue::from_static("close")).into();
    }
    request.extensions_mut().insert(Caller { peer: client.address.ip(), listener });
    api.handle(request).await
}

//! gRPC calls to etcd: server failover, authentication and error classification.
//!
//! Calls go to one server until it fails or a caller gives up on it, then to the next. A mutating call is never retried
//! automatically, because it may have been applied even though its response was lost.

use std::error::Error as _;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use annulus_core::kv::{FailedServer, StoreError, StoreName};
use futures_core::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::EtcdOptions;
use super::endpoint::{Dialer, endpoint};
use super::error::{malformed, unavailable};
use super::proto::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, WatchRequest, WatchResponse, path,
};
use crate::config::Secret;
use crate::stores::remote::abandoned::if_abandoned;
use crate::stores::remote::secret_file::SecretFile;

/// Response size limit, sized for all keys under a prefix. It also applies to watches, because etcd cannot split one
/// event into fragments.
const RESPONSE_LIMIT: usize = 32 * 1024 * 1024;
/// Maximum length of an error message, in characters.
const REASON_LIMIT: usize = 512;

/// The operation that the error of a refused login names.
pub(super) const LOG_IN: &str = "log-in";

/// An RPC's path, with the operation and key to name in error messages.
pub(super) struct Rpc<'a> {
    pub(super) operation: &'static str,
    pub(super) key: &'a str,
    pub(super) path: &'static str,
    /// Whether the call is idempotent.
    pub(super) idempotent: bool,
}

type Token = MetadataValue<Ascii>;

/// The authentication state.
#[derive(Clone, Debug)]
enum AuthState {
    /// Not logged in yet.
    Unknown,
    /// Authentication is disabled on the servers.
    NotNeeded,
    Token(Token),
}

struct Account {
    name: String,
    password: Password,
    auth_state: tokio::sync::Mutex<AuthState>,
}

/// The source of the account's password.
enum Password {
    Fixed(Secret),
    File(SecretFile),
}

impl Password {
    async fn current(&self) -> Secret {
        match self {
            Self::Fixed(password) => password.clone(),
            Self::File(file) => file.current().await,
        }
    }
}

/// One etcd server. Its channel connects lazily. The channel is replaced after a failure, because the runtime that
/// drove it may have belonged to a thread that has exited.
struct Server {
    endpoint: Endpoint,
    channel: Mutex<Option<Channel>>,
    /// The last error, if the server has not responded since.
    failure: Mutex<Option<String>>,
    /// Whether a caller gave up on this server. The next probe decides whether it has failed.
    suspect: AtomicBool,
}

impl Server {
    fn set_failure(&self, failure: Option<String>) {
        *self.failure.lock() = failure;
    }
}

/// The etcd servers and the account used on them.
pub(super) struct RpcClient {
    servers: Vec<Server>,
    pub(super) dialer: Dialer,
    current: AtomicUsize,
    account: Option<Account>,
    timeout: Duration,
}

impl std::fmt::Debug for RpcClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let uris: Vec<_> = self.servers.iter().map(|server| server.endpoint.uri().to_string()).collect();
        f.debug_struct("Calls").field("servers", &uris).field("timeout", &self.timeout).finish()
    }
}

impl RpcClient {
    pub(super) fn new(config: &EtcdOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        if config.endpoints.is_empty() {
            return Err(unavailable("no endpoints are configured"));
        }
        if config.dial_timeout.is_zero() || config.request_timeout.is_zero() {
            return Err(unavailable("the dial and request timeouts must not be zero"));
        }
        if config.username.is_empty() && (!config.password.is_empty() || config.password_file.is_some()) {
            return Err(unavailable("a password is configured without a user name"));
        }
        let servers = config.endpoints.iter().map(|address| {
            let endpoint = endpoint(address, config)?;
            Ok(Server {
                endpoint,
                channel: Mutex::default(),
                failure: Mutex::default(),
                suspect: AtomicBool::new(false),
            })
        });
        let password = match &config.password_file {
            Some(path) => Password::File(SecretFile::open("etcd's password", path, |_| Ok(())).map_err(unavailable)?),
            None => Password::Fixed(config.password.clone()),
        };
        let account = (!config.username.is_empty()).then(|| Account {
            name: config.username.clone(),
            password,
            auth_state: tokio::sync::Mutex::new(AuthState::Unknown),
        });
        Ok(Self {
            servers: servers.collect::<Result<_, StoreError>>()?,
            dialer: Dialer::new(config, socket)?,
            current: AtomicUsize::new(0),
            account,
            timeout: config.request_timeout,
        })
    }

    /// Makes a unary call.
    pub(super) async fn unary<Q, A>(&self, call: &Rpc<'_>, request: Q) -> Result<A, StoreError>
    where
        Q: Message + Clone + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let path = call.path;
        self.attempts(call, move |mut grpc, token, failed_before| {
            let mut request = with_token(Request::new(request.clone()), token);
            // Without a leader, etcd normally holds a call until the election ends. If the previous call to this server
            // failed, make it fail at once with "no leader" instead.
            if failed_before {
                require_leader(&mut request);
            }
            async move {
                let answer = grpc.unary(request, uri_path(path)?, ProstCodec::<Q, A>::default()).await?;
                Ok(answer.into_inner())
            }
        })
        .await
    }

    /// Opens a watch stream. Returns once the server has accepted the call.
    pub(super) async fn streaming<S>(
        &self,
        call: &Rpc<'_>,
        requests: impl Fn() -> S + Send,
    ) -> Result<Streaming<WatchResponse>, StoreError>
    where
        S: Stream<Item = WatchRequest> + Send + 'static,
    {
        let path = call.path;
        self.attempts(call, move |mut grpc, token, _| {
            let mut request = with_token(Request::new(requests()), token);
            // Without this header, a server that has lost its leader would stay silent forever.
            require_leader(&mut request);
            async move { Ok(grpc.streaming(request, uri_path(path)?, ProstCodec::default()).await?.into_inner()) }
        })
        .await
    }

    pub(super) async fn forget_token(&self) {
        if let Some(account) = &self.account {
            *account.auth_state.lock().await = AuthState::Unknown;
        }
    }

    /// Tries a call on the current server. An idempotent call fails over to each other server until the timeout.
    /// The last argument of `attempt` is whether the previous call to that server failed.
    async fn attempts<A, F>(
        &self,
        call: &Rpc<'_>,
        attempt: impl Fn(Grpc<Channel>, Option<Token>, bool) -> F + Send,
    ) -> Result<A, StoreError>
    where
        F: Future<Output = Result<A, Status>> + Send,
    {
        let end = Instant::now() + self.timeout;
        let mut left = if call.idempotent { self.servers.len() } else { 1 };
        let mut new_proof = false;
        loop {
            let at = self.current.load(Ordering::Relaxed);
            // Split the remaining time so that a hung server leaves some for the others.
            let share = u32::try_from(left.max(1)).map_or(self.timeout, |left| (end - Instant::now()) / left);
            let answer = tokio::time::timeout(share, async {
                let token = self.token(at).await?;
                let grpc = self.grpc(at).await.map_err(Failure::Status)?;
                let failed_before = self.server(at).failure.lock().is_some();
                attempt(grpc, token, failed_before).await.map_err(Failure::Status)
            });
            let answer = if_abandoned(answer, || {
                self.server(at).suspect.store(true, Ordering::Relaxed);
                self.fail_over(at);
            });
            let error = match answer.await {
                Ok(Ok(answer)) => {
                    self.server(at).set_failure(None);
                    return Ok(answer);
                }
                // The cluster is full, or the response is too large. No other server would do better.
                Ok(Err(Failure::Status(status)))
                    if is_out_of_space(status.message()) || is_response_too_large(status.message()) =>
                {
                    return Err(unavailable(describe(&status)));
                }
                Ok(Err(Failure::Status(status))) => {
                    if self.account.is_some() && !new_proof && is_token_error(&status) {
                        new_proof = true;
                        self.forget_token().await;
                        continue;
                    }
                    match classify(&status) {
                        ErrorClass::Refusal => return Err(refused(call, &status)),
                        ErrorClass::Failure => unavailable(describe(&status)),
                    }
                }
                Ok(Err(Failure::Login(status))) => match classify(&status) {
                    ErrorClass::Refusal => return Err(refused(&Rpc { operation: LOG_IN, ..*call }, &status)),
                    ErrorClass::Failure => unavailable(describe(&status)),
                },
                Ok(Err(Failure::BadToken)) => return Err(malformed("the auth token is not a valid header value")),
                Err(_) => StoreError::Timeout { store: StoreName::ETCD, after: self.timeout },
            };
            self.server(at).set_failure(Some(error.to_string()));
            self.fail_over(at);
            left -= 1;
            if left == 0 || Instant::now() >= end {
                return Err(error);
            }
        }
    }

    /// Returns the auth token, logging in first if necessary. Returns `None` if authentication is not used.
    async fn token(&self, at: usize) -> Result<Option<Token>, Failure> {
        let Some(account) = &self.account else { return Ok(None) };
        let mut auth_state = account.auth_state.lock().await;
        if matches!(*auth_state, AuthState::Unknown) {
            let password = account.password.current().await.expose().to_owned();
            let request = AuthenticateRequest { name: account.name.clone(), password };
            let codec = ProstCodec::<_, AuthenticateResponse>::default();
            let path = uri_path(path::AUTHENTICATE).map_err(Failure::Login)?;
            let mut grpc = self.grpc(at).await.map_err(Failure::Login)?;
            *auth_state = match grpc.unary(Request::new(request), path, codec).await {
                Ok(answer) => {
                    let mut token: Token = answer.into_inner().token.parse().map_err(|_| Failure::BadToken)?;
                    token.set_sensitive(true);
                    AuthState::Token(token)
                }
                Err(status) if status.message().contains("authentication is not enabled") => AuthState::NotNeeded,
                Err(status) => return Err(Failure::Login(status)),
            };
        }
        Ok(match &*auth_state {
            AuthState::Token(token) => Some(token.clone()),
            AuthState::Unknown | AuthState::NotNeeded => None,
        })
    }

    fn server(&self, at: usize) -> &Server {
        // `new` guarantees at least one server.
        &self.servers[at % self.servers.len()]
    }

    /// Returns a client that is ready for one call to this server. It connects when the call is made.
    async fn grpc(&self, at: usize) -> Result<Grpc<Channel>, Status> {
        let server = self.server(at);
        let channel = {
            let mut channel = server.channel.lock();
            channel.get_or_insert_with(|| self.dialer.channel(&server.endpoint)).clone()
        };
        let mut grpc = Grpc::new(channel).max_decoding_message_size(RESPONSE_LIMIT);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    /// Returns the servers that have failed. Empty if only one server is configured.
    pub(super) fn failed_servers(&self) -> Vec<FailedServer> {
        let failed = |server: &Server| {
            let reason = server.failure.lock().clone()?;
            let uri = server.endpoint.uri();
            let address = uri.authority().map_or_else(|| uri.to_string(), ToString::to_string);
            Some(FailedServer { address, reason })
        };
        if self.servers.len() < 2 { Vec::new() } else { self.servers.iter().filter_map(failed).collect() }
    }

    /// Probes each failed or suspect server by reading a key that need not exist. A rejection also proves that it is up.
    pub(super) async fn ask_failed_servers(&self) {
        if self.servers.len() < 2 {
            return;
        }
        for (at, server) in self.servers.iter().enumerate() {
            if !server.suspect.swap(false, Ordering::Relaxed) && server.failure.lock().is_none() {
                continue;
            }
            let question = async {
                let request = RangeRequest { key: b"annulus".to_vec(), keys_only: true, ..RangeRequest::default() };
                let request = with_token(Request::new(request), self.token(at).await?);
                let mut grpc = self.grpc(at).await.map_err(Failure::Status)?;
                let path = uri_path(path::RANGE).map_err(Failure::Status)?;
                let codec = ProstCodec::<RangeRequest, RangeResponse>::default();
                grpc.unary(request, path, codec).await.map_err(Failure::Status)
            };
            match tokio::time::timeout(self.timeout, question).await {
                Ok(Ok(_)) => server.set_failure(None),
                Ok(Err(Failure::Status(status) | Failure::Login(status))) => match classify(&status) {
                    ErrorClass::Refusal => server.set_failure(None),
                    ErrorClass::Failure => server.set_failure(Some(unavailable(describe(&status)).to_string())),
                },
                Ok(Err(Failure::BadToken)) => {}
                Err(_) => {
                    let error = StoreError::Timeout { store: StoreName::ETCD, after: self.timeout };
                    server.set_failure(Some(error.to_string()));
                }
            }
        }
    }

    /// Moves on to the next server after a failure, unless another call already did.
    fn fail_over(&self, at: usize) {
        if self.current.compare_exchange(at, at.wrapping_add(1), Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.dialer.rotate(&self.server(at).endpoint);
            *self.server(at).channel.lock() = None;
        }
    }
}

/// The reason why an attempt failed.
enum Failure {
    /// The call failed.
    Status(Status),
    /// The login before the call failed.
    Login(Status),
    BadToken,
}

/// The class of a gRPC error.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The server understood the request and rejected it.
    Refusal,
    /// The server is unreachable or temporarily unable to serve the request.
    Failure,
}

pub(super) fn classify(status: &Status) -> ErrorClass {
    match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => ErrorClass::Refusal,
        Code::ResourceExhausted if is_size_error(status.message()) => ErrorClass::Refusal,
        // All other errors, such as "not leader", count as a failure of this server.
        _ => ErrorClass::Failure,
    }
}

/// Returns whether the call was rejected, without effect, because of its auth token. The token has expired, belongs to
/// another cluster, predates a change of accounts, or is missing because authentication was just enabled.
pub(super) fn is_token_error(status: &Status) -> bool {
    let about = ["invalid auth token", "revision of auth store is old", "user name is empty"];
    status.code() == Code::Unauthenticated || about.iter().any(|text| status.message().contains(text))
}

/// Returns whether an error message rejects a request for its size. etcd checks `--max-request-bytes` itself, but its
/// gRPC layer rejects a request first if it exceeds that limit by more than 512 KiB.
pub(super) fn is_size_error(message: &str) -> bool {
    ["request is too large", "received message larger than max"].iter().any(|text| message.contains(text))
}

/// Returns whether an error message reports a response above [`RESPONSE_LIMIT`].
pub(super) fn is_response_too_large(message: &str) -> bool {
    message.contains("message length too large")
}

/// Returns whether an error message reports that etcd is over its space quota.
pub(super) fn is_out_of_space(message: &str) -> bool {
    message.contains("database space exceeded")
}

/// Makes a server without a leader reject the request with "no leader".
fn require_leader<T>(request: &mut Request<T>) {
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
}

fn refused(call: &Rpc<'_>, status: &Status) -> StoreError {
    StoreError::Refused {
        store: StoreName::ETCD,
        operation: call.operation,
        key: call.key.to_owned(),
        reason: describe(status),
    }
}

/// Formats a status and its causes, truncated and safe to log.
pub(super) fn describe(status: &Status) -> String {
    let mut text = if status.message().is_empty() { status.code().to_string() } else { status.message().to_owned() };
    let mut cause = status.source();
    while let Some(error) = cause {
        // Several layers of the transport repeat the message of their cause.
        let message = error.to_string();
        if !text.contains(&message) {
            let _ = write!(text, ": {message}");
        }
        cause = error.source();
    }
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(REASON_LIMIT).collect()
}

fn with_token<T>(mut request: Request<T>, token: Option<Token>) -> Request<T> {
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// Parses an RPC path into the transport's path type.
fn uri_path<P: std::str::FromStr>(path: &str) -> Result<P, Status> {
    path.parse().map_err(|_| Status::internal("invalid RPC path"))
}

//! What a node shows and takes over HTTP: JSON under `/api/v1`, metrics, readiness.
//!
//! [`Api`] is a `tower` service and knows no web framework: a [`Request`](::http::Request) goes in, a [`Response`]
//! comes out. [`server`] is the thin server around it that `annulus agent` runs; a host with a server of its own can
//! answer these routes there. What the answers look like is in [`types`], for whoever reads them.
//!
//! ```
//! use annulus::http::{Api, Method, in_process};
//! use annulus::{Config, Node, config::StoreKind};
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let mut config = Config::default();
//! config.node.id = "node-1".to_owned();
//! config.kv.store = StoreKind::InMemory;
//! let node = Node::builder(config).start().await?;
//! let response = Api::new(node.clone()).handle(in_process(Method::GET, "/api/v1/rings", "")?).await;
//! assert_eq!(response.status(), 200);
//! node.stop().await;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Layout
//!
//! | file | what |
//! |---|---|
//! | `types.rs` | what the API answers and takes |
//! | `route.rs` | the table of all routes |
//! | `api.rs` | from a request to its handler |
//! | `health.rs`, `members.rs`, `rings.rs`, `kv.rs`, `keys.rs`, `labels.rs` | handlers, one subject a file |
//! | `migration.rs`, `actors.rs`, `settings.rs`, `events.rs`, `messages.rs` | further handlers |
//! | `shared.rs` | what all requests have in common |
//! | `fleet.rs`, `other_node.rs` | asks all other nodes |
//! | `call.rs`, `response.rs`, `error.rs` | what a handler is given, and what it gives |
//! | `admin.rs`, `token.rs`, `session.rs`, `caller.rs` | who may change state, and who may ask at all |
//! | `pages/` | the same for people |
//! | `hosts.rs` | by which names the node may be asked |
//! | `stream.rs` | server-sent events |
//! | `axum.rs`, `actix.rs`, `until_ready.rs` | the same in a host's own server |
//! | `server.rs`, `connection.rs`, `places.rs`, `security.rs` | the agent's server, its connections, limits, TLS |
//! | `serve_node.rs` | a node in a host's process with that server |

#[cfg(feature = "actix-web")]
pub mod actix;
mod actors;
mod admin;
mod api;
#[cfg(feature = "axum")]
pub mod axum;
mod call;
mod caller;
mod connection;
mod error;
mod events;
mod fleet;
mod health;
mod hosts;
mod keys;
mod kv;
mod labels;
mod members;
mod messages;
mod migration;
mod other_node;
mod pages;
mod partitions;
mod places;
mod response;
mod rings;
mod route;
mod security;
mod serve_node;
pub mod server;
mod session;
mod settings;
mod shared;
mod stream;
mod token;
pub mod types;
mod until_ready;

pub use ::http::Method;

pub use self::admin::Admin;
pub use self::api::{Api, MAX_BODY};
pub use self::caller::{Caller, in_process};
pub use self::response::{Body, Response};
pub use self::route::{ROUTES, Route};
pub use self::server::{ServeError, Server, bind, serve};
pub use self::token::{AdminError, TokenError, token_of};
pub use self::until_ready::{UntilReady, Waiting};

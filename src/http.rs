//! A node's HTTP interface: status pages, the JSON API under `/api/v1`, metrics and health probes.
//!
//! Requires the feature `http`. The pages require `pages`, and TLS requires `https`.
//!
//! [`Api`] is a framework-independent `tower` service that turns a [`Request`](::http::Request) into a [`Response`].
//! [`server`] is the small server that `annulus agent` runs around it. An application can also mount the API in its own
//! server. [`types`] defines the JSON request and response bodies.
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

// Source layout:
//
// | file | content |
// |---|---|
// | `types.rs`, `types/` | request and response bodies |
// | `route.rs`, `api.rs` | the route table and request dispatch |
// | `handlers/` | the JSON API, metrics and probes, with one file per resource |
// | `pages/`, `without_pages.rs` | HTML pages, and what a build without them serves instead |
// | `auth/` | access control |
// | `server.rs`, `server/` | the agent's server |
// | `call.rs`, `response.rs`, `error.rs`, `sse.rs` | handler input and output; server-sent events |
// | `state.rs` | state shared by all requests |
// | `peer_client.rs` | queries to other nodes |
// | `axum.rs`, `actix.rs`, `until_ready.rs` | integration with an application's server |
// | `server/connection.rs`, `server/slots.rs`, `server/tls.rs` | the built-in server's limits and TLS |
// | `server/with_node.rs` | `NodeBuilder::serve` |

// Only the pages use forms, logins and some of the handlers' helpers.
#![cfg_attr(not(feature = "pages"), allow(dead_code))]

#[cfg(feature = "actix-web")]
pub mod actix;
pub(crate) mod api;
pub(crate) mod auth;
#[cfg(feature = "axum")]
pub mod axum;
mod call;
mod error;
mod handlers;
#[cfg(feature = "pages")]
mod pages;
mod peer_client;
mod response;
pub(crate) mod route;
pub mod server;
pub(crate) mod sse;
mod state;
mod store_fields;
pub mod types;
mod until_ready;

#[cfg(not(feature = "pages"))]
mod without_pages;

pub use ::http::Method;

#[cfg(not(feature = "pages"))]
use self::without_pages as pages;

pub use self::api::Api;
pub use self::auth::admin::Admin;
pub use self::auth::caller::{Caller, in_process};
pub use self::auth::token::AdminError;
pub use self::response::{Body, Response};
pub use self::server::{ServeError, Server, bind, serve};
pub use self::until_ready::{UntilReady, Waiting};

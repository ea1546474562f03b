//! The items that the `annulus` command, the tests and the benchmarks need. They can change in any release.

#[cfg(feature = "messages")]
pub use annulus_core::rows::Rule;

pub use crate::actors::diagnostics::explanation::{Explanation, Explanations, UnknownCode};
#[cfg(feature = "durable")]
pub use crate::actors::disk::opening::read_disk;
pub use crate::actors::migration::mirror::progress::MigrationProgress;
pub use crate::config::consul_key::refusal as consul_key_refusal;
pub use crate::config::reference::markdown as configuration_reference;
pub use crate::config::units::{SECRET_MASK, format_duration, parse_duration};
pub use crate::env::Env;
#[cfg(all(feature = "durable", feature = "testing"))]
pub use crate::env::device::Device;
#[cfg(feature = "http")]
pub use crate::http::{api::MAX_BODY, auth::token::token_of, route::ROUTES, route::Route, sse::KEEP_ALIVE};
pub use crate::node::inventory::{Capacity, Inventory};
#[cfg(feature = "consul")]
pub use crate::stores::consul::store::{ConsulStore, VALUE_LIMIT};
#[cfg(feature = "etcd")]
pub use crate::stores::etcd::store::{EtcdStore, REQUEST_LIMIT};
#[cfg(feature = "_tls")]
pub use crate::tls::provider::crypto_provider;

pub mod dskit {
    pub use crate::config::dskit::*;
}

#[cfg(feature = "_inspect")]
pub mod readers {
    pub use crate::readers::*;
}

pub mod runtime {
    pub use crate::config::runtime::*;
}

pub mod transport {
    pub use crate::transport::*;
}

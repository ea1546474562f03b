//! The items that the `annulus` command, the tests and the benchmarks need. They can change in any release.

#[cfg(feature = "messages")]
pub use annulus_core::rows::Rule;

pub use crate::actors::diagnostics::explanation::{Explanation, Explanations, UnknownCode};
#[cfg(feature = "durable")]
pub use crate::actors::disk::opening::read_disk;
pub use crate::actors::membership::seeds::Seeds;
pub use crate::actors::migration::mirror::progress::MigrationProgress;
pub use crate::config::consul_key::refusal as consul_key_refusal;
pub use crate::config::reference::markdown as configuration_reference;
pub use crate::config::units::{SECRET_MASK, format_duration, parse_duration};
#[cfg(feature = "_client")]
pub use crate::connector::{Connector, causes};
#[cfg(all(feature = "_client", feature = "_tls"))]
pub use crate::connector::{Tls, server_name};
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
#[cfg(feature = "_tls")]
pub use crate::tls::{Authorities, OwnCertificate};

/// The parts of the configuration's loader that also read the files of other programs.
pub mod config {
    pub use crate::config::dskit::{SECTIONS, mapping};
    pub use crate::config::load::expand_env::Variables;
    pub use crate::config::load::{check_text, read_file};
    pub use crate::config::store_names::expected;
    pub use crate::config::text::yaml::boolean_word;
    pub use crate::config::units::{format_duration, split_list};

    pub mod masking {
        pub use crate::config::masking::values;
    }

    pub mod schema {
        pub use crate::config::schema::{KEYS, Kind, LISTS, children, find};
    }

    pub mod text {
        pub use crate::config::text::hidden::locate as locate_hidden;
        pub use crate::config::text::{TopLevel, decode, only_document, parse_documents, parse_verbatim};
    }

    pub mod yaml_writer {
        pub use crate::config::yaml_writer::{Line, yaml};
    }
}

pub mod runtime {
    pub use crate::config::runtime::*;
}

pub mod transport {
    pub use crate::transport::*;
}

//! The state that all stages of a run share.

use annulus_dskit::inspect::RuntimeFile;

use super::access::Access;
use super::contacts::Contacts;
use super::http::Http;
use super::kubernetes::Cluster;
use super::options::Inspect;

/// The options, clients and contact list that all stages of a run share.
pub(super) struct Context<'a> {
    pub(super) options: &'a Inspect,
    pub(super) access: Access,
    pub(super) http: Http,
    pub(super) contacts: Contacts,
    pub(super) cluster: Option<Cluster>,
    /// The merged content of the files of `--runtime-file`.
    pub(super) runtime_copy: Result<RuntimeFile, String>,
}

//! Sends requests to the API server, and classifies their errors.

use k8s_openapi::api::coordination::v1::Lease;
use kube::core::Status;
use kube::{Api, Client, Config, Error};
use parking_lot::Mutex;

/// A client that is created on first use, and again after a failure.
///
/// A kube-rs client runs on the runtime that creates it. Creating it late puts it on the node's backend thread, where
/// the application's load cannot delay renewals.
pub(crate) struct Connection {
    pub(crate) config: Config,
    api: Mutex<Option<Api<Lease>>>,
}

impl Connection {
    pub(crate) fn new(mut config: Config) -> Self {
        // A write that is sent again after a 503 or 504 could conflict with its own first attempt.
        config.default_retry = false;
        Self { config, api: Mutex::new(None) }
    }

    pub(crate) fn api(&self) -> kube::Result<Api<Lease>> {
        let mut cached = self.api.lock();
        if let Some(api) = &*cached {
            return Ok(api.clone());
        }
        Ok(cached.insert(Api::default_namespaced(Client::try_from(self.config.clone())?)).clone())
    }

    /// Sends a request. If the token is rejected, nothing was applied, so it tries once more with the current token.
    pub(crate) async fn send<T, F>(&self, request: impl Fn(Api<Lease>) -> F) -> kube::Result<T>
    where
        F: Future<Output = kube::Result<T>>,
    {
        match self.attempt(request(self.api()?)).await {
            Err(Error::Api(status)) if status.code == UNAUTHORIZED => {}
            result => return result,
        }
        self.attempt(request(self.api()?)).await
    }

    /// Discards the client if the request fails or is cancelled. The other pooled connections may lead to the same dead
    /// server, and a timeout on each of them would outlast the lease.
    async fn attempt<T>(&self, request: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
        let discard = Discard(self);
        let result = request.await;
        let usable = |error: &Error| status(error).is_some_and(|one| one.code != UNAUTHORIZED && one.code < 500);
        if result.as_ref().err().is_none_or(usable) {
            std::mem::forget(discard);
        }
        result
    }
}

/// A clone has its own client, so it does not depend on the thread of another table.
impl Clone for Connection {
    fn clone(&self) -> Self {
        Self::new(self.config.clone())
    }
}

struct Discard<'a>(&'a Connection);

impl Drop for Discard<'_> {
    fn drop(&mut self) {
        *self.0.api.lock() = None;
    }
}

pub(crate) const UNAUTHORIZED: u16 = 401;
pub(crate) const FORBIDDEN: u16 = 403;

/// Returns the server's response, if the request got one.
pub(crate) fn status(error: &Error) -> Option<&Status> {
    if let Error::Api(status) = error { Some(&**status) } else { None }
}

/// Returns whether the Lease does not exist.
pub(crate) fn is_absent(error: &Error) -> bool {
    lease_code(error) == Some(404)
}

/// Returns whether the Lease does not have the expected version.
pub(crate) fn is_conflict(error: &Error) -> bool {
    matches!(lease_code(error), Some(404 | 409))
}

/// Returns the status code of a response about a Lease. A proxy, a namespace or a quota can cause the same codes.
fn lease_code(error: &Error) -> Option<u16> {
    let status = status(error)?;
    (status.details.as_ref()?.group == "coordination.k8s.io").then_some(status.code)
}

/// Returns whether the server applied nothing and would reject the request again.
pub(crate) fn is_refusal(status: &Status) -> bool {
    matches!(status.code, 400 | FORBIDDEN | 404 | 413 | 422)
}

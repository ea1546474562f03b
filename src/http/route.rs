//! The table of all routes: a row has the path, what it is for, and who answers each method.
//!
//! To add a route: give its answer a type in [`types`](super::types), write the handler, and add a row here and in
//! `docs/reference/http.md`; a test compares the two tables.

use std::sync::LazyLock;

use ::http::Method;
use ::http::header::{ALLOW, HeaderValue};
use futures_util::future::BoxFuture;

use super::call::{Call, decode};
use super::error::ApiError;
use super::response::{Response, json};
use super::types::{Index, Link};
use super::{actors, events, fleet, health, keys, kv, labels, members, messages, migration, pages, partitions, rings};

/// Answers one method of one route.
pub(super) type Handler = fn(Call) -> BoxFuture<'static, Result<Response, ApiError>>;

/// One row of the table of routes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Route {
    /// Its path; `{…}` stands for a name, `{…*}` for a name that may contain slashes.
    pub path: &'static str,
    /// What it is for.
    pub about: &'static str,
    handlers: &'static [(Method, Handler)],
    kind: Kind,
}

/// Who may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Whoever names the node as it wants to be named.
    Usual,
    /// Anybody.
    Probe,
    /// Anybody may send this form.
    Login,
}

macro_rules! kind {
    () => {
        Kind::Usual
    };
    (probe) => {
        Kind::Probe
    };
    (login) => {
        Kind::Login
    };
}

macro_rules! routes {
    ($($path:literal $about:literal { $($method:ident $handler:path),+ } $($kind:ident)?)+) => {
        &[$(Route {
            path: $path,
            about: $about,
            handlers: &[$((Method::$method, |call| Box::pin($handler(call)))),+],
            kind: kind!($($kind)?),
        }),+]
    };
}

/// All routes, for the index and the reference. Who asks a `probe` may name the node as he likes, and is answered when
/// nobody else is: orchestrators and scrapers ask by a pod's address or by a service's name.
pub static ROUTES: &[Route] = routes! {
    "/" "a page: everything at a glance; for programs this index" { GET index }
    "/live" "whether the process serves, and its node has not failed and does not hang" { GET health::live } probe
    "/ready" "whether every joined ring is ready to serve, and the node stays" { GET health::ready } probe
    "/api/v1/problems" "what is wrong on this node now" { GET health::problems }
    "/metrics" "metrics, as Prometheus text or OpenMetrics" { GET health::metrics } probe
    "/memberlist" "a page: the members; for programs as /api/v1/members" { GET pages::members::list }
    "/api/v1/members" "members of the gossip cluster" { GET members::list }
    "/api/v1/messages" "the latest gossiped messages, where they are kept; forget them" {
        GET messages::list, DELETE messages::forget
    }
    "/api/v1/messages/{id}" "one of them, with what was in it" { GET messages::show }
    "/api/v1/summary" "this node in short" { GET fleet::summary }
    "/api/v1/fleet" "all nodes in short, as this one reaches them" { GET fleet::fleet }
    "/api/v1/label" "the labels that this node and the members send" { GET labels::status }
    "/api/v1/label/plan" "what comes next in a change of label, and whether it is safe" { GET labels::plan }
    "/api/v1/keys" "the gossip keys, by name; install one" { GET keys::list, POST keys::install }
    "/api/v1/keys/{id}" "remove a gossip key" { DELETE keys::remove }
    "/api/v1/keys/{id}/use" "encrypt with a gossip key" { POST keys::make_primary }
    "/ring" "a page: all rings; for programs as /api/v1/rings" { GET pages::rings::list }
    "/ring/{name}" "a page: one ring, drawn; for programs as /api/v1/rings/{name}; POST forget=ID" {
        GET pages::ring::show, POST pages::ring::submit
    }
    "/api/v1/rings" "all rings" { GET rings::list }
    "/api/v1/rings/{name}" "one ring; with the tokens of its instances: ?tokens" { GET rings::show }
    "/api/v1/rings/{name}/lookup" "the owners of a key" { GET rings::lookup }
    "/api/v1/rings/{name}/shard" "the instances that a tenant's data is on" { GET rings::shard }
    "/api/v1/rings/{name}/read-only" "have this node's instance take reads only; writes, too" {
        PUT rings::take_reads_only, DELETE rings::take_writes
    }
    "/api/v1/rings/{name}/forget/{id*}" "remove an instance that will not come back" { POST rings::forget }
    "/partition-ring/{name}" "a page: one ring of partitions; for programs as /api/v1/partition-rings/{name}" {
        GET pages::partitions::show, POST pages::partitions::submit
    }
    "/api/v1/partition-rings" "all rings of partitions" { GET partitions::list }
    "/api/v1/partition-rings/{name}" "one ring of partitions" { GET partitions::show }
    "/api/v1/partition-rings/{name}/{partition}" "change the state of a partition, or lock it" { PUT partitions::change }
    "/api/v1/kv" "keys of the store" { GET kv::list }
    "/api/v1/kv/{key*}" "one key of the store" { GET kv::get, PUT kv::put, DELETE kv::delete }
    "/store" "a page: the keys of the store; for programs as /api/v1/kv" { GET pages::store::list }
    "/store/{key*}" "a page: one key; for programs as /api/v1/kv/{key}" { GET pages::store::show, POST pages::store::write }
    "/migration" "a page: where the migration stands; for programs as /api/v1/migration" {
        GET pages::migration::status, POST pages::guide::submit
    }
    "/api/v1/migration" "where the migration stands" { GET migration::status }
    "/api/v1/migration/history" "how the migration went since the node started" { GET migration::history }
    "/api/v1/migration/parity" "both stores, compared now" { GET migration::parity }
    "/api/v1/migration/preflight" "whether a flip is safe, and what stands in the way" { GET migration::preflight }
    "/api/v1/migration/restore" "take over what only the other store has" { POST migration::restore }
    "/api/v1/migration/guide" "where the guided migration stands; lead the fleet to another stage" {
        GET migration::guide, POST migration::lead
    }
    "/api/v1/migration/log" "what was decided in the guided migration" { GET migration::log }
    "/actors" "a page: the supervision tree; for programs as /api/v1/actors" {
        GET pages::actors::list, POST pages::actors::drill
    }
    "/api/v1/actors" "the supervision tree" { GET actors::list }
    "/api/v1/drills/{actor*}" "make an actor fail, for exercises" { POST actors::drill }
    "/config" "the effective configuration, secrets hidden; a page or JSON" { GET pages::settings::config }
    "/runtime_config" "the runtime configuration as last read; a page or JSON" { GET pages::settings::runtime_config }
    "/login" "a page: log in with the admin token" { GET pages::login::ask, POST pages::login::log_in } login
    "/logout" "log out" { POST pages::login::log_out }
    "/assets/{file}" "what the pages need" { GET pages::assets::show }
    "/api/v1/events" "server-sent events of what happens on this node" { GET events::list }
};

/// The overview for a browser; for everybody else the table itself.
async fn index(call: Call) -> Result<Response, ApiError> {
    if call.wants_page() {
        return pages::overview::show(call).await;
    }
    let link =
        |route: &Route| Link { methods: route.methods(), path: route.path.to_owned(), about: route.about.to_owned() };
    Ok(json(&Index {
        name: call.node().id().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state: health::state(call.node()).to_owned(),
        links: ROUTES.iter().map(link).collect(),
    }))
}

/// The table by path.
static ROUTER: LazyLock<matchit::Router<&'static Route>> = LazyLock::new(|| {
    let mut router = matchit::Router::new();
    for route in ROUTES {
        // `{name*}` is `{*name}` to the router.
        let names = route.path.split('{').map(|part| match part.split_once("*}") {
            Some((name, rest)) => format!("*{name}}}{rest}"),
            None => part.to_owned(),
        });
        let inserted = router.insert(names.collect::<Vec<_>>().join("{"), route);
        assert!(inserted.is_ok(), "{}: {inserted:?}", route.path);
    }
    router
});

/// Where a path leads.
pub(super) struct RouteMatch {
    pub(super) route: &'static Route,
    /// The names in the path, as they stand there.
    names: Vec<(String, String)>,
}

impl RouteMatch {
    /// The route of a percent-encoded path. An encoded slash belongs to a name.
    pub(super) fn at(path: &str) -> Option<Self> {
        let found = ROUTER.at(path).ok()?;
        let names = found.params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Some(Self { route: found.value, names })
    }

    /// The names in the path, decoded.
    pub(super) fn names(self) -> Result<Vec<(String, String)>, ApiError> {
        self.names.into_iter().map(|(name, value)| Ok((name, decode(&value)?))).collect()
    }
}

/// Whether orchestrators and scrapers ask this.
pub(super) fn is_probe(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_probe() && route.path == path)
}

impl Route {
    /// What it takes, for example `GET, PUT`. `HEAD` is answered wherever `GET` is.
    #[must_use]
    pub fn methods(&self) -> String {
        self.handlers.iter().map(|(method, _)| method.as_str()).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn is_probe(&self) -> bool {
        self.kind == Kind::Probe
    }

    /// Whether a form is taken from whoever has no token yet.
    pub(super) fn is_login(&self) -> bool {
        self.kind == Kind::Login
    }

    pub(super) fn handler(&self, method: &Method) -> Result<Handler, ApiError> {
        let wanted = if method == Method::HEAD { &Method::GET } else { method };
        let found = self.handlers.iter().find(|(method, _)| method == wanted);
        found.map(|(_, handler)| *handler).ok_or_else(|| {
            let methods = self.methods();
            let message = format!("this path takes {methods}, not {method}");
            let allow = HeaderValue::try_from(methods).unwrap_or(HeaderValue::from_static(""));
            ApiError::new(::http::StatusCode::METHOD_NOT_ALLOWED, message).with_header(ALLOW, allow)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The path in the table, and the names.
    fn found(path: &str) -> Option<(&'static str, Vec<String>)> {
        let found = RouteMatch::at(path)?;
        let path = found.route.path;
        Some((path, found.names().unwrap().into_iter().map(|(_, value)| value).collect()))
    }

    #[test]
    fn every_row_of_the_table_is_found_by_its_path() {
        for route in ROUTES {
            let path = route.path.replace('{', "").replace("*}", "/x").replace('}', "");
            assert_eq!(found(&path).unwrap_or_else(|| panic!("{path} leads nowhere")).0, route.path);
        }
    }

    #[test]
    fn names_are_decoded_after_the_path_is_split() {
        let all = [
            ("/api/v1/rings/a%2Fb", "/api/v1/rings/{name}", &["a/b"][..]),
            ("/api/v1/rings/a%2Flookup", "/api/v1/rings/{name}", &["a/lookup"]),
            ("/api/v1/rings/a/lookup", "/api/v1/rings/{name}/lookup", &["a"]),
            ("/api/v1/rings/r/forget/x/y", "/api/v1/rings/{name}/forget/{id*}", &["r", "x/y"]),
            ("/api/v1/kv/a/b%2F/../c", "/api/v1/kv/{key*}", &["a/b//../c"]),
            ("/api/v1/drills/heartbeat/ingester", "/api/v1/drills/{actor*}", &["heartbeat/ingester"]),
        ];
        for (path, route, names) in all {
            assert_eq!(found(path), Some((route, names.iter().map(|name| (*name).to_owned()).collect())), "{path}");
        }
    }

    #[test]
    fn other_paths_lead_nowhere() {
        for path in ["", "x", "*", "//", "/ready/", "/api", "/api/v1", "/api/v1/", "/api/v1/kv/", "/ring/", "/ring/a/b"]
        {
            assert_eq!(found(path), None, "{path}");
        }
        for path in ["/api/v1/rings//lookup", "/api/v1/rings/r/forget/", "/api/v1/rings/r/forget", "/api/v1/rings/r/x"]
        {
            assert_eq!(found(path), None, "{path}");
        }
        assert!(RouteMatch::at("/api/v1/kv/%ff").unwrap().names().is_err());
    }

    #[test]
    fn probes_are_those_that_orchestrators_and_scrapers_ask() {
        let probes: Vec<_> = ROUTES.iter().filter(|route| route.is_probe()).map(|route| route.path).collect();
        assert_eq!(probes, ["/live", "/ready", "/metrics"]);
        assert!(is_probe("/ready") && !is_probe("/config"));
    }
}

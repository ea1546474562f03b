//! The route table. Each row has a path, a description and a handler for each method.
//!
//! To add a route, define its response in [`types`](super::types), write the handler, and add a row here and in
//! `docs/reference/http.md`. A test compares the two tables.

use std::sync::LazyLock;

use ::http::Method;
use ::http::header::{ALLOW, HeaderValue};
use futures_util::future::BoxFuture;

use super::call::{Call, decode};
use super::error::ApiError;
use super::handlers::{
    actors, backup, catch_up, events, explain, fleet, health, keys, kv, labels, members, messages, migration,
    partitions, rings, rows, shards,
};
use super::pages;
use super::response::{Response, json};
use super::types::{Index, Link};

/// Handles one method of one route.
pub(super) type Handler = fn(Call) -> BoxFuture<'static, Result<Response, ApiError>>;

/// A route of the HTTP API.
#[derive(Debug)]
#[non_exhaustive]
pub struct Route {
    /// The path. `{…}` is a parameter, and `{…*}` is a parameter that may contain slashes.
    pub path: &'static str,
    /// A short description.
    pub about: &'static str,
    handlers: &'static [(Method, Handler)],
    kind: Kind,
}

/// The access rules of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Needs an allowed `Host`, and authorisation for changes.
    Standard,
    /// Skips the `Host` check.
    Probe,
    /// Accepts a form without authorisation.
    Login,
    /// Like `Standard`, but accepts a larger body, and has no deadline, like `Long`.
    Import,
    /// Like `Standard`, but the response can show values or their keys, so `http.protect_values` requires the token.
    /// Other routes must pass such content through [`Call::disclosure`].
    Values,
    /// Like `Values`, but the handler has no deadline. It fails by itself when its work stops advancing.
    Long,
}

macro_rules! kind {
    () => {
        Kind::Standard
    };
    (probe) => {
        Kind::Probe
    };
    (import) => {
        Kind::Import
    };
    (values) => {
        Kind::Values
    };
    (long) => {
        Kind::Long
    };
    (login) => {
        Kind::Login
    };
}

macro_rules! routes {
    ($($(#[$gate:meta])? $path:literal $about:literal { $($method:ident $handler:path),+ } $($kind:ident)?)+) => {
        &[$($(#[$gate])? Route {
            path: $path,
            about: $about,
            handlers: &[$((Method::$method, |call| Box::pin($handler(call)))),+],
            kind: kind!($($kind)?),
        }),+]
    };
}

/// All routes, as listed by `GET /` and the reference.
///
/// The probe routes (`/live`, `/ready` and `/metrics`) accept any `Host`, because orchestrators and scrapers use pod
/// addresses or service names. They are also served when all general connection slots are busy.
pub static ROUTES: &[Route] = routes! {
    "/" "overview page, or this route index as JSON" { GET index }
    "/live" "liveness: the node has not failed and does not hang" { GET health::live } probe
    "/ready" "readiness: every ring is read and ready, and the node is not leaving" { GET health::ready } probe
    "/api/v1/verdict" "healthy, degraded or failing, with the cause and its effect" { GET health::verdict }
    "/api/v1/problems" "this node's current problems" { GET health::problems }
    #[cfg(feature = "pages")]
    "/explain" "page of problem codes and alerts; JSON as /api/v1/explain" { GET pages::explain::list }
    #[cfg(feature = "pages")]
    "/explain/{code}" "page of one problem code or alert; JSON as /api/v1/explain/{code}" { GET pages::explain::show }
    "/api/v1/explain" "meaning and remedy of every problem code and alert" { GET explain::list }
    "/api/v1/explain/{code}" "meaning and remedy of one problem code or alert" { GET explain::show }
    "/metrics" "metrics, as Prometheus text or OpenMetrics" { GET health::metrics } probe
    #[cfg(feature = "pages")]
    "/memberlist" "members page; JSON as /api/v1/members" { GET pages::members::list }
    "/api/v1/members" "members of the gossip cluster" { GET members::list }
    "/api/v1/messages" "list or clear the gossip message history" { GET messages::list, DELETE messages::forget } values
    "/api/v1/messages/{id}" "one gossip message with its content" { GET messages::show } values
    "/api/v1/summary" "summary of this node" { GET fleet::summary }
    "/api/v1/fleet" "summaries of all nodes, collected by this node" { GET fleet::fleet }
    "/api/v1/label" "cluster labels sent by this node and the members" { GET labels::status }
    "/api/v1/label/plan" "next step of a label change, and whether it is safe" { GET labels::plan }
    "/api/v1/keys" "list gossip key IDs, or install a key" { GET keys::list, POST keys::install }
    "/api/v1/keys/{id}" "remove a gossip key" { DELETE keys::remove }
    "/api/v1/keys/{id}/use" "encrypt with a gossip key" { POST keys::make_primary }
    #[cfg(feature = "pages")]
    "/ring" "ring list page; JSON as /api/v1/rings" { GET pages::rings::list }
    #[cfg(feature = "pages")]
    "/ring/{name}" "ring page; JSON as /api/v1/rings/{name}; POST forget=ID removes an instance" {
        GET pages::ring::show, POST pages::ring::submit
    }
    "/api/v1/rings" "all rings" { GET rings::list }
    "/api/v1/rings/{name}" "one ring; ?tokens includes each instance's tokens" { GET rings::show }
    "/api/v1/rings/{name}/lookup" "the owners of a key or a hash" { GET rings::lookup }
    "/api/v1/rings/{name}/shard" "the instances in a tenant's shard" { GET rings::shard }
    "/api/v1/rings/{name}/read-only" "make this node's instance read-only (PUT) or writable (DELETE)" {
        PUT rings::make_read_only, DELETE rings::make_writable
    }
    "/api/v1/rings/{name}/forget/{id*}" "remove an instance that will not come back" { POST rings::forget }
    "/api/v1/rows" "all sets of replicated rows that this node runs" { GET rows::list }
    "/api/v1/rings/{name}/rows/{rows}" "one set of replicated rows" { GET rows::show }
    "/api/v1/rings/{name}/rows/{rows}/found" "create the first layout" { POST rows::found }
    "/api/v1/rings/{name}/rows/{rows}/accept-loss" "give up lost disks" { POST rows::accept_loss }
    #[cfg(feature = "pages")]
    "/partition-ring/{name}" "partition ring page; JSON as /api/v1/partition-rings/{name}" {
        GET pages::partitions::show, POST pages::partitions::submit
    }
    "/api/v1/partition-rings" "all partition rings" { GET partitions::list }
    "/api/v1/partition-rings/{name}" "one partition ring" { GET partitions::show }
    "/api/v1/partition-rings/{name}/{partition}" "change or lock the state of a partition" { PUT partitions::change }
    "/api/v1/partition-rings/{name}/forget/{id*}" "remove an owner that will not come back" { POST partitions::forget }
    #[cfg(all(feature = "pages", feature = "sharding"))]
    "/shards" "shards page; JSON as /api/v1/shards" { GET pages::shards::show, POST pages::shards::submit }
    "/api/v1/shards" "shard tables, with each shard's owner, epoch and moves" { GET shards::list }
    "/api/v1/shards/drain" "move this node's shards to other instances (PUT), or accept shards again (DELETE)" {
        PUT shards::drain, DELETE shards::resume
    }
    "/api/v1/shards/balancing/pause" "pause placement by load on all instances (PUT), or resume it (DELETE)" {
        PUT shards::pause_balancing, DELETE shards::resume_balancing
    }
    "/api/v1/shards/leases" "move the leases to another store (PUT), or cancel the move (DELETE)" {
        PUT shards::move_leases, DELETE shards::cancel_lease_move
    }
    "/api/v1/kv" "list or watch the store's keys" { GET kv::list } values
    "/api/v1/kv/{key*}" "read, watch, write or delete a key" { GET kv::get, PUT kv::put, DELETE kv::delete } values
    "/api/v1/catch-up" "progress of catching up on values, or stop waiting (DELETE)" {
        GET catch_up::show, DELETE catch_up::skip
    } values
    "/api/v1/export" "a backup of the application's values" { GET backup::export } values
    "/api/v1/import" "add or replace keys from a backup" { POST backup::import } import
    #[cfg(feature = "pages")]
    "/store" "key list page; JSON as /api/v1/kv" { GET pages::store::list } values
    #[cfg(feature = "pages")]
    "/store/{key*}" "key page; JSON as /api/v1/kv/{key}" {
        GET pages::store::show, POST pages::store::form::write
    } values
    #[cfg(feature = "pages")]
    "/migration" "migration page; JSON as /api/v1/migration" {
        GET pages::migration::status, POST pages::migration::order::submit
    } values
    "/api/v1/migration" "migration status" { GET migration::status } values
    "/api/v1/migration/history" "migration steps and mirror lag since the node started" {
        GET migration::history
    } values
    "/api/v1/migration/parity" "compare the two stores" { GET migration::parity } long
    "/api/v1/migration/inventory" "the amount of data to migrate, and whether it fits" { GET migration::inventory } long
    "/api/v1/migration/progress" "progress of the work on all keys" { GET migration::progress }
    "/api/v1/migration/preflight" "whether a flip is safe, and its blockers" { GET migration::preflight }
    "/api/v1/migration/retirement" "remaining uses of the old store" { GET migration::retirement } values
    "/api/v1/migration/restore" "copy missing data from the secondary store to the primary" { POST migration::restore }
    "/api/v1/migration/resolve" "keep one store's version of a key, or discard the key" { POST migration::resolve }
    "/api/v1/migration/forget" "declare that a vanished node has stopped for good" { POST migration::forget }
    "/api/v1/migration/override" "let a flip by the runtime file pass closed gates" { POST migration::override_gates }
    "/api/v1/migration/guide" "guided migration status, or move the fleet to another stage" {
        GET migration::guide, POST migration::lead
    } values
    "/api/v1/migration/log" "decision log of the guided migration" { GET migration::log } values
    #[cfg(feature = "pages")]
    "/actors" "actors page; JSON as /api/v1/actors" {
        GET pages::actors::list, POST pages::actors::drill
    }
    "/api/v1/actors" "the supervision tree" { GET actors::list }
    "/api/v1/drills/{actor*}" "inject a fault into an actor" { POST actors::drill }
    "/config" "effective configuration with secrets hidden, as a page or JSON" { GET pages::settings::config }
    "/runtime_config" "last loaded runtime configuration, as a page or JSON" { GET pages::settings::runtime_config }
    #[cfg(feature = "pages")]
    "/login" "log in with the admin token" { GET pages::login::show, POST pages::login::log_in } login
    #[cfg(feature = "pages")]
    "/logout" "log out" { POST pages::login::log_out }
    #[cfg(feature = "pages")]
    "/assets/{file}" "the pages' style sheet, script and icon" { GET pages::assets::show }
    "/api/v1/events" "this node's events, as server-sent events" { GET events::list }
};

/// Serves the overview page to browsers, and the route table as JSON to other clients.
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

/// The router built from [`ROUTES`].
static ROUTER: LazyLock<matchit::Router<&'static Route>> = LazyLock::new(|| {
    let mut router = matchit::Router::new();
    for route in ROUTES {
        // matchit writes `{name*}` as `{*name}`.
        let names = route.path.split('{').map(|part| match part.split_once("*}") {
            Some((name, rest)) => format!("*{name}}}{rest}"),
            None => part.to_owned(),
        });
        let inserted = router.insert(names.collect::<Vec<_>>().join("{"), route);
        assert!(inserted.is_ok(), "{}: {inserted:?}", route.path);
    }
    router
});

/// A matched route.
pub(super) struct RouteMatch<'a> {
    pub(super) route: &'static Route,
    /// Path parameters, still percent-encoded.
    names: matchit::Params<'static, 'a>,
}

impl<'a> RouteMatch<'a> {
    /// Matches a percent-encoded path. An encoded slash is part of a parameter, not a separator. A trailing slash is
    /// ignored, unless it ends a parameter that may contain slashes.
    pub(super) fn at(path: &'a str) -> Option<Self> {
        let found = ROUTER.at(path).or_else(|_| ROUTER.at(without_trailing_slash(path))).ok()?;
        Some(Self { route: found.value, names: found.params })
    }

    /// Returns the decoded path parameters.
    pub(super) fn names(self) -> Result<Vec<(&'static str, String)>, ApiError> {
        self.names.iter().map(|(name, value)| Ok((name, decode(value)?))).collect()
    }
}

/// Returns `true` if the path is a probe route.
pub(super) fn is_probe(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_probe() && route.path == without_trailing_slash(path))
}

fn without_trailing_slash(path: &str) -> &str {
    path.strip_suffix('/').filter(|rest| !rest.is_empty() && !rest.ends_with('/')).unwrap_or(path)
}

impl Route {
    /// Returns the route's methods, such as `GET, PUT`. `HEAD` is supported wherever `GET` is.
    #[must_use]
    pub fn methods(&self) -> String {
        self.handlers.iter().map(|(method, _)| method.as_str()).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn is_probe(&self) -> bool {
        self.kind == Kind::Probe
    }

    /// Returns `true` if the route accepts a form from unauthenticated clients.
    pub(super) fn is_login(&self) -> bool {
        self.kind == Kind::Login
    }

    pub(super) fn shows_values(&self) -> bool {
        matches!(self.kind, Kind::Values | Kind::Long)
    }

    pub(super) fn is_long(&self) -> bool {
        matches!(self.kind, Kind::Long | Kind::Import)
    }

    pub(super) fn is_import(&self) -> bool {
        self.kind == Kind::Import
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

    /// Returns the matched route's path and its parameters.
    fn found(path: &str) -> Option<(&'static str, Vec<String>)> {
        let found = RouteMatch::at(path)?;
        let path = found.route.path;
        Some((path, found.names().unwrap().into_iter().map(|(_, value)| value).collect()))
    }

    #[test]
    fn every_row_of_the_table_is_found_by_its_path() {
        for route in ROUTES {
            let path = route.path.replace('{', "").replace("*}", "/x").replace('}', "");
            assert_eq!(found(&path).unwrap_or_else(|| panic!("{path} matches no route")).0, route.path);
        }
    }

    #[test]
    fn names_are_decoded_after_the_path_is_split() {
        let all = [
            ("/api/v1/rings/a%2Fb", "/api/v1/rings/{name}", &["a/b"][..]),
            ("/api/v1/rings/a%2Flookup", "/api/v1/rings/{name}", &["a/lookup"]),
            ("/ring/", "/ring", &[]),
            ("/ring/a/", "/ring/{name}", &["a"]),
            ("/api/v1/kv/", "/api/v1/kv", &[]),
            ("/api/v1/kv/a/", "/api/v1/kv/{key*}", &["a/"]),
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
        for path in ["", "x", "*", "//", "/ready//", "/api", "/api/v1", "/api/v1/", "/ring//", "/ring/a/b"] {
            assert_eq!(found(path), None, "{path}");
        }
        for path in ["/api/v1/rings//lookup", "/api/v1/rings/r/forget/", "/api/v1/rings/r/forget", "/api/v1/rings/r/x"]
        {
            assert_eq!(found(path), None, "{path}");
        }
        assert!(RouteMatch::at("/api/v1/kv/%ff").unwrap().names().is_err());
    }

    #[test]
    fn probe_routes_are_live_ready_and_metrics() {
        let probes: Vec<_> = ROUTES.iter().filter(|route| route.is_probe()).map(|route| route.path).collect();
        assert_eq!(probes, ["/live", "/ready", "/metrics"]);
        assert!(is_probe("/ready") && is_probe("/ready/") && !is_probe("/config"));
    }
}

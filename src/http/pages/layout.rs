//! The frame of all pages: navigation, health, the banners for stale pages, login status and security headers.

use ::http::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, VARY};
use ::http::{StatusCode, request::Parts};
use maud::{DOCTYPE, Markup, html};

use super::parts::{Tone, badge, node_link};
use super::{display, login};
use crate::http::auth::session::Visitor;
use crate::http::call::{Call, relative_root, relative_target, wants_page};
use crate::http::error::ApiError;
use crate::http::handlers::health::state;
use crate::http::handlers::members::membership;
use crate::http::response::{Response, buffered};
use crate::http::types::MemberState;
use crate::node::Node;

/// Allows only same-origin resources and no inline scripts or styles, so that injected markup would be harmless.
const CSP: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The menu entries in order, as relative path and label.
const MENU: [(&str, &str); 9] = [
    ("", "Overview"),
    ("ring", "Rings"),
    ("shards", "Shards"),
    ("memberlist", "Members"),
    ("store", "Store"),
    ("migration", "Migration"),
    ("actors", "Actors"),
    ("config", "Configuration"),
    ("runtime_config", "Runtime file"),
];

/// Maximum other nodes that the banner of a stale page links to.
const MAX_OTHER_NODES: usize = 3;

/// Renders a page with this node's verdict in its header. `here` is the path of its menu entry.
pub(super) fn page(call: &Call, here: &str, title: &str, body: &Markup) -> Response {
    page_with_verdict(call, here, title, &call.node().verdict_with(call.disclosure()), body)
}

/// Like [`page`], but with the given verdict.
pub(super) fn page_with_verdict(
    call: &Call,
    here: &str,
    title: &str,
    verdict: &crate::node::Verdict,
    body: &Markup,
) -> Response {
    let node = call.node();
    let root = call.root();
    let state = state(node);
    // An application can keep serving the pages of a node that has ended.
    let has_ended = matches!(state, "stopped" | "failed");
    let (tone, health) =
        if has_ended { (Tone::Neutral, "Unknown") } else { Tone::of_verdict(verdict.health, verdict.starting) };
    let has_shards = cfg_select! {
        feature = "sharding" => !node.shard_tables().is_empty(),
        _ => false,
    };
    let menu = MENU.into_iter().filter(|(path, _)| *path != "shards" || has_shards);
    document(
        root,
        &format!("{health} · {title} · {}", display::visible(node.id())),
        &html! {
            (banners(node, has_ended.then_some(state)))
            header {
                div.bar {
                    a.brand href=(root) { "Annulus" }
                    span.node { strong { (display::name(node.id())) } " " span.quiet { (state) @if node.is_observer() { ", observer" } } }
                    a.health href=(root) {
                        (badge(tone, health))
                        span class="if-stale" { (badge(Tone::Neutral, "Unknown")) }
                    }
                }
                nav aria-label="Pages" {
                    @for (path, name) in menu {
                        @let current = (path == here).then_some("page");
                        a href={ (root) (path) } aria-current=[current] { (name) } " "
                    }
                }
            }
            main id="main" tabindex="-1" { h1 { (title) } (body) }
            footer {
                "Annulus " (env!("CARGO_PKG_VERSION")) ", as seen by " (display::name(node.id())) " at "
                (display::date(u64::try_from(node.env().now().unix_millis()).unwrap_or_default())) " "
                span id="live" {}
                " · " a href={ (root) "explain" } { "problem codes" }
                (login_status(call))
            }
        },
    )
}

/// Renders the banners for a page that is out of date. The page's script fills in and reveals the first banner. If
/// scripts are disabled, the style sheet reveals the last banner after a minute.
fn banners(node: &Node, ended: Option<&str>) -> Markup {
    let members = membership(node).members;
    let others =
        members.iter().filter(|member| member.state == MemberState::Alive && member.name != node.gossip_name());
    let others = others.filter_map(|member| Some(node_link(&member.name, member.api.as_deref()?)));
    html! {
        div.banner id="stale" role="alert" data-node=(display::visible(node.id())) hidden {
            strong id="stale-title" {}
            span id="stale-text" {} " "
            span id="other-nodes" {
                a href="" { "Reload" }
                @for (place, link) in others.take(MAX_OTHER_NODES).enumerate() {
                    @if place == 0 { " or open " } @else { ", " } (link)
                }
            }
        }
        div id="ended-place" {
            @if let Some(state) = ended {
                div.banner id="ended" role="alert" {
                    strong { "This node has " (state) } "The page shows its last state, which is out of date."
                }
            }
        }
        noscript {
            div.banner.late {
                strong { "This page is out of date" } "It does not update without JavaScript. " a href="" { "Reload" }
            }
        }
    }
}

/// Renders the visitor's permissions, with a login link or logout button.
fn login_status(call: &Call) -> Markup {
    let root = call.root();
    html! {
        @match call.visitor() {
            Visitor::Anonymous if call.disclosure().hides_values() => {
                " · " a href=(login_link(call)) { "log in to see values and make changes" }
            }
            Visitor::Anonymous => { " · " a href=(login_link(call)) { "log in to make changes" } }
            Visitor::Guest(reason) => { " · read-only: " (reason) }
            Visitor::Admin { mark: None } => {}
            Visitor::Admin { mark: Some(_) } => {
                form.inline method="post" action={ (root) "logout" } { (csrf_field(call)) button { "log out" } }
            }
        }
    }
}

/// Returns the URL of the login page that leads back to the current page.
pub(super) fn login_link(call: &Call) -> String {
    match call.parameter("next") {
        // This is the login page.
        Some(next) => login::link(call.root(), next),
        None => login::link(call.root(), &call.target()),
    }
}

/// Renders the hidden CSRF token that every state-changing form needs.
pub(super) fn csrf_field(call: &Call) -> Markup {
    html! {
        @if let Visitor::Admin { mark: Some(mark) } = call.visitor() { input type="hidden" name="mark" value=(mark); }
    }
}

/// Returns `true` if the visitor may change stored data through this node.
pub(super) fn may_change(call: &Call) -> bool {
    is_admin(call) && !call.node().is_observer()
}

/// Returns `true` if the visitor is an administrator.
pub(super) fn is_admin(call: &Call) -> bool {
    matches!(call.visitor(), Visitor::Admin { .. })
}

fn document(root: &str, title: &str, body: &Markup) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" data-root=(root) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                link rel="icon" type="image/svg+xml" href={ (root) "assets/annulus.svg" };
                link rel="stylesheet" href={ (root) "assets/annulus.css" };
                script defer src={ (root) "assets/annulus.js" } {}
            }
            body { a.skip href="#main" { "Skip to content" } (body) }
        }
    };
    let mut response = buffered("text/html; charset=utf-8", page.into_string());
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(VARY, HeaderValue::from_static("accept"));
    response
}

/// Renders an error page, or returns `None` if the client did not request HTML.
pub(in crate::http) fn failure(head: &Parts, path: &str, error: &ApiError) -> Option<Response> {
    if !wants_page(&head.headers) {
        return None;
    }
    let root = relative_root(path);
    let title = error.status.canonical_reason().unwrap_or("Error");
    let mut response = document(
        &root,
        title,
        &html! {
            header { div.bar { a.brand href=(root) { "Annulus" } } }
            main id="main" tabindex="-1" {
                h1 { (title) }
                p.alert id="failure" { (display::visible(&error.message)) }
                p {
                    @if error.status == StatusCode::UNAUTHORIZED {
                        a href=(login::link(&root, &relative_target(head, path))) { "Log in" } " · "
                    }
                    a href=(root) { "Overview" }
                }
            }
        },
    );
    *response.status_mut() = error.status;
    response.headers_mut().extend(error.header.clone());
    Some(response)
}

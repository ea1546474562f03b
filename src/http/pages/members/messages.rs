//! The gossip message history on the members page.

use annulus_core::kv::gossip::MessageWay;
use maud::{Markup, html};

use crate::http::auth::session::Visitor;
use crate::http::call::Call;
use crate::http::handlers::messages;
use crate::http::pages::display::{ago, bytes, count, name};
use crate::http::pages::layout::login_link;
use crate::http::pages::parts;
use crate::http::types::GossipedMessage;

/// Maximum messages per direction on the page. `/api/v1/messages` returns more.
const MAX_MESSAGES: usize = 50;

/// Renders the history, or nothing if it is disabled.
pub(crate) fn section(call: &Call) -> Markup {
    let Some(history) = call.node().message_history() else { return html! {} };
    if call.disclosure().hides_values() {
        let hint = match call.visitor() {
            Visitor::Anonymous => {
                html! { p { a href=(login_link(call)) { "Log in" } " to see the messages, which name keys." } }
            }
            _ => html! { p { "The messages name keys, so other hosts need an admin token to see them." } },
        };
        return parts::card("messages", "Messages", &hint);
    }
    let messages = messages::messages(history, MAX_MESSAGES);
    let now = call.node().env().now().unix_millis();
    let body = html! {
        p {
            "The latest " (MAX_MESSAGES) " messages in each direction. The "
            a href={ (call.root()) "api/v1/messages" } { "JSON API" }
            " has more. Follow a message's ID for its content."
        }
        @for (title, list) in [("Received", &messages.received), ("Sent", &messages.sent)] {
            details id={ "messages-" (title.to_lowercase()) } {
                summary { (title) ": " (count(list.len(), "message")) }
                (table(call, list, now))
            }
        }
    };
    parts::card("messages", "Messages", &body)
}

fn table(call: &Call, messages: &[GossipedMessage], now: i64) -> Markup {
    let rows = html! {
        @for message in messages {
            tr {
                th scope="row" { a href={ (call.root()) "api/v1/messages/" (message.id) } { (message.id) } }
                td { (ago((now - message.unix_ms) / 1000)) }
                td { (path_label(message.way)) }
                td { (name(&message.key)) @if message.deleted { ", deleted" } }
                td.text {
                    @for (place, entry) in message.names.iter().enumerate() { @if place > 0 { ", " } (name(entry)) }
                    @if message.entries > message.names.len() { ", " (message.entries) " in total" }
                }
                td { @if message.bytes > 0 { (bytes(message.bytes)) } }
                td { @match message.version { Some(version) => { (version) }, None => "no change" } }
            }
        }
    };
    parts::table("Messages", &["ID", "Time", "Type", "Key", "Entries", "Size", "Version"], &rows)
}

const fn path_label(way: MessageWay) -> &'static str {
    match way {
        MessageWay::Broadcast => "broadcast",
        MessageWay::Heartbeats => "heartbeats",
        MessageWay::PushPull => "push/pull",
        MessageWay::Repair => "repair",
    }
}

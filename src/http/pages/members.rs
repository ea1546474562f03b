//! The members page: gossip members, labels, rejected traffic and seeds.

pub(super) mod messages;

use annulus_core::cold::ColdSort as _;
use maud::{Markup, html};

use super::display::{count, name, rounded_millis, visible};
use super::layout;
use super::parts::{self, Tone, badge, card, message, node_link};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::handlers::members;
use crate::http::response::Response;
use crate::http::types::{MemberState, MemberStatus, MembershipStatus, NodeRole, ProbeWay};

pub(in crate::http) async fn list(call: Call) -> Result<Response, ApiError> {
    if !call.wants_page() {
        return members::list(call).await;
    }
    let status = members::membership(call.node());
    let body = html! {
        @if status.members.is_empty() {
            p.notice { "This node does not gossip: its store is not " code { "memberlist" } "." }
        } @else {
            div.split {
                (card("summary", "Cluster", &summary(&status)))
                (card("labels", "Cluster label", &html! { (labels(&call)) (refused(&call)) }))
            }
            (card("members", "All members", &table(&status, call.node().gossip_name())))
        }
        @if let Some(unseen) = &status.unseen { p.notice { strong { "Note: " } (message(unseen)) "." } }
        (seeds(&status))
        (messages::section(&call))
    };
    Ok(layout::page(&call, "memberlist", "Members", &body))
}

/// Describes the node's local health score (from SWIM's Lifeguard extension) in words.
fn health(score: u32) -> &'static str {
    match score {
        0 => "0: this node is healthy",
        1..=3 => "this node has been slow recently, so it waits longer before declaring peers dead",
        _ => {
            "this node is slow (CPU or network); check this node first, because the members that it suspects may be \
             healthy"
        }
    }
}

fn summary(status: &MembershipStatus) -> Markup {
    let number = |state| status.members.iter().filter(|member| member.state == state).count();
    html! {
        dl {
            dt { "Members" }
            dd {
                @for (place, state) in MemberState::ALL.into_iter().enumerate() {
                    @if place > 0 { ", " } (number(state)) " " (state.as_str())
                }
            }
            @if !status.zones.is_empty() {
                dt { "Zones" }
                dd {
                    @for (place, zone) in status.zones.iter().enumerate() {
                        @if place > 0 { ", " } (name(&zone.zone)) ": " (count(zone.members, "member")) ", "
                        @if zone.bridges > 0 { (count(zone.bridges, "bridge")) } @else { strong.bad { "▲ no bridge" } }
                    }
                }
            }
            dt { "Health score" }
            dd { @if status.health_score > 0 { (status.health_score) ": " } (health(status.health_score)) }
            dt { "Broadcast queue" }
            dd { (count(status.queued_broadcasts, "message")) }
        }
    }
}

/// Renders the cluster labels in use, with advice if they differ.
fn labels(call: &Call) -> Markup {
    let Some(labels) = call.node().labels() else { return html! {} };
    let shown = |label: &str| if label.is_empty() { "none".to_owned() } else { visible(label) };
    html! {
        div {
            p {
                "This node's label: " strong { (shown(&labels.label)) }
                @if !labels.accepted.is_empty() {
                    ", and accepts " (labels.accepted.iter().map(|label| shown(label)).collect::<Vec<_>>().join(", "))
                }
                @if !labels.verification { ". " strong.bad { "▲ Any label is accepted." } }
                @if labels.sent.len() > 1 {
                    ". " strong.bad { "▲ Members send different labels: " }
                    @for (place, (label, members)) in labels.sent.iter().enumerate() {
                        @if place > 0 { ", " } (shown(label)) " (" (members) ")"
                    }
                    ". Run " code { "annulus label plan --to LABEL" } " for the next step."
                }
            }
            @for notice in call.node().verdict().notices.iter().filter(|notice| notice.code == "no_cluster_label") {
                p.quiet { (message(&notice.text)) }
            }
        }
    }
}

/// Renders counts of rejected packets and of foreign labels, which may reveal a mistyped label.
fn refused(call: &Call) -> Markup {
    let members = call.node().members();
    let labels = call.node().labels();
    let foreign = labels.iter().flat_map(|labels| &labels.refused);
    html! {
        @if !members.refused.is_empty() || labels.as_ref().is_some_and(|labels| !labels.refused.is_empty()) {
            details id="refused" {
                summary { "Packets and messages rejected since startup: " (members.refused.values().sum::<u64>()) }
                ul {
                    @for (reason, number) in &members.refused { li { (reason.replace('_', " ")) ": " (number) } }
                    @for (label, number) in foreign {
                        li { "with the label " @if label.is_empty() { "“”" } @else { (name(label)) } ": " (number) }
                    }
                }
            }
        }
    }
}

fn table(status: &MembershipStatus, own: &str) -> Markup {
    let has_zones = status.members.iter().any(|member| member.zone.is_some());
    let mut columns = vec!["Member", "State", "Time in state"];
    columns.extend(has_zones.then_some("Zone"));
    columns.extend(["Label", "Probe transport", "Incarnation", "Protocol", "Metadata"]);
    let mut members: Vec<_> = status.members.iter().collect();
    members.cold_sort_by_key(|member| !matches!(member.state, MemberState::Dead | MemberState::Suspect));
    parts::table(
        "Members",
        &columns,
        &html! { @for member in members { (row(member, member.name == own, has_zones)) } },
    )
}

fn row(member: &MemberStatus, mine: bool, has_zones: bool) -> Markup {
    html! {
        tr {
            th scope="row" {
                @match &member.api {
                    Some(api) if !mine => { (node_link(&member.name, api)) },
                    _ => { (name(&member.name)) },
                }
                @if mine { span.quiet { " (this node)" } }
                @if let Some(address) = &member.address { small { " " (address) } }
            }
            td {
                @match member.state {
                    MemberState::Alive => { (badge(Tone::Good, "alive")) },
                    MemberState::Suspect => { (badge(Tone::Warn, "suspected")) },
                    MemberState::Dead => { (badge(Tone::Bad, "dead")) },
                    MemberState::Left => { (badge(Tone::Neutral, "left")) },
                }
            }
            td { (rounded_millis(member.since_ms)) }
            @if has_zones {
                td {
                    @match &member.zone { None => "–", Some(zone) => { (name(zone)) } }
                    @if member.role == Some(NodeRole::Bridge) { " (bridge)" }
                }
            }
            td {
                @match member.label.as_deref() { None => "–", Some("") => "none", Some(label) => { (name(label)) } }
            }
            td {
                @match member.reached_by {
                    None => "–",
                    Some(ProbeWay::Packets) => "packets",
                    Some(ProbeWay::Stream) => strong.bad { "▲ streams only" },
                    Some(ProbeWay::Helpers) => strong.bad { "▲ indirect probes only" },
                }
            }
            td { (member.incarnation) }
            td { @if let Some([_, _, protocol, ..]) = member.protocol { (protocol) } }
            td.text[member.meta.len() > 40] { (name(&member.meta)) }
        }
    }
}

fn seeds(status: &MembershipStatus) -> Markup {
    html! {
        @if !status.seeds.is_empty() {
            section.card {
                h2 { "Seeds" }
                ul.rows {
                    @for seed in &status.seeds {
                        li {
                            (name(&seed.seed))
                            @if let Some(address) = seed.address { " (" (address) ")" }
                            ": " (seed.outcome.replace('_', " "))
                            @if let Some(reason) = &seed.reason { ", " strong.bad { "▲ " (visible(reason)) } }
                        }
                    }
                }
            }
        }
    }
}

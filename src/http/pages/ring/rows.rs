//! The panel of a set of replicated rows.

use maud::{Markup, html};

use crate::http::pages::display::{name, visible};
use crate::http::pages::parts::{Tone, badge, message, table};
use crate::http::types::{RowsHealth, RowsStatus};

pub(super) fn card(status: &RowsStatus) -> Markup {
    let tone = match status.health {
        RowsHealth::Healthy => Tone::Good,
        RowsHealth::Unfounded | RowsHealth::Failing => Tone::Bad,
        _ => Tone::Warn,
    };
    let members = html! {
        @for member in &status.members {
            tr {
                th scope="row" { (name(&member.id)) }
                td { (name(&member.zone)) }
                td { code { (member.disk) } }
                td { (member.role()) }
                td { @if member.may_stop { "yes" } @else { "no" } }
                td.text { @if let Some(problem) = &member.problem { strong.bad { "▲ " (visible(problem)) } } }
            }
        }
    };
    html! {
        section.card {
            h2 { "Rows " (name(&status.name)) }
            p { (badge(tone, status.health.to_string())) " " (message(&status.summary)) }
            dl {
                dt { "Change" } dd.bad[status.obstacle().is_some()] { (visible(&status.describe_change())) }
                dt { "This node" } dd { (visible(&status.describe_node())) }
            }
            @if !status.members.is_empty() {
                (table("Members", &["Instance", "Zone", "Disk", "Role", "May stop", "Problem"], &members))
            }
        }
    }
}

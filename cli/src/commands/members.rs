//! `annulus members`.

use annulus::http::types::{MemberState, MembershipStatus, SeedStatus, ZoneStatus};
use annulus_core::wording::rounded_millis;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::{Format, cell, escape, optional};

pub(crate) async fn run(target: &NodeArgs, output: Format, view: &View) -> anyhow::Result<()> {
    let answer: ApiResponse<MembershipStatus> = target.client()?.get("/api/v1/members").await?;
    output.try_print(&answer, || text(&answer, view))
}

fn text(answer: &MembershipStatus, view: &View) -> anyhow::Result<String> {
    let unseen = answer.unseen.as_ref().map(|unseen| format!("\n{}\n", escape(unseen))).unwrap_or_default();
    if answer.members.is_empty() {
        return Ok(format!("no members: this node does not gossip\n{unseen}"));
    }
    let mut table = Table::new(&[
        "NAME",
        "STATE",
        "ADDRESS",
        "INCARNATION",
        "SINCE",
        "PROTOCOL",
        "REACHED BY",
        "LABEL",
        "ZONE",
        "ROLE",
        "META",
    ]);
    for member in &answer.members {
        let protocol = member.protocol.map(|versions| versions.map(|version| version.to_string()).join("."));
        table.marked(
            mark(member.state),
            [
                cell(&member.name),
                cell(member.state.as_str()),
                optional(member.address.as_ref()),
                cell(member.incarnation),
                rounded_millis(member.since_ms),
                optional(protocol),
                optional(member.reached_by.map(|way| way.as_str())),
                optional(member.label.as_ref()),
                optional(member.zone.as_ref()),
                optional(member.role.map(|role| role.as_str())),
                cell(&member.meta),
            ],
        );
    }
    let MembershipStatus { health_score: score, queued_broadcasts: queued, .. } = answer;
    let zones = zones(&answer.zones);
    let seeds = seeds(&answer.seeds);
    let table = table.arranged(view)?.into_text();
    Ok(format!("{table}\nhealth score {score} (0 is healthy), {queued} broadcasts queued\n{zones}{seeds}{unseen}"))
}

const fn mark(state: MemberState) -> Highlight {
    match state {
        MemberState::Alive | MemberState::Left => Highlight::Normal,
        MemberState::Suspect => Highlight::Warning,
        MemberState::Dead => Highlight::Bad,
    }
}

/// Returns a summary line of the zones, or an empty string if no member announces a zone.
fn zones(zones: &[ZoneStatus]) -> String {
    let of = |ZoneStatus { zone, members, bridges, .. }: &ZoneStatus| {
        let bridges = if *bridges == 0 { "NO BRIDGE".to_owned() } else { format!("bridges {bridges}") };
        format!("{} (live members {members}, {bridges})", cell(zone))
    };
    let all: Vec<String> = zones.iter().map(of).collect();
    if all.is_empty() { String::new() } else { format!("zones: {}\n", all.join(", ")) }
}

/// Returns a table of the seeds and their join results, or an empty string if there are no seeds.
fn seeds(seeds: &[SeedStatus]) -> String {
    if seeds.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["SEED", "ADDRESS", "OUTCOME", "LAST ATTEMPT", "LAST SUCCESS", "REASON"]);
    for seed in seeds {
        let ago = |millis: Option<u64>| optional(millis.map(|millis| format!("{} ago", rounded_millis(millis))));
        table.row([
            cell(&seed.seed),
            optional(seed.address),
            cell(&seed.outcome),
            ago(seed.last_attempt_ms_ago),
            ago(seed.last_success_ms_ago),
            optional(seed.reason.as_ref()),
        ]);
    }
    format!("\n{}", table.into_text())
}

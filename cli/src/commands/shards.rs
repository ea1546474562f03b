//! `annulus shards`: shows shard tables, drains or resumes a node, pauses balancing, and moves leases.

mod move_leases;

use std::time::Duration;

use annulus::http::types::{ShardDrain, ShardTables};
use annulus::internal::{format_duration, parse_duration};
use annulus::sharding::{ShardState, ShardingStatus};
use annulus_core::plural::count;
use annulus_core::sharding::LoadShares;
use annulus_core::wording::percent;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;

use self::move_leases::{MoveLeases, describe_lease_location};
use crate::client::{ApiResponse, Client, NodeArgs, encode};
use crate::output::table::{Highlight, Table, View};
use crate::output::{Format, cell, escape, optional};

const DRAIN: &str = "/api/v1/shards/drain";
const PAUSE: &str = "/api/v1/shards/balancing/pause";

/// The number of shards that the summary lists as the hottest.
const HOTTEST: usize = 3;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:\n  annulus shards\n  annulus shards --table counters --where owner=node-2")]
pub(crate) struct Shards {
    #[command(flatten)]
    selection: Selection,

    #[command(flatten)]
    view: View,

    #[command(subcommand)]
    command: Option<ShardsCommand>,
}

#[derive(Debug, Args)]
struct Selection {
    /// Select the shard table with this name. Default: all tables.
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Select the shard tables of this ring. Default: all rings.
    #[arg(long, value_name = "NAME")]
    ring: Option<String>,
}

#[derive(Debug, Subcommand)]
enum ShardsCommand {
    /// Move the shards of the node given by --node to other instances, and wait until they run there.
    ///
    /// The node keeps forwarding requests. It accepts no shards until it is resumed or restarted.
    #[command(after_help = "Example:\n  annulus shards drain --node http://10.0.0.5:8080")]
    Drain {
        #[command(flatten)]
        selection: Selection,
        /// Exit with 1 if shards are still moving after this time. The drain continues.
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_timeout)]
        timeout: Duration,
    },
    /// End a drain, so that the node given by --node gets its share of the shards again.
    #[command(after_help = "Example:\n  annulus shards resume --node http://10.0.0.5:8080")]
    Resume(Selection),
    /// Stop moving shards for load, on all instances, and keep the placement as it is.
    ///
    /// Shards still move when instances come and go.
    #[command(after_help = "Example:\n  annulus shards pause-balancing --table counters")]
    PauseBalancing(Selection),
    /// Move shards for load again after pause-balancing.
    #[command(after_help = "Example:\n  annulus shards resume-balancing --table counters")]
    ResumeBalancing(Selection),
    /// Move the leases to another store while the shards keep running.
    ///
    /// Every instance needs both stores in kv.lease_stores. The instances finish the move even if this command ends.
    #[command(after_help = "Example:\n  annulus shards move-leases --to etcd --dry-run")]
    MoveLeases(MoveLeases),
}

/// Rejects timeouts that could expire before the node has received the request.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text).map_err(|error| error.to_string())?;
    if timeout < Duration::from_secs(1) { Err("must be at least 1s".to_owned()) } else { Ok(timeout) }
}

impl Shards {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        match self.command {
            None => {
                let path = self.selection.path("/api/v1/shards");
                let list = async |target: &NodeArgs, output: Format, view: &View| {
                    let response: ApiResponse<ShardTables> = target.client()?.get(&path).await?;
                    output.try_print(&response, || describe_all(&response, view))
                };
                self.view.show(target, output, list).await
            }
            Some(ShardsCommand::Drain { selection, timeout }) => {
                let client = target.client()?;
                let path = selection.path(DRAIN);
                let response =
                    tokio::time::timeout(timeout, drain(&client, &path)).await.ok().with_context(|| {
                        let timeout = format_duration(timeout);
                        format!("the drain has not finished after {timeout}; follow it with `annulus shards --watch`")
                    })??;
                output.print(&response, || report(&response.status, "is drained"))
            }
            Some(ShardsCommand::PauseBalancing(selection)) => selection.change_pause(Method::PUT, target, output).await,
            Some(ShardsCommand::ResumeBalancing(selection)) => {
                selection.change_pause(Method::DELETE, target, output).await
            }
            Some(ShardsCommand::MoveLeases(command)) => command.run(&target.client()?, output).await,
            Some(ShardsCommand::Resume(selection)) => {
                let response: ApiResponse<ShardTables> =
                    target.client()?.request(Method::DELETE, &selection.path(DRAIN), None).await?;
                output.print(&response, || report(&response, "accepts shards"))
            }
        }
    }
}

impl Selection {
    async fn change_pause(&self, method: Method, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let response: ApiResponse<ShardTables> = target.client()?.request(method, &self.path(PAUSE), None).await?;
        let line = |table: &ShardingStatus| Some(format!("{}: {}", title(table), describe_balancing(table)?));
        output.print(&response, || response.tables.iter().filter_map(line).collect::<Vec<_>>().join("\n"))
    }

    fn path(&self, route: &str) -> String {
        let given = [("table", &self.table), ("ring", &self.ring)].into_iter();
        let query: Vec<_> = given.filter_map(|(key, name)| Some(format!("{key}={}", encode(name.as_ref()?)))).collect();
        if query.is_empty() { route.to_owned() } else { format!("{route}?{}", query.join("&")) }
    }
}

/// Repeats the request until the drain has finished. The node delays each response while shards are moving.
async fn drain(client: &Client, path: &str) -> anyhow::Result<ApiResponse<ShardDrain>> {
    loop {
        let response: ApiResponse<ShardDrain> = client.request(Method::PUT, path, None).await?;
        if response.finished {
            return Ok(response);
        }
    }
}

fn report(status: &ShardTables, outcome: &str) -> String {
    let line = |table: &ShardingStatus| format!("{}: {} {outcome}", title(table), cell(&status.node));
    status.tables.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn title(table: &ShardingStatus) -> String {
    format!("shard table {} on ring {}", cell(&table.name), cell(&table.ring))
}

fn describe_balancing(table: &ShardingStatus) -> Option<String> {
    Some(format!("balancing is {}", escape(&table.balancing.as_ref()?.to_string())))
}

fn describe_all(status: &ShardTables, view: &View) -> anyhow::Result<String> {
    if status.tables.is_empty() {
        return Ok(format!("node {} has no shard tables", cell(&status.node)));
    }
    let texts = status.tables.iter().map(|table| {
        let shards = shards(table).arranged(view)?.into_text();
        Ok(format!("{}\n\n{shards}\n{}\n{}", title(table), instances(table).into_text(), summary(&status.node, table)))
    });
    Ok(texts.collect::<anyhow::Result<Vec<_>>>()?.join("\n"))
}

fn shards(status: &ShardingStatus) -> Table {
    let mut table = Table::new(&["SHARD", "OWNER", "STATE", "NEXT", "EPOCH", "MOVES", "REQ/MIN", "LOAD", "PLACED"]);
    for shard in &status.shards {
        let mark = match shard.state() {
            ShardState::Running => Highlight::Normal,
            ShardState::Unowned => Highlight::Bad,
            _ => Highlight::Warning,
        };
        table.marked(
            mark,
            [
                cell(shard.shard),
                optional(shard.owner.as_ref()),
                cell(shard.state().as_str()),
                optional(shard.target.as_ref().filter(|_| shard.target != shard.owner)),
                optional(status.leases.then_some(shard.epoch)),
                cell(shard.moves),
                optional(shard.requests_per_minute),
                optional(shard.load),
                cell(if shard.moved_for_load { "load" } else { "count" }),
            ],
        );
    }
    table
}

fn instances(status: &ShardingStatus) -> Table {
    let mut table = Table::new(&["INSTANCE", "STATE", "ADDRESS", "WEIGHT", "SHARDS", "LOAD"]);
    let shares = LoadShares::of(status);
    for one in &status.instances {
        let (mark, state) = match (one.live, one.weight) {
            (false, _) => (Highlight::Bad, "not live"),
            (true, 0) => (Highlight::Warning, "accepts no shards"),
            (true, _) => (Highlight::Normal, "live"),
        };
        let load = optional(shares.map(|shares| percent(shares.share(one))));
        table.marked(mark, [cell(&one.id), cell(state), cell(&one.addr), cell(one.weight), cell(one.shards), load]);
    }
    table
}

fn summary(node: &str, table: &ShardingStatus) -> String {
    let states = [ShardState::Running, ShardState::Moving, ShardState::Unowned];
    let states = states.map(|state| format!("{} {}", table.count(state), state.as_str())).join(", ");
    let leases = if table.leases { "with" } else { "without" };
    let mut text = format!("{} {leases} leases: {states}\n", count(table.shards.len(), "shard"));
    let hottest: Vec<_> = table
        .hottest(HOTTEST)
        .iter()
        .map(|shard| {
            format!(
                "{} on {} ({}/min)",
                shard.shard,
                optional(shard.owner.as_ref()),
                optional(shard.requests_per_minute)
            )
        })
        .collect();
    if !hottest.is_empty() {
        text += &format!("hottest shards: {}\n", hottest.join(", "));
    }
    if let Some(shares) = LoadShares::of(table) {
        text += &format!("the busiest instance has {:.2} times its share of the load\n", shares.imbalance());
    }
    text.extend(describe_balancing(table).map(|line| line + "\n"));
    text.extend(describe_lease_location(table).map(|line| line + "\n"));
    if table.draining {
        text += &format!("{} accepts no shards, because it was drained or is read-only\n", cell(node));
    }
    if table.waiting > 0 {
        text += &format!("{} waiting on {}\n", count(table.waiting, "request"), cell(node));
    }
    if let Some(problem) = &table.problem {
        text += &format!("problem: {}\n", escape(problem));
    }
    text
}

//! `annulus partitions`: shows and changes partition rings.

use annulus::http::types::{ChangePartition, Forgotten, PartitionRingStatus, PartitionRings, PartitionState};
use annulus::ring::partition::OwnerHealth;
use annulus_core::wording::percent;
use clap::{Args, Subcommand};
use reqwest::Method;

use crate::client::{ApiResponse, Client, NodeArgs, segment};
use crate::output::table::{Highlight, Table};
use crate::output::{Format, cell, escape};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Example:\n  annulus partitions ingest")]
pub(crate) struct Partitions {
    /// The partition ring to show. Default: all partition rings.
    name: Option<String>,

    #[command(subcommand)]
    command: Option<PartitionsCommand>,
}

#[derive(Debug, Subcommand)]
enum PartitionsCommand {
    /// Set a partition to ACTIVE (read and written) or INACTIVE (only read).
    #[command(after_help = "Example:\n  annulus partitions state ingest 3 INACTIVE")]
    State {
        /// The partition ring's name.
        name: String,
        /// The partition's number.
        partition: u32,
        /// ACTIVE or INACTIVE.
        #[arg(ignore_case = true)]
        state: PartitionState,
    },
    /// Lock a partition's state against changes.
    #[command(after_help = "Example:\n  annulus partitions lock ingest 3")]
    Lock {
        /// The partition ring's name.
        name: String,
        /// The partition's number.
        partition: u32,
        /// Unlock the state instead.
        #[arg(long)]
        off: bool,
    },
    /// Remove an owner that will not come back. An owner that is still running registers itself again.
    #[command(after_help = "Example:\n  annulus partitions forget ingest ingester-3")]
    Forget {
        /// The partition ring's name.
        name: String,
        /// The owner's id. An instance id removes that instance from all of its partitions.
        id: String,
    },
}

impl Partitions {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let client = target.client()?;
        let ring = match (self.command, self.name) {
            (None, None) => {
                let answer: ApiResponse<PartitionRings> = client.get("/api/v1/partition-rings").await?;
                return output.print(&answer, || all(&answer.partition_rings));
            }
            (None, Some(name)) => client.get(&path(&name)?).await?,
            (Some(PartitionsCommand::State { name, partition, state }), _) => {
                let change = ChangePartition { state: Some(state), ..ChangePartition::default() };
                put(&client, &name, partition, &change).await?
            }
            (Some(PartitionsCommand::Lock { name, partition, off }), _) => {
                let change = ChangePartition { state_change_locked: Some(!off), ..ChangePartition::default() };
                put(&client, &name, partition, &change).await?
            }
            (Some(PartitionsCommand::Forget { name, id }), _) => return forget(&client, output, &name, &id).await,
        };
        output.print(&ring, || partitions(&ring))
    }
}

fn path(name: &str) -> anyhow::Result<String> {
    Ok(format!("/api/v1/partition-rings/{}", segment(name)?))
}

async fn put(
    client: &Client,
    name: &str,
    partition: u32,
    change: &ChangePartition,
) -> anyhow::Result<ApiResponse<PartitionRingStatus>> {
    client.request(Method::PUT, &format!("{}/{partition}", path(name)?), Some(serde_json::to_string(change)?)).await
}

async fn forget(client: &Client, output: Format, name: &str, id: &str) -> anyhow::Result<()> {
    let path = format!("{}/forget/{}", path(name)?, segment(id)?);
    let answer: ApiResponse<Forgotten> = client.request(Method::POST, &path, None).await?;
    anyhow::ensure!(answer.forgotten, "there is no owner {} in partition ring {}", escape(id), escape(name));
    output.print(&answer, || format!("forgot {} in partition ring {}", escape(id), escape(name)))
}

fn all(rings: &[PartitionRingStatus]) -> String {
    if rings.is_empty() {
        return "no partition rings are configured on this node".to_owned();
    }
    let texts = rings.iter().map(|ring| format!("partition ring {}\n\n{}", cell(&ring.name), partitions(ring)));
    texts.collect::<Vec<_>>().join("\n")
}

fn partitions(ring: &PartitionRingStatus) -> String {
    let mut table = Table::new(&["PARTITION", "STATE", "LOCKED", "OWNERS", "OWNERSHIP", "OWNER-HEALTH"]);
    for one in &ring.partitions {
        let health = |id: &String| ring.owner_health.get(id).copied().unwrap_or(OwnerHealth::Unknown);
        let health: Vec<OwnerHealth> = one.owners.iter().map(health).collect();
        let mark = match health.iter().filter(|health| health.is_down()).count() {
            down if down == health.len() && one.state == PartitionState::Active => Highlight::Bad,
            0 => Highlight::Normal,
            _ => Highlight::Warning,
        };
        table.marked(
            mark,
            [
                one.partition.to_string(),
                cell(one.state),
                if one.state_change_locked { "yes" } else { "no" }.to_owned(),
                if one.owners.is_empty() { "NONE".to_owned() } else { cell(one.owners.join(", ")) },
                percent(one.ownership),
                cell(health.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
            ],
        );
    }
    let lost = ring.owners_of_missing.iter();
    let lost: String = lost
        .map(|(id, partition)| format!("{} owns partition {partition}, which does not exist\n", cell(id)))
        .collect();
    format!("{}\n{}\n{lost}", table.into_text(), annulus_core::plural::count(ring.partitions.len(), "partition"))
}

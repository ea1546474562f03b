//! The description of the cluster that `annulus dev` prints once all nodes are ready.

use std::net::SocketAddr;

use annulus::kv::StoreName;
use serde::Serialize;

use super::cluster::Cluster;
use super::old_store::OldStore;
use super::settings::RING;
use crate::output::cell;
use crate::output::table::Table;

#[derive(Serialize)]
pub(super) struct Overview {
    nodes: Vec<NodeOverview>,
    ring: &'static str,
    /// The value for `ANNULUS_DEV`.
    control: SocketAddr,
    directory: String,
    /// The store that the migration starts from, if there is a migration.
    old_store: Option<StoreName>,
    /// The key prefix on the Consul or etcd server, if there is a server.
    prefix: Option<String>,
}

#[derive(Serialize)]
struct NodeOverview {
    id: String,
    zone: String,
    url: String,
    gossip: SocketAddr,
}

impl Overview {
    pub(super) fn new(cluster: &Cluster, control: SocketAddr) -> Self {
        let nodes = cluster.identities().map(|node| NodeOverview {
            id: node.id.clone(),
            zone: node.zone.clone(),
            url: format!("http://{}", node.http),
            gossip: node.gossip,
        });
        Self {
            nodes: nodes.collect(),
            ring: RING,
            control,
            directory: cluster.directory().display().to_string(),
            old_store: cluster.old_store().map(OldStore::name),
            prefix: match cluster.old_store() {
                Some(OldStore::Server(server)) => Some(server.prefix.clone()),
                _ => None,
            },
        }
    }

    pub(super) fn text(&self) -> String {
        let (Some(first), Some(last)) = (self.nodes.first(), self.nodes.last()) else { return String::new() };
        let mut table = Table::new(&["NODE", "ZONE", "WEB PAGE AND API", "GOSSIP"]);
        for node in &self.nodes {
            table.row([cell(&node.id), cell(&node.zone), cell(&node.url), cell(node.gossip)]);
        }
        let store = match (self.old_store, &self.prefix) {
            (None, _) => "gossip (`memberlist`)".to_owned(),
            (Some(kind), None) => format!("`{kind}`, ready to migrate to gossip (`memberlist`)"),
            (Some(kind), Some(prefix)) => format!("`{kind}` under {prefix}, ready to migrate to gossip (`memberlist`)"),
        };
        format!(
            "The cluster is ready. Its ring `{RING}` is stored in {store}.\n\n\
             {table}\n\
             Open {url}/ in a browser, or paste this into a second terminal:\n\n  \
             export ANNULUS_NODE={url} ANNULUS_DEV={control}\n\n\
             Then try:\n\n\
             {commands}\n\
             Press Ctrl-C to stop the cluster and remove its data.",
            table = table.into_text(),
            url = first.url,
            control = self.control,
            commands = self.commands(&last.id),
        )
    }

    /// Returns the suggested commands, one on each line.
    fn commands(&self, victim: &str) -> String {
        let mut commands = vec![
            ("ring".to_owned(), "list the ring's instances"),
            (format!("ring lookup {RING} user-42"), "find the owners of a key"),
            (format!("dev kill {victim}"), "crash a node; it turns unhealthy within seconds"),
            (format!("dev restart {victim}"), "bring it back with the same tokens"),
        ];
        if self.old_store.is_some() {
            let steps = [
                ("plan", "show the steps of the migration"),
                ("mirror", "write to both stores"),
                ("flip", "read from gossip"),
                ("rollback", "optional: read from the old store again, until the next flip"),
                ("seal", "after a flip: stop writing to the old store"),
                ("finish", "mark the migration as complete"),
            ];
            commands.extend(steps.map(|(step, purpose)| (format!("migrate {step}"), purpose)));
        }
        let lines: Vec<_> =
            commands.iter().map(|(command, purpose)| format!("  annulus {command:<30}# {purpose}\n")).collect();
        lines.concat()
    }
}

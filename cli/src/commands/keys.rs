//! `annulus keys`: rotates gossip encryption keys on running nodes.
//!
//! A rotation has three rounds: `install`, `use` and `remove`, each on every node. Starting a round before the previous
//! one is complete cuts nodes off. So each command checks all nodes before it changes any, and fails if a cluster
//! member is missing from `--node`.

use std::collections::BTreeSet;

use annulus::http::types::{self, InstallKey, KeyStatus};
use annulus::wire::Key;
use annulus_core::cold::ColdSort as _;
use anyhow::{Context, bail};
use clap::Subcommand;
use reqwest::Method;
use serde::Serialize;

use crate::client::discovery::{self, Selection};
use crate::client::{ApiResponse, Client, FleetArgs, NodeArgs, segment};
use crate::output::table::Table;
use crate::output::{Format, cell, escape};

#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// List the ids of each node's keys. The keys themselves are never shown.
    #[command(after_help = "Example:\n  annulus keys list --all")]
    List,
    /// Add a key that nodes accept for decryption. Step 1 of a key rotation.
    ///
    /// The key is read from standard input or a file, because other users can see command-line arguments.
    #[command(after_help = "Example:\n  annulus keys install --key-file gossip.key --node node-1:8080,node-2:8080")]
    Install {
        /// File containing the key in base64. Default: standard input.
        #[arg(long, value_name = "FILE")]
        key_file: Option<std::path::PathBuf>,
        #[command(flatten)]
        scope: FleetArgs,
    },
    /// Encrypt with an installed key. Step 2 of a key rotation. Fails if any node lacks the key.
    #[command(after_help = "Example:\n  annulus keys use \"$NEW_KEY_ID\" --node node-1:8080,node-2:8080")]
    Use {
        /// The key's id, as shown by `annulus keys list`.
        id: String,
        #[command(flatten)]
        scope: FleetArgs,
    },
    /// Remove a key. Step 3 of a key rotation. Fails if any node still encrypts with the key.
    #[command(after_help = "Example:\n  annulus keys remove \"$OLD_KEY_ID\" --node node-1:8080,node-2:8080")]
    Remove {
        /// The key's id, as shown by `annulus keys list`.
        id: String,
        #[command(flatten)]
        scope: FleetArgs,
    },
}

/// A node and the keys it reported.
struct Node {
    client: Client,
    response: ApiResponse<types::Keys>,
}

impl Node {
    fn key(&self, id: &str) -> Option<&KeyStatus> {
        self.response.keys.iter().find(|key| key.id == id)
    }
}

/// The JSON output: every node's keys, without its member list.
#[derive(Serialize)]
struct KeysOutput<'a> {
    nodes: Vec<NodeKeys<'a>>,
}

#[derive(Serialize)]
struct NodeKeys<'a> {
    node: &'a str,
    url: &'a str,
    keys: &'a [KeyStatus],
    verify_incoming: bool,
    verify_outgoing: bool,
}

impl KeysCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let mut nodes = Vec::new();
        let Selection { clients, unreached } = match self {
            Self::List => target.select().await?,
            _ => Selection { clients: target.write_clients()?, unreached: Vec::new() },
        };
        for client in clients {
            let response = client.get("/api/v1/keys").await?;
            nodes.push(Node { client, response });
        }
        match &self {
            Self::List => {}
            Self::Install { key_file, scope } => {
                require_all_members(&nodes, scope)?;
                let text = crate::input::text(key_file.as_deref(), annulus_core::text::MAX_SECRET_BYTES)?;
                Key::from_base64(&text).context("invalid key")?;
                let body = serde_json::to_string(&InstallKey { key: text.trim().to_owned() })?;
                change(&mut nodes, Method::POST, "/api/v1/keys", Some(&body)).await?;
            }
            Self::Use { id, scope } => {
                require_all_members(&nodes, scope)?;
                fail_if_any(&nodes, |node| node.key(id).is_none(), "does not have this key; install it there first")?;
                change(&mut nodes, Method::POST, &format!("/api/v1/keys/{}/use", segment(id)?), None).await?;
            }
            Self::Remove { id, scope } => {
                require_all_members(&nodes, scope)?;
                let primary = |node: &Node| node.key(id).is_some_and(|key| key.primary);
                fail_if_any(&nodes, primary, "encrypts with this key; run `annulus keys use` with another key first")?;
                // Skip nodes that no longer have the key.
                let mut with_key: Vec<Node> = Vec::new();
                for node in nodes.extract_if(.., |node| node.key(id).is_some()) {
                    with_key.push(node);
                }
                if with_key.is_empty() {
                    bail!("no node has the key {}", escape(id));
                }
                change(&mut with_key, Method::DELETE, &format!("/api/v1/keys/{}", segment(id)?), None).await?;
                nodes.extend(with_key);
            }
        }
        nodes.cold_sort_by(|a, b| a.response.node.cmp(&b.response.node));
        let shown = nodes.iter().map(|Node { client, response }| NodeKeys {
            node: &response.node,
            url: client.url(),
            keys: &response.keys,
            verify_incoming: response.verify_incoming,
            verify_outgoing: response.verify_outgoing,
        });
        output.print(&KeysOutput { nodes: shown.collect() }, || text(&nodes))?;
        discovery::require_none(&unreached)
    }
}

/// Fails if a cluster member is missing from `--node`, unless `--partial` is set.
fn require_all_members(nodes: &[Node], scope: &FleetArgs) -> anyhow::Result<()> {
    let named: BTreeSet<&String> = nodes.iter().map(|node| &node.response.node).collect();
    let members = nodes.iter().flat_map(|node| &node.response.members);
    let missing: BTreeSet<String> = members.filter(|name| !named.contains(name)).map(|name| escape(name)).collect();
    if !missing.is_empty() && !scope.partial {
        let missing: Vec<String> = missing.into_iter().collect();
        bail!(
            "nothing was changed: {} also in the cluster; name every node with --node, or use --partial if you update \
             the others separately",
            match missing.as_slice() {
                [one] => format!("{one} is"),
                many => format!("{} are", many.join(", ")),
            }
        );
    }
    Ok(())
}

fn fail_if_any(nodes: &[Node], refuse: impl Fn(&Node) -> bool, reason: &str) -> anyhow::Result<()> {
    match nodes.iter().find(|node| refuse(node)) {
        Some(node) => bail!("nothing was changed: {} {reason}", escape(&node.response.node)),
        None => Ok(()),
    }
}

/// Sends the change to one node at a time and stops at the first error. The command is safe to repeat.
async fn change(nodes: &mut [Node], method: Method, path: &str, body: Option<&str>) -> anyhow::Result<()> {
    let all = nodes.len();
    for (done, node) in nodes.iter_mut().enumerate() {
        let response = node.client.request(method.clone(), path, body.map(str::to_owned)).await;
        node.response = response.with_context(|| {
            format!(
                "{} was not changed ({done} of {all} nodes were changed); run the command again",
                escape(&node.response.node)
            )
        })?;
    }
    Ok(())
}

fn text(nodes: &[Node]) -> String {
    let mut table = Table::new(&["NODE", "KEY", "BITS", "ENCRYPTS", "CONFIGURED"]);
    for Node { response, .. } in nodes {
        if response.keys.is_empty() {
            table.row([cell(&response.node), "none: not encrypted".to_owned()]);
        }
        for key in &response.keys {
            let yes = |is: bool| if is { "yes" } else { "no" }.to_owned();
            let encrypts = key.primary && response.verify_outgoing;
            table.row([cell(&response.node), cell(&key.id), cell(key.bits), yes(encrypts), yes(key.configured)]);
        }
    }
    let mut text = table.into_text();
    for Node { response, .. } in nodes {
        if !response.keys.is_empty() && !response.verify_incoming {
            let node = escape(&response.node);
            text +=
                &format!("{node} accepts gossip that is not encrypted: see `annulus explain encryption_unfinished`\n");
        }
    }
    text
}

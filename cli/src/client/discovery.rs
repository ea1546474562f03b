//! Finds the nodes that `--all` selects, and accounts for each member that cannot be queried.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use annulus::http::types::{Keys, MemberState, MembershipStatus};
use anyhow::ensure;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use super::{Client, NodeArgs};
use crate::output::escape;

/// Maximum number of members that are contacted at once.
const MAX_CONCURRENT: usize = 16;

const NO_API: &str = "it announces no API; set its http.listen or http.advertise, or use --node instead of --all";

/// The nodes that a command selects.
pub(crate) struct Selection {
    pub(crate) clients: Vec<Client>,
    /// The members that `--all` selects, but that have no client.
    pub(crate) unreached: Vec<Unreached>,
}

/// A live member that cannot be queried.
#[derive(Serialize)]
pub(crate) struct Unreached {
    pub(crate) name: String,
    /// The URL that the member announces. Members of other programs announce none.
    pub(crate) url: Option<String>,
    pub(crate) reason: String,
}

impl Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was not queried: {}", escape(&self.name), self.reason)
    }
}

/// Fails with a line for each member, unless the list is empty.
pub(crate) fn require_none(unreached: &[Unreached]) -> anyhow::Result<()> {
    let lines: String = unreached.iter().map(|member| format!("\n  {member}")).collect();
    ensure!(unreached.is_empty(), "the result is incomplete:{lines}");
    Ok(())
}

impl NodeArgs {
    /// Selects the nodes for a read-only command: those in `--node` and, with `--all`, their live members.
    pub(crate) async fn select(&self) -> anyhow::Result<Selection> {
        self.discover(true).await
    }

    /// Like [`Self::select`], but `--all` adds no observers.
    pub(crate) async fn select_participants(&self) -> anyhow::Result<Selection> {
        self.discover(false).await
    }

    async fn discover(&self, with_observers: bool) -> anyhow::Result<Selection> {
        let mut selection = Selection { clients: self.named_clients()?, unreached: Vec::new() };
        if !self.all {
            return Ok(selection);
        }

        let mut named = BTreeSet::new();
        let mut urls = BTreeMap::<String, Option<String>>::new();
        for client in &selection.clients {
            named.insert(member_name(client).await?);
            let view = client.get::<MembershipStatus>("/api/v1/members").await?;
            for member in &view.members {
                let is_live = matches!(member.state, MemberState::Alive | MemberState::Suspect);
                if is_live && (with_observers || !view.observers.contains(&member.name)) {
                    let url = urls.entry(member.name.clone()).or_default();
                    *url = member.api.clone().or(url.take());
                }
            }
        }

        urls.retain(|name, _| !named.contains(name));
        let mut results = stream::iter(urls).map(|(name, url)| self.reach(name, url)).buffered(MAX_CONCURRENT);
        while let Some(result) = results.next().await {
            match result {
                Ok(client) => selection.clients.push(client),
                Err(member) => selection.unreached.push(member),
            }
        }
        Ok(selection)
    }

    async fn reach(&self, name: String, url: Option<String>) -> Result<Client, Unreached> {
        let Some(announced) = &url else { return Err(Unreached { name, url, reason: NO_API.to_owned() }) };
        let client = self.client_of_member(&name, announced).await;
        let url = Some(annulus_core::escape::hide_password(announced).into_owned());
        client.map_err(|error| Unreached { name, url, reason: format!("{error:#}") })
    }

    /// Returns a client for `url`, provided that the member `name` responds there.
    async fn client_of_member(&self, name: &str, url: &str) -> anyhow::Result<Client> {
        // Any gossip member can announce any URL, so the admin token is never sent to one.
        let client = Client { token: None, ..self.client_for(url)? };
        let responder = member_name(&client).await?;
        ensure!(
            responder == name,
            "{} responds at its URL {}; unless that node has just replaced it, check its memberlist.advertise_addr and \
             http.advertise",
            escape(&responder),
            escape(client.url())
        );
        Ok(client)
    }
}

/// Returns a node's member name. It can differ from the ID, which the other routes return.
async fn member_name(client: &Client) -> anyhow::Result<String> {
    Ok(client.get::<Keys>("/api/v1/keys").await?.node.clone())
}

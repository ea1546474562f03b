//! Sorts the queried URLs into the fleet's processes, outsiders and failures.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use annulus_dskit::inspect::LeadSource;

use super::contacts::Contacts;
use super::context::Context;
use super::leads::{self, Leads};
use super::process::{Discovered, Found, Process};

/// The result at each URL that a run has tried.
#[derive(Default)]
pub(super) struct FoundProcesses {
    /// The named processes, and the members of their rings and of their gossip cluster.
    pub(super) fleet: Vec<Process>,
    /// The processes to which only a seed leads. They may belong to another cluster, so their settings select no ring,
    /// store, label or further lead.
    pub(super) outsiders: Vec<Process>,
    /// The URLs of the fleet that cannot be used, with the reason.
    pub(super) failures: BTreeMap<String, String>,
    /// The URLs of seeds and old ring entries that gave no process, with the reason.
    pub(super) unqueried: BTreeMap<String, String>,
    /// The URLs that are known to belong to the fleet, whatever their result.
    settled: BTreeSet<String>,
}

impl FoundProcesses {
    /// Adds processes to the fleet. A process that responds at two URLs counts once, but each pod counts.
    pub(super) fn add(&mut self, contacts: &Contacts, found: Vec<Found>) {
        let mut urls: HashMap<u64, String> =
            self.fleet.iter().map(|process| (process.digest, process.target.url.clone())).collect();
        for (target, result) in found {
            self.settled.insert(target.url.clone());
            let reason = match result {
                Err(reason) => reason,
                Ok(Discovered::Annulus(_)) => {
                    "this is an Annulus node; use `annulus migrate preflight` for it".to_owned()
                }
                Ok(Discovered::Dskit(process)) => {
                    let first = urls.entry(process.digest).or_insert_with(|| target.url.clone());
                    if *first == target.url || target.pod().is_some() {
                        self.fleet.push(*process);
                    } else {
                        contacts.note(&format!("{} is the same process as {first}", target.url));
                    }
                    continue;
                }
            };
            self.failures.insert(target.url, reason);
        }
        // A seed may be a second address of one of the fleet's processes.
        self.outsiders.retain(|outsider| !urls.contains_key(&outsider.digest));
        self.reject_other_programs();
    }

    /// Queries the leads that may give a new result. Returns whether the fleet has grown.
    pub(super) async fn follow(&mut self, context: &Context<'_>, mut leads: Leads, is_local: bool) -> bool {
        leads.retain(|url, sources| self.is_open(url, sources));
        let followed = leads::follow(context, &leads, is_local).await;
        self.unqueried.retain(|url, _| !leads.contains_key(url));
        self.unqueried.extend(followed.unqueried);
        self.outsiders.retain(|outsider| !leads.contains_key(&outsider.target.url));
        self.outsiders.extend(followed.outsiders);
        self.settled.extend(followed.refused.keys().cloned());
        self.failures.extend(followed.refused);
        let before = self.fleet.len();
        self.add(&context.contacts, followed.found);
        self.fleet.len() != before
    }

    /// Returns whether a URL is new, or has a lead that is stronger than before.
    fn is_open(&self, url: &str, sources: &[LeadSource]) -> bool {
        if self.settled.contains(url) {
            false
        } else if self.unqueried.contains_key(url) {
            sources.contains(&LeadSource::Live)
        } else {
            let mut outsiders = self.outsiders.iter().filter(|outsider| outsider.target.url == url);
            outsiders.all(|outsider| sources.iter().any(|source| source.vouches_for(&outsider.config.process)))
        }
    }

    /// Sets aside each process that runs another program than the first process does.
    fn reject_other_programs(&mut self) {
        let Some(first) = self.fleet.first().map(|process| process.config.process.program) else { return };
        self.fleet.retain(|process| {
            let program = process.config.process.program;
            if program != first {
                let reason = format!(
                    "it runs {program}, but the first process runs {first}; inspect one cluster at a time. If the two \
                     have merged, see `annulus explain merge`"
                );
                self.failures.insert(process.target.url.clone(), reason);
            }
            program == first
        });
    }
}

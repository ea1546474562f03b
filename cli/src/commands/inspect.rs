//! `annulus inspect`: reads a Cortex, Mimir, Loki or Tempo fleet, and reports whether its next migration step is safe.
//!
//! The verdict comes from [`annulus_dskit::inspect`]. These modules collect the evidence. None of them can write to a
//! store or a process.
//!
//! | file | job |
//! |---|---|
//! | `options.rs`, `context.rs`, `outcome.rs` | the arguments, the shared state and the result of a run |
//! | `access.rs` | the options for store and gossip addresses, and their credentials |
//! | `contacts.rs` | lists addresses before they are contacted, and refuses those that a remote process must not name |
//! | `http.rs`, `failure.rs` | requests to a process, with time and size limits |
//! | `process.rs`, `metrics.rs` | a process's configuration, metrics and runtime configuration |
//! | `stores.rs`, `server.rs` | choose and read the stores |
//! | `gossip.rs`, `view.rs` | choose and read the gossip members |
//! | `seeds.rs` | checks the seeds that are not gossip members |
//! | `leads.rs` | queries the hosts that `--http-port` finds |
//! | `gossip_page.rs` | reads gossip from a process's HTTP port |
//! | `kubernetes.rs` | finds and reaches the pods of `--namespace` |
//! | `found_processes.rs` | sorts the queried URLs into the fleet's processes, outsiders and failures |
//! | `fleet.rs` | finds the processes and rings, and observes them |
//! | `annulus_node.rs` | reads the rings of Annulus nodes |
//! | `baseline.rs` | the files of `--save` and `--against` |
//! | `text.rs` | text output |

mod access;
mod annulus_node;
mod baseline;
mod contacts;
mod context;
mod failure;
mod fleet;
mod found_processes;
mod gossip;
mod gossip_page;
mod http;
mod kubernetes;
mod leads;
mod metrics;
mod options;
mod outcome;
mod process;
mod seeds;
mod server;
mod stores;
mod text;
mod view;

use std::path::Path;
use std::process::ExitCode;

use annulus_core::clock::Now;
use annulus_dskit::inspect::Safety;
use serde_json::json;

use self::access::Access;
use self::contacts::Contacts;
use self::context::Context;
use self::fleet::Fleet;
use self::http::{Http, Target};
use self::kubernetes::Cluster;
use self::kubernetes::discovery::{Listing, blame_pods};
pub(crate) use self::options::Inspect;
use self::outcome::{EXIT_BAD_INPUT, EXIT_INTERRUPTED, EXIT_UNKNOWN, EXIT_UNSAFE, Outcome};
use self::process::Discovered;
use crate::output::log::print_stderr;
use crate::output::{Format, clear_screen, compact_json, escape, print_text};
use crate::signals::Signals;

impl Inspect {
    /// Runs the command. A local error has its own exit code, because 1 means "unsafe".
    pub(crate) async fn run(self, ca_cert: Option<&Path>, output: Format) -> anyhow::Result<ExitCode> {
        let result = if self.kubernetes.namespace.is_some() {
            // An uncaught signal would leave kubectl running.
            let mut signals = Signals::listen()?;
            tokio::select! {
                result = self.report(ca_cert, output) => result,
                _ = signals.next() => Ok(EXIT_INTERRUPTED.into()),
            }
        } else {
            self.report(ca_cert, output).await
        };
        match result {
            Err(error) if !crate::output::is_broken_pipe(&error) => {
                print_stderr(&format!("annulus: {}", crate::format_error(&error)));
                Ok(EXIT_BAD_INPUT.into())
            }
            result => result,
        }
    }

    async fn report(self, ca_cert: Option<&Path>, output: Format) -> anyhow::Result<ExitCode> {
        // Check all local input before the first request.
        let earlier = self.against.as_deref().map(baseline::load).transpose()?;
        self.save.as_deref().map(baseline::check_writable).transpose()?;
        let http = Http::new(ca_cert, self.timeout);
        let targets = http.given_targets(&self.urls, self.authorization_file.as_deref())?;
        let cluster = Cluster::start(&self.kubernetes, self.timeout).await?;
        let access = Access::new(&self.access, self.timeout, cluster.as_ref())?;
        let runtime_copy = Ok(process::read_runtime_copy(&self.runtime_files)?);
        let mut context =
            Context { options: &self, runtime_copy, access, http, contacts: Contacts::default(), cluster };

        let mut is_first = true;
        let mut to_save = self.save.as_deref();
        loop {
            let mut pods = match &context.cluster {
                None => Listing::default(),
                Some(cluster) if is_first => cluster.discover(&context).await?,
                // --watch outlasts an outage of the API server.
                Some(cluster) => {
                    cluster.discover(&context).await.unwrap_or_else(|error| cluster.unlisted(error.to_string()))
                }
            };
            let Outcome { mut json, mut text, mut exit_code, ownership } =
                context.inspect(&mut pods, &targets, output).await?;
            if context.cluster.is_some() {
                json["skipped_pods"] = json!(pods.skipped);
            }
            json["contacted"] = context.contacts.to_json();
            if let (Some(earlier), Some(ownership)) = (&earlier, &ownership) {
                let movement = ownership.movement_since(earlier);
                json["movement"] = serde_json::to_value(&movement)?;
                text.push_str(&text::movement(&movement));
            }
            if !std::mem::take(&mut is_first) {
                clear_screen(output)?;
            }
            match to_save.map(|file| baseline::save(file, ownership.as_ref())) {
                Some(Err(error)) => {
                    print_stderr(&format!("annulus: {}", escape(&format!("{error:#}"))));
                    exit_code = if exit_code == 0 { EXIT_UNKNOWN } else { exit_code };
                }
                // Later rounds of --watch must not replace the baseline.
                Some(Ok(())) | None => to_save = None,
            }
            let printed = print_text(&if output == Format::Json { compact_json(&json) } else { text });
            match self.watch {
                Some(pause) => {
                    printed?;
                    tokio::time::sleep(pause).await;
                    // A pipe would be empty at a second read.
                    if self.runtime_files.iter().all(|file| file.is_file() || !file.exists()) {
                        context.runtime_copy =
                            process::read_runtime_copy(&self.runtime_files).map_err(|error| format!("{error:#}"));
                    }
                }
                // A closed pipe must not turn the verdict's exit code into success.
                None if printed.as_ref().is_err_and(crate::output::is_broken_pipe) => return Ok(exit_code.into()),
                None => return printed.map(|()| exit_code.into()),
            }
        }
    }
}

impl Context<'_> {
    async fn inspect(&self, pods: &mut Listing, targets: &[Target], output: Format) -> anyhow::Result<Outcome> {
        let mut found = std::mem::take(&mut pods.found);
        found.extend(process::discover(self, targets.to_vec()).await);
        let has = |wanted: fn(&Discovered) -> bool| found.iter().any(|(_, found)| found.as_ref().is_ok_and(wanted));
        if has(|found| matches!(found, Discovered::Annulus(_))) && !has(|found| matches!(found, Discovered::Dskit(_))) {
            return Ok(annulus_node::inspect(self, found, &pods.failures).await);
        }
        let mut fleet = Fleet::survey(self, found).await;
        let (mut inspection, window) = fleet.observe(output).await;
        if let Some(cluster) = &self.cluster {
            for (name, reason) in cluster.newcomers(pods).await.iter().chain(&pods.failures) {
                inspection.add_process(name, Err(reason.clone()));
            }
        }
        let overrides = &self.options.overrides;
        let gates: Vec<_> = overrides.iter().map(|(gate, _)| gate.as_str()).collect();
        let mut report =
            if self.options.rollback { inspection.rollback_report(&gates) } else { inspection.report(&gates) };
        if self.cluster.is_some() {
            blame_pods(&mut report, fleet.processes());
        }
        let mut json = serde_json::to_value(&report)?;
        json["window_ms"] = json!(u64::try_from(window.as_millis()).unwrap_or(u64::MAX));
        json["overrides"] = overrides.iter().map(|(gate, reason)| (gate.clone(), json!(reason))).collect();
        let exit_code = match report.verdict {
            Safety::Safe => 0,
            Safety::Unsafe => EXIT_UNSAFE,
            Safety::Unknown => EXIT_UNKNOWN,
        };
        let compares = self.options.save.is_some() || self.options.against.is_some();
        let ownership = (compares && !report.rings.is_empty()).then(|| inspection.ownership(Now::read()));
        Ok(Outcome { json, text: text::report(&report), exit_code, ownership })
    }
}

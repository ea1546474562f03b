//! Metrics for store requests, runtime configuration, actors and problems.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::super::Metric;
use super::super::view::{each, labelled, one};
use super::{counter, gauge, histogram};
use crate::node::{Health, readiness};

/// The value of the `config` label. dskit programs use their own name.
const CONFIG: &str = "annulus";

pub(super) static METRICS: &[Metric] = &[
    // Store requests.
    histogram(
        "kv_request_duration_seconds",
        "Duration of store requests; for a watch, the time to its first response",
        &["kv_name", "role", "type", "operation", "status_code"],
        |node| labelled(node.requests()),
    ),
    histogram(
        "consul_request_duration_seconds",
        "Duration of Consul requests, excluding the blocking queries of watches",
        &["kv_name", "operation", "status_code"],
        |node| labelled(node.consul_requests()?),
    ),
    // Runtime configuration.
    gauge(
        "runtime_config_last_reload_successful",
        "Whether the last reload of the runtime config succeeded",
        &["config"],
        |node| each([(CONFIG, node.system.runtime_config.as_ref()?.view.load().healthy)]),
    ),
    gauge("runtime_config_hash", "Hash of the active runtime config", &["config", "sha256"], |node| {
        let hash = node.system.runtime_config.as_ref()?.view.load().hash.clone();
        labelled((!hash.is_empty()).then(|| ([CONFIG.to_owned(), hash], 1_u32)))
    }),
    // The node itself.
    gauge(
        "annulus_build_info",
        "Always 1; the labels give the running version and revision",
        &["version", "revision"],
        |node| labelled([([env!("CARGO_PKG_VERSION").to_owned(), node.system.revision.clone()], 1_u32)]),
    ),
    counter("annulus_user_code_panics", "Panics caught in the application's codecs and value types", &[], |node| {
        one(node.system.codecs.faults().total())
    }),
    counter(
        "annulus_user_code_quarantined",
        "Gossiped values dropped without decoding because application code recently panicked on their key",
        &[],
        |node| one(node.store.quarantined),
    ),
    gauge("annulus_problems", "Active problems by code; see /api/v1/problems", &["code"], |node| {
        let problems = node.system.events.problems();
        // Start every problem code that was ever raised at 0, so that alerts see its count drop to 0 when it clears.
        let mut counts: BTreeMap<_, usize> = problems.begun().0.into_keys().map(|code| (Cow::from(code), 0)).collect();
        for problem in node.system.events.current_problems() {
            *counts.entry(problem.code).or_default() += 1;
        }
        each(counts)
    }),
    counter("annulus_problems_begun", "Problems raised, by code", &["code"], |node| {
        each(node.system.events.problems().begun().0)
    }),
    counter("annulus_problems_untold", "Problems not listed because the problem list was full", &[], |node| {
        one(node.system.events.problems().begun().1)
    }),
    counter("annulus_actor_restarts", "Actor restarts by reason", &["actor", "reason"], |node| {
        let actors = node.system.tree.statuses();
        labelled(actors.iter().flat_map(|actor| {
            actor.restarts().into_iter().map(|(reason, count)| ([actor.name.clone(), reason.to_owned()], count))
        }))
    }),
    gauge(
        "annulus_health",
        "1 for the node's verdict (healthy, degraded or failing), and 0 for the other two; see /api/v1/verdict",
        &["health"],
        |node| each(Health::ALL.map(|health| (health, health == node.verdict.health))),
    ),
    gauge("annulus_observer", "Whether the node is an observer, which writes to no store", &[], |node| {
        one(node.system.config.node.observer)
    }),
    gauge("annulus_ready", "Whether the node is ready to receive work, as reported by /ready", &[], |node| {
        one(readiness::missing(node.system).is_empty())
    }),
    gauge("annulus_uptime_seconds", "Time since the node started", &[], |node| {
        one(node.system.env.instant().saturating_duration_since(node.system.started).as_secs_f64())
    }),
];

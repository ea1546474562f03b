//! Cluster labels: which member sends which label, and whether the next step of a label change is safe.
//!
//! A label change takes three rounds over all nodes: accept the new label in addition to the old one, send the new
//! label, and accept only the new label. Nodes that are two rounds apart cannot communicate, so each round must finish
//! before the next begins. [`LabelPlan`] checks this.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::cold::CollectMap as _;
use annulus_core::swim::ForeignLabels;
use annulus_core::wire::{Label, PacketOptions};
use serde::{Deserialize, Serialize};

use crate::actors::membership::keys::WireOptions;
use crate::actors::membership::members::Members;
use crate::actors::protocol::CheckLabel;
use crate::actors::protocol::keys::LabelCheck;
use crate::actors::supervision::ask::{AskError, ask_once};
use crate::node::Node;
use crate::node::error::LabelError;

/// The cluster labels that a node sends, accepts and has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabelStatus {
    /// The label that this node sends, or empty for no label.
    pub label: String,
    /// Whether the node rejects labels other than its own and those in `accepted`.
    pub verification: bool,
    /// Labels that the node accepts in addition to its own.
    pub accepted: Vec<String>,
    /// The number of live members that send each label, including this node.
    pub sent: BTreeMap<String, usize>,
    /// The label that each other live member sends, by name. `None` if nothing has been received from it yet.
    pub members: BTreeMap<String, Option<String>>,
    /// The number of packets and streams rejected because of their label, for at most 32 labels.
    pub refused: BTreeMap<String, u64>,
    /// The number of rejections for labels that did not fit into `refused`.
    pub refused_others: u64,
}

/// A step in changing the cluster label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LabelStep {
    /// Accept the new label in addition to the old one.
    Accept,
    /// Send the new label.
    Send,
    /// Accept only the new label.
    Verify,
    /// Nothing is left to do on this node.
    Done,
}

/// The next step of a label change on one node, and the members that block it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabelPlan {
    /// The target label.
    pub to: String,
    /// The next step on this node.
    pub step: LabelStep,
    /// Whether the step can be taken now.
    pub safe: bool,
    /// Instructions for the step.
    pub change: String,
    /// The members that are not ready for the step, with reasons.
    pub in_the_way: BTreeMap<String, String>,
}

impl Node {
    /// Returns the labels that this node and the other members send, or `None` if the node does not use gossip.
    #[doc(hidden)]
    #[must_use]
    pub fn labels(&self) -> Option<LabelStatus> {
        let wire = &self.system.gossip.as_ref()?.transport.wire;
        let options = wire.options();
        let members = self.heard_labels();
        let mut sent = BTreeMap::from([(text(&options.label), 1)]);
        for label in members.values().flatten() {
            *sent.entry(text(label)).or_default() += 1;
        }
        let foreign = foreign(&self.members(), wire);
        Some(LabelStatus {
            label: text(&options.label),
            verification: options.verify_label,
            accepted: options.accepted_labels.iter().map(text).collect(),
            sent,
            members: members.into_iter().map(|(name, label)| (name, label.as_ref().map(text))).collect_map(),
            refused: foreign.iter().map(|(label, count)| (text(label), count)).collect_map(),
            refused_others: foreign.others(),
        })
    }

    /// Returns this node's next step towards the label `to`, and whether that step is safe.
    ///
    /// `to` defaults to the node's own label. If the node accepts that label, it pings every member with it to find out
    /// whether the member does too. This also works with Go memberlist nodes.
    ///
    /// # Errors
    /// Returns [`LabelError`] if the node does not use gossip, has shut down or cannot run the check.
    #[doc(hidden)]
    pub async fn plan_label(&self, to: Option<Label>) -> Result<LabelPlan, LabelError> {
        let Some(gossip) = &self.system.gossip else {
            return Err(LabelError::NoGossip);
        };
        let options = gossip.transport.wire.options();
        let to = to.unwrap_or_else(|| options.label.clone());
        if !options.accepts(&to) {
            // The first step is always safe, so it needs no pings.
            return Ok(plan(&options, &to, &LabelCheck::default(), &BTreeMap::new()));
        }
        let check = match ask_once(gossip.membership.clone(), CheckLabel(to.clone())).await {
            Ok(answer) => answer.map_err(LabelError::Unchecked)?,
            Err(AskError::Closed) => return Err(LabelError::Closed),
            Err(AskError::Died) => {
                let reason = "the membership actor crashed during the check; try again";
                return Err(LabelError::Unchecked(reason.to_owned()));
            }
        };
        Ok(plan(&options, &to, &check, &self.heard_labels()))
    }

    /// Returns the last label received from each other live member.
    fn heard_labels(&self) -> BTreeMap<String, Option<Label>> {
        let members = self.members();
        let others =
            members.list.iter().filter(|member| member.is_live() && member.name.as_str() != self.gossip_name());
        others.map(|member| (member.name.to_string(), members.label_of(member).cloned())).collect_map()
    }
}

/// Returns the rejections for a foreign cluster label, with the counts for packets and streams added together.
pub(crate) fn foreign(members: &Members, wire: &WireOptions) -> ForeignLabels {
    let mut foreign = members.foreign_labels.clone();
    foreign.merge(&wire.foreign_streams());
    foreign
}

fn plan(own: &PacketOptions, to: &Label, check: &LabelCheck, heard: &BTreeMap<String, Option<Label>>) -> LabelPlan {
    let accept: BTreeSet<&str> = check.accept.iter().map(String::as_str).collect();
    let sends = |label: &Label| if label.is_empty() { "sends no label".to_owned() } else { format!("sends {label}") };
    // Members that joined after the check began were not pinged. They are treated as if they had not responded.
    let silent = |name: &str| (!accept.contains(name)).then(|| format!("does not answer under {}", display_name(to)));
    let (step, in_the_way) = if own.label != *to {
        if own.accepts(to) {
            let silent = heard.keys().filter_map(|name| Some((name.clone(), silent(name)?)));
            (LabelStep::Send, silent.collect_map())
        } else {
            (LabelStep::Accept, BTreeMap::new())
        }
    } else if own.verify_label && own.accepted_labels.iter().all(|label| label == to) {
        (LabelStep::Done, BTreeMap::new())
    } else {
        let reason = |(name, label): (&String, &Option<Label>)| match label {
            Some(label) if label == to => None,
            Some(label) => Some((name.clone(), sends(label))),
            None => Some((name.clone(), silent(name).unwrap_or_else(|| "has not been heard from yet".to_owned()))),
        };
        (LabelStep::Verify, heard.iter().filter_map(reason).collect_map())
    };
    let change = match step {
        LabelStep::Accept => format!(
            "accept the new label: on every node, add {} to memberlist.accepted_labels or set \
             cluster_label_verification_disabled",
            display_name(to)
        ),
        LabelStep::Send => {
            format!(
                "send the new label: set memberlist.cluster_label to {}, and keep accepting {}",
                display_name(to),
                display_name(&own.label)
            )
        }
        LabelStep::Verify => "accept only the new label: clear memberlist.accepted_labels and unset \
             cluster_label_verification_disabled"
            .to_owned(),
        LabelStep::Done => format!("nothing to do: this node sends {} and accepts no other", display_name(to)),
    };
    LabelPlan { to: text(to), step, safe: in_the_way.is_empty(), change, in_the_way }
}

fn display_name(label: &Label) -> String {
    if label.is_empty() { "no label".to_owned() } else { format!("the label {label}") }
}

/// Formats a label, escaping it if it is not valid UTF-8.
pub(crate) fn text(label: &Label) -> String {
    match std::str::from_utf8(label.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_) => label.as_bytes().escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn label(text: &str) -> Label {
        Label::new(text).unwrap()
    }

    fn options(own: &str, verify_label: bool, accepted: &[&str]) -> PacketOptions {
        let accepted_labels = accepted.iter().map(|text| label(text)).collect();
        PacketOptions { label: label(own), verify_label, accepted_labels, ..PacketOptions::default() }
    }

    fn heard(labels: &[(&str, Option<&str>)]) -> BTreeMap<String, Option<Label>> {
        labels.iter().map(|(name, text)| ((*name).to_owned(), text.map(label))).collect()
    }

    fn check(accept: &[&str]) -> LabelCheck {
        LabelCheck { accept: accept.iter().map(|name| (*name).to_owned()).collect(), silent: Vec::new() }
    }

    #[test]
    fn label_rollout_goes_through_accept_send_and_verify() {
        let none = heard(&[("b", Some("")), ("c", Some(""))]);
        let first = plan(&options("", true, &[]), &label("prod"), &check(&[]), &none);
        assert_eq!((first.step, first.safe), (LabelStep::Accept, true), "accepting more labels is always safe");

        let early = plan(&options("", false, &[]), &label("prod"), &check(&["b"]), &none);
        assert_eq!((early.step, early.safe), (LabelStep::Send, false));
        assert_eq!(early.in_the_way.keys().collect::<Vec<_>>(), ["c"]);
        let second = plan(&options("", false, &[]), &label("prod"), &check(&["b", "c"]), &none);
        assert_eq!((second.step, second.safe), (LabelStep::Send, true));

        let mixed = heard(&[("b", Some("prod")), ("c", Some("")), ("d", None)]);
        let early = plan(&options("prod", false, &[]), &label("prod"), &check(&["b", "c", "d"]), &mixed);
        assert_eq!((early.step, early.safe), (LabelStep::Verify, false));
        assert_eq!(early.in_the_way["c"], "sends no label");
        assert_eq!(early.in_the_way["d"], "has not been heard from yet");
        let all = heard(&[("b", Some("prod")), ("c", Some("prod"))]);
        let third = plan(&options("prod", false, &[]), &label("prod"), &check(&["b", "c"]), &all);
        assert_eq!((third.step, third.safe), (LabelStep::Verify, true));

        let done = plan(&options("prod", true, &[]), &label("prod"), &check(&["b", "c"]), &all);
        assert_eq!(done.step, LabelStep::Done);
    }

    #[test]
    fn changing_labels_never_requires_accepting_all_labels() {
        let old = heard(&[("b", Some("old"))]);
        let plan_of = |options, accept: &[&str], heard| plan(&options, &label("new"), &check(accept), heard);
        assert_eq!(plan_of(options("old", true, &[]), &[], &old).step, LabelStep::Accept);
        let send = plan_of(options("old", true, &["new"]), &["b"], &old);
        assert_eq!((send.step, send.safe), (LabelStep::Send, true));
        let verify = plan_of(options("new", true, &["old"]), &["b"], &old);
        assert_eq!((verify.step, verify.safe), (LabelStep::Verify, false));
        assert_eq!(verify.in_the_way["b"], r#"sends "old""#);
    }
}

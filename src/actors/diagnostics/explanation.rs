//! The help texts for problem codes, notices, alerts and gates, which `annulus explain` prints and `/explain` serves.

use std::collections::BTreeSet;

use annulus_core::migration::gate_table::{GATES, Rule};
use serde::{Deserialize, Serialize};

use super::notices::{self, NoticeKind};
use super::problem_code::ProblemCode;
use crate::config::edit_distance;

const RUNBOOKS: &str = include_str!("../../../docs/runbooks.md");

/// Maximum names suggested for an unknown one.
const MAX_SUGGESTIONS: usize = 3;

/// Longest input that is compared with the known names. The comparison takes quadratic time.
const MAX_NAME: usize = 64;

/// The meaning and remedy of a problem code, notice, alert or gate.
///
/// The texts are plain, except that backticks enclose code and lines of three backticks enclose examples. An empty line
/// separates paragraphs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The problem code, or the name of the alert or gate.
    pub code: String,
    /// The meaning of the problem, alert or gate.
    pub explanation: String,
    /// The steps that resolve it. For an alert, this is its runbook.
    pub remedy: String,
    /// The alert that covers the problem. `None` if this is the explanation of a notice, an alert or a gate.
    pub alert: Option<String>,
    /// The condition under which the problem makes `/ready` return 503, such as `always`. `None` if it never does, or
    /// if the application defines the code.
    pub not_ready: Option<String>,
}

/// The explanations of all problem codes, alerts and gates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanations {
    /// The problem codes, in alphabetical order.
    pub problems: Vec<Explanation>,
    /// The alerts, in the order of their runbooks.
    pub alerts: Vec<Explanation>,
    /// The migration gates, in alphabetical order.
    #[serde(default)]
    pub gates: Vec<Explanation>,
    /// The codes of notices, in alphabetical order.
    #[serde(default)]
    pub notices: Vec<Explanation>,
}

/// The error for a name that is not a problem code, alert or gate of this version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a problem code, alert or gate of Annulus{}", did_you_mean(.similar))]
#[non_exhaustive]
pub struct UnknownCode {
    /// The requested name.
    pub name: String,
    /// Up to three similar names, the closest first.
    pub similar: Vec<String>,
}

fn did_you_mean(similar: &[String]) -> String {
    if similar.is_empty() { String::new() } else { format!("; did you mean `{}`?", similar.join("` or `")) }
}

impl Explanation {
    /// Returns the explanations of all problem codes, alerts and gates.
    #[doc(hidden)]
    #[must_use]
    pub fn all() -> Explanations {
        let problems = ProblemCode::ALL.iter().copied().map(Self::of_problem).collect();
        Explanations {
            problems,
            alerts: runbooks().map(Self::of_alert).collect(),
            gates: gates().map(Self::of_gate).collect(),
            notices: notices::ALL.iter().map(Self::of_notice).collect(),
        }
    }

    /// Returns the explanation of a problem code, alert or gate. Case, spaces, hyphens and underscores are ignored.
    ///
    /// # Errors
    /// Returns [`UnknownCode`], with similar names, if this version of Annulus does not define the name.
    #[doc(hidden)]
    pub fn find(name: &str) -> Result<Self, UnknownCode> {
        let wanted = normalized(name);
        let code = ProblemCode::ALL.iter().copied().find(|code| normalized(code.as_str()) == wanted);
        let alert = || runbooks().find(|(alert, _)| normalized(alert) == wanted).map(Self::of_alert);
        let gate = || gates().find(|gate| normalized(gate) == wanted).map(Self::of_gate);
        let notice = || notices::ALL.iter().find(|kind| normalized(kind.code) == wanted).map(Self::of_notice);
        let unknown = || UnknownCode { name: name.to_owned(), similar: similar(&wanted) };
        code.map(Self::of_problem).or_else(alert).or_else(gate).or_else(notice).ok_or_else(unknown)
    }

    /// Returns the first sentence of the explanation.
    #[must_use]
    pub fn summary(&self) -> &str {
        first_sentence(&self.explanation).0
    }

    /// Returns the explanation for a problem code that the application defined.
    #[cfg(feature = "http")]
    pub(crate) fn of_application(code: &str) -> Self {
        Self {
            code: code.to_owned(),
            explanation: "The application that embeds this node defines this code.".to_owned(),
            remedy: "Follow the problem's message, or see the application's documentation.".to_owned(),
            alert: Some(super::problem_code::DEFAULT_ALERT.to_owned()),
            not_ready: None,
        }
    }

    fn of_problem(code: ProblemCode) -> Self {
        Self {
            code: code.as_str().to_owned(),
            explanation: plain(code.explanation()),
            remedy: plain(code.remedy()),
            alert: Some(code.alert().to_owned()),
            not_ready: code.not_ready().map(plain),
        }
    }

    fn of_notice(kind: &NoticeKind) -> Self {
        Self {
            code: kind.code.to_owned(),
            explanation: plain(kind.explanation),
            remedy: plain(kind.remedy),
            alert: None,
            not_ready: None,
        }
    }

    fn of_gate(name: &str) -> Self {
        let rules = || GATES.iter().filter(|rule| rule.name == name);
        let explanation = rules().map(Rule::explanation).collect::<Vec<_>>().join("\n\n");
        let remedy: String = rules().map(|rule| format!("Remedy in {}: {}.\n\n", rule.scope(), rule.remedy)).collect();
        Self { code: name.to_owned(), explanation, remedy: plain(&remedy), alert: None, not_ready: None }
    }

    fn of_alert((name, runbook): (&str, &str)) -> Self {
        let text = plain(runbook);
        let (explanation, remedy) = first_sentence(&text);
        Self {
            code: name.to_owned(),
            explanation: explanation.to_owned(),
            remedy: remedy.to_owned(),
            alert: None,
            not_ready: None,
        }
    }
}

/// Returns the name and the Markdown runbook of each alert.
fn runbooks() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = RUNBOOKS.split("\n## ").filter(|section| section.starts_with("Annulus"));
    sections.filter_map(|section| section.split_once('\n')).map(|(name, text)| (name.trim(), text))
}

fn gates() -> impl Iterator<Item = &'static str> {
    GATES.iter().map(|rule| rule.name).collect::<BTreeSet<_>>().into_iter()
}

fn normalized(name: &str) -> String {
    name.replace([' ', '-', '_'], "").to_lowercase()
}

/// Returns the known names that are a few edits away from `wanted`, or else those that contain it.
fn similar(wanted: &str) -> Vec<String> {
    if !(3..=MAX_NAME).contains(&wanted.len()) {
        return Vec::new();
    }
    let names = ProblemCode::ALL.iter().map(|code| code.as_str()).chain(runbooks().map(|(name, _)| name));
    let rank = |name: &'static str| {
        let known = normalized(name);
        let edits = edit_distance(wanted, &known);
        (edits <= (known.len() / 3).clamp(2, 4) || known.contains(wanted)).then_some((edits, name))
    };
    let notices = notices::ALL.iter().map(|kind| kind.code);
    let mut ranked: Vec<_> = names.chain(gates()).chain(notices).filter_map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().take(MAX_SUGGESTIONS).map(|(_, name)| name.to_owned()).collect()
}

/// Splits a text after its first sentence.
fn first_sentence(text: &str) -> (&str, &str) {
    let end = [". ", ".\n"].iter().filter_map(|mark| text.find(mark)).min().map_or(text.len(), |dot| dot + 1);
    let (first, rest) = text.split_at(end);
    (first, rest.trim_start())
}

/// Converts the manual's Markdown to plain text, with each paragraph on one line. Examples stay unchanged.
fn plain(markdown: &str) -> String {
    let mut blocks = Vec::new();
    for (index, part) in markdown.split("```").enumerate() {
        if index % 2 == 1 {
            // The first line names the example's language.
            blocks.push(format!("```\n{}```", part.split_once('\n').map_or(part, |(_, example)| example)));
            continue;
        }
        for paragraph in part.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            let item = |item: &str| item.split_whitespace().collect::<Vec<_>>().join(" ");
            let items: Vec<_> = paragraph.split("\n- ").map(item).collect();
            blocks.push(without_links(&items.join("\n- ").replace("**", "")));
        }
    }
    blocks.join("\n\n")
}

/// Replaces each Markdown link with its text and a reference that works without a browser.
fn without_links(mut text: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = text.split_once("](")
        && let (Some((head, label)), Some((target, rest))) = (before.rsplit_once('['), after.split_once(')'))
    {
        let anchor = target.rsplit('#').next().unwrap_or_default();
        let alert = runbooks().map(|(name, _)| name).find(|name| name.eq_ignore_ascii_case(anchor));
        let reference = match alert.or_else(|| ProblemCode::from_name(anchor).map(ProblemCode::as_str)) {
            Some(name) => format!("`annulus explain {name}`"),
            None if target.contains("://") => target.to_owned(),
            None => format!("docs/{target}"),
        };
        out.extend([head, label, " (", &reference, ")"]);
        text = rest;
    }
    out + text
}

//! Generates the entries of `docs/reference/problems.md`, and checks that they match the problem codes and notices.

use super::notices::{self, NoticeKind};
use super::problem_code::ProblemCode;
use crate::manual::{Entry, page};

/// Returns an entry from texts whose links are relative to `docs/`.
fn entry(code: &str, explanation: &str, remedy: &str) -> Entry {
    let from_reference = |text: &str| text.replace("](", "](../");
    Entry::new(code, from_reference(explanation)).note("Remedy", &from_reference(remedy))
}

fn problem(code: &ProblemCode) -> Entry {
    let alert = code.alert();
    entry(code.as_str(), code.explanation(), code.remedy())
        .fact("Alert", &format!("[`{alert}`](../runbooks.md#{})", alert.to_lowercase()))
        .fact("Not ready", code.not_ready().unwrap_or_default())
}

fn notice(kind: &NoticeKind) -> Entry {
    entry(kind.code, kind.explanation, kind.remedy)
}

#[test]
fn the_reference_of_problems_lists_every_code_and_notice() {
    page::assert_entries_current("problems.md", "problems", ProblemCode::ALL.iter().map(problem));
    page::assert_entries_current("problems.md", "notices", notices::ALL.iter().map(notice));
}
